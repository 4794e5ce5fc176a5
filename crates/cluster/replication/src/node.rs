//! The Raft groups of one node, over one log.

mod copies;
mod incarnations;
pub(crate) mod keeping;
mod members;
mod overlap;
pub(crate) mod poll;
pub(crate) mod recover;
mod replicas;
pub(crate) mod retention;
mod scrub;
mod sleep;
pub(crate) mod write;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use everspan_base::incarnation::node_of;
use everspan_storage::DiskSwitch;
use raft::{
    Ready, StateRole,
    eraftpb::{Entry, Message, MessageType},
};
use raft_engine::{
    Config as EngineConfig, Engine, LogBatch, ReadableSize, RecoveryMode,
    env::{DefaultFileSystem, FileSystem},
};
use slog::o;

use self::{
    keeping::KeptEntries,
    sleep::Neighbour,
    write::{UnsyncedEntries, WriteContent},
};
use crate::{
    beat::Beat,
    error::{Error, Result},
    event::LogEvent,
    group::{RaftGroup, RowsAt},
    guard::{GuardedFs, SyncFailure},
    inspect::inspect,
    log::PROPOSAL_OVERHEAD,
    metrics,
    notes::{EntryNote, EntryNotes},
    retained::RetainedFiles,
    witness::Witness,
};

/// Interval of the Raft clock in a cluster: one [`RaftNode::tick`].
pub const TICK: Duration = Duration::from_millis(100);
/// Default limit for proposals that wait while the log cannot be written, in bytes.
pub const WAITING_BYTES_MAX: usize = 64 << 20;

/// Default limit for entries kept in memory for lagging replicas, in bytes.
const LAG_BYTES_MAX: usize = 256 << 20;
/// Minimum share of one group in the memory limit for lagging replicas, in bytes.
const LAG_BYTES_MIN: usize = 64 << 10;
/// Multiplies the memory limit for lagging replicas while replicas fetch snapshots, so that the log still has the
/// entries that they need afterwards. It applies only if the disk limit for those entries is smaller.
const FETCH_SHARE: usize = 4;
/// Default number of idle ticks before a group sleeps: it stops its Raft clock and its heartbeats.
const SLEEP_TICKS: usize = 20;

/// Options of the log.
#[derive(Clone, Debug)]
pub struct Config {
    pub dir: PathBuf,
    /// This node's replica ID: not 0, and never used by another log.
    pub node_id: u64,
    /// A random number that differs for each start. Entries store their proposal's sequence number XORed with it, so
    /// two processes that lead in the same term never write equal entries.
    pub salt: u64,
    /// Size at which the log starts a new file, in bytes.
    pub file_bytes: u64,
    /// Total size above which the log deletes old files, in bytes; at least `file_bytes`.
    pub purge_bytes: u64,
    /// Maximum bytes of entries, over all groups, kept in memory for lagging replicas. Older entries go to disk: see
    /// [`RaftNode::set_retained_bytes_max`].
    pub lag_bytes_max: usize,
    /// Maximum bytes of entries, over all groups, kept in memory for a continuous backup. 0 keeps none.
    pub kept_bytes_max: usize,
    /// Number of idle ticks before a group sleeps (stops its Raft clock and its heartbeats). 0 means never.
    pub sleep_ticks: usize,
    /// Injects disk faults, on servers that allow fault injection.
    pub disk: Option<DiskSwitch>,
}

impl Config {
    /// Defaults for a directory: node 1, files of 64 MiB, purged from 256 MiB, 256 MiB for lagging replicas,
    /// sleep after 20 ticks.
    #[must_use]
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self {
            dir: dir.into(),
            node_id: 1,
            salt: 0,
            file_bytes: 64 << 20,
            purge_bytes: 256 << 20,
            lag_bytes_max: LAG_BYTES_MAX,
            kept_bytes_max: 0,
            sleep_ticks: SLEEP_TICKS,
            disk: None,
        }
    }
}

