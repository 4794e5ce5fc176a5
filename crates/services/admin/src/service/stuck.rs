//! Stuck executions, as the admin service shows them.

use std::{collections::HashSet, time::Duration};

use everspan_admin_api::{
    AttemptError, ListStuckRequest, PendingTimer, StuckExecutions, StuckGroup as Shown,
    StuckSchedule,
};
use everspan_gateway::Frontend;
use everspan_types::{
    Result, TaskKind, Time,
    rpc::RpcSubject,
    run_report::{ActivityErrors, RunReport},
    stuck::{BlockedSchedule, StuckCause, StuckGroup, StuckListing},
};

/// Most causes in an answer, besides shards without a leader. The same holds for queues with busy workers.
const GROUPS_MAX: usize = 100;
/// Longest wait for the number of inactive copies. Slow searches must not hide what is stuck.
const COUNT_WAIT_MAX: Duration = Duration::from_secs(2);

/// The causes for a namespace, or for one workflow.
pub(super) async fn list(
    frontend: &Frontend,
    request: &ListStuckRequest,
) -> Result<StuckExecutions> {
    let ListStuckRequest { namespace, workflow_id, run_id } = request;
    if workflow_id.is_empty() {
        return of_namespace(frontend, namespace).await;
    }
    let run = (workflow_id.as_str(), run_id.as_str());
    let (verdicts, limit_verdicts) = match frontend.diagnosis().is_suspended(namespace) {
        true => (Vec::new(), everspan_rpcs::LimitVerdicts::default()),
        false => (
            frontend.diagnosis().run_verdicts(namespace, RpcSubject::Workflow, run).await?,
            frontend.diagnosis().run_limit_verdicts(namespace, run).await?,
        ),
    };
    let overdue = frontend.diagnosis().overdue_run(namespace, run).await?;
    // Many activities can have the same cause.
    let (now, mut seen) = (everspan_clock::now(), HashSet::new());
    let causes = verdicts.into_iter().map(|verdict| verdict.group).chain(limit_verdicts.groups);
    let (groups, delays): (Vec<_>, Vec<_>) = causes
        .chain(overdue)
        .filter(|group| seen.insert(group.sentence(now)))
        .partition(|group| group.cause.is_stuck());
    let total = u64::from(!groups.is_empty());
    let RunReport { errors, timers, .. } =
        frontend.diagnosis().run_report(namespace, run, None).await?;
    let size = frontend.diagnosis().run_size(namespace, run).await?;
    let warnings = frontend.diagnosis().size_warnings(namespace, size.as_slice());
    let is_cut = limit_verdicts.is_partial;
    let listing =
        StuckListing { groups, total, delays, warnings, is_cut, ..StuckListing::default() };
    let timers = timers.into_iter().map(|timer| PendingTimer {
        timer_id: timer.timer_id,
        summary: timer.summary,
        fire_time: timer.fire_time.to_proto().to_string(),
    });
    Ok(StuckExecutions {
        workflow_id: workflow_id.clone(),
        attempt_errors: errors.iter().flat_map(attempt_errors).collect(),
        timers: timers.collect(),
        ..message(listing, now)
    })
}

fn attempt_errors(errors: &ActivityErrors) -> impl Iterator<Item = AttemptError> {
    errors.kept.iter().enumerate().map(|(n, error)| AttemptError {
        scheduled_event_id: errors.scheduled_event_id,
        activity_id: errors.activity_id.clone(),
        activity_type: errors.activity_type.clone(),
        attempt: error.attempt,
        time: error.time.to_proto().to_string(),
        worker: error.worker.clone(),
        message: error.message.clone(),
        omitted_after: if n == 0 { errors.omitted } else { 0 },
    })
}

