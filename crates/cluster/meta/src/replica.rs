//! This node's replica of Raft group 0, as the server and the simulator run it. [`Replica::handle`] takes an input and
//! returns side effects. It uses no threads, clocks or network.
//!
//! The leader validates and applies all pending changes, and writes them in one entry. Then it waits for the commit. A
//! follower updates its state from the rows of each entry. It reloads all rows only if the entry deletes one.

mod copy;
mod salvage;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use everspan_replication::{LogAction, LogEvent, Members};
use everspan_storage::{Batch, Checkpoint, Error as StoreError, Fetch, Page, RowCopy, Table};
use everspan_types::{Error, Result, ShardId};
use tracing::{info, warn};
use uuid::Uuid;

use crate::{
    change::Change,
    state::{Meta, Snapshot, backup::is_backed_up, members::Member},
};

/// Delay before a failed step is tried again.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Maximum number of metadata changes that share one log entry.
const CHANGES_MAX: usize = 100;

/// The settings of a node's replica of the metadata Raft group.
#[derive(Clone, Debug)]
pub struct MetaReplicaOptions {
    pub me: u64,
    pub initial_members: Vec<u64>,
    /// True if the cluster has only this node, now and later.
    pub is_alone: bool,
    /// The ID for the cluster, used if this replica becomes leader while the cluster has none yet.
    pub cluster_id: Uuid,
    /// Returns true if a name is that of a system search attribute.
    pub is_system: fn(&str) -> bool,
}

/// The state of this node's log and peers, passed to the metadata replica with each input.
#[derive(Clone, Debug, Default)]
pub struct NodeStatus {
    /// Why the log cannot be written. None if it can.
    pub stalled: Option<String>,
    /// True if this node knows of other nodes, reachable or not.
    pub has_others: bool,
}

/// A request to this node's replica of the metadata Raft group.
#[derive(Clone, Debug)]
pub enum MetaRequest {
    /// Validate and commit a change. Returns [`MetaReply::Committed`].
    Change(Change),
    /// Read the metadata records that go into a backup. Returns [`MetaReply::Backup`].
    Backup,
    /// Read a page of metadata records for another replica, as of the given log index or later, starting at the given
    /// key. Returns [`MetaReply::Rows`].
    Rows(u64, Bytes),
}

/// The result of a request.
#[derive(Clone, Debug, PartialEq)]
pub enum MetaReply {
    /// The change is committed, in the log entry with this index or an earlier one.
    Committed(u64),
    /// All metadata records that go into a backup, as keys and values.
    Backup(Vec<(Bytes, Bytes)>),
    Rows(Page),
}

/// An input for the state machine of the metadata replica.
#[derive(Debug)]
pub enum Input<C> {
    /// A request. Its caller waits for a [`MetaAction::Answer`].
    Request(MetaRequest, C),
    /// Events from the log.
    LogEvents(Vec<LogEvent>),
    /// The result of a [`MetaAction::Fetch`].
    Fetched {
        /// The `number` of the [`MetaAction::Fetch`] that this result belongs to.
        number: u64,
        page: Result<Page>,
        /// All other nodes that may have a replica of the metadata to copy from.
        others: Vec<u64>,
    },
    /// The end of a [`MetaAction::Checkpoint`], and whether it was written.
    CheckpointDone(bool),
    /// A timer that [`MetaAction::After`] set has fired.
    FromSelf(MetaSelfMessage),
}

/// A message that a replica sends to itself after a delay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetaSelfMessage {
    /// Read the metadata from the database again, after a read failed.
    Reread,
    /// Request the next page of the metadata that is being copied from another replica.
    Fetch,
    /// Check again if the metadata copied from another replica is on disk.
    EndCopy,
}

/// A side effect that the metadata replica asks its task to execute. The task runs actions in order.
#[derive(Debug)]
pub enum MetaAction<C> {
    Answer(C, Result<MetaReply>),
    /// An action for the log.
    Log(LogAction),
    /// Connect to these nodes, and disconnect from those that are removed.
    Know(BTreeMap<u64, Member>),
    /// Make this snapshot visible to the node's readers. It includes all log entries up to this index.
    Publish(Arc<Snapshot>, u64),
    /// Publish the leader's node number; 0 if it is unknown.
    SetLeader(u64),
    /// Fetch a page of metadata records from another node's replica. The result is [`Input::Fetched`].
    Fetch(Fetch),
    /// Write a checkpoint. The result is [`Input::CheckpointDone`].
    Checkpoint(Checkpoint),
    /// Send this message back to the replica after a delay, as [`Input::FromSelf`].
    After(Duration, MetaSelfMessage),
    /// Stop the node, because its stored metadata is permanently unreadable.
    Fail(String),
}