/// Input that waits for the current write, because raft-rs accepts none between `ready` and `advance`.
pub(crate) enum PendingInput {
    Proposal(Proposal),
    Received { group: u64, message: Box<Message> },
    Restored { group: u64, index: u64 },
    Transfer { group: u64, to: u64 },
    Beat { from: u64, beat: Beat },
}

pub(crate) struct Proposal {
    pub(crate) group: u64,
    pub(crate) seq: u64,
    pub(crate) data: Bytes,
    pub(crate) context: Bytes,
}

/// The Raft groups of one node. It writes only in [`RaftNode::poll`], [`RaftNode::purge`] and a few calls
/// that say so. It reads its files when it opens and when groups are added.
pub struct RaftNode<F: FileSystem = DefaultFileSystem> {
    pub(crate) engine: Arc<Engine<GuardedFs<F>>>,
    pub(crate) doubt: Arc<SyncFailure>,
    /// This node's ID in Raft. It combines the node number with a count of how often the node has lost its log.
    pub(crate) id: u64,
    /// A random number for this process, so that two processes that lead in the same term never write equal entries:
    /// see [`Config::salt`].
    salt: u64,
    pub(crate) witness: Witness,
    /// Why this log may have lost votes or entries, if it may have: see [`RaftNode::amnesia`].
    pub(crate) amnesia: Option<String>,
    pub(crate) has_diverged: bool,
    has_superseded_replica: bool,
    pub(crate) file_bytes: u64,
    pub(crate) lag_bytes_max: usize,
    pub(crate) kept: KeptEntries,
    retained: RetainedFiles,
    bug: Option<retention::RetentionBug>,
    pub(crate) notes: EntryNotes,
    /// Bytes of all groups' entries in memory at the last [`RaftNode::measure`].
    pub(crate) measured_bytes: usize,
    pub(crate) groups: BTreeMap<u64, RaftGroup>,
    /// Groups that are awake: their Raft clocks run. Idle groups sleep instead.
    pub(crate) awake: BTreeSet<u64>,
    /// Number of idle ticks before a group stops its Raft clock and its heartbeats: see [`Config::sleep_ticks`].
    pub(crate) sleep_ticks: usize,
    /// Other nodes that have, or had, a replica of one of this node's idle (sleeping) groups.
    pub(crate) neighbours: BTreeMap<u64, Neighbour>,
    /// Heartbeats for idle (sleeping) groups that wait to be sent, each with its destination node.
    pub(crate) beats: Vec<(u64, Beat)>,
    /// Ticks since the log was opened.
    pub(crate) ticks: usize,
    /// Groups that may have something to write or report.
    pub(crate) touched: BTreeSet<u64>,
    /// Groups that refused a proposal, and must start a new term.
    pub(crate) fenced: BTreeSet<u64>,
    /// Groups whose raft-rs `Ready` is not on disk yet, because its write is still running or has failed.
    pub(crate) unwritten: Vec<(u64, Ready)>,
    /// For each group that this node leads: the appended entries that the next write must sync.
    unsynced: BTreeMap<u64, UnsyncedEntries>,
    writing: Option<WriteContent>,
    /// Proposals and other input, in order, that wait until a running write ends or a failed one is retried.
    pub(crate) waiting: VecDeque<PendingInput>,
    /// Errors of received messages that had to wait for a write, by group: see [`RaftNode::take_rejected`].
    rejected: Vec<(u64, Error)>,
    pub(crate) waiting_bytes: usize,
    pub(crate) waiting_bytes_max: usize,
    /// For each group: the token of the latest leadership check that waits for the current write.
    pub(crate) confirms: BTreeMap<u64, u64>,
    /// Groups whose membership has changed, and must be stored with the log's next write.
    pub(crate) reconfigured: BTreeSet<u64>,
    /// `Behind` events to report once the membership of the offered snapshot is on disk.
    pub(crate) offered: Vec<(u64, LogEvent)>,
    /// For each group: the index up to which the next write compacts its log on disk.
    pub(crate) compactions: BTreeMap<u64, u64>,
    /// Error of the last write, if it failed. The write's content is kept for a retry. `Unsynced` is permanent.
    pub(crate) stalled: Option<Error>,
    /// The empty batch of the last write, if that succeeded. The next write uses its memory.
    pub(crate) spare_batch: Option<LogBatch>,
    /// Bytes written since old log files were last purged.
    pub(crate) written_bytes: u64,
    /// Messages to peers, by group.
    pub(crate) outbox: Vec<(u64, Message)>,
    /// Announcements to send to followers: the node, the group, and the index up to which all replicas have the
    /// entries.
    pub(crate) shared_indexes: Vec<(u64, u64, u64)>,
    /// Events to report with the next poll.
    pub(crate) pending_events: Vec<(u64, LogEvent)>,
    pub(crate) logger: slog::Logger,
}