/// What is stuck in a namespace, and what stands still on purpose.
async fn of_namespace(frontend: &Frontend, namespace: &str) -> Result<StuckExecutions> {
    let listing = frontend.diagnosis().stuck(namespace).await?;
    let has_leaders = listing.groups.iter().all(|group| group.cause != StuckCause::NoLeader);
    let mut answer = message(listing, everspan_clock::now());
    let delay = |cause: &str, message| Shown {
        cause: cause.to_owned(),
        subject: namespace.to_owned(),
        message,
        ..Shown::default()
    };
    if frontend.diagnosis().is_suspended(namespace) {
        let text = format!("Namespace {namespace} is soft-deleted: nothing runs until its restore");
        answer.delays.push(delay("namespace_deleted", text));
    } else if has_leaders
        && let Ok(Ok((count @ 1.., filter))) =
            tokio::time::timeout(COUNT_WAIT_MAX, frontend.inactive_copies(namespace)).await
    {
        let copies = if count == 1 { "import does" } else { "imports do" };
        let text = format!("{count} read-only {copies} not run ({filter})");
        answer.delays.push(Shown { count, filter, ..delay("inactive_copy", text) });
    }
    Ok(answer)
}

/// The answer with these groups, the largest of which come first.
fn message(listing: StuckListing, now: Time) -> StuckExecutions {
    let StuckListing {
        groups,
        total,
        is_estimate,
        delays,
        schedules,
        warnings,
        paused,
        is_cut,
        ..
    } = listing;
    let (unled, mut groups): (Vec<_>, Vec<_>) =
        groups.into_iter().partition(|group| group.cause == StuckCause::NoLeader);
    let others = groups.split_off(groups.len().min(GROUPS_MAX));
    StuckExecutions {
        others: others.iter().map(|group| group.count).sum(),
        groups: groups.into_iter().chain(unled).map(|one| group(one, now)).collect(),
        delays: delays.into_iter().take(GROUPS_MAX).map(|one| group(one, now)).collect(),
        schedules: schedules.into_iter().map(schedule).collect(),
        is_cut,
        total,
        is_estimate,
        warnings: paused
            .into_iter()
            .take(GROUPS_MAX)
            .chain(warnings)
            .map(|one| group(one, now))
            .collect(),
        ..StuckExecutions::default()
    }
}

fn group(group: StuckGroup, now: Time) -> Shown {
    Shown {
        cause: group.cause.name().to_owned(),
        message: group.sentence(now),
        since: match group.cause {
            StuckCause::NoLeader => String::new(),
            _ => group.since.to_proto().to_string(),
        },
        seconds: now.since(group.since).as_secs(),
        deadline: group.deadline.map(|at| at.to_proto().to_string()).unwrap_or_default(),
        kind: group.kind.map_or("", TaskKind::name).to_owned(),
        version: group.version,
        subject: group.subject,
        detail: group.detail,
        count: group.count,
        is_estimate: group.is_estimate,
        filter: group.filter,
        identity: group.identity,
        resume_scope: group.resume_scope.as_ref().map(Into::into),
        unretried_queue: group.unretried_queue,
    }
}

fn schedule(blocked: BlockedSchedule) -> StuckSchedule {
    let words = blocked.words();
    let BlockedSchedule { schedule_id, skipped, since, workflow_id, run_id, .. } = blocked;
    StuckSchedule {
        message: format!("Schedule {schedule_id}{words}{workflow_id}"),
        since: since.to_proto().to_string(),
        schedule_id,
        skipped,
        workflow_id,
        run_id,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stuck_response_reports_groups_beyond_limit_as_count() {
        let group = |count| StuckGroup {
            cause: if count == 0 { StuckCause::NoLeader } else { StuckCause::NoWorker },
            subject: "mail".into(),
            count,
            since: Time::from_millis(1_700_000_000_000),
            ..StuckGroup::default()
        };
        let groups = (0..=102).rev().map(group).collect();
        let told = message(StuckListing { groups, ..StuckListing::default() }, Time::ZERO);
        assert_eq!((told.groups.len(), told.others), (101, 3));
        let last = &told.groups[100];
        assert_eq!((last.cause.as_str(), last.since.as_str()), ("no_leader", ""));
        assert_eq!(told.groups[0].since, "2023-11-14T22:13:20Z");
    }
}