/// The role of a replica in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    /// Another replica leads, or none does.
    Following,
    /// This replica was elected for the given term. It starts to lead as soon as it can read the metadata from the
    /// database.
    Elected(u64),
    /// This replica leads in the given term, and accepts changes.
    Leading(u64),
}

/// A batch of changes that is proposed to the log and not committed yet.
#[derive(Debug)]
struct ProposedChanges<C> {
    /// The metadata with these changes applied.
    meta: Meta,
    /// For each change: its waiting caller, and whether it was accepted. A refusal may depend on the changes before it,
    /// so it is also returned only after their commit.
    decided: Vec<(Option<C>, Result<()>)>,
    /// True if these changes replace all damaged metadata records.
    is_repair: bool,
}

/// This node's replica of the metadata Raft group.
#[derive(Debug)]
pub struct Replica<C> {
    options: MetaReplicaOptions,
    table: Table,
    meta: Meta,
    role: Role,
    /// The leading node; 0 if unknown.
    leader: u64,
    /// True if `meta` is out of date, because it could not be reloaded from the database.
    is_stale: bool,
    seq: u64,
    proposed: Option<ProposedChanges<C>>,
    waiting: VecDeque<(Change, Option<C>)>,
    is_writing: bool,
    /// The state of a running copy of the metadata from another replica.
    copy: Option<RowCopy>,
    last_fetch: u64,
    /// True if stored metadata records are damaged and not replaced yet.
    is_damaged: bool,
    /// The log index as of which the metadata was last copied from another replica. Entries up to it are skipped if the
    /// log reports them again.
    restored_at: u64,
    /// Side effects of the current input.
    actions: Vec<MetaAction<C>>,
}

impl<C> Replica<C> {
    /// Loads the metadata from the table. After the replica is registered with the log, call [`Replica::begin`].
    ///
    /// # Errors
    /// If the rows cannot be read and no other replica has them.
    pub fn open(table: Table, options: MetaReplicaOptions, at: &NodeStatus) -> Result<Self> {
        let internal = |e: String| Error::internal(format!("metadata Raft group: {e}"));
        let (meta, damage) = match salvage::read_or_salvage(&table, at.has_others) {
            Ok(meta) => (meta, None),
            // The other replicas have the row, too. Until it is copied, this node starts like a new one.
            Err(RowsError::Damaged(row)) if at.has_others => (Meta::default(), Some(row)),
            Err(RowsError::Damaged(row)) if !options.is_alone => {
                return Err(internal(format!(
                    "{row}; add another node of the cluster to cluster.seeds, so that this node can copy the record"
                )));
            }
            Err(RowsError::Now(what) | RowsError::Damaged(what) | RowsError::Never(what)) => {
                return Err(internal(what));
            }
        };
        let mut this = Self {
            options,
            table,
            meta,
            role: Role::Following,
            leader: 0,
            is_stale: false,
            seq: 0,
            proposed: None,
            waiting: VecDeque::new(),
            is_writing: false,
            copy: None,
            last_fetch: 0,
            is_damaged: false,
            restored_at: 0,
            actions: Vec::new(),
        };
        match damage {
            None => this.publish(),
            Some(row) => this.copy_over_damage(&row),
        }
        Ok(this)
    }

    /// Returns the side effects of [`Replica::open`]. Run them before the first input.
    pub fn begin(&mut self) -> Vec<MetaAction<C>> {
        std::mem::take(&mut self.actions)
    }

