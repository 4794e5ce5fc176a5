//! Delivers messages between executions: outgoing deliveries, and one incoming message at a time.
//! Their effects are in [`crate::messages::outbox`] and [`crate::decisions::receive`].

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use bytes::Bytes;
use everspan_execution::message::{Body, Message};
use everspan_types::{Error, NamespaceId, Result, RunId, ShardId};
use tracing::{error, warn};

use crate::{
    decisions::receive::{receive_without_run, start_child},
    messages::{
        outbox::{Delivery, Receipt},
        parked::PARKING,
    },
    outcome::Outcome,
    replica::{
        Replica,
        gates::without_gates,
        message::{
            Action, Driver, ReceiveOutcome, ReplicaBug, ReplicaContext, RunInput, SelfMessage,
            ShardResponse,
        },
        throttle::ThrottledWork,
    },
    rows::{is_lasting, shard_message::ShardMessage},
    run_key::RunKey,
    scans::{BackgroundScan, ScanStep},
    store::{route::CallRoute, shard_messages::DELIVERY_MAX},
};

/// Delay before a failed delivery is tried again.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How many queued messages are searched for further ones to the same workflow.
const LOOKAHEAD: usize = 16;

/// The queue of incoming deliveries (batches of messages from one shard), in order. Messages are handled one at a time.
#[derive(Debug)]
pub(crate) struct Inbox<C> {
    waiting: VecDeque<Incoming<C>>,
    is_busy: bool,
    /// Bytes of database rows written by the incoming message that is being handled.
    written_bytes: usize,
    /// Deliveries that are paused by the limit on written bytes, each with a [`ThrottledWork::Delivery`]. Other
    /// deliveries may overtake them, even from the same sender, since each delivery begins with its sender's oldest
    /// message.
    paused: VecDeque<Incoming<C>>,
    /// Deliveries that are applied, but are not acknowledged until the messages that this shard forwarded for their
    /// sender have arrived.
    forwarded: Vec<(ShardId, u64, C)>,
    /// The workflow whose parked (postponed) message is being retried. None between rounds of retries.
    retried: Option<(NamespaceId, String)>,
    /// True if a message's target run was unreadable since the last round of retries began. The next round then comes
    /// later.
    has_unreadable_receiver: bool,
    /// While memory for changes is full: for each sending shard with a backlog, the time of the checkpoint during which
    /// it last delivered.
    throttled: BTreeMap<ShardId, Duration>,
}

#[derive(Debug)]
struct Incoming<C> {
    from: ShardId,
    messages: VecDeque<(u64, ShardMessage)>,
    last: u64,
    /// The sending shard's request, which waits for an acknowledgement. None when a postponed message is retried.
    caller: Option<C>,
}

impl<C> Default for Inbox<C> {
    fn default() -> Self {
        Self {
            waiting: VecDeque::new(),
            is_busy: false,
            written_bytes: 0,
            paused: VecDeque::new(),
            forwarded: Vec::new(),
            retried: None,
            has_unreadable_receiver: false,
            throttled: BTreeMap::new(),
        }
    }
}

impl<C> Inbox<C> {
    /// True if the message being handled is a [`ShardMessage::Early`]: one that overtakes messages of other namespaces.
    fn is_early(&self) -> bool {
        let current = self.waiting.front().and_then(|first| first.messages.front());
        current.is_some_and(|(_, shard_message)| shard_message.is_early())
    }

    /// Records how many bytes the incoming message that is being handled writes, for throttling.
    pub(super) fn count_written(&mut self, outcome: &Outcome) {
        let values = outcome.batch.ops.iter().filter_map(|(_, value)| value.as_ref());
        self.written_bytes = values.map(Bytes::len).sum();
    }

    /// True if one of the next few queued incoming messages is for this workflow ID.
    pub(super) fn has_more_for(&self, workflow_id: &str) -> bool {
        let messages = self.waiting.iter().flat_map(|incoming| &incoming.messages);
        let mut next = messages
            .skip(1)
            .take(LOOKAHEAD)
            .filter_map(|(_, shard_message)| shard_message.message());
        next.any(|message| message.workflow_id == workflow_id)
    }
}

