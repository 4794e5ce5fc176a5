//! One schedule: what it starts and when, what runs now, and how the last runs went.

use std::time::Duration;

use actix_web::web;
use everspan_calendar::words;
use everspan_proto::{
    schedule::{Schedule, ScheduleActionResult, ScheduleInfo, schedule_action::Action},
    workflow::NewWorkflowExecutionInfo,
    workflowservice as api,
};
use everspan_types::{Time, stuck::BlockedSchedule};
use futures::future;
use maud::{Html, html};
use tonic::Status;

use super::schedules::{ahead, draw_day, has_failed, mark, next_day, state_icon};
use crate::{
    extract::Segments,
    fetch::watch,
    frame::{Parts, Screen, SidebarEntry},
    listing::{ExecutionKind, Listed},
    live::{self, View},
    paths::{self, Address, ROOT},
    pieces::{form, mark::Mark, payload, text, time},
    problem::Problem,
    run::state::{RunState, bare},
    schedule::overlap,
    stuck,
    visit::Visit,
};

/// Most running workflows whose current state is fetched.
const RUNNING_MAX: usize = 10;
/// How long a render waits for the states of running workflows. Later results arrive as live updates.
const RENDER_WAIT_MAX: Duration = Duration::from_millis(70);

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let one = |Segments([namespace, id]): Segments<2>, visit: Visit| {
        live::show(visit, SchedulePage { namespace, id })
    };
    config.route(&format!("{ROOT}/{{namespace}}/schedules/{{id}}"), web::get().to(one));
}

/// Describes a schedule.
pub(super) async fn describe(
    visit: &Visit,
    namespace: &str,
    id: &str,
) -> Result<api::DescribeScheduleResponse, Status> {
    let (namespace, schedule_id) = (namespace.to_owned(), id.to_owned());
    visit.call(&api::DescribeScheduleRequest { namespace, schedule_id }).await
}

/// The workflow that a schedule starts.
pub(super) fn action(schedule: &Schedule) -> Option<&NewWorkflowExecutionInfo> {
    let Action::StartWorkflow(action) = schedule.action.as_ref()?.action.as_ref()?;
    Some(action)
}

struct SchedulePage {
    namespace: String,
    id: String,
}

/// The data from which a schedule's page is drawn.
struct ShownSchedule<'s> {
    schedule: &'s Schedule,
    info: &'s ScheduleInfo,
    is_paused: bool,
    /// The schedule's running workflows, with their states.
    running: Vec<(Listed, RunState)>,
    /// The schedule's start times in the next 24 hours.
    day: Vec<Time>,
    /// Set if the schedule skips starts because an earlier workflow of it is stuck.
    blocked: Option<BlockedSchedule>,
}

impl View for SchedulePage {
    fn namespace(&self) -> Option<&str> {
        Some(&self.namespace)
    }

    async fn render(&mut self, visit: &Visit) -> Result<Screen, Problem> {
        let described = describe(visit, &self.namespace, &self.id).await?;
        let schedule = described.schedule.unwrap_or_default();
        let info = described.info.unwrap_or_default();
        let is_paused = schedule.state.as_ref().is_some_and(|state| state.paused);
        let (running, day) = futures::join!(self.running_workflows(visit, &info), async {
            if is_paused { Vec::new() } else { next_day(visit, &self.namespace, &self.id).await }
        });
        let may_be_blocked = info.overlap_skipped > 0 && !info.running_workflows.is_empty();
        let all =
            if may_be_blocked { visit.stuck(&self.namespace).await.schedules } else { Vec::new() };
        let blocked = all.into_iter().find(|blocked| blocked.schedule_id == self.id);
        let shown =
            ShownSchedule { schedule: &schedule, info: &info, is_paused, running, day, blocked };
        Ok(self.draw(visit, &shown))
    }
}

