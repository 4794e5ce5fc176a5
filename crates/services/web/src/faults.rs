//! Shows a test server's injected faults: a banner on every page, and rows on a run's timeline.

use std::collections::BTreeMap;

use everspan_admin_api::{InjectedFaults, ListFaultsRequest, WorkflowFault};
use everspan_proto::workflow::WorkflowExecutionInfo;
use everspan_types::Time;
use maud::{Html, html};

use crate::{
    pieces::{mark::Mark, text, time},
    visit::Visit,
};

/// Most fault markers in one row of the timeline.
const MARKS_MAX: usize = 200;

/// Fetches the injected faults of a namespace, and of one of its workflows. `None` if the server injects none, or the
/// user may not see them.
async fn list(visit: &Visit, namespace: &str, workflow_id: &str) -> Option<InjectedFaults> {
    if !visit.site.options.has_faults {
        return None;
    }
    let request =
        ListFaultsRequest { namespace: namespace.into(), workflow_id: workflow_id.into() };
    visit.admin().list_faults(request).await.ok().map(tonic::Response::into_inner)
}

/// The banner that says that fault injection is on in a namespace. Empty if it is off.
pub(crate) async fn banner(visit: &Visit, namespace: &str) -> Html {
    let faults = list(visit, namespace, "").await.filter(|faults| faults.is_on);
    html! {
        @if let Some(faults) = faults {
            details #faults {
                summary.strip {
                    (Mark::Stuck.silent())
                    span {
                        b { "Fault injection is on" } ", with seed " (faults.seed) ". "
                        (text::number(faults.fired)) " fired in this namespace. "
                        @if let Ok(runs @ 1..) = usize::try_from(faults.nondeterministic_runs) {
                            b.fail {
                                @if faults.has_more_nondeterministic_runs { "More than " }
                                (text::many(runs, "run")) " did not replay. "
                            }
                        }
                        span.link { "Report" }
                    }
                }
                pre.data { (faults.report) }
            }
        }
    }
}

/// The injected faults that fired during a run, for display on its timeline.
#[derive(Debug, Default)]
pub(crate) struct RunFaults {
    /// The faults that fired, by fault name.
    rows: BTreeMap<String, Vec<WorkflowFault>>,
    /// True if the server has discarded old fault records that may belong to this run.
    is_cut: bool,
}

impl RunFaults {
    pub(crate) async fn read(visit: &Visit, namespace: &str, run: &WorkflowExecutionInfo) -> Self {
        let Some(execution) = &run.execution else { return Self::default() };
        let listed = list(visit, namespace, &execution.workflow_id).await.unwrap_or_default();
        let started = time::read(run.start_time.as_ref()).unwrap_or_default();
        let open = started..=time::read(run.close_time.as_ref()).unwrap_or(Time::MAX);
        let mut rows: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for fault in listed.workflow_faults {
            // A client's call names no run.
            let is_call =
                fault.run_id.is_empty() && open.contains(&Time::from_nanos(fault.time_ns));
            if is_call || fault.run_id == execution.run_id {
                rows.entry(fault.fault.clone()).or_default().push(fault);
            }
        }
        Self { rows, is_cut: listed.dropped > 0 }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Draws a timeline row for each kind of fault. `position` maps a time to a fraction of the timeline's width.
    pub(crate) fn draw(&self, position: impl Fn(Time) -> f64) -> Html {
        html! {
            @for (name, fired) in &self.rows {
                li.faults {
                    a { (Mark::Stuck.silent()) b { (name) } span.soft { "fault" } }
                    svg.lane {
                        @for fault in fired.iter().take(MARKS_MAX) {
                            @let at = Time::from_nanos(fault.time_ns);
                            circle role="img" cx=(format!("{:.2}%", position(at) * 100.0)) cy="16" r="4" {
                                title { (name) " hit " (fault.target) " at " (time::clock_ms(at)) }
                            }
                        }
                    }
                    span."n wait" { (text::many(fired.len(), "time")) }
                }
            }
        }
    }

    /// Draws a note if the timeline does not mark every injected fault that fired.
    pub(crate) fn omissions(&self) -> Html {
        html! {
            @if self.rows.values().any(|fired| fired.len() > MARKS_MAX) {
                p."soft small" { "A row marks the first " (MARKS_MAX) " times that its fault fired" }
            }
            @if self.is_cut {
                p."soft small" { "The server no longer keeps its oldest faults, so marks may be missing" }
            }
        }
    }
}
