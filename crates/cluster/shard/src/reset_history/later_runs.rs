//! Finds the signals and updates that a reset must reapply from later runs: those that the workflow received after the
//! base run (the run being reset) had closed.
//!
//! Each message arrived in exactly one run, so the new run gets the messages that each later run received itself. An
//! earlier reset has also made copies of messages. A copy is used only if its original was deleted.
//!
//! A reset is rejected if more than 8,192 runs of the workflow ID followed, with a deletion, a reset or a new start
//! among them. The caller can exclude signals and updates, and resend them.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::BuildHasher,
};

use everspan_execution::{State, state::Info};
use everspan_proto::{
    enums::EventType,
    history::{HistoryEvent, history_event::Attributes},
};
use everspan_types::{Error, Result, RunId};
use everspan_visibility::{Query, Record};
use foldhash::quality::FixedState;

use super::{
    PAGE,
    history_rows::{detached, visit_rows},
};
use crate::{run_key::RunKey, store::ShardStore};

/// Most list pages of a workflow ID's runs that a reset searches for the later runs of the same chain.
const PAGES_MAX: usize = 64;
/// Most bytes of history that a reset reads from the runs after the one being reset. The shard does nothing else
/// meanwhile.
const HISTORY_BYTES_MAX: i64 = 64 << 20;

/// A signal's request ID, its name, and a hash of its input.
type SignalKey = (String, String, u64);

/// How often each signal occurs in the events that a reset has read.
#[derive(Debug, Default)]
pub(crate) struct SignalCounts(BTreeMap<SignalKey, usize>);

impl SignalCounts {
    pub(super) fn add(&mut self, event: &HistoryEvent) {
        if let Some(key) = signal_key(event) {
            *self.0.entry(key).or_default() += 1;
        }
    }
}

/// The signals and updates that the runs after `base` received, in order. The caller has already read the runs in
/// `continued`; `known` are their signals.
pub(crate) fn later_messages(
    store: &ShardStore,
    base: &Info,
    latest: &State,
    continued: &[RunId],
    known: SignalCounts,
) -> Result<Vec<HistoryEvent>> {
    let current = store.current(base.namespace, &base.workflow_id)?.map(|c| c.run_id);
    if current == continued.last().copied() {
        return Ok(Vec::new());
    }
    let SignalCounts(mut signals) = known;
    let (mut branch, mut messages) = (BTreeSet::from([base.continued_run_id.clone()]), Vec::new());
    for run in runs_since(store, base, &latest.info)? {
        // Elsewhere, a copy may be of a message that the base's predecessors have handled.
        let is_on_branch = branch.contains(&run.continued_run_id);
        if is_on_branch {
            branch.insert(run.run_id.to_string());
        }
        if continued.contains(&run.run_id) {
            continue;
        }
        let (mut copies, mut own) = copied_and_own_events(store, &run)?;
        if run.run_id == latest.info.run_id {
            own.extend(latest.buffered.values().map(|held| held.0.clone()));
        }
        // Equal signals without a request ID may have been sent several times.
        let mut counts = BTreeMap::<SignalKey, usize>::new();
        let mut is_surplus = |key: SignalKey| {
            let known = signals.get(&key).copied().unwrap_or(0);
            *counts.entry(key).and_modify(|count| *count += 1).or_insert(1) > known
        };
        copies.retain(|event| is_on_branch && signal_key(event).is_none_or(&mut is_surplus));
        for event in copies.into_iter().chain(own).filter(is_message) {
            if let Some(key) = signal_key(&event) {
                if !key.0.is_empty() && signals.contains_key(&key) {
                    continue;
                }
                *signals.entry(key).or_default() += 1;
            }
            messages.push(event);
        }
    }
    Ok(messages)
}

