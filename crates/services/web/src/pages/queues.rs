//! The task queues of a namespace: which of them need workers, and why.

use std::time::Duration;

use actix_web::{HttpResponse, web};
use everspan_rpcs::{ListedQueue, QueueListing};
use everspan_types::{
    Time,
    backlog::{LAG_MIN, time_to_drain},
    stuck::{StuckCause, StuckGroup},
};
use maud::{Html, html};

use super::first;
use crate::{
    answer,
    extract::Segments,
    frame::{Frame, Parts, Screen, SidebarEntry},
    live::{self, View},
    paths::{Address, ROOT},
    pieces::{
        mark::{Mark, Tone, icon},
        text, time,
    },
    problem::Problem,
    rows::{self, RowOrder},
    visit::Visit,
};

/// Number of rows on one page.
const ROWS: usize = 100;
/// A task queue counts as behind once its oldest task is this old.
pub(super) const BACKLOG_AGE_THRESHOLD: Duration = Duration::from_secs(10);

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let list = |Segments([namespace]): Segments<1>,
                params: web::Query<QueueListParameters>,
                visit: Visit| {
        let (params, order) = (params.into_inner(), RowOrder::default());
        live::show(visit, QueueList { namespace, params, order })
    };
    config
        .route(&format!("{ROOT}/{{namespace}}/queues"), web::get().to(list))
        .route(&format!("{ROOT}/{{namespace}}/worker"), web::get().to(worker));
}

#[derive(Debug, Default, serde::Deserialize)]
#[serde(default)]
struct WorkerParameters {
    sdk: String,
}

/// Responds with the "Start a worker" page.
async fn worker(
    Segments([namespace]): Segments<1>,
    params: web::Query<WorkerParameters>,
    visit: Visit,
) -> HttpResponse {
    let frame = Frame::read(&visit, Some(&namespace)).await;
    answer::page(&visit, &frame, &first::worker(&visit, &namespace, &params.sdk))
}

/// What a task queue lacks. The variants are sorted most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum QueueNeed {
    /// The queue needs a worker, because none takes some of its tasks.
    Worker,
    /// The queue needs more workers, because the present ones do not keep up with its tasks.
    MoreWorkers,
    Nothing,
}

/// A task queue's status, as an icon and one sentence.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct QueueState {
    pub(super) need: QueueNeed,
    mark: Mark,
    tone: Tone,
    pub(super) line: String,
}

/// Formats a rate of tasks per second, such as "212.4".
pub(super) fn rate(per_second: f64) -> String {
    match per_second {
        1_000.0.. => text::number(per_second.round() as u64),
        _ => format!("{per_second:.1}"),
    }
}

/// Formats a rate with its unit and without ".0", such as "6 tasks per second".
pub(super) fn pace(per_second: f64) -> String {
    let number = rate(per_second);
    match number.strip_suffix(".0").unwrap_or(&number) {
        "1" => "1 task per second".into(),
        number => format!("{number} tasks per second"),
    }
}

/// The problem with this cause that the server reported for a task queue, if any.
pub(super) fn verdict(queue: &ListedQueue, cause: StuckCause) -> Option<&StuckGroup> {
    queue.verdicts.iter().map(|(_, verdict)| verdict).find(|verdict| verdict.cause == cause)
}

/// Describes a task queue's problem without naming the queue, for display beside its name.
fn about_it(verdict: &StuckGroup, now: Time) -> String {
    let (before, after) = verdict.words(now);
    match before.strip_suffix(" of queue ") {
        Some(workers) => format!("{workers}{after}"),
        None => format!("{}it{after}", before.trim_end_matches("queue ")),
    }
}

