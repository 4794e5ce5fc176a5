//! Failed runs grouped by cause, with a retry link for each cause.

use std::time::Duration;

use maud::{Html, html};
use tokio::time::Instant;

use crate::{
    fetch::failed::FailureScan,
    paths::Address,
    pieces::{mark::Mark, text},
    problem,
    visit::Visit,
};

/// Number of latest failed runs that are grouped by cause above the list of failed runs.
const SUMMARY_RUNS: usize = 200;
/// Most causes shown above the list of failed runs. The retry page shows more.
const SUMMARY_CAUSES: usize = 3;
/// How long a render waits for the causes. Later results arrive as live updates.
const RENDER_WAIT_MAX: Duration = Duration::from_millis(300);

/// The URL of the page that groups a filter's failed runs by cause.
pub(super) fn address(namespace: &str, filter: &str) -> Address {
    Address::within(namespace, &["retry"]).with("query", filter)
}

/// The summary of failure causes above a list of failed runs.
#[derive(Debug, Default)]
pub(super) struct FailureSummary {
    namespace: String,
    filter: String,
    scan: Option<FailureScan>,
}

impl FailureSummary {
    /// Starts or continues the scan that groups failed runs by cause. Like the list below the summary, it covers only
    /// the runs found when the page was loaded.
    pub(super) async fn refresh(&mut self, visit: &Visit, namespace: &str, filter: &str) {
        let until: Instant = visit.details_until(RENDER_WAIT_MAX);
        if self.scan.is_none() {
            (self.namespace, self.filter) = (namespace.to_owned(), filter.to_owned());
            // The next render tries again.
            self.scan = FailureScan::list(visit, (namespace, filter), SUMMARY_RUNS).await.ok();
        }
        if let Some(scan) = &mut self.scan {
            scan.read_until(visit, namespace, until).await;
        }
    }

    pub(super) fn draw(&self, visit: &Visit) -> Html {
        html! {
            div #failures {
                @if let Some(scan) = self.scan.as_ref().filter(|scan| scan.read > 0 || !scan.is_done()) {
                    div.causes {
                        (causes(visit, (&self.namespace, &self.filter), scan, SUMMARY_CAUSES))
                        @if scan.is_cut || !scan.is_done() || scan.groups.len() > SUMMARY_CAUSES {
                            @let to = address(&self.namespace, &self.filter).get();
                            p."soft small" { a href=(to) { "See all causes" } }
                        }
                    }
                }
            }
        }
    }
}

/// Draws the `count` most frequent causes, with a note on what is left out.
pub(super) fn causes(
    visit: &Visit,
    (namespace, filter): (&str, &str),
    scan: &FailureScan,
    count: usize,
) -> Html {
    let (shown, others) = scan.groups.split_at(scan.groups.len().min(count));
    let mut left_out = Vec::new();
    if !others.is_empty() {
        left_out.push(format!("And {}.", text::many(others.len(), "smaller cause")));
    }
    left_out.extend(gaps(scan));
    html! {
        @if !shown.is_empty() {
            ul.reasons aria-label="Causes" {
                @for (n, group) in shown.iter().enumerate() {
                    li {
                        (Mark::Failed.silent())
                        @let running = &group.cause.record.running;
                        p {
                            (group.cause.line())
                            @if !running.is_empty() { span.soft { " (still running: " (running.join(", ")) ")" } }
                        }
                        b.n { (text::number(group.runs.len())) }
                        @if visit.may_write(namespace) {
                            @let to = address(namespace, filter).with("cause", &group.key).get();
                            a."button less".main[n == 0] href=(to) { "Retry from the point of failure" }
                        }
                    }
                }
            }
        }
        @if !left_out.is_empty() { p."soft small" { (left_out.join(" ")) } }
    }
}

/// Returns sentences that say which failed runs are missing from the summary by cause.
pub(super) fn gaps(scan: &FailureScan) -> Vec<String> {
    let mut gaps = Vec::new();
    if scan.superseded > 0 {
        let runs = text::many(scan.superseded, "failed run");
        gaps.push(format!("Not counted: {runs} whose workflow was retried or started again."));
    }
    if let Some((count, status)) = &scan.unread {
        gaps.push(format!(
            "{} could not be read: {}.",
            text::many(*count, "run"),
            problem::words(status)
        ));
    }
    if scan.is_cut || !scan.is_done() {
        gaps.push(format!("Only the latest {} were read.", text::many(scan.read, "failed run")));
    }
    gaps
}