/// Returns `base` and the later stored runs of its chain, in order. Clocks differ, so start times order only the runs
/// that no predecessor links to.
fn runs_since(store: &ShardStore, base: &Info, latest: &Info) -> Result<Vec<Info>> {
    let (key, (mut listed, is_whole)) = (RunKey::of(base), started_since(store, base)?);
    let mut previous = base.continued_run_id.parse().ok().map(RunId);
    while let Some(at) = listed.iter().position(|id| Some(*id) == previous) {
        let head = store.head(key.with_run(listed.remove(at)))?;
        previous = head.and_then(|head| head.continued_run_id.parse().ok().map(RunId));
    }
    listed.retain(|id| *id != latest.run_id);
    listed.extend((latest.first_run_id == base.first_run_id).then_some(latest.run_id));
    let (mut seen, mut runs, mut bytes) = (BTreeSet::new(), Vec::new(), 0);
    for first in [base.run_id].into_iter().chain(listed) {
        let mut next = Some(first);
        while let Some(id) = next.filter(|id| seen.insert(*id)) {
            let Some(head) = store.head(key.with_run(id))? else { break };
            bytes += head.history_bytes;
            if bytes > HISTORY_BYTES_MAX {
                return Err(too_much_history());
            }
            next = head.new_run_id.parse().ok().map(RunId);
            runs.push(head);
        }
        // If links lead from the base to the latest run, no other run needs to be listed.
        if !is_whole && !seen.contains(&latest.run_id) {
            return Err(Error::FailedPrecondition(format!(
                "over {} runs followed the run to reset: exclude signals and updates",
                PAGES_MAX * PAGE
            )));
        }
    }
    Ok(runs)
}

/// The runs with the same first run ID as `base` that started after it, oldest first, and whether that list is
/// complete.
fn started_since(store: &ShardStore, base: &Info) -> Result<(Vec<RunId>, bool)> {
    let (query, mut after, mut found) = (Query::runs_of(&base.workflow_id), None, BTreeSet::new());
    let is_later =
        |r: &&Record| r.first_run_id == base.first_run_id && r.start_time > base.start_time;
    for _ in 0..PAGES_MAX {
        let page = store.list(base.namespace, &query, after.as_ref(), PAGE)?;
        found.extend(page.records.iter().filter(is_later).map(|r| (r.start_time, r.run_id)));
        let closed = page.records.last().and_then(|record| record.close_time);
        after = page.next.filter(|_| closed.is_none_or(|at| at >= base.start_time));
        if after.is_none() {
            break;
        }
    }
    Ok((found.into_iter().map(|(_, id)| id).collect(), after.is_none()))
}

/// Splits a run's signals and updates into those that a reset copied or reapplied, and those that it received later.
fn copied_and_own_events(
    store: &ShardStore,
    run: &Info,
) -> Result<(Vec<HistoryEvent>, Vec<HistoryEvent>)> {
    let (id, mut copies, mut own) = (run.run_id.to_string(), Vec::new(), Vec::new());
    let is_own_reset = |event: &HistoryEvent| match &event.attributes {
        Some(Attributes::WorkflowTaskFailedEventAttributes(a)) => a.new_run_id == id,
        _ => false,
    };
    let mut has_reset = false;
    visit_rows(store, run.run_id, 1, |row| {
        for event in row.events.iter().filter(|event| is_message(event)) {
            own.push(detached(event)?);
        }
        if !has_reset && row.events.iter().any(is_own_reset) {
            (has_reset, copies) = (true, std::mem::take(&mut own));
        }
        Ok(true)
    })?;
    Ok((copies, own))
}

fn too_much_history() -> Error {
    Error::FailedPrecondition(format!(
        "over {} MiB of history followed the run to reset: exclude signals and updates",
        HISTORY_BYTES_MAX >> 20
    ))
}

fn is_message(event: &HistoryEvent) -> bool {
    matches!(
        event.event_type(),
        EventType::WorkflowExecutionSignaled
            | EventType::WorkflowExecutionUpdateAdmitted
            | EventType::WorkflowExecutionUpdateAccepted
    )
}

fn signal_key(event: &HistoryEvent) -> Option<SignalKey> {
    let Some(Attributes::WorkflowExecutionSignaledEventAttributes(a)) = &event.attributes else {
        return None;
    };
    let payloads = a.input.iter().flat_map(|input| &input.payloads);
    let data: Vec<&[u8]> = payloads.map(|payload| &payload.data[..]).collect();
    Some((a.request_id.clone(), a.signal_name.clone(), FixedState::default().hash_one(data)))
}