impl SchedulePage {
    async fn running_workflows(
        &self,
        visit: &Visit,
        info: &ScheduleInfo,
    ) -> Vec<(Listed, RunState)> {
        use everspan_proto::enums::WorkflowExecutionStatus as S;
        let until = visit.details_until(RENDER_WAIT_MAX);
        let rows = info.running_workflows.iter().take(RUNNING_MAX).map(|run| {
            let listed = Listed {
                id: run.workflow_id.clone(),
                run: run.run_id.clone(),
                name: String::new(),
                status: S::Running,
                started: visit.now,
                took: None,
                info: None,
            };
            async move {
                let kind = ExecutionKind::Workflow;
                let load = watch::row(visit, kind, &self.namespace, &listed);
                match tokio::time::timeout_at(until, load).await {
                    Ok(Ok(known)) => known,
                    _ => (listed.clone(), bare(listed.status)),
                }
            }
        });
        future::join_all(rows).await
    }

    fn address(&self, page: &str) -> String {
        let parts = ["schedules", &self.id, page];
        Address::within(&self.namespace, &parts[..if page.is_empty() { 2 } else { 3 }]).get()
    }

    fn draw(&self, visit: &Visit, shown: &ShownSchedule<'_>) -> Screen {
        let mut parts = Parts::default();
        let head = parts.keep("head", self.head(visit, shown));
        let why = parts.keep("why", self.why(shown, visit.now));
        let running = parts.keep("running", self.running_now(shown, visit.now));
        let times = parts.keep("times", self.times(shown, visit.now));
        let facts = parts.keep("facts", facts(&self.namespace, shown, visit.now));
        let main = html! { (head) (why) (running) (times) (facts) };
        Screen::new(&self.id, SidebarEntry::Schedules, main).live(parts)
    }

