//! Finds the paused work that reaches a timeout unless it is resumed before.

use everspan_admin_api::ListConcurrencyLimitsRequest;
use everspan_proto::{workflow::PendingActivityInfo, workflowservice as api};
use everspan_types::{Time, concurrency::ConcurrencyScope, duration, filter::quote, stuck::rough};
use futures::{StreamExt, stream};
use prost_types::Timestamp;
use serde_json::{Value, json};
use tonic::Code;

use crate::api_client::{
    error::{ClientError, Result},
    session::Session,
};

/// Most workflows that are checked: the oldest ones.
const CHECKED_MAX: i32 = 1_000;
const AT_ONCE: usize = 16;

/// When one waiting activity or workflow times out.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Deadline {
    time: Time,
    timeout: &'static str,
    workflow_id: String,
}

/// The timeouts of the work that waits under a pause.
#[derive(Debug, Default)]
pub(super) struct Timeouts {
    /// The earliest first.
    deadlines: Vec<Deadline>,
    /// True if more workflows wait than were checked.
    is_partial: bool,
}

impl Timeouts {
    /// Checks the scope's work that is queued under any limit, and failing activities that are in their backoff.
    pub(super) async fn find(session: &Session<'_>, scope: &ConcurrencyScope) -> Result<Self> {
        let namespace = session.namespace();
        let request =
            ListConcurrencyLimitsRequest { namespace, include_pauses: true, ..Default::default() };
        let reply =
            session.admin().await?.list_concurrency_limits(session.with_headers(request)).await;
        let mut limits = reply.map_err(ClientError::Call)?.into_inner().limits;
        limits.retain(|limit| {
            limit
                .scope
                .as_ref()
                .and_then(|other| other.read().ok())
                .is_some_and(|other| scope.may_overlap(&other))
        });
        if limits.is_empty() {
            return Ok(Self::default());
        }
        let numbers: Vec<_> = limits.iter().map(|limit| format!("'{}'", limit.number)).collect();
        let failing = match scope.activity_type() {
            Some(name) => Some(format!("activityType={name}")),
            None => scope.task_queue().map(|_| "category=ActivityFailed".to_owned()),
        };
        let failing =
            failing.map(|value| format!(" OR EverspanReportedProblems = {}", quote(&value)));
        let query = format!(
            "(EverspanWaitsFor IN ({}){}) AND ExecutionStatus = 'Running' ORDER BY StartTime ASC",
            numbers.join(", "),
            failing.unwrap_or_default()
        );
        let (namespace, page_size) = (session.namespace(), CHECKED_MAX);
        let list = api::ListWorkflowExecutionsRequest {
            namespace,
            page_size,
            query,
            ..Default::default()
        };
        let page = session.call(&list).await?;
        let mut found =
            Self { deadlines: Vec::new(), is_partial: !page.next_page_token.is_empty() };
        let runs = stream::iter(page.executions.into_iter().filter_map(|info| info.execution));
        let mut described =
            runs.map(|run| async move { session.describe(&run).await }).buffer_unordered(AT_ONCE);
        while let Some(run) = described.next().await {
            match run {
                Err(ClientError::Call(status)) if status.code() == Code::NotFound => {}
                run => found.deadlines.extend(deadlines(&run?, scope)),
            }
        }
        found.deadlines.sort();
        Ok(found)
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        let now = everspan_clock::now();
        let mut all = Vec::new();
        if let (Some(first), Some(last)) = (self.deadlines.first(), self.deadlines.last()) {
            let count = self.deadlines.len();
            let (which, end) = match self.deadlines.len() {
                1 => ("", String::new()),
                _ => ("the first ", format!(", and the last in {}", rough(last.time.since(now)))),
            };
            all.push(format!(
                "unless you resume in time, {count} will time out: {which}in {} (the {} timeout in the workflow {}){end}",
                rough(first.time.since(now)),
                first.timeout,
                first.workflow_id
            ));
        }
        if self.is_partial {
            all.push(format!(
                "only the oldest {CHECKED_MAX} waiting workflows were checked for timeouts"
            ));
        }
        all
    }

    pub(super) fn to_json(&self) -> Value {
        let time =
            |deadline: Option<&Deadline>| deadline.map(|one| one.time.to_proto().to_string());
        json!({
            "count": self.deadlines.len(),
            "firstTime": time(self.deadlines.first()),
            "lastTime": time(self.deadlines.last()),
            "isPartial": self.is_partial,
        })
    }
}

fn time(timestamp: Option<Timestamp>) -> Option<Time> {
    timestamp.filter(|at| at.seconds > 0).as_ref().map(Time::from_proto)
}

/// The first deadline of each activity in the scope that is not running, or that of the workflow.
fn deadlines(
    run: &api::DescribeWorkflowExecutionResponse,
    scope: &ConcurrencyScope,
) -> Vec<Deadline> {
    let execution = run.workflow_execution_info.as_ref().and_then(|info| info.execution.as_ref());
    let extended = run.workflow_extended_info.as_ref();
    let of_workflow = [
        (extended.and_then(|info| time(info.execution_expiration_time)), "execution"),
        (extended.and_then(|info| time(info.run_expiration_time)), "run"),
    ];
    let first = |own: &[(Option<Time>, &'static str)]| {
        let all = of_workflow.iter().chain(own).filter_map(|(at, name)| Some(((*at)?, *name)));
        let (time, timeout) = all.min_by_key(|(at, _)| *at)?;
        Some(Deadline { time, timeout, workflow_id: execution?.workflow_id.clone() })
    };
    if !scope.counts_activities() {
        let kind = run.workflow_execution_info.as_ref().and_then(|info| info.r#type.as_ref());
        let is_paused = kind.map(|kind| kind.name.as_str()) == scope.workflow_type();
        return Vec::from_iter(first(&[]).filter(|_| is_paused));
    }
    let waiting = run.pending_activities.iter().filter(|activity| is_held(activity, scope));
    let of_activity = |activity: &PendingActivityInfo| {
        let due = time(activity.next_attempt_schedule_time).or(time(activity.scheduled_time));
        let options = activity.activity_options.as_ref();
        let wait =
            options.and_then(|options| duration::positive(options.schedule_to_start_timeout));
        first(&[
            (time(activity.expiration_time), "schedule-to-close"),
            (due.zip(wait).map(|(due, wait)| due + wait), "schedule-to-start"),
        ])
    };
    waiting.filter_map(of_activity).collect()
}

fn is_held(activity: &PendingActivityInfo, scope: &ConcurrencyScope) -> bool {
    let queue = activity.activity_options.as_ref().and_then(|options| options.task_queue.as_ref());
    let queue = queue.map_or("", |queue| &queue.name);
    let name = activity.activity_type.as_ref().map_or("", |kind| &kind.name);
    scope.activity_key(queue, name, "").is_some()
        && !activity.paused
        && !everspan_history::reset::undo::is_started(activity)
}
