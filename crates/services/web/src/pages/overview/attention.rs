//! The top of the overview: stuck and paused work, new causes of failure, and backlogs.

use everspan_admin_api::NewFailure;
use everspan_rpcs::{ListedQueue, QueueListing};
use everspan_types::{
    Time,
    backlog::time_to_drain,
    stuck::{StuckCause, StuckListing},
};
use maud::{Html, html};

use crate::{
    pages::queues::{self, BACKLOG_AGE_THRESHOLD, QueueNeed},
    paths::Address,
    pieces::{mark::Mark, text},
    stuck,
    visit::Visit,
};

/// Most backlogs that are listed.
const BACKLOGS_MAX: usize = 20;

/// `queues` and `failures` are None if they could not be read.
pub(super) fn draw(
    visit: &Visit,
    namespace: &str,
    listing: &StuckListing,
    queues: Option<&QueueListing>,
    failures: Option<&[NewFailure]>,
) -> Html {
    let now = visit.now;
    let mut late: Vec<_> =
        queues.iter().flat_map(|all| &all.queues).filter(|queue| is_behind(queue, now)).collect();
    late.sort_by_key(|queue| queue.oldest);
    let backlogs: Vec<_> =
        late.iter().take(BACKLOGS_MAX).map(|queue| backlog_item(namespace, queue, now)).collect();
    // A backlog's line says more than the one about its busy workers.
    let mut listing = listing.clone();
    listing.delays.retain(|delay| {
        !matches!(delay.cause, StuckCause::WorkersBusy | StuckCause::ServerBusy)
            || !late.iter().any(|queue| queue.name == delay.subject)
    });
    let causes =
        failures.unwrap_or_default().iter().map(|failure| failure_item(namespace, failure));
    let causes: Vec<_> = causes.collect();
    let is_checked = failures.is_some() && queues.is_some_and(|all| all.silent_shards == 0);
    // A standby checks nothing, and its banner says so.
    let is_calm = listing == StuckListing::default()
        && backlogs.is_empty()
        && causes.is_empty()
        && is_checked
        && visit.role().is_none();
    html! {
        div #attention {
            @if is_calm {
                p.strip.calm role="status" {
                    (Mark::Completed.silent())
                    span {
                        b { "Nothing needs attention." }
                        " No work is stuck, paused or behind, and there is no new cause of failure."
                    }
                }
            }
            (stuck::reasons(namespace, &listing, visit.may_write(namespace), now))
            @for (title, items) in [("New causes of failure", &causes), ("Backlogs", &backlogs)] {
                @if !items.is_empty() { div.concern { h2.why { (title) } (stuck::collapsible_list(items)) } }
            }
            @if queues.is_none_or(|all| all.silent_shards > 0) { p.soft { "Some task queues could not be checked" } }
        }
    }
}

/// True if a queue's tasks have waited for a while, although it has workers.
fn is_behind(queue: &ListedQueue, now: Time) -> bool {
    queue.oldest.is_some_and(|oldest| now.since(oldest) >= BACKLOG_AGE_THRESHOLD)
        && queue.workers > 0
        && queues::verdict(queue, StuckCause::NoWorker).is_none()
}

fn backlog_item(namespace: &str, queue: &ListedQueue, now: Time) -> Html {
    let state = queues::state(queue, now);
    let is_growing = state.need == QueueNeed::MoreWorkers;
    let drains = time_to_drain(queue.tasks, queue.added, queue.taken).is_some();
    let line = html! {
        "Queue " b { (queue.name) } ": " (state.line)
        @if !drains { span.soft { ". At this rate, it does not drain" } }
    };
    let to = Address::within(namespace, &["queues", &queue.name]).get();
    stuck::item(
        if is_growing { Mark::Stuck } else { Mark::Waits },
        &line,
        (&text::number(queue.tasks), queue.oldest.unwrap_or(now), now),
        (&to, &format!("See queue {}", queue.name)),
    )
}

fn failure_item(namespace: &str, failure: &NewFailure) -> Html {
    let title = format!("{}{}", failure.workflow_type, failure.words());
    let to = Address::within(namespace, &["workflows"]).with("query", &failure.filter);
    html! {
        li {
            (Mark::Failed.silent())
            p { b { (failure.workflow_type) } (failure.words()) }
            b.n { (text::number(failure.runs)) }
            span."n soft" { @if failure.runs == 1 { "failed run" } @else { "failed runs" } }
            a.go href=(to.with("title", &title).get()) aria-label=(format!("Show the runs in which {title}")) {
                svg."i soft" aria-hidden="true" { use href="#go" {} }
            }
        }
    }
}
