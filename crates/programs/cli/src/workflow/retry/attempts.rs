//! Retries the attempts of activities whose worker is gone.

use everspan_admin_api::ListStuckRequest;
use everspan_history::reset::undo::is_started;
use everspan_proto::{
    common::WorkflowExecution, workflow::PendingActivityInfo, workflowservice as api,
};
use everspan_types::{Time, lost_attempt, stuck::StuckCause};
use tonic::Code;

use super::entry::{RetryEntry, RetryStatus};
use crate::workflow::{
    error::{ClientError, Result},
    session::{self, Session},
};

pub(super) struct LostWorkers {
    /// Each identity with its last sign of life, if that is known. Later attempts are those of a new process.
    identities: Vec<(String, Option<Time>)>,
}

impl LostWorkers {
    /// The workers that the user named. The server's verdict alone ends no attempt, since an activity that completes
    /// asynchronously outlives its worker.
    pub(super) async fn find(session: &Session<'_>, named: &[String]) -> Result<Self> {
        if named.is_empty() {
            return Ok(Self { identities: Vec::new() });
        }
        let request = session.with_headers(ListStuckRequest {
            namespace: session.namespace(),
            ..Default::default()
        });
        let groups = match session.admin().await?.list_stuck(request).await {
            Err(status) if status.code() == Code::Unimplemented => Vec::new(),
            stuck => stuck.map_err(ClientError::Call)?.into_inner().groups,
        };
        let last_sign = |name: &String| {
            let mut gone = groups.iter().filter(|g| g.cause == StuckCause::WorkerGone.name());
            let since = &gone.find(|group| group.subject == *name)?.since;
            since.parse().ok().map(|at| Time::from_proto(&at))
        };
        Ok(Self { identities: named.iter().map(|name| (name.clone(), last_sign(name))).collect() })
    }

    pub(super) fn are_named(&self) -> bool {
        !self.identities.is_empty()
    }
}

fn attempt_start(activity: &PendingActivityInfo) -> Option<Time> {
    activity.last_started_time.as_ref().map(Time::from_proto)
}

pub(super) fn plan(
    run: &WorkflowExecution,
    pending: &[PendingActivityInfo],
    lost: &LostWorkers,
) -> Vec<RetryEntry> {
    let entry = |activity: &PendingActivityInfo| {
        let started = attempt_start(activity)?;
        let (worker, _) = lost.identities.iter().find(|(name, last_sign)| {
            *name == activity.last_worker_identity && last_sign.is_none_or(|sign| started <= sign)
        })?;
        let mut entry = RetryEntry {
            attempt_start: Some(started),
            step: activity.activity_type.clone().map(|kind| kind.name),
            error: Some(format!("worker {worker} is gone")),
            activity_id: Some(activity.activity_id.clone()),
            ..RetryEntry::new(run)
        };
        if let Some(why) = lost_attempt::retry_blocker(activity) {
            entry.skip(&format!("the activity {why}"));
        }
        Some(entry)
    };
    pending.iter().filter_map(entry).collect()
}

/// What the user can do about a run in which `--now` finds nothing.
pub(super) async fn why_none(
    session: &Session<'_>,
    run: &WorkflowExecution,
    lost: &LostWorkers,
) -> Result<String> {
    let described = session.describe(run).await?;
    if !session::is_open(described.workflow_execution_info.unwrap_or_default().status()) {
        return Ok("the workflow is closed. To retry a failed workflow, omit --now".into());
    }
    let pending = described.pending_activities;
    let mut why = String::from(if lost.are_named() {
        "the workflow has no attempt on that worker"
    } else {
        "the workflow has no failing workflow task, and no activity that is waiting for a retry"
    });
    // An imported attempt may have no worker.
    let mut with_worker = pending.iter().filter(|a| !a.last_worker_identity.is_empty());
    if let Some(running) = with_worker.find(|activity| is_started(activity)) {
        why += &format!(
            ". If {:?} is gone, and no other service will complete the activity, name it with --worker",
            running.last_worker_identity
        );
    }
    if lost.are_named()
        && pending.iter().any(|activity| activity.next_attempt_schedule_time.is_some())
    {
        why += ". To retry its waiting activities, omit --worker";
    }
    Ok(why)
}

pub(super) async fn retry(
    session: &Session<'_>,
    entry: &mut RetryEntry,
    started: Time,
) -> Result<()> {
    let run = entry.run();
    let request = api::RespondActivityTaskFailedByIdRequest {
        namespace: session.namespace(),
        workflow_id: run.workflow_id.clone(),
        run_id: run.run_id.clone(),
        activity_id: entry.activity_id.clone().unwrap_or_default(),
        ..lost_attempt::request(&session.identity(), started)
    };
    let is_it = |activity: &PendingActivityInfo| {
        activity.activity_id == request.activity_id && attempt_start(activity) == Some(started)
    };
    // Other servers would end whichever attempt runs now.
    let has_ended =
        async || session.describe(&run).await.map(|now| !now.pending_activities.iter().any(is_it));
    if has_ended().await? {
        entry.skip_as_obsolete("that attempt has ended");
        return Ok(());
    }
    session.call_unless_done(&request, has_ended).await?;
    entry.status = RetryStatus::Retried;
    Ok(())
}
