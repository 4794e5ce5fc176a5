//! Reads the history of each workflow with an acknowledged call, and checks that the call took effect.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    time::Duration,
};

use everspan_chaos::{AcknowledgedCounts, Acknowledgement, ChaosReport, RunFacts, breaches};
use everspan_clock::now;
use everspan_history::HistoryPager;
use everspan_proto::{
    common::WorkflowExecution,
    enums::PendingWorkflowTaskState,
    workflowservice::{
        DescribeWorkflowExecutionRequest, GetWorkflowExecutionHistoryRequest,
        ListWorkflowExecutionsRequest,
    },
};
use everspan_types::filter::quote;
use futures::{StreamExt, stream};
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use super::ack_log::AckLogs;
use crate::clients::NodeClient;

/// Most workflows whose histories are read: the last ones.
const WORKFLOWS_MAX: usize = 50_000;
/// Workflows that are read at the same time.
const AT_ONCE: usize = 16;
/// How long something acknowledged may be missing while a worker has a workflow task. The history shows what came
/// meanwhile only once that is over.
const MISSING_GRACE_PERIOD: Duration = Duration::from_secs(30);
/// How long calls are repeated.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause before anything is tried again.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// All that was acknowledged of one workflow ID.
struct Subject {
    namespace: String,
    workflow_id: String,
    acknowledged: Vec<Acknowledgement>,
}

/// What was found out about it.
#[derive(Default)]
struct Finding {
    runs: BTreeMap<String, RunFacts>,
    breaches: Vec<String>,
    /// Why nothing could be found out.
    blocker: Option<String>,
}

/// Checks the logs of acknowledgements in `files`, and adds the result to the report.
pub(crate) async fn verify(client: &NodeClient, files: &[PathBuf], report: &mut ChaosReport) {
    let AckLogs { acknowledged, missing } = AckLogs::read(files, now());
    report.unchecked.extend(missing);
    let mut counts = AcknowledgedCounts::default();
    // By the last acknowledgement of each, so that the last ones can be chosen.
    let mut subjects: BTreeMap<(String, String), (usize, Vec<Acknowledgement>)> = BTreeMap::new();
    for (n, one) in acknowledged.into_iter().enumerate() {
        counts.add(&one);
        let key = (one.namespace.clone(), one.workflow_id.clone());
        let (last, all) = subjects.entry(key).or_default();
        *last = n;
        all.push(one);
    }
    report.acknowledged = counts;
    let mut subjects: Vec<_> = subjects.into_iter().collect();
    if let Some(rest) = subjects.len().checked_sub(WORKFLOWS_MAX).filter(|rest| *rest > 0) {
        subjects.sort_unstable_by_key(|(_, (last, _))| std::cmp::Reverse(*last));
        subjects.truncate(WORKFLOWS_MAX);
        report.unchecked.push(format!("{rest} workflows before the last {WORKFLOWS_MAX}"));
    }
    let subjects =
        subjects.into_iter().map(async |((namespace, workflow_id), (_, acknowledged))| {
            let subject = Subject { namespace, workflow_id, acknowledged };
            (examine(client, &subject).await, subject)
        });
    let mut findings = stream::iter(subjects).buffer_unordered(AT_ONCE);
    while let Some((finding, Subject { workflow_id, acknowledged, .. })) = findings.next().await {
        let Finding { runs, breaches, blocker } = finding;
        report.lost_attempts.add(&acknowledged, &runs);
        for (repetition, times) in runs.into_values().flat_map(|run| run.repetitions) {
            *report.repetitions.entry(repetition).or_default() += times;
        }
        report.unchecked.extend(blocker.map(|why| format!("{workflow_id}: {why}")));
        report.breaches.extend(breaches.into_iter().map(|what| (workflow_id.clone(), what)));
    }
    report.breaches.sort_unstable();
}

/// Reads the runs of a workflow until nothing is missing, or nothing more can come.
async fn examine(client: &NodeClient, subject: &Subject) -> Finding {
    let until = Instant::now() + MISSING_GRACE_PERIOD;
    let mut knows_all = false;
    loop {
        let mut finding = Finding::default();
        let is_busy = match read_runs(client, subject, knows_all, &mut finding.runs).await {
            Ok(is_busy) => is_busy,
            Err(status) => {
                finding.blocker = Some(status.message().to_owned());
                return finding;
            }
        };
        finding.breaches = breaches(&subject.acknowledged, &finding.runs);
        if finding.breaches.is_empty() {
            return finding;
        }
        if knows_all && (!is_busy || Instant::now() >= until) {
            if is_busy {
                finding.breaches.clear();
                finding.blocker =
                    Some("a worker has its workflow task, and does not respond".into());
            }
            return finding;
        }
        // The chain of runs may have a gap. A list has all of them.
        knows_all = true;
        sleep(RETRY_DELAY).await;
    }
}

