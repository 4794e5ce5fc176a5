//! One workflow: why it does not go on, what it did, and what to do about it.

use std::{collections::HashMap, time::Duration};

use actix_web::web;
use bytes::Bytes;
use everspan_proto::{
    common::Payload,
    history::{HistoryEvent, history_event::Attributes},
    workflow::WorkflowExecutionInfo,
    workflowservice::DescribeWorkflowExecutionResponse,
};
use everspan_types::Time;
use futures::future;
use maud::{Markup, html};

use super::{
    history::{self, EventTable},
    progress, reset,
};
use crate::{
    fetch::{details::CurrentDetails, reader, watch},
    frame::{Parts, Place, Screen},
    live::{self, View},
    paths::{self, Address, ROOT},
    pieces::{form, line::Sentence, mark::Mark, payload, text, time},
    problem::Problem,
    run::{
        RunName,
        event::event_text,
        lane::Lanes,
        state::{self, RunState, is_open},
        trouble::{self, FailingActivity, Obstacle, Trouble},
    },
    stuck,
    timeline::Timeline,
    visit::Visit,
};

/// Interval between two renders of an open run, beside those at new events: tries of activities make no events.
const EVERY: Duration = Duration::from_secs(1);
/// The same of a run that closed: its times become older.
const EVERY_CLOSED: Duration = Duration::from_secs(60);
/// Least time between two renders, so that a busy run is not drawn for each event.
const REFRESH_PAUSE: Duration = Duration::from_millis(200);
/// Most children that are asked whether they are stuck.
const CHILDREN_MAX: usize = 10;
/// The part of the limit of events from which the page warns.
const NEAR_LIMIT: f64 = 0.9;

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let page = |run: RunName, params: web::Query<history::HistoryParameters>, visit: Visit| {
        let details = CurrentDetails::default();
        live::show(visit, Execution { run, params: params.into_inner(), seen: None, details })
    };
    config
        .route(&format!("{ROOT}/{{namespace}}/workflows/{{id}}"), web::get().to(page))
        .route(&format!("{ROOT}/{{namespace}}/workflows/{{id}}/{{run}}"), web::get().to(page));
}

struct Execution {
    /// Without a run ID, the latest run.
    run: RunName,
    params: history::HistoryParameters,
    seen: Option<Seen>,
    details: CurrentDetails,
}

/// What a stream remembers from its latest render.
struct Seen {
    run: RunName,
    is_open: bool,
    /// Number of events.
    length: i64,
    first: Option<HistoryEvent>,
    table: EventTable,
    /// Where the wait for new events goes on.
    token: Bytes,
}

/// What the page shows.
struct Shown<'s> {
    run: &'s RunName,
    described: &'s DescribeWorkflowExecutionResponse,
    info: &'s WorkflowExecutionInfo,
    state: RunState,
    troubles: Vec<Trouble>,
    is_open: bool,
    faults: crate::faults::RunFaults,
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
        let seen = match self.seen.take().filter(|seen| seen.run == run) {
            Some(seen) if seen.length == length && seen.is_open == is_open => seen,
            known => {
                let table = EventTable::read(visit, &run, &self.params, length).await?;
                let (first, token) = match known {
                    Some(Seen { first, token, .. }) => (first, token),
                    None => (reader::first(visit, &run).await?, Bytes::new()),
                };
                Seen { run: run.clone(), is_open, length, first, table, token }
            }
        };
        let (shared, verdicts, mut children) = futures::join!(
            reader::lanes(visit, &run, length),
            watch::verdicts(visit, &run, &described),
            stuck_children(visit, &run.namespace, &described),
        );
        let code = watch::code_failure(&seen.table.latest);
        let mut troubles = trouble::troubles(&described, code, &verdicts, visit.now);
        troubles.append(&mut children);
        let faults = crate::faults::RunFaults::read(visit, &run.namespace, &info).await;
        let read = shared.get();
        let is_whole = read.lanes.next > length;
        let state = if is_open {
            state::open(&described, (&read.lanes, is_whole), &troubles, visit.now)
        } else {
            state::closed(&info, &seen.table.latest)
        };
        let shown = Shown {
            run: &run,
            described: &described,
            info: &info,
            state,
            troubles,
            is_open,
            faults,
        };
        let screen = self.draw(visit, &shown, &seen, &read.lanes);
        drop(read);
        self.seen = Some(seen);
        Ok(screen)
    }

    async fn changed(&mut self, visit: &Visit) {
        tokio::time::sleep(REFRESH_PAUSE).await;
        let Some(seen) = self.seen.as_mut() else { return tokio::time::sleep(EVERY).await };
        if !seen.is_open {
            return tokio::time::sleep(EVERY_CLOSED).await;
        }
        let news = async {
            if reader::news(visit, &seen.run, seen.length, &mut seen.token).await.is_err() {
                tokio::time::sleep(EVERY).await;
            }
        };
        let _ = tokio::time::timeout(EVERY, news).await;
    }
}