impl<D: Driver> Replica<D> {
    /// Sends the queued outgoing messages for shard `to`, unless a delivery to it is in flight.
    pub(super) fn send_messages(&mut self, to: ShardId) {
        let Some(term) = self.term().filter(|_| !self.shard.mode.is_halted()) else { return };
        let next = match self.outbox.next(&self.shard.store, to) {
            Err(error) if is_lasting(&error, self.options.is_alone) => {
                error!(shard = %self.shard.id, %error, "cannot read the messages for other shards");
                let salvaged = match error {
                    Error::Damaged(_) => self.shard.salvage_outbox(),
                    _ => Ok(()),
                };
                self.resume_scan(BackgroundScan::Waits);
                salvaged.and_then(|()| self.outbox.next_past_damage(&self.shard.store, to))
            }
            next => next,
        };
        match next {
            Ok(None) => {}
            Ok(Some(delivery)) => self.act(Action::Deliver { to, delivery, term }),
            Err(error) => {
                error!(shard = %self.shard.id, %error, "cannot read the messages for other shards");
                self.act(Action::After(RETRY_DELAY, SelfMessage::Send(vec![to])));
            }
        }
    }

    /// Begins a round of retries of the parked messages: those that were set aside because their target could not apply
    /// them. Each target applies as many as it can.
    pub(super) fn retry_parked(&mut self, at: &ReplicaContext<'_, D>) -> Result<Option<ScanStep>> {
        let Some(first) = self.shard.messages.parked.keys().next().cloned() else {
            return Ok(None);
        };
        let has_advanced = !std::mem::take(&mut self.inbox.has_unreadable_receiver);
        if self.inbox.retried.is_none() {
            self.inbox.retried = Some(first);
            self.queue_parked(at);
            self.next_message(at);
        }
        Ok(Some(ScanStep { outcome: None, has_advanced }))
    }

    /// Queues the next parked (postponed) message for a retry, or ends the round of retries if none is left.
    fn queue_parked(&mut self, at: &ReplicaContext<'_, D>) {
        let (mut lost, is_alone) = (Outcome::default(), self.options.is_alone);
        if let Some(start) = self.inbox.retried.take()
            && self.refusal(at).is_none()
            && let Ok(Some((last, message))) =
                self.shard.next_parked(&start, is_alone, &mut lost.batch)
        {
            self.inbox.retried = Some((message.namespace, message.workflow_id.clone()));
            let messages = VecDeque::from([(last, ShardMessage::Message(message))]);
            self.inbox.waiting.push_back(Incoming { from: PARKING, messages, last, caller: None });
        }
        if !lost.batch.is_empty() {
            self.submit(at, lost);
            self.resume_scan(BackgroundScan::Waits);
        }
    }

    /// Sets the incoming message that is being handled aside for a later retry. Returns false if that is not possible.
    fn park(&mut self, at: &ReplicaContext<'_, D>, from: ShardId) -> bool {
        let first =
            self.inbox.waiting.front().filter(|first| first.from == from && from != PARKING);
        let Some((sequence, Some(message))) = first
            .and_then(|first| first.messages.front())
            .map(|(n, shard_message)| (n, shard_message.message()))
        else {
            return false;
        };
        let (sequence, Some(outcome)) =
            (*sequence, self.shard.messages.park(&self.shard.store, message))
        else {
            return false;
        };
        self.finish_message(at, from, sequence, Some(outcome));
        self.resume_scan(BackgroundScan::Parked);
        true
    }

    /// Handles a message that its target could not apply: sets it aside for a later retry if possible, or else makes
    /// its sender retry.
    fn park_or_refuse(&mut self, at: &ReplicaContext<'_, D>, from: ShardId, error: Error) {
        self.inbox.has_unreadable_receiver |=
            matches!(error, Error::Internal(_) | Error::Damaged(_));
        if let Error::ResourceExhausted { message, .. } = error {
            // The run is closing. Its sender's messages to other runs must not wait for that.
            if !self.park(at, from) {
                self.refuse_message(from, Error::Unavailable(message));
            }
        } else if is_lasting(&error, self.options.is_alone) && self.park(at, from) {
            error!(shard = %self.shard.id, %from, %error, "a message between shards is postponed: its target execution cannot be read");
        } else {
            self.refuse_message(from, error);
        }
    }