    /// Handles an input and returns the side effects in order.
    pub fn handle(&mut self, at: &NodeStatus, input: Input<C>) -> Vec<MetaAction<C>> {
        let done = match input {
            Input::Request(MetaRequest::Change(change), caller) => {
                self.waiting.push_back((change, Some(caller)));
                Ok(())
            }
            Input::Request(MetaRequest::Backup, caller) => {
                let rows = self.backup(at).map(MetaReply::Backup);
                self.answer(Some(caller), rows);
                Ok(())
            }
            Input::Request(MetaRequest::Rows(index, from), caller) => {
                let page = self.page(at, index, &from).map(MetaReply::Rows);
                self.answer(Some(caller), page);
                Ok(())
            }
            Input::LogEvents(events) => self.handle_log_events(at, events),
            Input::Fetched { number, page, others } => self.take_page(at, number, page, &others),
            Input::CheckpointDone(is_written) => self.end_checkpoint(at, is_written),
            Input::FromSelf(MetaSelfMessage::Reread) if std::mem::take(&mut self.is_stale) => {
                self.reread(at)
            }
            Input::FromSelf(MetaSelfMessage::Reread) => Ok(()),
            Input::FromSelf(MetaSelfMessage::Fetch) => {
                self.fetch();
                Ok(())
            }
            Input::FromSelf(MetaSelfMessage::EndCopy) => self.end_copy_later(at),
        };
        match done {
            Ok(()) => self.next(at),
            // Do not continue: the state would miss an entry.
            Err(error) => self.act(MetaAction::Fail(error.to_string())),
        }
        std::mem::take(&mut self.actions)
    }

    /// The term in which this replica leads and accepts changes, if it does.
    #[must_use]
    pub fn term(&self) -> Option<u64> {
        match self.role {
            Role::Leading(term) => Some(term),
            Role::Following | Role::Elected(_) => None,
        }
    }

    /// True if the stored metadata is damaged, or is being copied from another replica.
    #[must_use]
    pub fn is_copying(&self) -> bool {
        self.is_damaged || self.copy.is_some()
    }

    /// The database table in which this replica stores the metadata.
    #[must_use]
    pub fn table(&self) -> &Table {
        &self.table
    }

    fn act(&mut self, action: MetaAction<C>) {
        self.actions.push(action);
    }

    fn log(&mut self, action: LogAction) {
        self.act(MetaAction::Log(action));
    }

    fn answer(&mut self, caller: Option<C>, answer: Result<MetaReply>) {
        if let Some(caller) = caller {
            self.act(MetaAction::Answer(caller, answer));
        }
    }

    fn handle_log_events(&mut self, at: &NodeStatus, events: Vec<LogEvent>) -> Result<()> {
        let (mut is_changed, mut is_followed) = (false, true);
        for event in events {
            match event {
                LogEvent::Committed { index, seq: Some(seq), .. } => self.handle_commit(seq, index),
                LogEvent::Committed { index, .. } if index <= self.restored_at => {}
                LogEvent::Committed { index, seq: None, data, .. } => {
                    is_changed = true;
                    is_followed &= self.replay(index, &data)?;
                }
                LogEvent::Leader { term } => {
                    self.role = Role::Elected(term);
                    is_changed = false;
                    self.reread(at)?;
                }
                LogEvent::Follows { leader } => self.set_leader(leader),
                LogEvent::Behind { index, term, from } => self.begin_copy(index, term, from),
                // The log reports this group's commits only after its own sync.
                LogEvent::Confirmed { .. } | LogEvent::DiskLag { .. } => {}
                LogEvent::Refused { reason, .. } => self.handle_refusal(at, &reason),
                LogEvent::Lost => {
                    let reason = at.stalled.as_deref().unwrap_or("its leader changed");
                    let what = format!("the metadata Raft group cannot be written: {reason}");
                    self.lose(Error::unavailable(what));
                }
            }
        }
        if is_changed {
            if is_followed {
                self.publish();
            } else {
                self.reread(at)?;
            }
            self.checkpoint();
        }
        Ok(())
    }

    /// Handles the commit of this replica's own proposal: publishes the new state, and answers the callers.
    fn handle_commit(&mut self, seq: u64, index: u64) {
        self.table.commit(seq, index);
        if let Some(ProposedChanges { meta, decided, is_repair }) = self.proposed.take() {
            if is_repair && let Err(error) = self.table.forget_damage() {
                warn!(%error, "damaged records were repaired, but the repair cannot be recorded");
            }
            self.meta = meta;
            self.publish();
            self.answer_all(decided, index);
        }
        if let Some(copy) = &mut self.copy {
            copy.restart();
            self.fetch();
        }
        self.checkpoint();
    }

