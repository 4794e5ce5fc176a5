//! One task queue: its status, workers, limits and backlog.

use std::time::Duration;

use actix_web::web;
use everspan_admin_api::ConcurrencyLimit;
use everspan_proto::{
    enums::{RateLimitSource, TaskQueueType},
    taskqueue::{RateLimitConfig, TaskQueue, TaskQueueConfig},
    worker::WorkerHeartbeat,
    workflowservice as api,
};
use everspan_rpcs::ListedQueue;
use everspan_types::{
    TaskKind, Time,
    filter::quote,
    stuck::{StuckCause, tasks_name},
};
use maud::{Html, html};
use tokio::time::Instant;
use tonic::Status;

use super::{
    queue_workers::{WORKERS, WorkerRow, WorkerSection, workers_of},
    queues::{self, QueueNeed, figure_heads, figures, pace, state, verdict},
};
use crate::{
    extract::Segments,
    fetch::lists,
    frame::{Parts, Screen, SidebarEntry},
    listing::{ExecutionKind, KINDS, Listed},
    live::{self, View},
    paths::{Address, ROOT},
    pieces::{mark::Mark, text, time},
    problem::Problem,
    stuck,
    visit::Visit,
};

/// Most waiting executions that the page lists.
const WAITING: i32 = 10;
/// Interval at which the waiting executions are listed again. A namespace allows few list requests per second.
const LIST_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout for listing the executions that wait in a task queue. A search for one kind of execution may read all open
/// executions if the waiting tasks belong to another kind.
const SEARCH_WAIT: Duration = Duration::from_secs(2);

/// Each kind of task with its task queue type in the API.
pub(super) const KIND_TYPES: [(TaskKind, TaskQueueType); 3] = [
    (TaskKind::Workflow, TaskQueueType::Workflow),
    (TaskKind::Activity, TaskQueueType::Activity),
    (TaskKind::Nexus, TaskQueueType::Nexus),
];

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let one = |Segments([namespace, name]): Segments<2>,
               params: web::Query<QueueParameters>,
               visit: Visit| {
        let page = QueuePage { namespace, name, params: params.into_inner(), waiting: None };
        live::show(visit, page)
    };
    config.route(&format!("{ROOT}/{{namespace}}/queues/{{queue}}"), web::get().to(one));
}

#[derive(Clone, Debug, Default, serde::Deserialize)]
#[serde(default)]
struct QueueParameters {
    /// The value "all" lists all of the queue's workers. If empty, only the first few are shown.
    workers: String,
}

/// Describes a task queue for one kind of task, with its statistics and limits.
pub(super) async fn describe(
    visit: &Visit,
    namespace: &str,
    queue: &str,
    kind: TaskQueueType,
) -> Result<api::DescribeTaskQueueResponse, Status> {
    let request = api::DescribeTaskQueueRequest {
        namespace: namespace.to_owned(),
        task_queue: Some(TaskQueue { name: queue.to_owned(), ..TaskQueue::default() }),
        task_queue_type: kind as i32,
        report_stats: true,
        report_config: true,
        ..Default::default()
    };
    visit.call(&request).await
}

/// The cached list of executions that wait in the queue.
struct WaitingList {
    kind: ExecutionKind,
    filter: String,
    rows: Vec<Listed>,
    until: Instant,
}

struct QueuePage {
    namespace: String,
    name: String,
    params: QueueParameters,
    waiting: Option<WaitingList>,
}

/// A task queue's description and statistics for one kind of task, such as activity tasks.
struct KindOfTasks {
    kind: TaskKind,
    figures: ListedQueue,
    described: api::DescribeTaskQueueResponse,
}

impl View for QueuePage {
    fn namespace(&self) -> Option<&str> {
        Some(&self.namespace)
    }

