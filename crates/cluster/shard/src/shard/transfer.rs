//! Moves slots from one shard to another while both serve calls.
//!
//! A shard gives slots in steps, starting at one end of its range:
//!
//! 1. *Index.* Find the runs of the next slots. This reads all runs, a few at a time.
//! 2. *Quiet.* Hold back calls and tasks for a few slots. Their runs leave memory, and the messages
//!    that they sent arrive, so that later ones cannot overtake them.
//! 3. *Giving.* One change removes the slots from the shard. The next changes delete their rows and put them into shard
//!    messages to the other shard. These are applied in order and exactly once, whatever crashes. The last message
//!    makes the receiver the owner.
//! 4. Once that message is applied, waiting callers are redirected to the receiver.
//!
//! Messages that arrive for slots already given away are forwarded in the same way.

use bytes::Bytes;
use everspan_storage::Batch;
use everspan_types::{Error, Result, ShardId, Slots};

use crate::{
    gates::{invariants::refuse, moves::MovingGates},
    outcome::{Effect, Outcome},
    rows::{keys, shard_message::ShardMessage},
    shard::Shard,
    slots::{Ownership, SlotTransfer},
    store::{
        derived::records_in,
        transfer::{ROW_MESSAGE_BYTES, TransferStep},
    },
    wait_checks::unchecked_runs::check_arriving_runs,
};

/// Most messages with transferred rows that may be in flight at a time.
const ROW_MESSAGES_MAX: usize = 4;

impl Shard {
    /// Does the next step of transferring `slots` to another shard. Ignores slots that this shard does not
    /// own.
    ///
    /// # Errors
    /// If rows cannot be read, or the slots are not at an end of the shard's range.
    pub fn give(&mut self, slots: Slots, to: ShardId) -> Result<TransferStep> {
        if let Some(giving) = self.store.slots.slot_record.giving.clone() {
            return self.continue_giving(giving);
        }
        if !self.store.slots.quiet.is_empty() {
            return Ok(TransferStep::Quiet);
        }
        let own = self.store.slots.slot_record.slots;
        let left = own.intersection(slots);
        if left.is_empty() {
            self.store.slots.index = None;
            return Ok(TransferStep::Done);
        }
        // The receiver's slots must stay contiguous too, so its neighbors go first.
        let others = self.store.map.latest().slots(to);
        let is_from_end =
            if others.is_empty() { left.end == own.end } else { others.start >= left.end };
        let is_at_end = if is_from_end { left.end == own.end } else { left.start == own.start };
        if to == self.id || !is_at_end {
            return Err(Error::internal(format!(
                "shard {} has slots {own}, so a split or merge cannot transfer the hash slots {slots} to shard {to}",
                self.id
            )));
        }
        if self.messages.has_parked(left) {
            return Ok(TransferStep::Wait);
        }
        if let Some(step) =
            self.messages.stop_routing_through(&self.store.table, &self.store.map, to)
        {
            return Ok(step);
        }
        self.store.choose_quiet_slots(left, is_from_end)
    }

    /// Cancels a move of hash slots that has only held back their calls so far, so that this shard serves them again.
    pub fn end_quiet(&mut self) {
        self.store.slots.quiet = Slots::default();
        self.wakes.read_again();
    }

    fn continue_giving(&mut self, mut giving: SlotTransfer) -> Result<TransferStep> {
        let to = giving.to;
        let mut out = Outcome::default();
        if let Some(last) = giving.last {
            if self.store.get(&keys::outbox_message(to, last))?.is_some() {
                return Ok(TransferStep::Wait);
            }
            self.store.slots.slot_record.record_given(giving.slots, to);
            self.store.slots.slot_record.giving = None;
            self.store.put_slot_record(&mut out);
            return Ok(TransferStep::Given(Box::new(out)));
        }
        if self.store.slots.row_messages.len() >= ROW_MESSAGES_MAX
            && let Some(first) = self.store.slots.row_messages.front()
        {
            if self.store.get(&keys::outbox_message(to, *first))?.is_some() {
                return Ok(TransferStep::Wait);
            }
            self.store.slots.row_messages.pop_front();
        }
        let (mut rows, mut size, mut given) = (Batch::default(), 0, Vec::new());
        while let Some(run) = giving.runs.last().copied() {
            if size >= ROW_MESSAGE_BYTES {
                break;
            }
            if self.store.take_history(run, &mut rows, &mut size)? {
                given.extend(self.store.take_rows(run, &mut rows, &mut size)?);
                giving.runs.pop();
            }
        }
        self.store.take_deleted_schedules(giving.slots, &mut rows)?;
        let has_erasures = !self.store.take_erasures(giving.slots, &mut rows)?;
        let has_statistics = !self.store.take_statistics(giving.slots, &mut rows)?;
        let has_gates = !self.gates.take_rows(
            &self.store.table,
            giving.slots,
            &mut rows,
            (size, ROW_MESSAGE_BYTES),
        )?;
        let (records, gates) = (records_in(&rows)?, MovingGates::of(&rows)?);
        self.gates.check_given(&gates).map_err(|e| {
            refuse(&mut self.alarm, "concurrency limits that are moving to another shard", e)
        })?;
        // Nothing fails from here on.
        for (key, _) in &rows.ops {
            out.batch.set(key.clone(), None);
        }
        let open_runs = self.summaries.rows_left(&rows, &given);
        records.iter().for_each(|record| self.store.lists.record_change(Some(record), None));
        self.gates.record_given(&gates, &mut rows, &mut out.batch);
        if !rows.is_empty() {
            self.wait_checks.attach_rewind(&mut rows);
            let shard_message = ShardMessage::Rows { rows: rows.encode(), open_runs };
            let sequence = self.messages.send_shard_message(to, &shard_message, &mut out);
            self.store.slots.row_messages.push_back(sequence);
        }
        if !has_erasures && !has_statistics && !has_gates && giving.runs.is_empty() {
            giving.last = Some(self.messages.send_shard_message(
                to,
                &ShardMessage::Slots(giving.slots),
                &mut out,
            ));
            self.wait_checks.pass_on_sweep(&mut self.messages, to, &mut out);
        }
        self.store.slots.slot_record.giving = Some(giving);
        self.store.put_slot_record(&mut out);
        Ok(TransferStep::Write(Box::new(out)))
    }

