//! The preview of a batch reset: what it does to the steps of the first runs that match.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use everspan_history::reset::{self, ResetBase, RetryPlan};
use everspan_proto::workflowservice::ListWorkflowExecutionsRequest;
use everspan_types::rpc::Needs;
use futures::{StreamExt, stream};
use maud::{Html, html};
use tokio::time::sleep;
use tonic::Status;

use super::{
    reset::{effects, sentences},
    retry::total_effects,
};
use crate::{
    fetch::{self, failed::AT_ONCE, reader, reset::run_id, watch},
    paths,
    pieces::{line::Sentence, mark::Mark, text},
    run::{RunName, reset::ResetPreview, state},
    visit::Visit,
};

/// Most runs that the preview reads.
const RUNS_MAX: i32 = 500;
/// Time limit for reading the histories of the previewed runs.
const READ_MAX: Duration = Duration::from_secs(10);
/// Most warnings that the preview shows. It keeps the most frequent ones.
const WARNINGS_MAX: usize = 20;

/// Previews the reset of a run to its last workflow task. `None` if a later run has replaced it.
async fn of_run(visit: &Visit, run: &RunName) -> Result<Option<ResetPreview>, Status> {
    let latest = RunName { run: String::new(), ..run.clone() };
    let described = watch::describe(visit, &latest).await?;
    let info = described.workflow_execution_info.unwrap_or_default();
    if run_id(&info) != run.run {
        return Ok(None);
    }
    let (steps, last) = reader::uncached_steps(visit, run).await?;
    let Some((_, point)) = steps.first_and_last_task() else {
        let warnings = vec![Sentence::new("It has no workflow task to go back to.")];
        return Ok(Some(ResetPreview { warnings, ..ResetPreview::default() }));
    };
    let children = reset::unfinished_children(&steps, &run.namespace);
    let children = fetch::reset::running_children(visit, children).await?;
    let (is_open, pending) = (state::is_open(info.status()), &described.pending_activities);
    let base = ResetBase { steps: &steps, is_open, children: &children, pending, now: visit.now };
    let failed = last.and_then(|last| RetryPlan::new(&base, &last)?.failed.step());
    let mut warnings = sentences(run, base.warnings(point, failed));
    warnings.extend(sentences(run, base.origin_warnings(&info)));
    Ok(Some(ResetPreview { effects: base.effects_by_type(point, failed), warnings }))
}

/// Draws the effects and warnings of a batch reset of the `count` runs that match `filter`.
pub(super) async fn preview(visit: &Visit, namespace: &str, filter: &str, count: u64) -> Html {
    if visit.check(Needs::Write, Some(namespace)).is_err() {
        return html! {};
    }
    let request = ListWorkflowExecutionsRequest {
        namespace: namespace.to_owned(),
        page_size: RUNS_MAX,
        query: filter.to_owned(),
        ..Default::default()
    };
    let listed = visit.call(&request).await.unwrap_or_default().executions;
    let reads = listed.into_iter().filter_map(|info| info.execution).map(|run| async move {
        let run = RunName { namespace: namespace.to_owned(), id: run.workflow_id, run: run.run_id };
        let preview = of_run(visit, &run).await.ok()??;
        Some((run, preview))
    });
    let reads = stream::iter(reads).buffer_unordered(AT_ONCE).take_until(sleep(READ_MAX));
    let checked: Vec<_> = reads.collect::<Vec<_>>().await.into_iter().flatten().collect();
    let mut warnings = BTreeMap::new();
    for (run, preview) in &checked {
        for warning in &preview.warnings {
            warnings.entry(warning.text()).or_insert((0_usize, run, warning)).0 += 1;
        }
    }
    let mut warnings: Vec<_> = warnings.into_values().collect();
    warnings.sort_by_key(|(runs, ..)| Reverse(*runs));
    html! {
        (effects(&total_effects(checked.iter().map(|(_, preview)| preview))))
        @for (runs, run, warning) in warnings.iter().take(WARNINGS_MAX) {
            p.strip {
                (Mark::Stuck.silent())
                span {
                    (text::many(*runs, "workflow")) ", such as "
                    a.link href=(paths::run(namespace, &run.id, &run.run, "")) { (run.id) } ": " (warning)
                }
            }
        }
        @if warnings.len() > WARNINGS_MAX {
            p.wait { "And " (text::many(warnings.len() - WARNINGS_MAX, "other warning")) "." }
        }
        @if count > checked.len() as u64 {
            p.wait {
                "This preview covers only " (text::many(checked.len(), "workflow"))
                ". Others may repeat completed work, too. "
                code { "everspan workflow reset --query" } " checks them all."
            }
        }
    }
}