    /// Queues a batch of messages that another shard has sent, skipping those that were already applied.
    pub(super) fn deliver(
        &mut self,
        at: &ReplicaContext<'_, D>,
        delivery: Delivery,
        caller: D::Caller,
    ) {
        if let Some(error) = self.refusal(at).or_else(|| self.throttle_delivery(at, &delivery)) {
            return self.act(Action::Answer(caller, Err(error)));
        }
        let Delivery { from, messages } = delivery;
        let taken = match self.shard.store.last_taken(from) {
            Ok(taken) => taken,
            Err(error) => return self.act(Action::Answer(caller, Err(error))),
        };
        let last = messages.iter().rfind(|(_, shard_message)| !shard_message.is_early());
        let last = last.map_or(taken, |(n, _)| (*n).max(taken));
        let messages = messages.into_iter().filter(|(n, _)| *n > taken).collect();
        self.inbox.waiting.push_back(Incoming { from, messages, last, caller: Some(caller) });
        self.next_message(at);
    }

    /// While memory for changes is full, limits a sending shard with a backlog to one batch of messages per checkpoint.
    /// Returns the error for any further batch.
    fn throttle_delivery(
        &mut self,
        at: &ReplicaContext<'_, D>,
        delivery: &Delivery,
    ) -> Option<Error> {
        let refusal =
            self.refusal_of_rows(at).filter(|_| delivery.messages.len() >= DELIVERY_MAX)?;
        let previous = self.inbox.throttled.insert(delivery.from, self.checkpoints.last_at);
        (previous == Some(self.checkpoints.last_at)).then_some(refusal)
    }

    /// Handles the next message from another shard, unless one is being handled.
    fn next_message(&mut self, at: &ReplicaContext<'_, D>) {
        while !self.inbox.is_busy {
            let Some(first) = self.inbox.waiting.front() else { return };
            if !first.messages.is_empty() {
                self.handle_next_message(at);
            } else if let Some(first) = self.inbox.waiting.pop_front() {
                let Some(caller) = first.caller else {
                    self.queue_parked(at);
                    continue;
                };
                self.inbox.forwarded.push((first.from, first.last, caller));
                self.end_deliveries(at);
            }
        }
    }

    /// Acknowledges applied batches of messages to their senders, once all that this shard forwarded for them has
    /// arrived.
    fn end_deliveries(&mut self, at: &ReplicaContext<'_, D>) {
        for (from, last, caller) in std::mem::take(&mut self.inbox.forwarded) {
            if !matches!(
                self.shard.messages.has_forwarded_in_flight(&self.shard.store, from),
                Ok(false)
            ) {
                self.inbox.forwarded.push((from, last, caller));
                continue;
            }
            // The sender deletes its messages once they are committed here. If it never gets the
            // receipt, it sends them again.
            let taken = Receipt { last, unused: 0 };
            self.answer_after_pending(at, caller, ShardResponse::Taken(taken));
        }
    }

    fn handle_next_message(&mut self, at: &ReplicaContext<'_, D>) {
        let Some(first) = self.inbox.waiting.front() else { return };
        let Some((sequence, shard_message)) = first.messages.front() else { return };
        let (from, sequence, shard_message) = (first.from, *sequence, shard_message.clone());
        let shard_message = if at.driver.has(ReplicaBug::ForgetGates) {
            without_gates(shard_message)
        } else {
            shard_message
        };
        // The same delivery may arrive twice, and both copies wait.
        let is_taken = self.shard.messages.is_taken(&self.shard.store, from, sequence);
        if let Ok(true) = is_taken {
            let ends_mark =
                !shard_message.is_early() && self.shard.messages.early.contains(&(from, sequence));
            return self.finish_message(at, from, sequence, ends_mark.then(Outcome::default));
        }
        let taken = is_taken.and_then(|_| self.shard.take_shard_message(from, &shard_message));
        match (taken, shard_message) {
            (Ok(Some(outcome)), _) => self.finish_message(at, from, sequence, Some(outcome)),
            (Err(error), _) => {
                at.driver.suspect(&error);
                self.refuse_message(from, error);
            }
            (
                Ok(None),
                ShardMessage::Message(message)
                | ShardMessage::Forwarded(_, message)
                | ShardMessage::Early { message, .. },
            ) => {
                self.apply_message(at, from, sequence, message);
            }
            (
                Ok(None),
                ShardMessage::Rows { .. }
                | ShardMessage::Slots(_)
                | ShardMessage::CheckWaits
                | ShardMessage::LossNoted
                | ShardMessage::Unreadable,
            ) => {}
        }
    }