    fn head(&self, visit: &Visit, shown: &ShownSchedule<'_>) -> Html {
        let list = Address::within(&self.namespace, &["schedules"]).get();
        let state = shown.schedule.state.clone().unwrap_or_default();
        html! {
            div.head #head {
                div {
                    p { a.link href=(list) { "Schedules" } }
                    h1.title { (state_icon(shown.is_paused)) span { (self.id) } (text::copy(&self.id, "ID")) }
                    p {
                        @if shown.is_paused {
                            "Paused" @if !state.notes.is_empty() { ": " (state.notes) }
                        } @else {
                            (shown.schedule.spec.as_ref().map(words::line_with_zone).unwrap_or_default())
                        }
                    }
                }
                @if visit.may_write(&self.namespace) {
                    a.button href=(self.address("trigger")) { "Start now" }
                    @if shown.is_paused {
                        (form::button("Resume", &self.address("unpause"), &visit.form_token, &[]))
                    } @else {
                        a.button href=(self.address("pause")) { "Pause" }
                    }
                    details.menu {
                        summary { "More" }
                        ul {
                            li { a href=(self.address("edit")) { "Edit" } }
                            li { a href=(self.address("backfill")) { "Backfill" } }
                            li { a.fail href=(self.address("delete")) { "Delete…" } }
                        }
                    }
                }
            }
        }
    }

    fn run(&self, action: &ScheduleActionResult) -> Option<(String, String)> {
        let run = action.start_workflow_result.as_ref()?;
        let to = paths::run(&self.namespace, &run.workflow_id, &run.run_id, "");
        Some((run.workflow_id.clone(), to))
    }

    /// Draws a warning if the schedule skips starts because of a stuck workflow, or if its last runs failed.
    fn why(&self, shown: &ShownSchedule<'_>, now: Time) -> Html {
        let latest = shown.info.recent_actions.iter().rev();
        let failed: Vec<_> = latest.take_while(|action| has_failed(action)).collect();
        let run = failed.first().and_then(|action| self.run(action));
        let latest = failed.first().and_then(|action| time::read(action.actual_time.as_ref()));
        html! {
            div #why {
                @if let Some(blocked) = &shown.blocked {
                    ul.reasons { (stuck::schedule_item(&self.namespace, blocked, now)) }
                }
                @if let Some((id, to)) = run {
                    ul.reasons {
                        li {
                            (Mark::Failed.silent())
                            p {
                                @if failed.len() == 1 { "Its last run failed" }
                                @else { "Its last " (text::word(failed.len())) " runs failed" }
                            }
                            b.n { (failed.len()) }
                            span."n soft" { @if let Some(latest) = latest { (time::timestamp(latest, now)) } }
                            a.go href=(to) aria-label={ "See " (id) } {
                                svg."i soft" aria-hidden="true" { use href="#go" {} }
                            }
                        }
                    }
                }
            }
        }
    }

    fn running_now(&self, shown: &ShownSchedule<'_>, now: Time) -> Html {
        let more = shown.info.running_workflows.len().saturating_sub(shown.running.len());
        html! {
            section #running hidden[shown.running.is_empty()] {
                header { h2 { "Running now" } @if more > 0 { span."small soft" { "and " (more) " more" } } }
                table.list {
                    thead {
                        tr {
                            th.icon { span.hide { "State" } }
                            th { "ID" }
                            th.what { "Current state" }
                            th."when n" { "Started" }
                        }
                    }
                    tbody {
                        @for (listed, state) in &shown.running {
                            tr {
                                td.icon { (state.mark) }
                                td.lead {
                                    a href=(paths::run(&self.namespace, &listed.id, &listed.run, "")) {
                                        (text::id(&listed.id))
                                    }
                                }
                                td class={ "sub " (state.tone.class()) } title=(state.line.text()) { (state.line) }
                                td."n up soft" { (time::timestamp(listed.started, now)) }
                            }
                        }
                    }
                }
            }
        }
    }

    fn times(&self, shown: &ShownSchedule<'_>, now: Time) -> Html {
        let next =
            if shown.is_paused { Vec::new() } else { ahead(&shown.info.future_action_times, now) };
        let latest: Vec<&ScheduleActionResult> = shown.info.recent_actions.iter().rev().collect();
        html! {
            section #times {
                div.cards {
                    section {
                        header { h2 { "Next" } }
                        @if next.is_empty() {
                            p.soft { @if shown.is_paused { "Nothing while it is paused" } @else { "No upcoming runs" } }
                        } @else {
                            @if !shown.day.is_empty() {
                                div.next-day {
                                    (draw_day(&shown.day, now))
                                    p."small soft" { span { "Now" } span { "In 24 h" } }
                                }
                            }
                            table.list {
                                thead { tr { th { "Time" } th."when n" { "From now" } } }
                                tbody {
                                    @for at in &next {
                                        tr { td.lead { (time::full(*at)) } td."n up soft" { (time::relative(*at, now)) } }
                                    }
                                }
                            }
                        }
                    }
                    section {
                        header { h2 { "Latest" } }
                        @if latest.is_empty() {
                            p.soft { "It has not started anything yet" }
                        } @else {
                            table.list {
                                thead {
                                    tr { th.icon { span.hide { "State" } } th { "Run" } th."when n" { "Started" } }
                                }
                                tbody {
                                    @for action in &latest {
                                        @let started = time::read(action.actual_time.as_ref()).unwrap_or(now);
                                        tr {
                                            td.icon { (mark(action)) }
                                            td.lead {
                                                @if let Some((id, to)) = self.run(action) { a href=(to) { (text::id(&id)) } }
                                            }
                                            td."n up soft" { (time::timestamp(started, now)) }
                                        }
                                    }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Draws a schedule's input, workflow settings, policies and counters.
fn facts(namespace: &str, shown: &ShownSchedule<'_>, now: Time) -> Html {
    let ShownSchedule { schedule, info, .. } = shown;
    let none = NewWorkflowExecutionInfo::default();
    let action = action(schedule).unwrap_or(&none);
    let input = payload::list(action.input.as_ref());
    let policies = schedule.policies.unwrap_or_default();
    let (state, spec) =
        (schedule.state.clone().unwrap_or_default(), schedule.spec.clone().unwrap_or_default());
    let kind = action.workflow_type.as_ref().map_or("", |kind| &kind.name);
    let queue = action.task_queue.as_ref().map_or("", |queue| &queue.name);
    let timestamp =
        |at: Option<&prost_types::Timestamp>| time::read(at).map(|at| time::timestamp(at, now));
    let span = |span: Option<&prost_types::Duration>| time::span(span).map(time::exactly);
    let counts = [
        ("Started", info.action_count),
        ("Skipped", info.overlap_skipped),
        ("Missed", info.missed_catchup_window),
        ("Dropped", info.buffer_dropped),
        ("Waiting", info.buffer_size),
    ];
    html! {
        section.facts #facts {
            div {
                header { h2 { "Input" } }
                @if input.is_empty() { pre."data soft" { "None" } } @else { (payload::block(input, None)) }
            }
            div {
                header { h2 { "What it starts" } }
                dl {
                    dt { "Type" } dd { a.link href=(paths::workflow_type(namespace, kind).get()) { (kind) } }
                    dt { "Queue" } dd { (queue) }
                    dt { "ID" } dd { (action.workflow_id) @if !policies.keep_original_workflow_id { span.soft { " and the time" } } }
                    dt { "Overlap" } dd { (overlap::label(policies.overlap_policy())) }
                    @if let Some(window) = span(policies.catchup_window.as_ref()) {
                        dt { "Catch-up window" } dd { "Up to " (window) }
                    }
                    @if policies.pause_on_failure { dt { "If it fails" } dd { "The schedule pauses" } }
                    @if let Some(jitter) = span(spec.jitter.as_ref()) { dt { "Jitter" } dd { "Up to " (jitter) } }
                    @if let Some(from) = timestamp(spec.start_time.as_ref()) { dt { "From" } dd { (from) } }
                    @if let Some(until) = timestamp(spec.end_time.as_ref()) { dt { "Until" } dd { (until) } }
                    @if state.limited_actions {
                        dt { "Remaining" } dd { (text::many(state.remaining_actions, "start")) }
                    }
                }
            }
            div {
                header { h2 { "Details" } }
                dl {
                    @for (name, count) in counts {
                        @if count > 0 || name == "Started" {
                            dt { (name) } dd { (text::number(count)) @if count == 1 { " time" } @else { " times" } }
                        }
                    }
                    @if let Some(created) = timestamp(info.create_time.as_ref()) { dt { "Created" } dd { (created) } }
                    @if let Some(updated) = timestamp(info.update_time.as_ref()) { dt { "Changed" } dd { (updated) } }
                    @if !state.notes.is_empty() { dt { "Notes" } dd { (state.notes) } }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use everspan_proto::{common::WorkflowExecution, enums::WorkflowExecutionStatus as S};

    use super::*;

    #[test]
    fn schedule_page_warns_only_when_latest_runs_failed() {
        let action = |id: &str, status: S| ScheduleActionResult {
            start_workflow_result: Some(WorkflowExecution {
                workflow_id: id.into(),
                run_id: "r".into(),
            }),
            start_workflow_status: status as i32,
            ..Default::default()
        };
        let page = SchedulePage { namespace: "shop".into(), id: "month-end".into() };
        let why = |recent_actions| {
            let info = ScheduleInfo { recent_actions, ..Default::default() };
            let (schedule, running, day) = (&Schedule::default(), Vec::new(), Vec::new());
            page.why(
                &ShownSchedule {
                    schedule,
                    info: &info,
                    is_paused: false,
                    running,
                    day,
                    blocked: None,
                },
                Time::ZERO,
            )
            .into_string()
        };
        let (done, failed) = (action("a", S::Completed), action("b", S::Failed));
        assert_eq!(why(vec![failed.clone(), done.clone()]), "<div id=\"why\"></div>");
        let html = why(vec![done, failed.clone(), action("c", S::TimedOut)]);
        assert!(
            html.contains("Its last two runs failed") && html.contains("/workflows/c/r"),
            "{html}"
        );
        assert!(why(vec![failed]).contains("Its last run failed"));
    }
}