/// Derives a task queue's status from its statistics and the problems that the server reported for it.
pub(super) fn state(queue: &ListedQueue, now: Time) -> QueueState {
    let is = |need, mark, tone, line: String| QueueState { need, mark, tone, line };
    if let Some(verdict) = verdict(queue, StuckCause::NoWorker) {
        return is(QueueNeed::Worker, Mark::Stuck, Tone::Wait, about_it(verdict, now));
    }
    if queue.is_paused {
        return is(QueueNeed::Nothing, Mark::Paused, Tone::Plain, "Activities are paused".into());
    }
    let busy = verdict(queue, StuckCause::WorkersBusy).map(|verdict| about_it(verdict, now));
    let lag = queue.added - queue.taken;
    let is_behind = queue.oldest.is_some_and(|oldest| now.since(oldest) >= BACKLOG_AGE_THRESHOLD);
    let fine = |tone, line| is(QueueNeed::Nothing, Mark::Completed, tone, line);
    let keeps_up = || {
        if queue.has_concurrency_limit {
            fine(Tone::Plain, "Activities may wait for permits".into())
        } else {
            fine(Tone::Soft, "Keeping up".into())
        }
    };
    if queue.tasks == 0 {
        keeps_up()
    } else if let Some(limit) = queue.held_to {
        fine(Tone::Plain, format!("Rate-limited to {}", pace(limit)))
    } else if queue.workers == 0 {
        is(QueueNeed::Nothing, Mark::Waits, Tone::Plain, "Waiting for a worker".into())
    } else if let Some(verdict) = verdict(queue, StuckCause::ServerBusy) {
        is(QueueNeed::Nothing, Mark::Stuck, Tone::Wait, about_it(verdict, now))
    } else if let Some(line) = busy.filter(|_| lag.abs() < LAG_MIN || !is_behind) {
        is(QueueNeed::Nothing, Mark::Waits, Tone::Plain, line)
    } else if !is_behind {
        keeps_up()
    } else if lag >= LAG_MIN {
        let line = format!("Falling behind by {}", pace(lag));
        is(QueueNeed::MoreWorkers, Mark::Stuck, Tone::Wait, line)
    } else if let Some(left) = time_to_drain(queue.tasks, queue.added, queue.taken) {
        fine(Tone::Plain, format!("Catches up in {}", time::about(left)))
    } else {
        fine(Tone::Plain, "Its workers are busy".into())
    }
}

/// Draws the table headers for a task queue's statistics.
pub(super) fn figure_heads() -> Html {
    html! {
        th { "State" }
        th."number n" { "Workers" }
        th."number n" { "Waiting" }
        th."took n" { "Oldest" }
        th."number n" { "Added/s" }
        th."number n" { "Taken/s" }
    }
}

/// Draws the table cells with a task queue's statistics.
pub(super) fn figures(queue: &ListedQueue, state: &QueueState, now: Time) -> Html {
    let workers = if state.need == QueueNeed::Worker { state.tone.class() } else { "" };
    html! {
        td class={ "sub " (state.tone.class()) } title=(state.line) { (state.line) }
        td class={ "n end " (workers) } {
            (text::number(queue.workers as u64))
            span.unit { @if queue.workers == 1 { " worker" } @else { " workers" } }
        }
        td."n up" { (text::number(queue.tasks)) span.unit { " waiting" } }
        td."n soft" {
            @match queue.oldest { Some(oldest) => (time::took(now.since(oldest))), None => "–" }
        }
        td.n { (rate(queue.added)) }
        td.n { (rate(queue.taken)) }
    }
}

impl QueueState {
    /// Draws the status icon for a task queue's table row.
    pub(super) fn icon(&self) -> Html {
        self.mark.silent()
    }
}

/// The query parameters of the task queue list.
#[derive(Clone, Debug, Default, serde::Deserialize)]
#[serde(default)]
struct QueueListParameters {
    /// A substring to search for in queue names.
    query: String,
    /// Number of task queues on the earlier pages of the list.
    skipped: u32,
}

struct QueueList {
    namespace: String,
    params: QueueListParameters,
    order: RowOrder,
}

impl View for QueueList {
    fn namespace(&self) -> Option<&str> {
        Some(&self.namespace)
    }

    async fn render(&mut self, visit: &Visit) -> Result<Screen, Problem> {
        let all = visit.task_queues(&self.namespace).await?;
        Ok(self.draw(all, visit.now))
    }
}

