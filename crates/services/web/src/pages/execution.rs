//! The page of one workflow: what blocks it, what it has done, and the available actions.

mod facts;
mod links;
mod similar;
mod step;
mod troubles;

use std::time::Duration;

use actix_web::web;
use bytes::Bytes;
use everspan_history::{RunSteps, Standstill, next_run_id};
use everspan_proto::{
    history::HistoryEvent, workflow::WorkflowExecutionInfo,
    workflowservice::DescribeWorkflowExecutionResponse,
};
use everspan_types::{filter::quote, link_template::LinkTemplates, near_limit::NearLimit};
use futures::future;
use maud::{Html, html};

pub(super) use self::facts::is_own;
use self::step::SelectedStep;
use super::{
    history::{self, EventTable},
    progress, reset, stream,
};
use crate::{
    fetch::{
        details::CurrentDetails,
        permits::{self, WaitDetail},
        reader, watch,
    },
    frame::{Parts, Screen, SidebarEntry},
    live::{self, View},
    paths::{self, Address, ROOT},
    pieces::{form, mark::Mark, text, time},
    problem::Problem,
    run::{
        RunName,
        state::{self, RunState, is_open},
        trouble::{self, Blocker, Trouble},
    },
    timeline::Timeline,
    visit::Visit,
};

/// Interval between two renders of an open run without new events. Activity attempts change the page but add no events.
const RENDER_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between two renders of a closed run, which only refresh its relative times.
const CLOSED_RENDER_INTERVAL: Duration = Duration::from_secs(60);
/// Least time between two renders, so that a busy run is not drawn for each event.
const REFRESH_PAUSE: Duration = Duration::from_millis(200);
/// Most child workflows that are checked for being stuck.
const CHILDREN_MAX: usize = 10;

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let page = |run: RunName, params: web::Query<history::HistoryParameters>, visit: Visit| {
        let details = CurrentDetails::default();
        live::show(
            visit,
            Execution {
                run,
                params: params.into_inner(),
                seen: None,
                details,
                links: None,
                is_loading: false,
            },
        )
    };
    config
        .route(&format!("{ROOT}/{{namespace}}/workflows/{{id}}"), web::get().to(page))
        .route(&format!("{ROOT}/{{namespace}}/workflows/{{id}}/{{run}}"), web::get().to(page));
}

struct Execution {
    /// The run to show. An empty run ID means the latest run.
    run: RunName,
    params: history::HistoryParameters,
    seen: Option<Seen>,
    details: CurrentDetails,
    /// The namespace's link templates, once they have been read.
    links: Option<LinkTemplates>,
    /// True if the latest render had only a part of the timeline.
    is_loading: bool,
}

/// What a live page remembers from its previous render.
struct Seen {
    run: RunName,
    is_open: bool,
    /// Number of events in the run's history.
    length: i64,
    first: Option<HistoryEvent>,
    source: reader::HistorySource,
    table: EventTable,
    selected: Option<SelectedStep>,
    /// The page token at which the wait for new events resumes.
    token: Bytes,
}

/// The data from which a workflow's page is drawn.
struct Shown<'s> {
    run: &'s RunName,
    described: &'s DescribeWorkflowExecutionResponse,
    info: &'s WorkflowExecutionInfo,
    state: RunState,
    troubles: Vec<Trouble>,
    is_open: bool,
    is_inactive: bool,
    faults: crate::faults::RunFaults,
    links: Option<&'s LinkTemplates>,
    near_limit: Option<NearLimit>,
}

impl View for Execution {
    fn namespace(&self) -> Option<&str> {
        Some(&self.run.namespace)
    }

