//! The checker. It compares what clients and workers saw with the histories at the end, and with the states that
//! the shards committed. It knows the API's promises, and nothing of how the server decides.

mod attempts;
mod children;
mod closing;
mod debounce;
mod events;
mod lists;
mod messages;
mod operations;
mod refusals;
mod repetitions;
mod resets;
mod schedules;
mod stranger;
mod versions;

use everspan_shard::call::Call;
use everspan_types::{Error, rpc::RpcEffect};

use crate::{
    histories::{Commit, Histories, Run, TimeSpan},
    record::{
        Observations,
        calls::{AcknowledgedCall, CheckResult, ensure},
    },
    setup::expected_retention,
    violation::{Check, Violation},
    worker::calls::RESPONSES,
    workload::{CALLS, MEDDLING, schedules::SCHEDULING},
};

/// The names of the kinds of calls whose replies have a check of their own.
#[must_use]
pub fn checked_calls() -> Vec<&'static str> {
    let kinds = [CALLS, MEDDLING, SCHEDULING, RESPONSES].into_iter().flatten();
    kinds.filter(|kind| kind.check.is_some()).map(|kind| kind.name).collect()
}

/// Returns all violations.
pub(crate) fn check(record: &Observations, histories: &Histories) -> Vec<Violation> {
    let mut found = replies(record, histories);
    for run in histories.runs.values() {
        for (check, audit) in RUN_AUDITS {
            if let Err(what) = audit(run, record, histories) {
                found.push(Violation { check: *check, what: format!("run {}: {what}", run.id) });
            }
        }
    }
    for (check, audit) in AUDITS {
        let mut wrong = Vec::new();
        audit(record, histories, &mut wrong);
        found.extend(check.violations(wrong));
    }
    found.extend(schedules::check(record, histories));
    found
}

type RunAudit = fn(&Run, &Observations, &Histories) -> CheckResult;

/// The checks of each run.
const RUN_AUDITS: &[(Check, RunAudit)] = &[
    (Check::HistoryShape, |run, _, _| events::shape(run)),
    (Check::WorkflowTaskOrder, |run, _, _| events::workflow_tasks(run)),
    (Check::ActivityOrder, |run, _, _| events::activities(run)),
    (Check::UpdateOrder, |run, _, _| events::updates(run)),
    (Check::Timers, |run, record, _| events::timers(run, record)),
    (Check::Causes, |run, record, _| events::causes(run, record)),
    (Check::Fold, |run, _, _| events::replay_matches_state(run)),
    (Check::OneOpenRun, |run, _, _| {
        ensure(run.closed <= run.replaced, "a later run began beside it")
    }),
    (Check::Chains, chain),
    (Check::Chains, |run, _, _| closing::after_cancel(run)),
    (Check::Signals, |run, _, _| closing::despite_signals(run)),
    (Check::Deletions, deletion),
    (Check::Debounce, |run, _, histories| debounce::replacement(run, histories)),
    (Check::Resets, resets::check),
    (Check::AnswerOrder, messages::answers),
    (Check::Signals, messages::signals),
    (Check::Cancels, messages::cancels),
    (Check::ChildStarts, children::requested_once),
    (Check::ChildReports, children::reports),
    (Check::ClosePolicies, |run, _, histories| children::close_policies(run, histories)),
    (Check::Operations, |run, _, histories| operations::check(run, histories)),
    (Check::TaskOnce, attempts::numbers),
    (Check::Heartbeats, attempts::heartbeats),
];

/// Adds the texts of one check's violations.
type Audit = fn(&Observations, &Histories, &mut Vec<String>);

/// The checks that span runs.
const AUDITS: &[(Check, Audit)] = &[
    (Check::ShownEvents, shown_events),
    (Check::TrueRefusals, refusals::check),
    (Check::Lists, lists::check),
    (Check::RequestIds, repetitions::request_ids),
    (Check::NodeRetries, repetitions::node_retries),
    (Check::Versions, versions::check),
    (Check::Tenants, |record, _, wrong| stranger::check(record, wrong)),
];

/// Each event that a node showed is in the final history.
fn shown_events(record: &Observations, histories: &Histories, wrong: &mut Vec<String>) {
    for run in histories.runs.values() {
        for event in run.events.iter().filter(|event| !record.is_as_seen(&run.id, event)) {
            wrong.push(format!("event {} of run {} is not what was shown", event.event_id, run.id));
        }
    }
    for (run, event) in record.seen.keys() {
        let has_it = |run: &Run| run.attributes(*event).is_some();
        if !histories.runs.get(run).is_some_and(has_it) {
            wrong.push(format!("event {event} of run {run} was shown and is gone"));
        }
    }
    wrong.extend(histories.invented.iter().map(|run| format!("run {run} was never committed")));
}

/// Each success was true at some moment between its request and its reply. The commits put all these moments into one
/// order, so the calls are linearizable.
fn replies(record: &Observations, histories: &Histories) -> Vec<Violation> {
    let mut found = Vec::new();
    for (op, left) in record.ops.iter().flat_map(|op| op.left.iter().map(move |left| (op, left))) {
        let (check, span) = match op.first_sent {
            // An earlier attempt of a write may have had the effect.
            Some(from) if op.request.call.rpc().effect != RpcEffect::Reads => {
                (Check::Acknowledged, TimeSpan { from, until: left.sent })
            }
            _ => (Check::Linearizability, op.span_of(left)),
        };
        let result = match (&left.result, op.kind.check) {
            (Ok(reply), Some(audit)) => {
                audit(&AcknowledgedCall { op, span, reply, record, histories })
            }
            (Err(Error::Internal(what) | Error::Damaged(what)), _) => {
                Err(format!("internal error: {what}"))
            }
            _ => Ok(()),
        };
        if let Err(what) = result {
            found.push(Violation { check, what: format!("the reply to {op} is wrong: {what}") });
        }
    }
    found
}

/// The run that a close names begins with that close, and names the closed run.
fn chain(run: &Run, _: &Observations, histories: &Histories) -> CheckResult {
    let Some(next) = run.next_run() else { return Ok(()) };
    let next = histories.run(next)?;
    ensure(next.follows == run.id && next.created == run.closed, "its next run does not follow it")
}

/// A run is gone only after a call to delete it, or after its retention. Then it stays gone.
fn deletion(run: &Run, record: &Observations, histories: &Histories) -> CheckResult {
    if run.deleted == Commit::NEVER {
        return ensure(run.is_stored, "it is gone");
    }
    ensure(!run.is_stored, "it is back after its deletion")?;
    let now = record.clock(run.deleted.at) + record.skew;
    let kept = expected_retention(histories.retention, &run.state);
    let has_expired = run.state.info.close_time.is_some_and(|at| at + kept <= now);
    let deletes = |call: &Call| matches!(call, Call::DeleteWorkflowExecution(_));
    let span = TimeSpan::between(run.deleted, run.deleted);
    ensure(has_expired || record.may_have_called(run, span, deletes), "nobody asked to delete it")
}