impl<F: FileSystem> std::fmt::Debug for RaftNode<F> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftNode").field("groups", &self.groups.len()).finish_non_exhaustive()
    }
}

impl RaftNode<DefaultFileSystem> {
    /// Opens the log on the real file system.
    ///
    /// # Errors
    /// See [`RaftNode::open_with`].
    pub fn open(config: &Config) -> Result<Self> {
        Self::open_with(config, Arc::new(DefaultFileSystem))
    }
}

impl<F: FileSystem> RaftNode<F> {
    /// Opens the log in `config.dir`, or creates it. It removes an incomplete write at the end, left by a
    /// crash. Nothing in it was acknowledged.
    ///
    /// # Errors
    /// [`Error::Io`] if the log cannot be read, [`Error::Corrupt`] if it has other damage.
    pub fn open_with(config: &Config, fs: Arc<F>) -> Result<Self> {
        let dir = config.dir.display();
        inspect(&config.dir, &fs)?;
        let engine_config = EngineConfig {
            dir: config.dir.to_string_lossy().into_owned(),
            recovery_mode: RecoveryMode::TolerateTailCorruption,
            recovery_threads: 1,
            target_file_size: ReadableSize(config.file_bytes),
            purge_threshold: ReadableSize(config.purge_bytes),
            // The ratio counts records, not bytes. At the default of 0.6, the groups' small states keep files of large,
            // compacted entries alive.
            purge_rewrite_garbage_ratio: 0.1,
            // A recycled file would have old records after the new ones.
            enable_log_recycle: false,
            ..EngineConfig::default()
        };
        let (fs, doubt) = GuardedFs::new(fs, config.disk.clone());
        // raft-engine panics on some damaged files.
        let engine = catch_unwind(AssertUnwindSafe(|| {
            Engine::open_with_file_system(engine_config, Arc::new(fs))
        }))
        .map_err(|_| Error::Corrupt(format!("{dir}: the log's files are damaged")))?
        .map_err(|e| match Error::from(e) {
            Error::Corrupt(what) => Error::Corrupt(format!("{dir}: {what}")),
            Error::Io(what) => Error::Io(format!("{dir}: {what}")),
            other => other,
        })?;
        if let Some(reason) = doubt.reason() {
            return Err(Error::Unsynced(reason));
        }
        Ok(Self {
            witness: incarnations::read_witness(config.node_id, &engine)?,
            amnesia: None,
            has_diverged: false,
            has_superseded_replica: false,
            engine: Arc::new(engine),
            doubt,
            id: config.node_id,
            salt: config.salt,
            file_bytes: config.file_bytes,
            lag_bytes_max: config.lag_bytes_max,
            kept: KeptEntries::new(config.kept_bytes_max),
            retained: RetainedFiles::new(config.dir.clone()),
            bug: None,
            notes: EntryNotes::default(),
            measured_bytes: 0,
            groups: BTreeMap::new(),
            awake: BTreeSet::new(),
            sleep_ticks: config.sleep_ticks,
            neighbours: BTreeMap::new(),
            beats: Vec::new(),
            ticks: 0,
            touched: BTreeSet::new(),
            fenced: BTreeSet::new(),
            unwritten: Vec::new(),
            unsynced: BTreeMap::new(),
            writing: None,
            waiting: VecDeque::new(),
            rejected: Vec::new(),
            waiting_bytes: 0,
            waiting_bytes_max: WAITING_BYTES_MAX,
            reconfigured: BTreeSet::new(),
            offered: Vec::new(),
            compactions: BTreeMap::new(),
            confirms: BTreeMap::new(),
            stalled: None,
            spare_batch: None,
            written_bytes: 0,
            outbox: Vec::new(),
            shared_indexes: Vec::new(),
            pending_events: Vec::new(),
            logger: slog::Logger::root(slog::Discard, o!()),
        })
    }