impl QueueList {
    fn draw(&mut self, listing: QueueListing, now: Time) -> Screen {
        let QueueListing { queues: all, silent_shards, is_cut } = listing;
        let total = all.len();
        let is_empty = total == 0 && silent_shards == 0;
        let known = all.into_iter().map(|queue| (state(&queue, now), queue));
        let mut known: Vec<(QueueState, ListedQueue)> = known.collect();
        known.sort_by(|(a, x), (b, y)| (a.need, &x.name).cmp(&(b.need, &y.name)));
        let mut parts = Parts::default();
        let why = parts.keep("why", why(&known, silent_shards, is_cut));
        let needle = self.params.query.trim().to_lowercase();
        known.retain(|(_, queue)| queue.name.to_lowercase().contains(&needle));
        let matches = known.len();
        let rows = known.into_iter().skip(self.params.skipped as usize).take(ROWS).collect();
        let (rows, is_other) = self.order.keep(rows, |(_, queue)| &queue.name);
        let count = rows.len();
        let rows = rows.iter().map(|(state, queue)| self.row(state, queue, now)).collect();
        let heads = html! {
            th.icon { span.hide { "State" } }
            th.id-2 { "Queue" }
            (figure_heads())
        };
        let table = rows::table(&mut parts, "queues", is_other, &heads, rows);
        let start = Address::within(&self.namespace, &["worker"]).get();
        let main = html! {
            div.head { h1 { "Task queues" } a."button main" href=(start) { "Start a worker" } }
            (why)
            @if total > ROWS || !self.params.query.is_empty() { (self.bar()) }
            @if is_empty {
                div.note {
                    p { b { "No queue yet" } }
                    p.soft { "A queue is listed while a worker polls it, or a task waits in it" }
                    a."button less" href=(start) { "See how to start a worker" }
                }
            } @else if total > 0 && matches == 0 {
                div.note {
                    p { b { "No queue matches" } " " (self.params.query) }
                    a."button less" href=(self.address("", 0)) { "Clear the filter" }
                }
            }
            (table)
            @if matches > ROWS { (self.pages(count, matches)) }
        };
        let screen = Screen::new("Task queues", SidebarEntry::Queues, main).live(parts);
        // The first queue of a namespace loads the page again.
        Screen { form: if is_empty { "empty" } else { "" }, ..screen }
    }

    fn address(&self, query: &str, skipped: usize) -> String {
        let skipped = if skipped == 0 { String::new() } else { skipped.to_string() };
        let address = Address::within(&self.namespace, &["queues"]).with("query", query);
        address.with("skipped", &skipped).get()
    }

    fn bar(&self) -> Html {
        html! {
            div.bar {
                form role="search" action=(self.address("", 0)) {
                    label.find {
                        (icon("find"))
                        span.hide { "Find" }
                        input.field type="search" name="query" value=(self.params.query) data-find
                            placeholder="Part of a name" autocomplete="off" spellcheck="false";
                        kbd { "/" }
                    }
                }
            }
        }
    }

    fn row(&self, state: &QueueState, queue: &ListedQueue, now: Time) -> (String, Html) {
        let id = rows::row_id("queue", &queue.name);
        let to = Address::within(&self.namespace, &["queues", &queue.name]).get();
        let row = html! {
            tr id=(id) {
                td.icon { (state.icon()) }
                td.lead { a href=(to) { (text::id(&queue.name)) } }
                (figures(queue, state, now))
            }
        };
        (id, row)
    }

    fn pages(&self, count: usize, matches: usize) -> Html {
        let skipped = self.params.skipped as usize;
        let (first, last) = (skipped + 1, skipped + count);
        let before = skipped.saturating_sub(ROWS);
        let button = |label: &str, to: Option<usize>| match to {
            Some(to) => html! {
                a."button less" href=(self.address(&self.params.query, to)) { (label) }
            },
            None => html! { a."button less" aria-disabled="true" { (label) } },
        };
        html! {
            nav.pages aria-label="Pages" {
                span { (text::number(first as u64)) "–" (text::number(last as u64)) " of " (text::number(matches as u64)) }
                (button("Previous", (self.params.skipped > 0).then_some(before)))
                (button("Next", (last < matches).then_some(last)))
            }
        }
    }
}

