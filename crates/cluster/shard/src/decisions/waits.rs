//! Verifies that the children, requests and operations that a run waits for are still pending, and answers such checks
//! from other runs. [`everspan_execution::waits`] has the rules.

use std::collections::BTreeSet;

use everspan_execution::{
    Transaction,
    message::{Body, Message},
    state::{
        Info, Parent,
        import::{ImportStage, RunMode},
    },
};
use everspan_proto::history::{HistoryEvent, history_event::Attributes};
use everspan_types::{Result, RunId, Time};
use everspan_visibility::{Query, Record};

use crate::{
    decisions::receive::receive_without_run, outcome::Outcome, rows::request::RequestKey, run::Run,
    run_key::RunKey, shard::Shard, store::ShardStore, wait_checks::unchecked_runs::request_check,
};

/// The number of history events or visibility records that are read at a time.
const PAGE: usize = 128;
/// Most pages of a workflow ID's runs that are searched for the end of an earlier chain.
const PAGES_MAX: usize = 64;

/// The main record of the last stored run in the chain of runs that began with `first`.
fn end_of_chain(store: &ShardStore, first: RunKey<'_>) -> Result<Option<Info>> {
    let (query, mut after) = (Query::runs_of(first.workflow_id), None);
    for _ in 0..PAGES_MAX {
        let page = store.list(first.namespace, &query, after.as_ref(), PAGE)?;
        let is_of_chain = |record: &&Record| record.first_run_id == first.run_id;
        if let Some(record) = page.records.iter().find(is_of_chain) {
            return last_successor(store, first.with_run(record.run_id));
        }
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    last_successor(store, first)
}

/// Follows a run's successors, and returns the main record of the last one. This is needed because lists do not order
/// runs that closed at the same instant.
fn last_successor(store: &ShardStore, run: RunKey<'_>) -> Result<Option<Info>> {
    let Some(mut head) = store.head(run)? else { return Ok(None) };
    for _ in 0..PAGE {
        let by_reset = head.reset_to.as_ref().map(|to| to.run_id);
        let Some(next) = by_reset.or(head.new_run_id.parse().ok().map(RunId)) else { break };
        let Some(next) = store.head(run.with_run(next))? else { break };
        head = next;
    }
    Ok(Some(head))
}

impl Run {
    /// Handles a message that checks a pending child or operation, or answers such a check. None for other messages.
    pub(crate) fn receive_about_waits(
        &mut self,
        shard: &mut Shard,
        now: Time,
        message: &Message,
    ) -> Option<Result<Outcome>> {
        let id = message.sender.initiated_event_id;
        Some(match &message.body {
            Body::CheckWaits { is_after_loss: true } if message.run_id.is_some() => {
                self.repeat_close_policy(shard, message)
            }
            Body::CheckWaits { is_after_loss } => self.check_waits(shard, now, id, *is_after_loss),
            // It has its parent ask again when it begins.
            Body::CheckChild { .. } if self.state.mode() == RunMode::Importing => {
                Ok(Outcome::default())
            }
            Body::CheckChild { first_run_id: Some(first), .. } => {
                self.report_child(shard, now, message, *first, false)
            }
            Body::CheckChild { start_request_id, .. } => {
                match self.chain_started_by(shard, start_request_id) {
                    Ok(Some(first)) => self.report_child(shard, now, message, first, true),
                    Ok(None) => Ok(receive_without_run(shard, message)),
                    Err(error) => Err(error),
                }
            }
            Body::CheckOperation { request_id, linked_run_id } => {
                self.report_operation(shard, message, request_id, *linked_run_id)
            }
            Body::Missing { has_started } if self.state.schedule.is_none() => {
                self.end_wait_for_missing(shard, now, id, *has_started)
            }
            _ => return None,
        })
    }

    fn repeat_close_policy(&self, shard: &mut Shard, check: &Message) -> Result<Outcome> {
        let (state, mut out) = (&self.state, Outcome::default());
        let has_child = state.children.contains(&check.sender.initiated_event_id);
        if has_child && state.mode() == RunMode::Live && !state.is_running() {
            let last = self.event(shard, state.info.next_event_id - 1)?;
            if let Some(policy) = state.repeat_close_policy(check, &last) {
                shard.messages.post(&shard.store, &policy, &mut out);
            }
        }
        Ok(out)
    }

    fn check_waits(
        &mut self,
        shard: &mut Shard,
        now: Time,
        event_id: i64,
        is_after_loss: bool,
    ) -> Result<Outcome> {
        let mut out = Outcome::default();
        if self.state.lacks_mode_index() || self.state.info.has_mistyped_list() {
            self.state.info.retype_keyword_lists();
            self.state.index_mode();
            self.record_rows(shard, &mut out);
            self.write_list_record(shard, &mut out.batch);
        }
        if !self.state.is_running() {
            return Ok(out);
        }
        let mut waits = self.state.waits();
        waits.retain(|id| [0, *id].contains(&event_id));
        let events = self.events_of_waits(shard, &waits)?;
        if is_after_loss && event_id == 0 && !self.state.permits.is_empty() {
            out = self.repeat_permits(shard, now)?;
        } else if event_id == 0 && self.state.lacks_ancestry() {
            self.request_lineage(shard, &mut out);
        }
        let namespace = self.state.info.namespace;
        let (limits, concurrency) = (shard.limits_of(namespace), shard.gates.limits(namespace));
        let tx =
            Transaction::new(&mut self.state, shard.ctx(now, namespace, &limits, &concurrency));
        let mut checks = tx.into_checks(&waits, &events, is_after_loss);
        checks.extend(self.state.schedule_checks());
        checks.iter().for_each(|check| shard.messages.post(&shard.store, check, &mut out));
        Ok(out)
    }

    /// Reads the history events that are needed to check the run's pending children, requests and Nexus operations.
    /// `waits` has the IDs of the events that began them.
    fn events_of_waits(&self, shard: &Shard, waits: &[i64]) -> Result<Vec<HistoryEvent>> {
        let state = &self.state;
        let needs_event = |id: &i64| state.is_unanswered(*id) || state.nexus.contains(id);
        let mut needed: BTreeSet<i64> = waits.iter().copied().filter(needs_event).collect();
        // Earlier events tell which run first sent a request.
        let needs_writers = state.info.original_start_time.is_some()
            && needed.iter().any(|id| state.is_unanswered(*id));
        let (mut next, mut events) = (1, Vec::new());
        while let Some(first) = needed.first().copied() {
            let start = if needs_writers { next } else { first.max(next) };
            let page = shard.store.events(self.id(), start..i64::MAX, PAGE)?;
            let Some(last) = page.last() else { break };
            next = last.event_id + 1;
            events.extend(page.into_iter().filter(|event| {
                state.wait_needing(event).is_some_and(|id| id == 0 || needed.remove(&id))
            }));
        }
        Ok(events)
    }

    fn end_wait_for_missing(
        &mut self,
        shard: &mut Shard,
        now: Time,
        id: i64,
        has_started: bool,
    ) -> Result<Outcome> {
        let (state, mut out) = (&self.state, Outcome::default());
        let is_awaited = match state.children.get(&id) {
            Some(child) => child.run_id.is_empty() != has_started,
            None => state.nexus.contains(&id),
        };
        // The file of a child may come after that of its parent.
        let stage = state.import.as_ref().map(|import| import.stage);
        let may_arrive = has_started
            && state.is_from_file()
            && matches!(stage, Some(ImportStage::Begun { next_event_id, .. }) if id < next_event_id);
        if state.is_running() && is_awaited && !may_arrive {
            let events = self.events_of_waits(shard, &[id])?;
            self.change(shard, now, &mut out, |tx| {
                tx.end_wait_for_missing(id, &events);
                Ok(())
            })?;
        }
        Ok(out)
    }

    /// The first run ID of the chain that a parent's or a schedule's start request created. This run must be the
    /// latest.
    pub(super) fn chain_started_by(
        &self,
        shard: &Shard,
        request_id: &str,
    ) -> Result<Option<RunId>> {
        if self.state.is_started_as(request_id) {
            return Ok(Some(self.state.info.first_run_id));
        }
        let Some(run) = self.find_request(shard, &RequestKey::Start(request_id.to_owned()))? else {
            return Ok(None);
        };
        Ok(shard.store.head(self.key().with_run(run))?.map(|head| head.first_run_id))
    }

    /// Tells the sender of `message` again that its child workflow has started (if `reports_start`) and closed (if it
    /// has). This run must be the latest of the child's workflow ID.
    pub(super) fn report_child(
        &mut self,
        shard: &mut Shard,
        now: Time,
        message: &Message,
        first_run_id: RunId,
        reports_start: bool,
    ) -> Result<Outcome> {
        let is_own = self.state.info.first_run_id == first_run_id;
        let is_open = is_own && self.state.is_running();
        let last = match is_own {
            true => Some(self.state.info.clone()),
            false => end_of_chain(&shard.store, self.key().with_run(first_run_id))?,
        };
        let mut reports = Vec::new();
        if reports_start {
            let first = shard.store.head(self.key().with_run(first_run_id))?;
            let started = first.map(|first| shard.store.event(first.run_id, 1)).transpose()?;
            let header = match started.and_then(|event| event.attributes) {
                Some(Attributes::WorkflowExecutionStartedEventAttributes(a)) => a.header,
                _ => None,
            };
            reports.push(Body::ChildStarted { run_id: first_run_id, header });
        }
        match last.filter(|last| last.close_time.is_some() && last.new_run_id.is_empty()) {
            Some(Info { run_id, next_event_id, .. }) => {
                let event = Box::new(shard.store.event(run_id, next_event_id - 1)?);
                reports.push(Body::ChildClosed { first_run_id, run_id, event });
            }
            None if !is_open => reports.push(Body::Missing { has_started: true }),
            None => {}
        }
        let mut out = Outcome::default();
        if is_open && self.state.needs_adoption(&message.sender) {
            self.change(shard, now, &mut out, |tx| {
                tx.set_parent(message.sender.clone());
                Ok(())
            })?;
            self.write_list_record(shard, &mut out.batch);
            if self.state.import.is_some() {
                self.request_lineage(shard, &mut out);
            }
        }
        reports.into_iter().for_each(|report| {
            shard.messages.post(&shard.store, &message.answer(report), &mut out)
        });
        Ok(out)
    }

    /// Sends the completion of a Nexus operation again, to the sender of `message`. This run must be the latest.
    fn report_operation(
        &self,
        shard: &mut Shard,
        message: &Message,
        request_id: &str,
        linked_run_id: Option<RunId>,
    ) -> Result<Outcome> {
        let callback_of = |run: &Run| run.state.callback_for(&message.sender, request_id);
        let (mut earlier, mut out) = (None, Outcome::default());
        // Handlers pass the operation's request ID to their start or update.
        if callback_of(self).is_none()
            && let Some(begun) =
                self.find_request(shard, &RequestKey::Start(request_id.to_owned()))?
            && let Some(begun) = shard.store.find(self.key().with_run(begun))?
        {
            let first = self.key().with_run(begun.state.info.first_run_id);
            earlier = match (callback_of(&begun), end_of_chain(&shard.store, first)?) {
                (Some((_, None)), Some(last)) => shard.store.find(first.with_run(last.run_id))?,
                _ => Some(begun),
            };
        }
        let run = earlier.as_ref().unwrap_or(self);
        match (callback_of(run), linked_run_id) {
            (Some((number, Some(event_id))), _) => {
                let event = shard.store.event(run.id(), event_id)?;
                if let Some(completion) = run.state.completion(number, &event) {
                    let to_run = Message { run_id: Some(run.id()), ..message.clone() };
                    shard.messages.post(
                        &shard.store,
                        &to_run.answer(Body::Complete(Box::new(completion))),
                        &mut out,
                    );
                }
            }
            // The chain's last stored run has passed the callback on to a deleted one.
            (Some((_, None)), Some(_))
                if !run.state.info.new_run_id.is_empty()
                    && run.state.info.first_run_id != self.state.info.first_run_id =>
            {
                return Ok(receive_without_run(shard, message));
            }
            (None, Some(linked)) if shard.store.head(self.key().with_run(linked))?.is_none() => {
                return Ok(receive_without_run(shard, message));
            }
            _ => {}
        }
        Ok(out)
    }

    /// Asks for a check of a Nexus operation whose handler has just replied, if its start may be a repetition. A
    /// handler that recognizes a repeated start reports an execution that may have sent its completion long ago.
    pub(super) fn check_repeated_operation(
        &self,
        shard: &mut Shard,
        now: Time,
        id: i64,
        out: &mut Outcome,
    ) {
        let may_repeat = self.state.info.original_start_time.is_some()
            || shard.wait_checks.rewinds.last.is_some_and(|rewind| rewind.affects(now, self.id()));
        if may_repeat && self.state.started_operations().any(|started| started == id) {
            request_check(&mut shard.store, &mut shard.messages, self.state.at_event(id), out);
        }
    }

    /// Makes a newly imported run check that its children still exist, and makes its parent check this run.
    pub(super) fn check_relatives(&self, shard: &mut Shard, out: &mut Outcome) {
        // The import itself repeats the requests.
        let waits = self.state.waits().into_iter().filter(|id| !self.state.is_unanswered(*id));
        for id in waits.filter(|_| self.state.is_running()) {
            request_check(&mut shard.store, &mut shard.messages, self.state.at_event(id), out);
        }
        // Only the event names a parent whose namespace had another name.
        let started = self.event(shard, 1).ok().and_then(|event| event.attributes);
        if let Some(Attributes::WorkflowExecutionStartedEventAttributes(a)) = started
            && let Some(parent) = &a.parent_workflow_execution
        {
            let at = self.state.at_event(a.parent_initiated_event_id);
            request_check(
                &mut shard.store,
                &mut shard.messages,
                Parent { workflow_id: parent.workflow_id.clone(), ..at },
                out,
            );
        }
    }
}