    /// Reloads the metadata from the database, and starts to lead if elected. Tries again later if the database is
    /// unreadable now, for example after a failed write.
    fn reread(&mut self, at: &NodeStatus) -> Result<()> {
        let is_due_later = std::mem::replace(&mut self.is_stale, true);
        if self.copy.is_some() {
            // During a copy, the rows are a mix of several states.
            return Ok(());
        }
        match salvage::read_or_salvage(&self.table, at.has_others) {
            Ok(meta) => self.meta = meta,
            Err(RowsError::Now(reason)) => {
                if !is_due_later {
                    warn!(reason, "the metadata Raft group's records cannot be read; trying again");
                    self.act(MetaAction::After(RETRY_DELAY, MetaSelfMessage::Reread));
                }
                return Ok(());
            }
            Err(RowsError::Damaged(row)) if at.has_others => {
                self.copy_over_damage(&row);
                return Ok(());
            }
            Err(RowsError::Damaged(what) | RowsError::Never(what)) => {
                return Err(Error::internal(format!("metadata Raft group: {what}")));
            }
        }
        self.is_stale = false;
        self.publish();
        if let Role::Elected(term) = self.role {
            info!(term, "this node leads the metadata Raft group");
            self.role = Role::Leading(term);
            self.set_leader(self.options.me);
            if self.meta.snapshot().cluster_id.is_nil() {
                self.waiting.push_front((Change::Found(self.options.cluster_id), None));
            }
        }
        Ok(())
    }

    /// Reads the committed metadata records that go into a backup.
    fn backup(&mut self, at: &NodeStatus) -> Result<Vec<(Bytes, Bytes)>> {
        if self.copy.is_some() {
            return Err(Error::unavailable("this node is copying the metadata Raft group's data"));
        }
        let (start, end) = Meta::ROWS;
        let rows = self.table.scan_committed(start, end, usize::MAX);
        let mut rows = rows.map_err(|error| self.handle_read_error(at, &error))?;
        rows.retain(|(key, _)| is_backed_up(key));
        Ok(rows)
    }

    /// Handles a proposal that the log has definitively refused. If the log is writable, the callers are redirected to
    /// the next leader, because this replica may be transferring its leadership.
    fn handle_refusal(&mut self, at: &NodeStatus, reason: &str) {
        self.lose(match at.stalled {
            Some(_) => Error::unavailable(reason),
            None => Error::Moved { shard: ShardId(0), leader: 0 },
        });
    }

    /// Steps down as the leader. The callers of the proposed changes get `error`.
    fn lose(&mut self, error: Error) {
        self.role = Role::Following;
        self.table.discard_staged();
        self.set_leader(0);
        for (caller, _) in self.proposed.take().into_iter().flat_map(|changes| changes.decided) {
            self.answer(caller, Err(error.clone()));
        }
    }

    fn set_leader(&mut self, leader: u64) {
        self.leader = leader;
        self.act(MetaAction::SetLeader(leader));
    }

    /// Publishes the metadata to this node's readers, and updates the known nodes and the members of the group.
    fn publish(&mut self) {
        let snapshot = Arc::new(self.meta.snapshot().clone());
        if !self.options.is_alone {
            self.act(MetaAction::Know(snapshot.members.clone()));
            let (voters, learners) = snapshot.meta_members(&self.options.initial_members);
            let members = Members { voters, learners, ..Members::default() };
            self.log(LogAction::SetMembers(members));
        }
        self.act(MetaAction::Publish(snapshot, self.table.applied()));
    }