/// Draws the headline with the number of queues that need workers, and notes on missing data.
fn why(queues: &[(QueueState, ListedQueue)], silent_shards: usize, is_cut: bool) -> Html {
    let count = |need| queues.iter().filter(|(state, _)| state.need == need).count();
    let (bare, behind) = (count(QueueNeed::Worker), count(QueueNeed::MoreWorkers));
    let number = |count: usize| text::number(count as u64);
    html! {
        div #why {
            @if silent_shards > 0 {
                h2.why {
                    "The tasks of " span.wait { (text::many(silent_shards, "shard")) }
                    " are missing here: no leader is responding"
                }
            }
            @if is_cut {
                p.soft { "This namespace has more queues than the list holds. Some are missing, or lack tasks and workers" }
            }
            @if bare > 0 {
                h2.why {
                    span.wait { (number(bare)) @if bare == 1 { " queue" } @else { " queues" } }
                    @if bare == 1 { " has no worker" } @else { " have no worker" }
                    @if behind > 0 {
                        ", " span.wait { (number(behind)) }
                        @if behind == 1 { " is falling behind" } @else { " are falling behind" }
                    }
                }
            } @else if behind > 0 {
                h2.why {
                    span.wait { (number(behind)) @if behind == 1 { " queue" } @else { " queues" } }
                    @if behind == 1 { " is falling behind" } @else { " are falling behind" }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Time = Time::from_millis(1_797_938_009_377);

    fn queue(workers: usize, tasks: u64, age: u64, (added, taken): (f64, f64)) -> ListedQueue {
        let oldest = (tasks > 0).then(|| NOW - Duration::from_secs(age));
        let name = "orders".into();
        ListedQueue { name, workers, tasks, oldest, added, taken, ..ListedQueue::default() }
    }

    #[test]
    fn queue_status_reflects_backlog_rates_limits_and_reported_problems() {
        for (queue, need, line) in [
            (queue(12, 0, 0, (212.4, 212.4)), QueueNeed::Nothing, "Keeping up"),
            (queue(4, 3, 1, (61.0, 50.0)), QueueNeed::Nothing, "Keeping up"),
            (queue(0, 3, 1, (0.1, 0.0)), QueueNeed::Nothing, "Waiting for a worker"),
            (
                queue(2, 1_840, 300, (14.2, 8.2)),
                QueueNeed::MoreWorkers,
                "Falling behind by 6 tasks per second",
            ),
            (queue(8, 4_102, 60, (88.0, 110.5)), QueueNeed::Nothing, "Catches up in 3 min 2 s"),
            (queue(8, 9, 60, (0.0, 0.0)), QueueNeed::Nothing, "Its workers are busy"),
        ] {
            let state = state(&queue, NOW);
            assert_eq!((state.need, state.line.as_str()), (need, line));
        }
        let held = ListedQueue { held_to: Some(50.0), ..queue(6, 118, 60, (80.0, 50.0)) };
        assert_eq!(state(&held, NOW).line, "Rate-limited to 50 tasks per second");
        let paused = ListedQueue { is_paused: true, ..held };
        assert_eq!(state(&paused, NOW).line, "Activities are paused");
        for (queue, line) in [
            (queue(12, 0, 0, (1.0, 1.0)), "Activities may wait for permits"),
            (queue(4, 3, 1, (1.0, 1.0)), "Activities may wait for permits"),
            (queue(0, 3, 1, (0.1, 0.0)), "Waiting for a worker"),
        ] {
            let limited = ListedQueue { has_concurrency_limit: true, ..queue };
            assert_eq!(state(&limited, NOW).line, line);
        }
        let kind = everspan_types::TaskKind::Activity;
        let (cause, none) = (StuckCause::WorkersBusy, StuckGroup::default);
        for (verdict, line) in [
            (none(), "No worker polls it"),
            (StuckGroup { kind: Some(kind), ..none() }, "No worker polls it for activities"),
            (
                StuckGroup { cause, workers: 2, tasks: 9, ..none() },
                "All 2 workers are busy; 9 tasks wait",
            ),
        ] {
            let judged =
                ListedQueue { verdicts: vec![(kind, verdict)], ..queue(2, 9, 60, (0.0, 0.0)) };
            assert_eq!(state(&judged, NOW).line, line);
        }
    }

    #[test]
    fn queue_list_puts_queues_that_need_workers_first() {
        let names = |order: &mut QueueList, queues| {
            let html = order
                .draw(QueueListing { queues, silent_shards: 0, is_cut: false }, NOW)
                .main
                .into_string();
            let links = html.split("/queues/").skip(1).filter_map(|rest| rest.split('"').next());
            links.map(str::to_owned).collect::<Vec<_>>()
        };
        let named = |name: &str, queue| ListedQueue { name: name.into(), ..queue };
        let fine = || named("a/b", queue(1, 0, 0, (0.0, 0.0)));
        let behind = || named("reports", queue(2, 9, 60, (2.0, 1.0)));
        let mut list = QueueList {
            namespace: "shop".into(),
            params: QueueListParameters::default(),
            order: RowOrder::default(),
        };
        assert_eq!(names(&mut list, vec![fine(), behind()]), ["reports", "a%2Fb"]);
        let listing =
            QueueListing { queues: vec![fine(), behind()], silent_shards: 0, is_cut: false };
        let html = list.draw(listing, NOW).main.into_string();
        assert!(
            html.contains("1 queue</span> is falling behind") && !html.contains("missing"),
            "{html}"
        );
        let cut = QueueListing { queues: vec![fine(), behind()], silent_shards: 0, is_cut: true };
        assert!(list.draw(cut, NOW).main.into_string().contains("Some are missing"));
        // It catches up, and keeps its place.
        let fast = named("reports", queue(2, 0, 0, (0.0, 0.0)));
        assert_eq!(names(&mut list, vec![fine(), fast]), ["reports", "a%2Fb"]);
    }
}