    /// True if the log has entries of a group, open or not.
    #[must_use]
    pub fn has_entries(&self, group: u64) -> bool {
        self.engine.last_index(group).is_some()
    }

    /// This node's number.
    #[must_use]
    pub fn id(&self) -> u64 {
        node_of(self.id)
    }

    /// Sets the limit for proposals that wait while the log cannot be written, in bytes. The default is
    /// [`WAITING_BYTES_MAX`]. The log refuses more. With 0 it refuses all.
    pub fn set_waiting_bytes_max(&mut self, bytes: usize) {
        self.waiting_bytes_max = bytes;
    }

    /// Opens a group, or creates it with this node as its only voter. The next polls report every committed entry after
    /// `applied`, and then [`LogEvent::Leader`].
    ///
    /// # Errors
    /// [`Error::Corrupt`] if the log does not match `applied`.
    pub fn add_group(&mut self, group: u64, applied: u64) -> Result<()> {
        self.add_replica(group, RowsAt { applied, restored: None }, &[self.id])
    }

    /// Opens this node's replica of a group, or creates it with the voters `initial_members`. All replicas must always
    /// use the same initial members in the same order. A node that is not an initial member waits until the leader
    /// makes it a member. The next polls report every committed entry after `rows.applied`. The call writes to disk
    /// only if a snapshot was restored, and a crash prevented the log from recording that.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if the log does not match the rows.
    pub fn add_replica(&mut self, group: u64, rows: RowsAt, initial_members: &[u64]) -> Result<()> {
        if self.groups.contains_key(&group) {
            return Err(Error::Raft(format!("group {group} already exists on this node")));
        }
        let opened =
            RaftGroup::open(group, self.id, initial_members, rows, &self.engine, &self.logger);
        if let Some(reason) = self.doubt.reason() {
            return Err(Error::Unsynced(reason));
        }
        let opened = opened?;
        self.groups.insert(group, opened);
        self.awake.insert(group);
        self.touched.insert(group);
        Ok(())
    }

    /// Proposes an entry to a group. The event that reports its commit carries `seq`. While the log cannot be written,
    /// the proposal waits, up to a limit.
    ///
    /// # Errors
    /// [`Error::Refused`] or [`Error::Unsynced`]: the group refuses this and all later proposals until the
    /// next `Leader`. [`Error::Raft`] if the group does not exist here.
    pub fn propose(&mut self, group: u64, seq: u64, data: Bytes) -> Result<()> {
        if let Some(error @ Error::Unsynced(_)) = &self.stalled {
            return Err(error.clone());
        }
        let found = self.groups.get(&group);
        let found = found
            .ok_or_else(|| Error::Raft(format!("group {group} does not exist on this node")))?;
        if let Some(why) = &found.broken {
            return Err(Error::Refused(why.clone()));
        }
        if found.is_fenced {
            return Err(Error::Refused("an earlier proposal was rejected".into()));
        }
        let context = self.notes.context(group, seq ^ self.salt);
        if self.takes_leader_input(group) {
            return self.append(Proposal { group, seq, data, context });
        }
        let size = data.len() + PROPOSAL_OVERHEAD;
        if !self.has_room_to_wait(size) {
            self.fence(group);
            let reason = self.stalled.as_ref().map_or_else(String::new, ToString::to_string);
            return Err(Error::Refused(format!("the log cannot be written: {reason}")));
        }
        self.waiting_bytes += size;
        self.waiting.push_back(PendingInput::Proposal(Proposal { group, seq, data, context }));
        Ok(())
    }