    /// Applies a message from another shard. Returns none for a message to a run on this shard, which the run itself
    /// must apply.
    ///
    /// # Errors
    /// `UNAVAILABLE` for a message whose slot is moving to or from this shard. The sender must
    /// retry.
    pub fn take_shard_message(
        &mut self,
        from: ShardId,
        shard_message: &ShardMessage,
    ) -> Result<Option<Outcome>> {
        if let ShardMessage::Early { after, .. } = shard_message
            && (!self.messages.has_room_for_early()
                || !self.messages.is_taken(&self.store, from, *after)?)
        {
            return Err(Error::unavailable(
                "this message between shards cannot be applied until earlier ones have arrived",
            ));
        }
        match shard_message {
            ShardMessage::Rows { rows, open_runs } => self.take_rows_of(rows, *open_runs).map(Some),
            ShardMessage::Slots(slots) => self.take_slots(*slots).map(Some),
            ShardMessage::LossNoted => Ok(Some(Outcome::default())),
            ShardMessage::CheckWaits | ShardMessage::Unreadable => {
                Ok(Some(self.wait_checks.take_report_of_loss(
                    &mut self.messages,
                    &mut self.gates,
                    from,
                    shard_message,
                )))
            }
            ShardMessage::Message(message)
            | ShardMessage::Forwarded(_, message)
            | ShardMessage::Early { message, .. } => {
                match self.store.slots.ownership_of_message(message.namespace, &message.workflow_id)
                {
                    Ownership::Owned if self.messages.is_behind(&self.store, from, message)? => {
                        Err(Error::unavailable(
                            "this message between shards must wait for an earlier one that was forwarded during \
                             a split or merge",
                        ))
                    }
                    Ownership::Owned => Ok(None),
                    Ownership::Leaving => Err(Error::unavailable(
                        "the target is moving to another shard in a split or merge",
                    )),
                    Ownership::Elsewhere(_, to) => {
                        Ok(Some(self.messages.forward(from, to, message)))
                    }
                }
            }
        }
    }

    /// Stores the rows of runs whose hash slots are moving to this shard.
    fn take_rows_of(&mut self, rows: &Bytes, open_runs: i64) -> Result<Outcome> {
        let mut batch = Batch::decode(rows).map_err(|e| Error::internal(format!("rows: {e}")))?;
        self.store.check_run_ids(&batch)?;
        let (records, gates) = (records_in(&batch)?, MovingGates::of(&batch)?);
        let rewind = self.wait_checks.merge_rewind(&mut batch)?;
        self.summaries.rows_arrived(&batch, open_runs)?;
        self.wait_checks.rewinds.last = rewind;
        records.iter().for_each(|record| self.store.lists.record_change(None, Some(record)));
        self.gates.record_taken(&gates, &mut batch);
        // The index lacks these runs.
        self.store.slots.index = None;
        let mut out = Outcome { batch, ..Outcome::default() };
        check_arriving_runs(&mut self.store, &mut self.messages, &records, &mut out);
        Ok(out)
    }

    /// Makes this shard the owner of hash slots whose rows have all arrived.
    fn take_slots(&mut self, slots: Slots) -> Result<Outcome> {
        let own = self.store.slots.slot_record.slots;
        self.store.slots.slot_record.slots = own.with(slots).ok_or_else(|| {
            Error::internal(format!(
                "shard {} has slots {own}, so it cannot accept the non-adjacent hash slots {slots}",
                self.id
            ))
        })?;
        self.store.slots.slot_record.given.retain(|(old, _)| !slots.has_all(*old));
        self.store.slots.index = None;
        let mut out = Outcome::default();
        self.store.put_slot_record(&mut out);
        self.gates.sweep_arrived(&mut out.batch);
        out.effects.push(Effect::Adopt);
        self.wakes.read_again();
        Ok(out)
    }
}