    async fn render(&mut self, visit: &Visit) -> Result<Screen, Problem> {
        let described = watch::describe(visit, &self.run).await?;
        let info = described.workflow_execution_info.clone().unwrap_or_default();
        let execution = info.execution.clone().unwrap_or_default();
        let run = RunName { run: execution.run_id, ..self.run.clone() };
        let (length, is_open) = (info.history_length, is_open(info.status()));
        self.details.refresh(visit, &run, &described).await;
        if self.links.is_none() {
            self.links = links::read(visit, &run.namespace).await;
        }
        let mut seen = match self.seen.take().filter(|seen| seen.run == run) {
            Some(seen) if seen.length == length && seen.is_open == is_open => seen,
            known => {
                let ((first, source), token, earlier) = match known {
                    Some(Seen { first, source, token, selected, .. }) => {
                        ((first, source), token, selected)
                    }
                    None => (reader::first_with_source(visit, &run).await?, Bytes::new(), None),
                };
                let table = match source {
                    reader::HistorySource::Missing => EventTable::default(),
                    _ => EventTable::read(visit, &run, &self.params, length).await?,
                };
                let selected = match self.params.step() {
                    Some(step) if source != reader::HistorySource::Missing => {
                        SelectedStep::read(visit, &run, length, step, earlier).await?
                    }
                    _ => None,
                };
                Seen { run: run.clone(), is_open, length, first, source, table, selected, token }
            }
        };
        if let Some(selected) = &mut seen.selected {
            selected.read_errors(visit, &run).await;
        }
        let near_limit = async {
            if is_open { visit.near_limit(&run.namespace, (&run.id, &run.run)).await } else { None }
        };
        let (near_limit, shared, verdicts, mut waits) = futures::join!(
            near_limit,
            reader::steps(visit, &run, length),
            watch::verdicts(visit, &run, &described),
            permits::troubles(visit, &run, &described, WaitDetail::Page),
        );
        let code = watch::code_failure(&seen.table.latest);
        let mut troubles = trouble::troubles(&described, code, &verdicts, visit.now);
        let children = described.pending_children.iter().take(CHILDREN_MAX).map(|child| RunName {
            namespace: shared.get().steps.child_namespace(child.initiated_id, &run.namespace),
            id: child.workflow_id.clone(),
            run: child.run_id.clone(),
        });
        troubles.extend(stuck_children(visit, children.collect()).await);
        troubles.append(&mut waits);
        troubles.sort_by_key(|trouble| !trouble.is_stuck);
        let faults = crate::faults::RunFaults::read(visit, &run.namespace, &info).await;
        let read = shared.get();
        let is_whole = read.steps.next > length;
        self.is_loading = !is_whole && seen.source != reader::HistorySource::Missing;
        let standstill = Standstill::of(&info);
        let state = if let Some(mode) = standstill {
            troubles.clear();
            state::inactive_state(mode)
        } else if is_open {
            state::open(&described, (&read.steps, is_whole), &troubles, visit.now)
        } else {
            state::closed_state(&info, &seen.table.latest)
        };
        let shown = Shown {
            run: &run,
            described: &described,
            info: &info,
            state,
            troubles,
            is_open,
            is_inactive: standstill.is_some(),
            faults,
            links: self.links.as_ref(),
            near_limit,
        };
        let screen = self.draw(visit, &shown, &seen, &read.steps);
        drop(read);
        self.seen = Some(seen);
        Ok(screen)
    }

    async fn wait_for_change(&mut self, visit: &Visit) {
        tokio::time::sleep(REFRESH_PAUSE).await;
        let Some(seen) = self.seen.as_mut() else {
            return tokio::time::sleep(RENDER_INTERVAL).await;
        };
        if !seen.is_open {
            let pause = if self.is_loading || self.details.is_pending() {
                RENDER_INTERVAL
            } else {
                CLOSED_RENDER_INTERVAL
            };
            return tokio::time::sleep(pause).await;
        }
        let news = async {
            if reader::news(visit, &seen.run, seen.length, &mut seen.token).await.is_err() {
                tokio::time::sleep(RENDER_INTERVAL).await;
            }
        };
        let _ = tokio::time::timeout(RENDER_INTERVAL, news).await;
    }
}

/// Returns a [`Trouble`] (an entry of the page's list of problems) for each of these child workflows that is stuck.
async fn stuck_children(visit: &Visit, children: Vec<RunName>) -> Vec<Trouble> {
    let find_trouble = |run: RunName| async move {
        let described = watch::describe(visit, &run).await.ok()?;
        let verdicts = watch::verdicts(visit, &run, &described).await;
        let found = trouble::troubles(&described, None, &verdicts, visit.now);
        let first = found.into_iter().find(|trouble| trouble.is_stuck)?;
        let blocker = Blocker::Child(run, first.line(visit.now));
        Some(Trouble { blocker, since: first.since, is_stuck: false })
    };
    let troubles = children.into_iter().map(find_trouble);
    future::join_all(troubles).await.into_iter().flatten().collect()
}

