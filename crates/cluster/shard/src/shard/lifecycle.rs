//! Loads a leader's state, and drops it. Both name every field of the shard, so a new one cannot be forgotten.

use everspan_storage::Batch;
use everspan_types::{EnvelopeError, Error, Result, Slots, Time};
use tracing::error;

use crate::{
    messages::outbox::Outbox,
    rows::{keys, rewind::SweepCause, unreadable},
    shard::Shard,
    slots::{PostingMap, SlotRecord},
    store::derived::DerivedRows,
    unconfirmed_tasks::UnconfirmedTasks,
};

/// Selects in-memory state that wrongly survives when a replica stops leading. Only the simulator's deliberate bugs
/// keep any.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeptState {
    pub usage: bool,
    /// Keeps the loaded timers, and all other in-memory state that is based on uncommitted changes.
    pub wakes: bool,
    /// Keeps the uncommitted rows, and the state that is based on them.
    pub staged: bool,
}

impl Shard {
    /// Loads the state without which the shard cannot lead. `on_outbox` gets the undelivered messages, even if a later
    /// step fails. Call [`Shard::load_totals`] next.
    ///
    /// # Errors
    /// If rows cannot be read.
    pub fn load_to_lead(&mut self, now: Time, on_outbox: impl FnOnce(Outbox)) -> Result<()> {
        self.load_slots()?;
        self.gates.load(&self.store.table)?;
        self.wakes.load(&self.store.table, now)?;
        self.wait_checks.load_sweep(&self.store)?;
        self.messages.has_gap = false;
        if self.is_alone
            && !self.store.is_refillable()
            && self.store.has_damaged_outbox()
            && let Err(error) = self.salvage_outbox()
        {
            error!(shard = %self.id, %error, "cannot read the messages for other shards");
        }
        let Self {
            store,
            mode,
            messages,
            wait_checks,
            is_alone,
            // Loaded above, or by `load_totals`.
            gates: _,
            wakes: _,
            summaries: _,
            unconfirmed: _,
            // Not stored.
            id: _,
            limits: _,
            alarm: _,
            endpoints: _,
            principal: _,
            completion_bytes: _,
            resets: _,
        } = self;
        messages.load_sent(store, now)?;
        mode.load_filling(store)?;
        mode.load_freezing(store)?;
        messages.load_forwarded(store)?;
        on_outbox(Outbox::load(store)?);
        messages.load_early(&store.table, *is_alone)?;
        messages.load_parked(store, *is_alone)?;
        wait_checks.load_rewind(store, mode, now)
    }

    /// Loads the number of open runs, the namespace usage, and the build progress of the derived indexes. A shard leads
    /// even if they cannot be read.
    pub fn load_totals(&mut self) {
        if let Err(error) = self.summaries.load_open_runs(&self.store) {
            // Only metrics need this number.
            error!(shard = %self.id, %error, "open runs cannot be counted");
        }
        self.summaries.forget_waiting();
        self.store.load_derived_rows();
        self.summaries.usage.load(&self.store.table);
        self.load_unconfirmed_tasks();
    }

    /// Loads the started tasks that may not have reached their workers. Unreadable ones are left to their timeouts.
    pub(crate) fn load_unconfirmed_tasks(&mut self) {
        if let Err(error) = self.unconfirmed.load(&self.store.table) {
            error!(shard = %self.id, %error, "the tasks that were being sent to workers cannot be read");
        }
    }

    /// Drops uncommitted proposals, and the state that only a leader needs.
    pub fn stop_leading(&mut self, kept: KeptState) {
        let Self {
            store,
            summaries,
            wakes,
            gates,
            alarm,
            resets,
            unconfirmed,
            // They stay until `load_to_lead` replaces them.
            mode: _,
            messages: _,
            wait_checks: _,
            // Independent of the leadership.
            id: _,
            limits: _,
            endpoints: _,
            principal: _,
            is_alone: _,
            completion_bytes: _,
        } = self;
        resets.clear();
        *unconfirmed = UnconfirmedTasks::default();
        if !kept.usage {
            summaries.usage.clear();
        }
        if kept.wakes {
            store.table.discard_staged();
        } else if !kept.staged {
            store.table.discard_staged();
            alarm.ends_term = false;
            wakes.clear();
            gates.clear();
            store.lists = DerivedRows::default();
        }
        summaries.forget_waiting();
    }

    /// Loads the hash slots that the shard owns, and the slot map by which it routes messages.
    ///
    /// # Errors
    /// If a row cannot be read.
    pub fn load_slots(&mut self) -> Result<()> {
        let damaged = |e: EnvelopeError| Error::internal(format!("the shard's hash slots: {e}"));
        self.store.slots.slot_record = match self.store.get(keys::SLOT_RECORD)? {
            Some(raw) => SlotRecord::from_bytes(&raw).map_err(damaged)?,
            None => {
                SlotRecord { slots: self.store.map.initial_slots(self.id), ..SlotRecord::default() }
            }
        };
        self.messages.posting = match self.store.get(keys::POSTING)? {
            Some(raw) => Some(PostingMap::from_bytes(&raw).map_err(damaged)?),
            None => None,
        };
        self.store.slots.quiet = Slots::default();
        self.store.slots.index = None;
        Ok(())
    }

    /// Drops the outgoing messages whose keys are damaged. Their receivers are unknown, so all shards must then check
    /// what their runs wait for. Only for a shard without other replicas.
    pub(crate) fn salvage_outbox(&mut self) -> Result<()> {
        if self.messages.has_gap {
            return Ok(());
        }
        if self.store.slots.slot_record.giving.is_some() {
            return Err(Error::Damaged(
                "a damaged message may contain runs that are moving to another shard".into(),
            ));
        }
        self.store.table.drop_damaged_keys(b"o", &keys::past(b"o")).map_err(unreadable)?;
        error!(shard = %self.id, "undelivered messages between shards may be lost: the damaged records have no intact copy");
        self.messages.has_gap = true;
        // The sweep's first step writes its row.
        self.wait_checks.begin(&mut self.gates, SweepCause::OwnLoss, &mut Batch::default());
        Ok(())
    }
}