    async fn render(&mut self, visit: &Visit) -> Result<Screen, Problem> {
        let describe_kind = |kind| describe(visit, &self.namespace, &self.name, kind);
        let heartbeats = api::ListWorkersRequest {
            namespace: self.namespace.clone(),
            page_size: WORKERS.1,
            query: format!("TaskQueue = {}", quote(&self.name)),
            ..Default::default()
        };
        let (all, workflows, activities, nexus, workers) = futures::try_join!(
            visit.task_queues(&self.namespace),
            describe_kind(TaskQueueType::Workflow),
            describe_kind(TaskQueueType::Activity),
            describe_kind(TaskQueueType::Nexus),
            visit.call(&heartbeats),
        )?;
        let whole = all.queues.into_iter().find(|queue| queue.name == self.name);
        let mut whole =
            whole.unwrap_or_else(|| ListedQueue { name: self.name.clone(), ..Default::default() });
        let kinds = KIND_TYPES.map(|(kind, _)| kind).into_iter();
        let kinds = kinds.zip([workflows, activities, nexus]).map(|(kind, described)| {
            let figures = of_kind(kind, &described, &whole, visit.now);
            KindOfTasks { kind, figures, described }
        });
        let kinds: Vec<KindOfTasks> = kinds.collect();
        if all.is_cut {
            // The list may lack this queue, or some of its tasks.
            whole.tasks = kinds.iter().map(|kind| kind.figures.tasks).sum();
            whole.oldest = kinds.iter().filter_map(|kind| kind.figures.oldest).min();
            whole.workers =
                kinds.iter().map(|kind| kind.figures.workers).fold(whole.workers, usize::max);
        }
        self.find_waiting(visit, whole.tasks > 0).await;
        #[allow(deprecated, reason = "the list without it does not tell what workers do")]
        let beats = workers.workers_info.into_iter().filter_map(|info| info.worker_heartbeat);
        let beats: Vec<WorkerHeartbeat> = beats.collect();
        let polls = kinds.iter().flat_map(|kind| &kind.described.pollers);
        let workers = workers_of(&beats, polls);
        let limits = super::concurrency::of_queue(visit, &self.namespace, &self.name).await;
        Ok(self.draw(visit, &whole, &kinds, &workers, &limits.unwrap_or_default()))
    }
}

/// Computes a task queue's statistics for one kind of task. The problems that the server found, such as a lack of
/// workers, are taken from `whole`, the entry for the entire queue.
fn of_kind(
    kind: TaskKind,
    described: &api::DescribeTaskQueueResponse,
    whole: &ListedQueue,
    now: Time,
) -> ListedQueue {
    let stats = described.stats.unwrap_or_default();
    let tasks = u64::try_from(stats.approximate_backlog_count).unwrap_or(0);
    let age = time::span(stats.approximate_backlog_age.as_ref()).unwrap_or_default();
    let limit = described.effective_rate_limit.map(|limit| f64::from(limit.requests_per_second));
    let verdicts: Vec<_> = whole.verdicts.iter().filter(|(of, _)| *of == kind).cloned().collect();
    // Busy workers do not poll.
    let judged = verdicts.iter().map(|(_, verdict)| verdict.workers).reduce(u64::saturating_add);
    ListedQueue {
        name: tasks_name(kind).to_owned(),
        workers: judged.and_then(|n| n.try_into().ok()).unwrap_or(described.pollers.len()),
        verdicts,
        tasks,
        oldest: (tasks > 0).then(|| now - age),
        added: stats.tasks_add_rate.into(),
        taken: stats.tasks_dispatch_rate.into(),
        held_to: limit.filter(|_| stats.rate_limiting_active),
        has_concurrency_limit: whole.has_concurrency_limit && kind == TaskKind::Activity,
        is_paused: whole.is_paused && kind == TaskKind::Activity,
    }
}

impl QueuePage {
    /// Refreshes the list of waiting executions: workflows, or if there are none, standalone executions.
    async fn find_waiting(&mut self, visit: &Visit, has_tasks: bool) {
        if !has_tasks {
            self.waiting = None;
            return;
        }
        if self.waiting.as_ref().is_some_and(|list| Instant::now() < list.until) {
            return;
        }
        let filter =
            format!("EverspanWaitsInQueue = {} AND ExecutionStatus = 'Running'", quote(&self.name));
        let until = Instant::now() + LIST_INTERVAL;
        for kind in KINDS {
            let found = lists::page(visit, kind, (&self.namespace, &filter), WAITING, "");
            let found = tokio::time::timeout(SEARCH_WAIT, found).await;
            let rows = found.ok().and_then(Result::ok).unwrap_or_default().rows;
            if !rows.is_empty() {
                self.waiting = Some(WaitingList { kind, filter, rows, until });
                return;
            }
        }
        self.waiting = None;
    }