impl Execution {
    fn draw(&self, visit: &Visit, shown: &Shown<'_>, seen: &Seen, steps: &RunSteps) -> Screen {
        let mut parts = Parts::default();
        let RunName { namespace, id, .. } = shown.run;
        let may_write = visit.may_write(namespace) && !shown.is_inactive;
        let head = parts.keep("head", shown.head(visit, may_write, seen));
        let current = if shown.is_open { self.details.metadata.details() } else { String::new() };
        let about = parts.keep("about", progress::about(shown.run, shown.described, &current));
        let running =
            parts.keep("running", progress::activities(shown.described, steps, visit.now));
        let work = parts.keep("work", shown.work(visit, may_write));
        let limit = parts.keep("limit", shown.limit());
        let timeline = parts.keep("timeline", self.timeline(visit, shown, seen, steps));
        let facts = parts.keep("facts", shown.facts(visit, seen, steps));
        let table = parts.keep("events", seen.table.draw(&self.params, shown.run, steps));
        let archived = shown.archive_notice(seen.source);
        if seen.source == reader::HistorySource::Missing {
            return Screen::new(
                id,
                SidebarEntry::Executions,
                html! { (head) (about) (archived) (facts) },
            );
        }
        let stream =
            stream::section(&mut parts, (shown.run, seen.length), steps, &self.details.metadata);
        let main = html! {
            (head) (about) (archived) (limit) (work) (running) (stream)
            section {
                header {
                    h2 { "Timeline" }
                    form data-auto data-swap {
                        label.tick {
                            input type="checkbox" name="idle" value="shown" checked[!self.params.folds()];
                            "Show idle time"
                        }
                        noscript { button."button less" { "Show" } }
                    }
                }
                (timeline)
            }
            (facts)
            (history::section(&self.params, &seen.table, shown.run, steps, table))
        };
        Screen::new(id, SidebarEntry::Executions, main).live(parts)
    }

    fn timeline(&self, visit: &Visit, shown: &Shown<'_>, seen: &Seen, steps: &RunSteps) -> Html {
        let timeline = Timeline {
            steps,
            troubles: &shown.troubles,
            closed: time::read(shown.info.close_time.as_ref()),
            now: visit.now,
            folds: self.params.folds(),
            faults: &shown.faults,
            selected: seen.selected.as_ref().map(|selected| selected.step.first),
        };
        let panel = |row: &[i64]| {
            html! {
                @if let Some(selected) = &seen.selected {
                    (selected.pager(row, steps, &self.params, shown.run))
                    (selected.draw(shown, steps, &self.params, visit.now))
                    @if visit.may_write(&shown.run.namespace) { (selected.buttons(shown)) }
                }
            }
        };
        let (read, all) = (steps.next - 1, shown.info.history_length);
        html! {
            div #timeline {
                @if read < all && all > 0 {
                    p."strip calm" {
                        (Mark::Waits.silent())
                        span { (text::number(read.max(0))) " of " (text::number(all)) " events loaded" }
                    }
                }
                @if steps.all.is_empty() && shown.faults.is_empty() {
                    p.soft { "No activities, timers, child workflows or signals" }
                } @else {
                    (timeline.draw(|step| self.params.step_address(shown.run, step), panel))
                }
                (shown.faults.omissions())
            }
        }
    }
}