    /// Applies waiting changes to a copy of the state, and proposes their database writes as one log entry. If they
    /// write nothing, it answers them at once.
    fn next(&mut self, at: &NodeStatus) {
        while self.proposed.is_none() && !self.waiting.is_empty() {
            let (mut meta, mut rows, mut decided) =
                (self.meta.clone(), Batch::default(), Vec::new());
            let mut is_repair = false;
            while decided.len() < CHANGES_MAX
                && let Some((change, caller)) = self.waiting.pop_front()
            {
                if change.is_of_its_own() && !decided.is_empty() {
                    self.waiting.push_front((change, caller));
                    break;
                }
                let is_of_its_own = change.is_of_its_own();
                let mut next = meta.clone();
                let may_repair = !at.has_others && matches!(change, Change::ReplaceRows(..));
                let outcome = match self.refusal(at) {
                    Some(error) => Err(error),
                    None => {
                        change.decide(&mut next, self.options.is_system, || match self.backup(at) {
                            Err(error) if may_repair => {
                                is_repair = true;
                                salvage::replaceable_rows(&self.table).ok_or(error)
                            }
                            rows => rows,
                        })
                    }
                };
                let outcome = outcome.map(|batch| {
                    rows.merge(batch);
                    meta = next;
                });
                decided.push((caller, outcome));
                if is_of_its_own {
                    break;
                }
            }
            if rows.is_empty() {
                self.answer_all(decided, self.table.applied());
                continue;
            }
            let Role::Leading(term) = self.role else { return };
            self.seq += 1;
            let (seq, data) = (self.seq, rows.encode());
            self.table.stage(seq, rows);
            self.log(LogAction::Propose { term, seq, data });
            self.proposed = Some(ProposedChanges { meta, decided, is_repair });
        }
    }

    /// The error for a new change, if this replica does not lead or its log cannot be written.
    fn refusal(&self, at: &NodeStatus) -> Option<Error> {
        if !matches!(self.role, Role::Leading(_)) {
            let leader = if self.leader == self.options.me { 0 } else { self.leader };
            return Some(Error::Moved { shard: ShardId(0), leader });
        }
        let reason = at.stalled.as_ref()?;
        Some(Error::unavailable(format!("the log cannot be written: {reason}")))
    }

    /// Answers the callers of changes whose entry is committed, or that needed no entry.
    fn answer_all(&mut self, decided: Vec<(Option<C>, Result<()>)>, index: u64) {
        for (caller, outcome) in decided {
            self.answer(caller, outcome.map(|()| MetaReply::Committed(index)));
        }
    }

    /// Applies an entry that another leader proposed, or this replica before a restart. Returns false if the metadata
    /// has to be reloaded from the database.
    fn replay(&mut self, index: u64, data: &Bytes) -> Result<bool> {
        // During a copy, or if rows could not be read, the state is older than the rows.
        let is_current = !self.is_stale && self.copy.is_none();
        if data.is_empty() {
            self.table.skip(index);
            return Ok(is_current);
        }
        let batch = Batch::decode(data)
            .map_err(|e| Error::internal(format!("metadata Raft group: entry {index}: {e}")))?;
        if let Some(copy) = &mut self.copy {
            copy.record_commit(&batch);
        }
        let is_followed = is_current && self.meta.follow(&batch);
        self.table.apply(index, batch);
        Ok(is_followed)
    }

    fn checkpoint(&mut self) {
        if self.is_writing {
            return;
        }
        if let Some(checkpoint) = self.table.begin_checkpoint() {
            self.is_writing = true;
            self.act(MetaAction::Checkpoint(checkpoint));
        }
    }

    /// Handles the end of a checkpoint. If it failed, its changes stay in the log, and the next checkpoint writes them.
    fn end_checkpoint(&mut self, at: &NodeStatus, is_written: bool) -> Result<()> {
        self.is_writing = false;
        self.table.end_checkpoint(is_written);
        if is_written {
            self.log(LogAction::Compact(self.table.durable()));
            self.checkpoint();
        }
        self.end_copy(at)
    }
}

/// Why the metadata cannot be read from the database.
enum RowsError {
    /// An I/O error, which may be temporary.
    Now(String),
    /// A stored metadata record is damaged.
    Damaged(String),
    /// This release does not know the format of a stored metadata record.
    Never(String),
}

fn read(table: &Table) -> std::result::Result<Meta, RowsError> {
    let (start, end) = Meta::ROWS;
    // Skip proposed rows: their entry may never be committed.
    let rows = table.scan_committed(start, end, usize::MAX).map_err(|error| match error {
        StoreError::Io(reason) => RowsError::Now(reason),
        StoreError::Corrupt(what) => RowsError::Damaged(what),
    })?;
    Meta::load(&rows).map_err(|e| RowsError::Never(e.to_string()))
}