    fn address(&self, more: &[&str]) -> Address {
        Address::within(&self.namespace, &[&["queues", self.name.as_str()], more].concat())
    }

    fn draw(
        &self,
        visit: &Visit,
        whole: &ListedQueue,
        kinds: &[KindOfTasks],
        workers: &[WorkerRow],
        concurrency: &[ConcurrencyLimit],
    ) -> Screen {
        let mut parts = Parts::default();
        let head = parts.keep("head", self.head(visit, whole));
        let why = parts.keep("why", self.why(whole, visit.now));
        let tasks = parts.keep("tasks", tasks(kinds, visit.now));
        let mut versions = kinds.iter().filter_map(|kind| kind.described.versioning_info.as_ref());
        let versions = versions.find(|known| {
            known.current_deployment_version.is_some() || known.ramping_deployment_version.is_some()
        });
        let (namespace, queue) = (self.namespace.as_str(), self.name.as_str());
        let section = WorkerSection { namespace, queue, shows_all: self.params.workers == "all" };
        let workers = parts.keep("workers", section.draw(workers, versions, visit.now));
        let waiting = parts.keep("waiting", self.waiting_section(whole, visit.now));
        let limits = parts.keep("limits", self.limits(visit, kinds, concurrency));
        let main = html! { (head) (why) (tasks) (workers) (waiting) (limits) };
        Screen::new(&self.name, SidebarEntry::Queues, main).live(parts)
    }

    fn head(&self, visit: &Visit, whole: &ListedQueue) -> Html {
        let list = Address::within(&self.namespace, &["queues"]).get();
        let state = state(whole, visit.now);
        html! {
            div.head #head {
                div {
                    p { a.link href=(list) { "Task queues" } }
                    h1.title { (state.icon()) span { (self.name) } (text::copy(&self.name, "name")) }
                    @if state.need == QueueNeed::Nothing { p { (state.line) } }
                }
                @if visit.may_write(&self.namespace) {
                    a.button href=(self.address(&["limits"]).get()) { "Edit limits" }
                }
            }
        }
    }

    fn why(&self, whole: &ListedQueue, now: Time) -> Html {
        let state = state(whole, now);
        let hint = match verdict(whole, StuckCause::NoWorker) {
            Some(verdict) => stuck::hint(verdict).text(),
            None => "Start more workers, or let each take more tasks at a time".to_owned(),
        };
        html! {
            div #why {
                @if state.need != QueueNeed::Nothing {
                    ul.reasons {
                        li {
                            (Mark::Stuck.silent())
                            div { p { (state.line) } p."soft small" { (hint) } }
                            b.n { (text::number(whole.tasks)) }
                            span."n soft" {
                                @if let Some(oldest) = whole.oldest { "for " (time::took(now.since(oldest))) }
                            }
                        }
                    }
                }
            }
        }
    }

    fn waiting_section(&self, whole: &ListedQueue, now: Time) -> Html {
        let is_bare = state(whole, now).need == QueueNeed::Worker;
        let mark = if is_bare { Mark::Stuck } else { Mark::Waits };
        html! {
            section #waiting hidden[self.waiting.is_none()] {
                @if let Some(list) = &self.waiting {
                    @let all = Address::within(&self.namespace, &[list.kind.segment()]);
                    @let title = format!("Waiting in queue {}", self.name);
                    header {
                        h2 { "Waiting in this queue" }
                        a."link small" href=(all.with("query", &list.filter).with("title", &title).get()) {
                            @if whole.tasks > WAITING as u64 { "View all" } @else { "Open in the workflow list" }
                        }
                    }
                    table.list {
                        thead {
                            tr {
                                th.icon { span.hide { "State" } }
                                th.what { "ID" }
                                th { "Type" }
                                th."when n" { "Started" }
                            }
                        }
                        tbody {
                            @for row in &list.rows {
                                tr {
                                    td.icon { (mark) }
                                    td.lead {
                                        a href=(list.kind.address(&self.namespace, &row.id, &row.run)) {
                                            (text::id(&row.id))
                                        }
                                    }
                                    td."sub soft" { (row.name) }
                                    td."n up soft" { (time::timestamp(row.started, now)) }
                                }
                            }
                        }
                    }
                }
            }
        }
    }

    fn limits(
        &self,
        visit: &Visit,
        kinds: &[KindOfTasks],
        concurrency: &[ConcurrencyLimit],
    ) -> Html {
        let mut rows: Vec<(TaskKind, Html)> = kinds
            .iter()
            .flat_map(|kind| {
                limits_of(&kind.described, visit.now).into_iter().map(|l| (kind.kind, l))
            })
            .collect();
        for limit in concurrency {
            let to = crate::run::permits::address(&self.namespace, limit.number, "");
            let waiters = limit.usage.map(|usage| usage.waiter_count).filter(|count| *count > 0);
            let rule = html! {
                a.link href=(to) { (super::concurrency::rule(limit)) }
                @if let Some(count) = waiters { ". Waiting for a permit: " (crate::pieces::text::number(count)) }
            };
            rows.push((TaskKind::Activity, rule));
        }
        html! {
            section #limits {
                header { h2 { "Limits" } }
                @if rows.is_empty() {
                    p.soft { "None: workers get tasks as fast as they ask for them" }
                } @else {
                    dl { @for (kind, limit) in &rows { dt { (capital(tasks_name(*kind))) } dd { (limit) } } }
                }
            }
        }
    }
}