    /// True if new input must wait, because a log write is still running, or has failed and must be retried.
    fn awaits_write(&self) -> bool {
        let has_failed =
            self.stalled.is_some() && !(self.unsynced.is_empty() && self.waiting.is_empty());
        self.writing.is_some() || !self.unwritten.is_empty() || has_failed
    }

    fn is_leading(&self, group: u64) -> bool {
        self.groups.get(&group).is_some_and(|found| found.broken.is_none() && found.leads())
    }

    /// True if a group can take proposals and leadership checks now, without waiting for a write.
    fn takes_leader_input(&self, group: u64) -> bool {
        !self.awaits_write() || (self.writing.is_some() && self.is_leading(group))
    }

    /// True if another `bytes` of input fit into the queue that waits for the log to become writable. Always true while
    /// a write is running, because the caller then limits the input.
    fn has_room_to_wait(&self, bytes: usize) -> bool {
        self.writing.is_some() || self.waiting_bytes + bytes <= self.waiting_bytes_max
    }

    /// Like [`RaftNode::propose`], for a proposer that may not know yet that it lost the leadership. The log accepts
    /// the proposal only if `term` is that of the last [`LogEvent::Leader`].
    ///
    /// # Errors
    /// [`Error::Stale`] if the term is over; otherwise see [`RaftNode::propose`].
    pub fn propose_in(&mut self, group: u64, term: u64, seq: u64, data: Bytes) -> Result<()> {
        match self.groups.get(&group) {
            Some(found) if found.reported_term != term => Err(Error::Stale(term)),
            _ => self.propose(group, seq, data),
        }
    }

    /// Attaches a note (a key and a value that followers remember for some seconds) to the group's next proposal, if
    /// that proposal has the sequence number `seq`.
    pub fn annotate(&mut self, group: u64, seq: u64, note: EntryNote) {
        self.notes.annotate(group, seq ^ self.salt, note);
    }

    /// Looks up a note, a key-value pair that a leader attached to a log entry. Returns the age and the value of the
    /// latest one received with this key. The note's entry may be uncommitted.
    #[must_use]
    pub fn find_note(&self, key: &[u8]) -> Option<(Duration, Bytes)> {
        let (tick, value) = self.notes.get(key)?;
        let age = TICK * u32::try_from(self.ticks - tick).ok()?;
        Some((age, Bytes::copy_from_slice(value)))
    }

    /// Appends a proposal to its group's log, in memory.
    pub(crate) fn append(&mut self, proposal: Proposal) -> Result<()> {
        let Proposal { group, data, context, .. } = proposal;
        self.keep_awake(group);
        let Some(opened) = self.groups.get_mut(&group) else { return Ok(()) };
        if opened.raw.raft.state != StateRole::Leader {
            // raft-rs would forward it to the leader, which does not know its number.
            self.fence(group);
            return Err(Error::Refused("this replica is not the leader".into()));
        }
        let bytes = data.len() as u64;
        let entry = Entry { data, context, ..Entry::default() };
        let mut message = Message { from: self.id, ..Message::default() };
        message.set_msg_type(MessageType::MsgPropose);
        message.set_entries(vec![entry].into());
        // `RawNode::propose` would copy the data.
        if let Err(error) = opened.raw.step(message) {
            self.fence(group);
            return Err(Error::Refused(error.to_string()));
        }
        self.touched.insert(group);
        if let Some(counter) = metrics::PROPOSALS.as_ref() {
            counter.inc();
        }
        if let Some(counter) = metrics::PROPOSED_BYTES.as_ref() {
            counter.inc_by(bytes);
        }
        Ok(())
    }

    /// Makes the group refuse proposals until this replica next becomes its leader. Call it when a proposal was dropped
    /// before it reached the log, because later ones may depend on it.
    pub fn fence(&mut self, group: u64) {
        self.keep_awake(group);
        if let Some(opened) = self.groups.get_mut(&group) {
            opened.is_fenced = true;
            self.fenced.insert(group);
        }
    }