impl Shown<'_> {
    fn page(&self, name: &str) -> String {
        let RunName { namespace, id, run } = self.run;
        paths::run(namespace, id, run, name)
    }

    fn head(&self, visit: &Visit, may_write: bool, seen: &Seen) -> Html {
        let RunName { namespace, id, .. } = self.run;
        let kind = self.info.r#type.as_ref().map(|t| t.name.as_str()).unwrap_or_default();
        let list = Address::within(namespace, &["workflows"]);
        let has_next = seen.table.latest.first().and_then(next_run_id).is_some();
        let is_paused = self.state.mark == Mark::Paused;
        let is_here = seen.source == reader::HistorySource::Shard;
        let has_history = seen.source != reader::HistorySource::Missing;
        let (label, change) = if is_paused { ("Resume", "unpause") } else { ("Pause", "pause") };
        html! {
            div.head #head {
                div {
                    p {
                        a.link href=(list.get()) { "Executions" } " / "
                        a href=(paths::workflow_type(namespace, kind).get()) { (kind) }
                    }
                    h1.title { (self.state.mark) span { (id) } (text::copy(id, "ID")) }
                    @if self.troubles.is_empty() || is_paused {
                        p.fail[self.state.mark == Mark::Failed] {
                            (self.state.line)
                            @if !self.is_open && self.state.mark == Mark::Completed { (self.took()) }
                        }
                    }
                }
                @if may_write && is_here && !has_next && reset::offers_retry(self.described, seen.table.latest.first()) {
                    a."button main" href=(self.page("reset")) { "Retry from the point of failure" }
                }
                @if self.is_open && may_write {
                    a.button href=(self.page("signal")) { "Signal or update" }
                    (form::button(label, &self.page(change), &visit.form_token, &[]))
                }
                @if has_history {
                    details.menu {
                        summary { "More" }
                        ul {
                            @if is_here {
                                li { a href=(self.page("query")) { "Query" } }
                                li { a href=(self.page("query") + "?name=__stack_trace") { "Stack trace" } }
                            }
                            li { a href=(self.page("history.json")) { "Download the history" } }
                            @if may_write {
                                @if is_here { li { a href=(self.page("reset")) { "Preview a reset" } } }
                                li { a href=(self.again()) { "Start a similar workflow" } }
                            }
                            @if may_write && self.is_open {
                                li { a href=(self.page("cancel")) { "Cancel…" } }
                                li { a.fail href=(self.page("terminate")) { "Terminate…" } }
                            }
                        }
                    }
                }
            }
        }
    }

    /// Draws a notice if the run was read from the archive.
    fn archive_notice(&self, source: reader::HistorySource) -> Html {
        let consequence = match source {
            reader::HistorySource::Shard => return html! {},
            reader::HistorySource::Archive => "It can no longer be queried or reset",
            reader::HistorySource::Missing => "Its history was not kept",
        };
        let runs = format!("WorkflowId = {}", quote(&self.run.id));
        let list = super::archived::address(&self.run.namespace, &runs).get();
        html! {
            p."strip calm" #archived {
                span { b { "Archived. " } (consequence) }
                a."push link" href=(list) { "View archived runs" }
            }
        }
    }

    /// The run's duration as a suffix, such as " in 3.6 s". Empty if it has not closed.
    fn took(&self) -> String {
        // A reset gives a run a new start, but keeps its execution time.
        let begun = time::read(self.info.start_time.as_ref())
            .max(time::read(self.info.execution_time.as_ref()));
        let took = time::read(self.info.close_time.as_ref())
            .zip(begun)
            .map(|(end, begun)| end.since(begun));
        took.map(|took| format!(" in {}", time::took(took))).unwrap_or_default()
    }

    fn again(&self) -> String {
        let RunName { namespace, id, run } = self.run;
        Address::within(namespace, &["start"]).with("like", id).with("run", run).get()
    }

    fn limit(&self) -> Html {
        let namespace = &self.run.namespace;
        html! {
            div #limit {
                @if let Some(near) = self.near_limit {
                    p.strip {
                        (Mark::Stuck.silent())
                        span { "This run " (near.warning()) ". To raise the limit: " code { (near.remedy(namespace)) } }
                    }
                }
            }
        }
    }

    /// Draws the list of problems that block or delay the run.
    fn work(&self, visit: &Visit, may_write: bool) -> Html {
        let stuck = self.troubles.iter().filter(|trouble| trouble.is_stuck);
        let (count, since) = (stuck.clone().count(), stuck.map(|trouble| trouble.since).min());
        let reasons = if count == 1 { "reason" } else { "reasons" };
        html! {
            div #work {
                @if !self.troubles.is_empty() {
                    h2.why {
                        @if let Some(since) = since {
                            span.wait { "Stuck for " (time::took(visit.now.since(since))) "," }
                            " for " (text::word(count)) " " (reasons)
                        } @else if self.is_open {
                            (trouble::calm_heading(&self.troubles))
                        } @else {
                            "Still failing when the workflow closed"
                        }
                    }
                    ul.reasons { @for trouble in &self.troubles { (self.trouble(trouble, visit, may_write && self.is_open)) } }
                    (super::remedy::for_run(visit, self.run, self.described, &self.troubles, may_write))
                }
            }
        }
    }
}
