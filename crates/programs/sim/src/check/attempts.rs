//! Checks the attempts of activities, and their heartbeats. Resets repeat the numbers of attempts, so the stamp of its
//! start identifies an attempt.

use std::collections::BTreeMap;

use everspan_execution::state::Activity;
use everspan_shard::call::Call;

use crate::{
    histories::{Commit, Histories, Run, TimeSpan},
    payload,
    record::{DeliveredAttempt, Observations, calls::CheckResult},
};

fn stamp(activity: &Activity) -> Option<u32> {
    activity.started.as_ref().map(|started| started.stamp)
}

/// Each commit with an activity before and after it.
fn changes(run: &Run) -> impl Iterator<Item = (Commit, &Activity, &Activity)> {
    run.changes().flat_map(|(commit, before, after)| {
        let after = after.activities.iter();
        after.filter_map(move |(id, new)| Some((commit, before.activities.get(id)?, new)))
    })
}

/// The committed states of an attempt until it left its node.
fn committed_states<'a>(
    run: &'a Run,
    task: &'a DeliveredAttempt,
) -> impl Iterator<Item = &'a Activity> {
    let states = run.states_in(TimeSpan { from: run.created.at, until: task.at });
    let states = states.filter_map(|state| state.activities.get(&task.scheduled_event_id));
    states.filter(|activity| stamp(activity) == Some(task.stamp))
}

/// A worker gets only attempts whose start is committed. Their numbers ascend, within the retry policy. A number
/// starts again only if no worker ever gets its earlier start.
pub(super) fn numbers(run: &Run, record: &Observations, _: &Histories) -> CheckResult {
    for task in record.attempts.get(&run.id).into_iter().flatten() {
        if !committed_states(run, task).any(|activity| activity.attempt == task.attempt) {
            return Err(format!("no start was committed for {task:?}"));
        }
    }
    let resets = |call: &Call| match call {
        Call::ResetActivity(_) => true,
        Call::UnpauseActivity(r) => r.reset_attempts,
        _ => false,
    };
    let delivered = || record.attempts.get(&run.id).into_iter().flatten();
    let is_delivered = |stamp| delivered().any(|task| Some(task.stamp) == stamp);
    let mut starts = BTreeMap::new();
    for (commit, old, new) in changes(run) {
        let (id, attempt, most) = (new.scheduled_event_id, new.attempt, new.retry.maximum_attempts);
        if attempt > old.attempt && most > 0 && attempt > most {
            return Err(format!("activity {id} got attempt {attempt} of {most}"));
        }
        if new.started.is_some()
            && stamp(new) != stamp(old)
            && let Some((since, last, earlier)) = starts.insert(id, (commit, attempt, stamp(new)))
            && (attempt < last || attempt == last && is_delivered(earlier))
            && !record.may_have_called(run, TimeSpan::between(since, commit), resets)
        {
            return Err(format!("attempt {attempt} of activity {id} started after attempt {last}"));
        }
    }
    Ok(())
}

/// Only a heartbeat or a reset changes an activity's details, and the next attempt receives them.
pub(super) fn heartbeats(run: &Run, record: &Observations, _: &Histories) -> CheckResult {
    let beat = |activity: &Activity| payload::number(activity.heartbeat_details.as_ref());
    for task in record.attempts.get(&run.id).into_iter().flatten() {
        if !committed_states(run, task).any(|activity| beat(activity) == task.heartbeat) {
            return Err(format!("{task:?} lacks the last heartbeat"));
        }
    }
    for (commit, old, new) in changes(run) {
        if old.heartbeat_details == new.heartbeat_details {
            continue;
        }
        let (id, is_cleared) = (new.scheduled_event_id, new.heartbeat_details.is_none());
        // A reset clears the details of a running attempt when that ends.
        let since = if is_cleared && old.reset_heartbeats { run.commit_of(id) } else { commit };
        let is_cause = |call: &Call| match call {
            Call::RecordActivityTaskHeartbeat(r) => r.details == new.heartbeat_details,
            Call::ResetActivity(r) => is_cleared && r.reset_heartbeat,
            Call::UnpauseActivity(r) => is_cleared && r.reset_heartbeat,
            _ => false,
        };
        if !record.may_have_called(run, TimeSpan::between(since, commit), is_cause) {
            return Err(format!("activity {id} lost heartbeat {}", beat(old)));
        }
    }
    Ok(())
}