/// Children that are stuck, and why.
async fn stuck_children(
    visit: &Visit,
    namespace: &str,
    run: &DescribeWorkflowExecutionResponse,
) -> Vec<Trouble> {
    let find_trouble = |id: &str, run: &str| {
        let run =
            RunName { namespace: namespace.to_owned(), id: id.to_owned(), run: run.to_owned() };
        async move {
            let described = watch::describe(visit, &run).await.ok()?;
            let verdicts = watch::verdicts(visit, &run, &described).await;
            let found = trouble::troubles(&described, None, &verdicts, visit.now);
            let first = found.into_iter().find(|trouble| trouble.is_stuck)?;
            let obstacle = Obstacle::Child(run.id, first.line(visit.now));
            Some(Trouble { obstacle, since: first.since, is_stuck: false })
        }
    };
    let children = run.pending_children.iter().take(CHILDREN_MAX);
    let troubles = children.map(|child| find_trouble(&child.workflow_id, &child.run_id));
    future::join_all(troubles).await.into_iter().flatten().collect()
}

impl Execution {
    fn draw(&self, visit: &Visit, shown: &Shown<'_>, seen: &Seen, lanes: &Lanes) -> Screen {
        let mut parts = Parts::default();
        let RunName { namespace, id, .. } = shown.run;
        let may_write = visit.may_write(namespace);
        let head = parts.keep("head", shown.head(visit, may_write, seen));
        let about =
            parts.keep("about", progress::about(shown.run, shown.described, self.details.text()));
        let running =
            parts.keep("running", progress::activities(shown.described, lanes, visit.now));
        let work = parts.keep("work", shown.work(visit, may_write));
        let limit = parts.keep("limit", shown.limit(visit));
        let timeline = parts.keep("timeline", self.timeline(visit, shown, lanes));
        let facts = parts.keep("facts", shown.facts(visit, seen, lanes));
        let table = parts.keep("events", seen.table.draw(&self.params, shown.run, lanes));
        let main = html! {
            (head) (about) (limit) (work) (running)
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
            (history::section(&self.params, &seen.table, shown.run, lanes, table))
        };
        Screen::new(id, Place::Executions, main).live(parts)
    }