    /// Lets the replica that led in `term`, and was [fenced](Self::fence), ask for votes at once. Otherwise the
    /// followers ignore it for an election timeout, to protect its lease. So the caller must have stopped using that
    /// lease.
    pub fn reelect(&mut self, group: u64, term: u64) {
        self.keep_awake(group);
        if let Some(opened) = self.groups.get_mut(&group) {
            opened.reelect_after = term;
            self.fenced.insert(group);
        }
    }

    /// Compacts entries up to `index`, whose changes are in the database: in memory now, and on disk with the next
    /// write. In a cluster, it keeps entries that some replica lacks, unless they use too much memory. The leader knows
    /// which entries are lacking, and informs the followers.
    ///
    /// # Errors
    /// [`Error::Raft`] if the entries have not been reported as committed yet.
    pub fn compact(&mut self, group: u64, index: u64) -> Result<()> {
        let Some(opened) = self.groups.get_mut(&group) else { return Ok(()) };
        if index > opened.reported_index && opened.has_peers() {
            // The rows were just restored, and the log does not know it yet.
            return Ok(());
        }
        if index > opened.reported_index {
            let reported = opened.reported_index;
            return Err(Error::Raft(format!(
                "group {group} is at entry {reported}, and cannot be compacted up to {index}"
            )));
        }
        opened.checkpointed = index;
        self.announce_shared_index(group);
        self.compact_within_limit(group);
        Ok(())
    }

    /// Returns the bytes of entries that one group may keep in memory for lagging replicas, and whether memory has room
    /// for the entries that replicas need after their snapshots.
    fn lag_share(&self) -> (usize, bool) {
        let share = self.lag_bytes_max / self.groups.len().max(1);
        let lag_bytes = self.measured_bytes.saturating_sub(self.kept_bytes());
        let fetch_bytes_max = self.lag_bytes_max.saturating_mul(FETCH_SHARE);
        let is_room =
            lag_bytes <= fetch_bytes_max && self.retained.bytes_max < fetch_bytes_max as u64;
        (share.max(LAG_BYTES_MIN.min(self.lag_bytes_max)), is_room)
    }

    /// Approximate size of all groups' entries in memory, in bytes.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.groups.values().map(|group| group.raw.store().bytes()).sum()
    }

    /// Like [`RaftNode::memory_bytes`], but also stores the result, which limits the entries kept for replicas that
    /// fetch snapshots. Call it about every two seconds.
    pub fn measure(&mut self) -> usize {
        self.measured_bytes = self.memory_bytes();
        self.measured_bytes
    }

    /// True if enough was written to make [`RaftNode::purge`] worthwhile.
    #[must_use]
    pub fn purge_is_due(&self) -> bool {
        self.written_bytes >= self.file_bytes
    }

    /// Writes pending compactions, and deletes files that no group needs. Cheap if there is nothing to do.
    /// Returns the groups that still need old files and should write a checkpoint.
    ///
    /// # Errors
    /// If the log cannot be written, or its files cannot be purged.
    pub fn purge(&mut self) -> Result<Vec<u64>> {
        if let Some(error @ Error::Unsynced(_)) = &self.stalled {
            return Err(error.clone());
        }
        if self.awaits_write() {
            return Ok(Vec::new());
        }
        self.write()?;
        self.written_bytes = 0;
        // A new thread has no cached block of another log: see `RaftGroup::open`.
        self.guarded(|engine| {
            std::thread::scope(|scope| {
                let purge = || engine.purge_expired_files();
                let purger = std::thread::Builder::new().spawn_scoped(scope, purge)?;
                purger.join().unwrap_or_else(|panic| resume_unwind(panic))
            })
        })
    }

    /// Error of the last write, until one succeeds. [`Error::Unsynced`] is permanent.
    #[must_use]
    pub fn stall_error(&self) -> Option<&Error> {
        self.stalled.as_ref()
    }
}