/// Reads the latest run of a workflow, those that were acknowledged, and those that follow from them. Returns true if a
/// worker has a workflow task.
async fn read_runs(
    client: &NodeClient,
    subject: &Subject,
    has_list: bool,
    runs: &mut BTreeMap<String, RunFacts>,
) -> Result<bool, Status> {
    let run_ids = subject.acknowledged.iter().map(|one| one.run_id.clone());
    let mut left: BTreeSet<String> = run_ids.filter(|run| !run.is_empty()).collect();
    let (mut is_busy, mut pending) = (false, None);
    let request = DescribeWorkflowExecutionRequest {
        namespace: subject.namespace.clone(),
        execution: Some(execution(subject, "")),
    };
    let latest =
        patiently(async || client.api.clone().describe_workflow_execution(request.clone()).await);
    if let Some(latest) = none_if_missing(latest.await)? {
        let task = latest.pending_workflow_task.as_ref();
        is_busy = task.is_some_and(|task| task.state() == PendingWorkflowTaskState::Started);
        let info = latest.workflow_execution_info.and_then(|info| info.execution);
        pending = info.map(|execution| (execution.run_id, latest.pending_activities));
        left.extend(pending.iter().map(|(run_id, _)| run_id.clone()));
    }
    if has_list {
        left.extend(list_run_ids(client, subject).await?);
    }
    while let Some(run_id) = left.pop_first() {
        if let Some(facts) = read_run(client, subject, &run_id).await? {
            let others = facts.other_runs.iter().filter(|run| !runs.contains_key(*run));
            left.extend(others.filter(|run| **run != run_id).cloned());
            runs.insert(run_id, facts);
        }
    }
    if let Some((run_id, activities)) = pending
        && let Some(facts) = runs.get_mut(&run_id)
    {
        activities.iter().for_each(|activity| facts.take_pending(now(), activity));
    }
    Ok(is_busy)
}

fn execution(subject: &Subject, run_id: &str) -> WorkflowExecution {
    WorkflowExecution { workflow_id: subject.workflow_id.clone(), run_id: run_id.to_owned() }
}

/// All runs of a workflow that are in lists.
async fn list_run_ids(client: &NodeClient, subject: &Subject) -> Result<Vec<String>, Status> {
    let mut request = ListWorkflowExecutionsRequest {
        namespace: subject.namespace.clone(),
        page_size: 1_000,
        query: format!("WorkflowId = {}", quote(&subject.workflow_id)),
        ..Default::default()
    };
    let mut runs = Vec::new();
    loop {
        let page =
            patiently(async || client.api.clone().list_workflow_executions(request.clone()).await);
        let page = none_if_missing(page.await)?.unwrap_or_default();
        let executions = page.executions.into_iter().filter_map(|info| info.execution);
        runs.extend(executions.map(|execution| execution.run_id));
        // A page may be short, or empty, although more follow.
        if page.next_page_token.is_empty() {
            return Ok(runs);
        }
        request.next_page_token = page.next_page_token;
    }
}

/// Reads the history of a run; `None` if it is not there.
async fn read_run(
    client: &NodeClient,
    subject: &Subject,
    run_id: &str,
) -> Result<Option<RunFacts>, Status> {
    let mut facts = RunFacts::default();
    let mut pager = HistoryPager::new(&subject.namespace, execution(subject, run_id), 0);
    let call = |request: GetWorkflowExecutionHistoryRequest| {
        patiently(async move || {
            client.api.clone().get_workflow_execution_history(request.clone()).await
        })
    };
    while !pager.is_done() {
        let Some(page) = none_if_missing(pager.forward(call).await)? else { return Ok(None) };
        page.iter().flatten().for_each(|event| facts.take(event));
    }
    Ok(Some(facts))
}

/// Repeats a call while the cluster is busy, or not whole yet.
async fn patiently<T>(
    call: impl AsyncFn() -> Result<tonic::Response<T>, Status>,
) -> Result<T, Status> {
    let until = Instant::now() + RETRY_TIMEOUT;
    loop {
        match call().await {
            Err(status) if is_passing(status.code()) && Instant::now() < until => {
                sleep(RETRY_DELAY).await;
            }
            answer => return answer.map(tonic::Response::into_inner),
        }
    }
}

fn is_passing(code: Code) -> bool {
    matches!(code, Code::Unavailable | Code::ResourceExhausted | Code::DeadlineExceeded)
}

fn none_if_missing<T>(answer: Result<T, Status>) -> Result<Option<T>, Status> {
    match answer {
        Err(status) if status.code() == Code::NotFound => Ok(None),
        answer => answer.map(Some),
    }
}