    fn apply_message(
        &mut self,
        at: &ReplicaContext<'_, D>,
        from: ShardId,
        sequence: u64,
        message: Message,
    ) {
        if matches!(message.body, Body::Relay(_)) {
            // An unreadable run must not keep the permits of another.
            let outcome = receive_without_run(&mut self.shard, &message);
            return self.finish_message(at, from, sequence, Some(outcome));
        }
        if from != PARKING && self.shard.messages.is_behind_parked(&message) {
            if !self.park(at, from) {
                self.refuse_message(
                    from,
                    Error::internal("too many messages between shards are postponed"),
                );
            }
            return;
        }
        if let Body::ToGate { gate, call } = &message.body {
            return match self.receive_at_gate(at, message.namespace, gate, call) {
                Ok(outcome) => self.finish_message(at, from, sequence, Some(outcome)),
                Err(error) => {
                    at.driver.suspect(&error);
                    self.park_or_refuse(at, from, error);
                }
            };
        }
        let taken = match self.shard.store.route_message(&message) {
            Ok(Some(CallRoute::Run(run_id))) => {
                let (namespace, workflow_id) = (message.namespace, &message.workflow_id);
                match self.load(at, RunKey { namespace, workflow_id, run_id }) {
                    Ok(run) => {
                        self.inbox.is_busy = true;
                        let (is_early, message) = (self.inbox.is_early(), Box::new(message));
                        return self.send_to_run(
                            run,
                            RunInput::Receive { from, sequence, is_early, message },
                        );
                    }
                    Err(Error::NotFound(_)) => Ok(receive_without_run(&mut self.shard, &message)),
                    Err(error) => Err(error),
                }
            }
            Ok(Some(CallRoute::Start)) => {
                let run_id = RunId(at.driver.fresh_id());
                let started =
                    self.supervise(|this| start_child(&mut this.shard, at.now, run_id, &message));
                match started.unwrap_or_else(|panic| Err(panic.into())) {
                    // The parent's shard already checked the settings. If they are still invalid, a
                    // retry does not help.
                    Err(Error::InvalidArgument(reason)) => {
                        warn!(shard = %self.shard.id, workflow_id = message.workflow_id, reason,
                            "a child workflow cannot be started");
                        Ok(receive_without_run(&mut self.shard, &message))
                    }
                    other => other,
                }
            }
            Ok(None) => Ok(receive_without_run(&mut self.shard, &message)),
            Err(error) => Err(error),
        };
        match taken {
            Ok(outcome) => self.finish_message(at, from, sequence, Some(outcome)),
            Err(error) => self.park_or_refuse(at, from, error),
        }
    }

    /// Completes the incoming message that is being handled. It took effect in `outcome`, or in an outcome that was
    /// submitted before.
    fn finish_message(
        &mut self,
        at: &ReplicaContext<'_, D>,
        from: ShardId,
        sequence: u64,
        outcome: Option<Outcome>,
    ) {
        if let Some(mut outcome) = outcome {
            self.shard.messages.record_taken(
                (from, sequence),
                self.inbox.is_early(),
                &mut outcome.batch,
            );
            self.inbox.count_written(&outcome);
            self.submit(at, outcome);
            self.resume_scan(BackgroundScan::Gates);
            self.resume_scan(BackgroundScan::Waits);
        }
        let bytes = std::mem::take(&mut self.inbox.written_bytes);
        if let Some(first) = self.inbox.waiting.front_mut()
            && first.from == from
            && first.messages.front().is_some_and(|(n, _)| *n == sequence)
        {
            // Calls wait for the rows of moving slots, so those never pause.
            let is_message = first
                .messages
                .pop_front()
                .is_some_and(|(_, shard_message)| shard_message.message().is_some());
            self.inbox.is_busy = false;
            if is_message && !self.spend_budget(bytes) {
                // Also after the last message: the sender waits for the receipt.
                self.inbox.paused.extend(self.inbox.waiting.pop_front());
                self.budget.defer(bytes, ThrottledWork::Delivery);
            }
        }
    }

    /// Continues the batch of incoming messages that has waited longest for the limit on written bytes.
    pub(super) fn resume_delivery(&mut self, at: &ReplicaContext<'_, D>) {
        self.inbox.waiting.extend(self.inbox.paused.pop_front());
        self.next_message(at);
    }