    fn timeline(&self, visit: &Visit, shown: &Shown<'_>, lanes: &Lanes) -> Markup {
        let timeline = Timeline {
            lanes,
            troubles: &shown.troubles,
            closed: time::read(shown.info.close_time.as_ref()),
            now: visit.now,
            folds: self.params.folds(),
            faults: &shown.faults,
        };
        let (read, all) = (lanes.next - 1, shown.info.history_length);
        html! {
            div #timeline {
                @if read < all && all > 0 {
                    p."strip calm" {
                        (Mark::Waits.silent())
                        span { (text::number(read.max(0))) " of " (text::number(all)) " events are read" }
                    }
                }
                @if lanes.all.is_empty() && shown.faults.is_empty() {
                    p.soft { "No activity, timer, child or signal yet" }
                } @else {
                    (timeline.draw(|event| history::event_address(shown.run, event)))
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

    fn head(&self, visit: &Visit, may_write: bool, seen: &Seen) -> Markup {
        let RunName { namespace, id, .. } = self.run;
        let kind = self.info.r#type.as_ref().map(|t| t.name.as_str()).unwrap_or_default();
        let list = Address::within(namespace, &["workflows"]);
        let of_kind = format!("WorkflowType = {}", crate::filter::quoted(kind));
        let has_next = seen.table.latest.first().and_then(next_run).is_some();
        let is_paused = self.state.mark == Mark::Paused;
        let (label, change) =
            if is_paused { ("Let it go on", "unpause") } else { ("Pause", "pause") };
        html! {
            div.head #head {
                div {
                    p {
                        a.link href=(list.clone().get()) { "Executions" } " / "
                        a href=(list.with("query", &of_kind).with("title", kind).get()) { (kind) }
                    }
                    h1.title { (self.state.mark) span { (id) } (text::copy(id, "ID")) }
                    @if self.troubles.is_empty() || is_paused {
                        p.fail[self.state.mark == Mark::Failed] {
                            (self.state.line)
                            @if !self.is_open && self.state.mark == Mark::Completed { (self.took()) }
                        }
                    }
                }
                @if may_write && !has_next && reset::offers_retry(self.described) {
                    a."button main" href=(self.page("reset")) { "Retry from the failed step" }
                }
                @if self.is_open && may_write {
                    a.button href=(self.page("signal")) { "Signal or update" }
                    (form::button(label, &self.page(change), &visit.form_token, &[]))
                }
                details.menu {
                    summary { "More" }
                    ul {
                        li { a href=(self.page("query")) { "Query" } }
                        li { a href=(self.page("query") + "?name=__stack_trace") { "Stack trace" } }
                        li { a href=(self.page("history.json")) { "Download the history" } }
                        @if may_write {
                            li { a href=(self.page("reset")) { "Reset: see what it would do" } }
                            li { a href=(self.again()) { "Start another like it" } }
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

    /// " in 3.6 s", for what completed.
    fn took(&self) -> String {
        let took = time::span(self.info.execution_duration.as_ref());
        took.map(|took| format!(" in {}", time::took(took))).unwrap_or_default()
    }

    fn again(&self) -> String {
        let RunName { namespace, id, run } = self.run;
        Address::within(namespace, &["start"]).with("like", id).with("run", run).get()
    }

    fn limit(&self, visit: &Visit) -> Markup {
        let (count, most) = (self.info.history_length, visit.site.options.history_events_max);
        html! {
            div #limit {
                @if self.is_open && most > 0 && count as f64 > most as f64 * NEAR_LIMIT {
                    p.strip {
                        (Mark::Stuck.silent())
                        span {
                            "It has " (text::number(count)) " of " (text::number(most))
                            " events. It ends at the limit, unless it continues as new"
                        }
                    }
                }
            }
        }
    }

    /// What keeps the run from going on.
    fn work(&self, visit: &Visit, may_write: bool) -> Markup {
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
                        } @else {
                            (trouble::calm_heading(&self.troubles))
                        }
                    }
                    ul.reasons { @for trouble in &self.troubles { (self.trouble(trouble, visit, may_write)) } }
                }
            }
        }
    }

    fn trouble(&self, trouble: &Trouble, visit: &Visit, may_write: bool) -> Markup {
        let mark = if trouble.is_stuck { Mark::Stuck } else { Mark::Waits };
        let (line, hint, trace, acts) = match &trouble.obstacle {
            Obstacle::Workers(group) => (
                stuck::linked(&self.run.namespace, group, visit.now),
                stuck::hint(group),
                "",
                Markup::default(),
            ),
            Obstacle::Code(headline, whole) => (
                Sentence::new(format!("Workflow code fails: {headline}")),
                Sentence::new(
                    "Mend the code, and restart its workers. It is tried again by itself, after up to ten minutes",
                ),
                whole.as_str(),
                Markup::default(),
            ),
            Obstacle::Operation(..) | Obstacle::Polls(_) => (
                trouble.line(visit.now),
                Sentence::new("It is tried again by itself"),
                "",
                Markup::default(),
            ),
            Obstacle::Child(id, why) => {
                let to = paths::run(&self.run.namespace, id, "", "");
                let line =
                    Sentence::new("Child ").link(id, to).plain(" is stuck: ").and(why.clone());
                (line, Sentence::default(), "", Markup::default())
            }
            Obstacle::Activity(failing) => {
                let line = Sentence::default().strong(&failing.name);
                let line = line.plain(format!(" fails: {}", failing.failure));
                let acts = if may_write { self.acts(failing, visit) } else { Markup::default() };
                (line, tries(failing, visit.now), failing.trace.as_str(), acts)
            }
        };
        html! {
            li {
                (mark.silent())
                div {
                    p { (line) }
                    @if !hint.is_empty() { p."soft small" { (hint) } }
                    @if !trace.is_empty() {
                        details.trace { summary { "Stack trace" } pre { (trace) } }
                    }
                }
                span.acts { (acts) }
            }
        }
    }

    fn acts(&self, failing: &FailingActivity, visit: &Visit) -> Markup {
        let fields = [("activity", failing.id.as_str())];
        let button =
            |label, change| form::button(label, &self.page(change), &visit.form_token, &fields);
        html! {
            @if failing.is_paused {
                (button("Let it try again", "unpause-activity"))
            } @else {
                (button("Pause its tries", "pause-activity"))
                @if failing.next.is_some() { (button("Try now", "try-activity")) }
            }
        }
    }

    fn facts(&self, visit: &Visit, seen: &Seen, lanes: &Lanes) -> Markup {
        let input = seen.first.as_ref().map(|event| event_text(event, &Lanes::default()).data);
        let last = seen.table.latest.first().filter(|_| !self.is_open);
        let none = Lanes::default();
        let end = last.map(|event| event_text(event, &none));
        let whole = |event: i64| history::data_address(self.run, event);
        let last_id = last.map_or(0, |event| event.event_id);
        html! {
            section.facts #facts {
                div {
                    header {
                        h2 { "Input" }
                        @if let Some(input) = input.filter(|input| !input.is_empty()) {
                            (text::copy(&payload::whole(input), "input"))
                        }
                    }
                    @match input {
                        Some(input) if !input.is_empty() => (payload::block(input, Some(&whole(1)))),
                        _ => pre."data soft" { "None" },
                    }
                }
                div {
                    header {
                        h2 { "Result" }
                        @if let Some(end) = end.as_ref().filter(|end| !end.data.is_empty()) {
                            (text::copy(&payload::whole(end.data), "result"))
                        }
                    }
                    @match &end {
                        None => pre."data soft" { "None yet" },
                        Some(end) if end.failure.is_some() => pre."data" { (end.whole()) },
                        Some(end) if !end.data.is_empty() => (payload::block(end.data, Some(&whole(last_id)))),
                        Some(_) => pre."data soft" { "None" },
                    }
                }
                div {
                    header { h2 { "Facts" } }
                    dl {
                        @for (name, value) in self.fact_rows(visit, seen, lanes) { dt title=(name) { (name) } (value) }
                    }
                }
            }
        }
    }

    fn fact_rows(&self, visit: &Visit, seen: &Seen, lanes: &Lanes) -> Vec<(String, Markup)> {
        let (info, now) = (self.info, visit.now);
        let namespace = &self.run.namespace;
        let mut rows: Vec<(String, Markup)> = Vec::new();
        let mut add =
            |name: &str, value: Markup| rows.push((name.to_owned(), html! { dd { (value) } }));
        let link = |text: &str, to: String| html! { a.link href=(to) { (text) } };
        let started = match seen.first.as_ref().and_then(|event| event.attributes.as_ref()) {
            Some(Attributes::WorkflowExecutionStartedEventAttributes(a)) => Some(a),
            _ => None,
        };
        if let Some(start) = time::read(info.start_time.as_ref()) {
            let by = started.map(|a| a.identity.as_str()).filter(|by| !by.is_empty());
            add(
                "Started",
                html! {
                    (time::moment(start, now)) @if let Some(by) = by { " " span.soft { "by " (by) } }
                },
            );
        }
        if let Some(close) = time::read(info.close_time.as_ref()) {
            add("Closed", time::moment(close, now));
        }
        let run =
            html! { dd.id { (text::id(&self.run.run)) (text::copy(&self.run.run, "run ID")) } };
        rows.push(("Run".to_owned(), run));
        let mut add =
            |name: &str, value: Markup| rows.push((name.to_owned(), html! { dd { (value) } }));
        let other = |run: &str| paths::run(namespace, &self.run.id, run, "");
        if let Some(before) =
            started.map(|a| a.continued_execution_run_id.as_str()).filter(|r| !r.is_empty())
        {
            add("Run before", link("See it", other(before)));
        }
        if let Some(origin) = &lanes.origin {
            add("Reset of", link("An earlier run", other(&origin.base_run)));
        }
        if let Some(next) = seen.table.latest.first().and_then(next_run) {
            add("Next run", link("See it", other(next)));
        }
        if let Some(parent) = info.parent_execution.as_ref().filter(|p| !p.workflow_id.is_empty()) {
            let to = paths::run(namespace, &parent.workflow_id, &parent.run_id, "");
            add("Parent", link(&parent.workflow_id, to));
        }
        add("Queue", html! { (info.task_queue) });
        let version = info.versioning_info.as_ref().and_then(|v| v.deployment_version.as_ref());
        if let Some(version) = version {
            add(
                "Version",
                html! { (version.build_id) " " span.soft { (version.deployment_name) } },
            );
        }
        if let Some(expires) = self
            .described
            .workflow_extended_info
            .as_ref()
            .and_then(|extended| time::read(extended.run_expiration_time.as_ref()))
            .filter(|_| self.is_open)
        {
            add("Times out", time::moment(expires, now));
        }
        let size = usize::try_from(info.history_size_bytes).unwrap_or(0);
        add(
            "History",
            html! { (text::number(info.history_length)) " events, " (text::size(size)) },
        );
        let mut named = |all: Option<&HashMap<String, Payload>>| {
            let all = all.into_iter().flatten().filter(|(name, _)| !is_own(name));
            for (name, value) in payload::fields(all) {
                let value = html! { dd { (payload::brief(std::slice::from_ref(value)).trim_matches('"')) } };
                rows.push((name.to_owned(), value));
            }
        };
        named(info.search_attributes.as_ref().map(|all| &all.indexed_fields));
        named(info.memo.as_ref().map(|memo| &memo.fields));
        rows
    }
}

/// "8 tries failed, the last 10 min ago on worker-3. Try 9 is due in 4 min".
fn tries(failing: &FailingActivity, now: Time) -> Sentence {
    let line = match failing.failed {
        1 => Sentence::new("1 try failed"),
        n => Sentence::new(format!("{n} tries failed")),
    };
    let line = match failing.last {
        Some(last) if failing.failed == 1 => line.plain(" ").moment(last, now),
        Some(last) => line.plain(", the last ").moment(last, now),
        None => line,
    };
    let on = failing.worker.as_str();
    let line = if on.is_empty() { line } else { line.plain(format!(" on {on}")) };
    match failing.next {
        Some(next) => line.plain(format!(". Try {} is due ", failing.failed + 1)).moment(next, now),
        None if failing.is_paused => line.plain(". Its tries are paused"),
        None if failing.is_running => line.plain(format!(". Try {} runs", failing.failed + 1)),
        None => line,
    }
}

/// True for search attributes that the server and SDKs set for their own use.
fn is_own(name: &str) -> bool {
    name.starts_with("Temporal") || matches!(name, "BuildIds" | "BinaryChecksums")
}

/// The run that an event leads to.
fn next_run(event: &HistoryEvent) -> Option<&str> {
    let run = match event.attributes.as_ref()? {
        Attributes::WorkflowExecutionCompletedEventAttributes(a) => &a.new_execution_run_id,
        Attributes::WorkflowExecutionFailedEventAttributes(a) => &a.new_execution_run_id,
        Attributes::WorkflowExecutionTimedOutEventAttributes(a) => &a.new_execution_run_id,
        Attributes::WorkflowExecutionContinuedAsNewEventAttributes(a) => &a.new_execution_run_id,
        _ => return None,
    };
    Some(run.as_str()).filter(|run| !run.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::lane::tests::at;

    #[test]
    fn tries_are_a_sentence() {
        let failing = FailingActivity {
            id: "5".into(),
            name: "ReserveStock".into(),
            failure: "connection refused".into(),
            trace: String::new(),
            failed: 8,
            last: Some(at(0)),
            worker: "worker-3@stock".into(),
            next: Some(at(900_000)),
            is_paused: false,
            is_running: false,
        };
        assert_eq!(
            tries(&failing, at(600_000)).text(),
            "8 tries failed, the last 10 min ago on worker-3@stock. Try 9 is due in 5 min"
        );
        let paused = FailingActivity { failed: 1, next: None, is_paused: true, ..failing };
        let text = tries(&paused, at(1_000)).text();
        assert_eq!(text, "1 try failed 1 s ago on worker-3@stock. Its tries are paused");
    }
}