/// Capitalizes the first letter of a task kind's name.
pub(super) fn capital(name: &str) -> String {
    let (first, rest) = name.split_at(1);
    first.to_uppercase() + rest
}

/// Draws the table of figures for each kind of task that is in use.
fn tasks(kinds: &[KindOfTasks], now: Time) -> Html {
    let is_used = |kind: &&KindOfTasks| {
        let figures = &kind.figures;
        figures.workers > 0 || figures.tasks > 0 || figures.added > 0.0
    };
    let used: Vec<&KindOfTasks> = kinds.iter().filter(is_used).collect();
    html! {
        section #tasks {
            header { h2 { "Tasks" } }
            @if used.is_empty() {
                p.soft { "No worker polls it, and nothing waits in it" }
            } @else {
                table.list {
                    thead { tr { th.icon { span.hide { "State" } } th.id-2 { "Kind" } (figure_heads()) } }
                    tbody {
                        @for kind in used {
                            @let state = state(&kind.figures, now);
                            tr {
                                td.icon { (state.icon()) }
                                td.lead { (capital(tasks_name(kind.kind))) }
                                (figures(&kind.figures, &state, now))
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Describes the rate limits and fairness weights of one kind of task, one entry each.
fn limits_of(described: &api::DescribeTaskQueueResponse, now: Time) -> Vec<Html> {
    let none = TaskQueueConfig::default();
    let config = described.config.as_ref().unwrap_or(&none);
    let mut all = Vec::new();
    let mut add = |limit: Option<&RateLimitConfig>, of: &str| {
        let Some((limit, rate)) = limit.and_then(|limit| Some((limit, limit.rate_limit?))) else {
            return;
        };
        let metadata = limit.metadata.clone().unwrap_or_default();
        let set = time::read(metadata.update_time.as_ref());
        all.push(html! {
            (queues::pace(rate.requests_per_second.into())) (of)
            span.soft {
                @if !metadata.reason.is_empty() { ": " (metadata.reason) }
                @if let Some(set) = set { " (" (time::timestamp(set, now)) @if !metadata.update_identity.is_empty() { " by " (metadata.update_identity) } ")" }
            }
        });
    };
    add(config.queue_rate_limit.as_ref(), "");
    add(config.fairness_keys_rate_limit_default.as_ref(), " for each fairness key");
    let effective = described.effective_rate_limit.unwrap_or_default();
    if effective.rate_limit_source() == RateLimitSource::Worker {
        all.push(html! {
            (pace(effective.requests_per_second.into())) span.soft { ", as set by its workers" }
        });
    }
    let mut weights: Vec<_> = config.fairness_weight_overrides.iter().collect();
    weights.sort_by(|a, b| a.0.cmp(b.0));
    if !weights.is_empty() {
        let weights = weights.iter().map(|(key, weight)| format!("{key} {weight}"));
        all.push(html! { "Weights: " (weights.collect::<Vec<_>>().join(", ")) });
    }
    all
}