    /// Refuses the incoming message that is being handled. Its sender must retry from this message on.
    fn refuse_message(&mut self, from: ShardId, error: Error) {
        self.inbox.is_busy = false;
        let is_first = self.inbox.waiting.front().is_some_and(|first| first.from == from);
        if let Some(Incoming { caller, messages, .. }) =
            is_first.then(|| self.inbox.waiting.pop_front()).flatten()
        {
            let Some(caller) = caller else {
                // The round goes on with the next workflow ID.
                self.inbox.retried.iter_mut().for_each(|(_, workflow_id)| workflow_id.push('\0'));
                let done = Incoming { from, messages: VecDeque::new(), last: 0, caller: None };
                return self.inbox.waiting.push_back(done);
            };
            // A closing run or a full disk is temporary, and needs no line in the log.
            if let (Error::Internal(_) | Error::Damaged(_), Some((_, shard_message))) =
                (&error, messages.front())
            {
                error!(shard = %self.shard.id, %from, %error, letter = shard_message.name(),
                    "a message from another shard cannot be accepted; it stays queued");
            }
            self.act(Action::Answer(caller, Err(error)));
        }
    }

    /// Handles the acknowledgement or the error for a batch of messages that was sent to shard `to`.
    pub(super) fn on_delivered(
        &mut self,
        at: &ReplicaContext<'_, D>,
        to: ShardId,
        term: u64,
        taken: Result<Receipt>,
    ) {
        // The next term, or the thaw, sends the messages again.
        if self.term() != Some(term) || self.shard.mode.is_frozen() {
            return;
        }
        if let Err(error) = &taken {
            self.outbox.record_failure(to, error);
        }
        let last = taken.as_ref().ok().map(|taken| taken.last);
        match self.outbox.end_delivery(&self.shard.store, to, last) {
            Ok(outcome) => {
                let count = self.outbox.postpone(to, outcome.batch);
                if count >= DELIVERY_MAX || self.awaits_deletions() {
                    self.delete_delivered(at);
                }
            }
            Err(error) => {
                error!(shard = %self.shard.id, %error, "cannot read the messages for other shards")
            }
        }
        self.end_deliveries(at);
        match taken {
            Ok(_) => self.send_messages(to),
            Err(_) => self.act(Action::After(RETRY_DELAY, SelfMessage::Send(vec![to]))),
        }
    }

    /// True if some work, such as a slot transfer, relies on the deletion of outbox rows to learn that its messages
    /// have arrived.
    fn awaits_deletions(&self) -> bool {
        let messages = &self.shard.messages;
        !messages.forwarded.is_empty()
            || messages.posting.as_ref().is_some_and(|posting| !posting.draining.is_empty())
            || self.shard.gates.has_work()
            || !self.giver.is_idle()
    }

    /// Deletes the delivered messages now, instead of with the next change.
    pub(super) fn delete_delivered(&mut self, at: &ReplicaContext<'_, D>) {
        let mut outcome = Outcome::default();
        self.outbox.take_deletions(&mut outcome.batch);
        // The thaw sends the messages again.
        if !outcome.batch.is_empty() && !self.shard.mode.is_frozen() {
            self.propose(at, outcome);
        }
    }

    /// Handles a run's result for the incoming message that was passed to it, and continues with the next message.
    pub(super) fn on_received(&mut self, at: &ReplicaContext<'_, D>, received: ReceiveOutcome) {
        match received {
            ReceiveOutcome::Taken { from, sequence } => {
                self.finish_message(at, from, sequence, None)
            }
            ReceiveOutcome::Again => self.inbox.is_busy = false,
            ReceiveOutcome::NotNow { from, error } => self.park_or_refuse(at, from, error),
        }
        self.next_message(at);
    }

    /// Refuses all queued batches of incoming messages. The shards that sent them try again.
    pub(super) fn refuse_deliveries(&mut self, reason: &str) {
        self.inbox.is_busy = false;
        self.inbox.waiting.append(&mut self.inbox.paused);
        let waiting =
            std::mem::take(&mut self.inbox.waiting).into_iter().filter_map(|all| all.caller);
        self.inbox.retried = None;
        let forwarded = std::mem::take(&mut self.inbox.forwarded).into_iter().map(|all| all.2);
        for caller in waiting.chain(forwarded) {
            self.actions.push(Action::Answer(caller, Err(Error::unavailable(reason))));
        }
    }
}
