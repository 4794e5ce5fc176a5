//! Calls from other threads to the log's thread.

use std::{
    sync::{
        Arc, LazyLock,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
        mpsc,
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{mpsc::UnboundedSender, oneshot, watch};

use crate::{
    EntryRange, Error, GroupStatus, LogEvent, LogExtent, Members, MissingEntries, Result, RowsAt,
    Trace, log::PROPOSAL_OVERHEAD,
};

/// Receives a group's events, in order. The log's thread calls it, so it must not block or wait for the log.
pub type Sink = Box<dyn FnMut(Vec<LogEvent>) + Send>;

/// A callback for when the log has lost writes. It runs on the log's thread, with the reason from
/// [`crate::RaftNode::amnesia`].
pub type AmnesiaHook = Box<dyn FnMut(&str) + Send>;

/// Milliseconds after which a disk operation in a cluster counts as hung, so that another replica should lead.
const HANG_MAX: u64 = 2_000;
/// Maximum bytes of proposals queued for the log's thread; it refuses more. Messages from other nodes have a separate
/// limit of the same size, or a twelfth of the memory budget if that is less.
pub const QUEUED_BYTES_MAX: usize = 256 << 20;

/// A request to the log's thread.
pub(crate) enum LogCall {
    Trace {
        group: u64,
        done: mpsc::Sender<Result<Trace>>,
    },
    /// Returns the index up to which a group is compacted.
    Compacted {
        group: u64,
        done: mpsc::Sender<u64>,
    },
    Scrub(mpsc::Sender<Result<Vec<u64>>>),
    Register {
        group: u64,
        rows: RowsAt,
        initial_members: Vec<u64>,
        sink: Sink,
        done: mpsc::Sender<Result<()>>,
    },
    AllowHolding {
        group: u64,
    },
    Received(Bytes),
    SetIncarnations(Vec<u64>),
    OnAmnesia(AmnesiaHook),
    Fetching {
        group: u64,
        from: u64,
    },
    Restored {
        group: u64,
        index: u64,
    },
    Confirm {
        group: u64,
        term: u64,
        token: u64,
    },
    Resign {
        group: u64,
    },
    Reelect {
        group: u64,
        term: u64,
    },
    Transfer {
        group: u64,
        to: u64,
    },
    SetMembers {
        group: u64,
        desired: Members,
    },
    Standings(Box<dyn FnOnce(Vec<GroupStatus>) + Send>),
    Silence {
        group: u64,
        is_silent: bool,
    },
    Damaged {
        group: u64,
        is_damaged: bool,
    },
    Remove {
        group: u64,
        committed: u64,
        done: Box<dyn FnOnce(Result<()>) + Send>,
    },
    Propose {
        group: u64,
        term: Option<u64>,
        seq: u64,
        data: Bytes,
    },
    Annotate {
        group: u64,
        seq: u64,
        note: crate::EntryNote,
    },
    FindNote {
        key: Bytes,
        done: oneshot::Sender<Option<(Duration, Bytes)>>,
    },
    Dropped {
        group: u64,
        seq: u64,
        reason: &'static str,
    },
    Compact {
        group: u64,
        index: u64,
    },
    SetRetainedBytesMax(u64),
    ReviewRetention(crate::RetentionReview),
    KeptBytes(oneshot::Sender<usize>),
    Extents {
        kept: Vec<(u64, u64)>,
        done: oneshot::Sender<Vec<LogExtent>>,
    },
    Fingerprints {
        entries: Vec<(u64, u64)>,
        done: oneshot::Sender<Vec<u64>>,
    },
    ReadEntries {
        group: u64,
        range: (u64, u64),
        bytes_max: usize,
        done: oneshot::Sender<Result<EntryRange, MissingEntries>>,
    },
    Stop,
}

impl LogCall {
    /// True if the log's thread cannot handle this call until the running disk write has ended.
    pub(crate) fn needs_idle_disk(&self) -> bool {
        matches!(
            self,
            Self::Register { .. }
                | Self::Remove { .. }
                | Self::Trace { .. }
                | Self::Compacted { .. }
                | Self::Scrub(_)
                | Self::Stop
        )
    }
}

/// State of the log's thread that callers can read.
#[derive(Debug, Default)]
pub(crate) struct LogStatus {
    pub(crate) queued_bytes: AtomicUsize,
    /// Bytes of messages from other nodes that are not handled yet.
    pub(crate) received_bytes: AtomicUsize,
    pub(crate) is_stalled: AtomicBool,
    pub(crate) stalled: Mutex<Option<String>>,
    pub(crate) has_failed: AtomicBool,
    pub(crate) has_broken_replica: watch::Sender<bool>,
    pub(crate) restart_reason: watch::Sender<Option<String>>,
    /// In a cluster, when the current disk operation began; 0 if there is none. See [`monotonic_millis`].
    pub(crate) at_disk: AtomicU64,
    pub(crate) retained_bytes: AtomicU64,
}

/// Milliseconds since the first call, on a monotonic clock. At least 1, so that 0 can mean "none".
pub(crate) fn monotonic_millis() -> u64 {
    static BEGAN: LazyLock<Instant> = LazyLock::new(Instant::now);
    u64::try_from(BEGAN.elapsed().as_millis()).unwrap_or(u64::MAX).saturating_add(1)
}

impl LogStatus {
    pub(crate) fn stall(&self, reason: Option<String>) -> Option<String> {
        self.is_stalled.store(reason.is_some(), Ordering::SeqCst);
        std::mem::replace(&mut *self.stalled.lock(), reason)
    }
}

/// A handle to the log's thread, for any other thread.
#[derive(Clone, Debug)]
pub struct Handle {
    pub(crate) tx: UnboundedSender<LogCall>,
    pub(crate) shared: Arc<LogStatus>,
}

impl Handle {
    /// Opens this node's replica of a group, or creates the group with the voters `initial_members`. The log's
    /// thread passes the group's events to `sink`.
    ///
    /// # Errors
    /// See [`crate::RaftNode::add_replica`].
    pub fn register(
        &self,
        group: u64,
        rows: RowsAt,
        initial_members: &[u64],
        sink: Sink,
    ) -> Result<()> {
        let (done, opened) = mpsc::channel();
        let gone = || Error::Io("the log's thread has ended".into());
        let initial_members = initial_members.to_vec();
        let message = LogCall::Register { group, rows, initial_members, sink, done };
        self.tx.send(message).map_err(|_| gone())?;
        opened.recv().map_err(|_| gone())?
    }

    /// Lets the log buffer a group's entries for some milliseconds while this replica follows, and pass them to
    /// the sink in batches. See also [`crate::RaftNode::allow_holding`].
    pub fn allow_holding(&self, group: u64) {
        let _ = self.tx.send(LogCall::AllowHolding { group });
    }

    /// Reads whether the log has a replica of the group. Blocks the caller's thread. See [`crate::RaftNode::trace`].
    ///
    /// # Errors
    /// Those of [`crate::RaftNode::trace`].
    pub fn trace(&self, group: u64) -> Result<Trace> {
        let (done, answer) = mpsc::channel();
        let gone = || Error::Io("the log's thread has ended".into());
        self.tx.send(LogCall::Trace { group, done }).map_err(|_| gone())?;
        answer.recv().map_err(|_| gone())?
    }

    /// Returns the index up to which a group's log is compacted. Blocks the caller's thread. See
    /// [`crate::RaftNode::compacted_index`].
    ///
    /// # Errors
    /// If the log's thread has ended.
    pub fn compacted_index(&self, group: u64) -> Result<u64> {
        let (done, answer) = mpsc::channel();
        let gone = || Error::Io("the log's thread has ended".into());
        self.tx.send(LogCall::Compacted { group, done }).map_err(|_| gone())?;
        answer.recv().map_err(|_| gone())
    }

    /// Securely deletes old entries from the log's files. Blocks the caller's thread. See [`crate::RaftNode::scrub`].
    ///
    /// # Errors
    /// Those of the log, or if its thread has ended.
    pub fn scrub(&self) -> Result<Vec<u64>> {
        let (done, answer) = mpsc::channel();
        let gone = || Error::Io("the log's thread has ended".into());
        self.tx.send(LogCall::Scrub(done)).map_err(|_| gone())?;
        answer.recv().map_err(|_| gone())?
    }

    /// Proposes an entry. The group's sink gets `Committed` or `Refused` with `seq`, or `Lost`. Use it only if the
    /// proposer cannot have missed a loss of leadership. Otherwise use [`Handle::propose_in`].
    pub fn propose(&self, group: u64, seq: u64, data: Bytes) {
        self.send(group, None, seq, data);
    }

    /// Proposes an entry that the caller prepared as the leader of `term`. If that term is over, the log drops the
    /// entry silently, because the sink has already got `Lost`.
    pub fn propose_in(&self, group: u64, term: u64, seq: u64, data: Bytes) {
        self.send(group, Some(term), seq, data);
    }

    fn send(&self, group: u64, term: Option<u64>, seq: u64, data: Bytes) {
        let size = data.len() + PROPOSAL_OVERHEAD;
        let queued = self.shared.queued_bytes.fetch_add(size, Ordering::SeqCst);
        let message = if queued + size <= QUEUED_BYTES_MAX {
            LogCall::Propose { group, term, seq, data }
        } else {
            self.shared.queued_bytes.fetch_sub(size, Ordering::SeqCst);
            LogCall::Dropped { group, seq, reason: "too many writes are queued for the Raft log" }
        };
        // The thread ends only with the process, or after all callers have stopped.
        let _ = self.tx.send(message);
    }

    /// True if the proposal queue is half full, so that callers should wait. A proposal that no longer fits is refused,
    /// and that ends the leader's term.
    #[must_use]
    pub fn is_congested(&self) -> bool {
        self.shared.queued_bytes.load(Ordering::Relaxed) >= QUEUED_BYTES_MAX / 2
    }

    /// Allows the log to drop a group's entries up to `index`, because their changes are in the database.
    pub fn compact(&self, group: u64, index: u64) {
        let _ = self.tx.send(LogCall::Compact { group, index });
    }

    /// Looks up by key the value (a note) that a leader recently attached to a log entry: see
    /// [`crate::RaftNode::find_note`]. The call waits while the log's thread waits for the disk.
    pub async fn find_note(&self, key: Bytes) -> Option<(Duration, Bytes)> {
        let (done, answer) = oneshot::channel();
        let _ = self.tx.send(LogCall::FindNote { key, done });
        answer.await.ok().flatten()
    }

    /// How long the current disk operation has been running. Zero if there is none, and on a single node.
    #[must_use]
    pub fn disk_wait(&self) -> Duration {
        match self.shared.at_disk.load(Ordering::SeqCst) {
            0 => Duration::ZERO,
            since => Duration::from_millis(monotonic_millis().saturating_sub(since)),
        }
    }

    /// Limits the disk space for entries that lagging replicas need. See [`crate::RaftNode::set_retained_bytes_max`].
    pub fn set_retained_bytes_max(&self, bytes: u64) {
        let _ = self.tx.send(LogCall::SetRetainedBytesMax(bytes));
    }

    /// Drops the entries kept on disk for lagging replicas if they are too old, or if a copy of the shard is much
    /// cheaper: see [`crate::RaftNode::review_retention`].
    pub fn review_retention(&self, review: crate::RetentionReview) {
        let _ = self.tx.send(LogCall::ReviewRetention(review));
    }

    /// Disk space of the entries that lagging replicas need, in bytes. The value may be a second old.
    #[must_use]
    pub fn retained_bytes(&self) -> u64 {
        self.shared.retained_bytes.load(Ordering::Relaxed)
    }

    /// Bytes of entries that are kept only for the continuous backup. 0 if the log's thread has ended.
    pub async fn kept_bytes(&self) -> usize {
        let (done, answer) = oneshot::channel();
        let _ = self.tx.send(LogCall::KeptBytes(done));
        answer.await.unwrap_or(0)
    }

    /// Returns the range of committed entries of each replica on this node; empty if the log's thread has ended. For
    /// each group and index in `kept`, it first stops keeping the entries before that index for the backup: see
    /// [`crate::RaftNode::keep_from`].
    pub async fn extents(&self, kept: Vec<(u64, u64)>) -> Vec<LogExtent> {
        let (done, answer) = oneshot::channel();
        let _ = self.tx.send(LogCall::Extents { kept, done });
        answer.await.unwrap_or_default()
    }

    /// Returns a hash of the term and data ([`crate::RaftNode::fingerprint`]) of each entry, given by group and index.
    /// Empty if the log's thread has ended.
    pub async fn fingerprints(&self, entries: Vec<(u64, u64)>) -> Vec<u64> {
        let (done, answer) = oneshot::channel();
        let _ = self.tx.send(LogCall::Fingerprints { entries, done });
        answer.await.unwrap_or_default()
    }

    /// Reads a range of a group's committed entries. See [`crate::RaftNode::read_entries`].
    ///
    /// # Errors
    /// Those of [`crate::RaftNode::read_entries`].
    pub async fn read_entries(
        &self,
        group: u64,
        range: (u64, u64),
        bytes_max: usize,
    ) -> Result<EntryRange, MissingEntries> {
        let (done, answer) = oneshot::channel();
        let _ = self.tx.send(LogCall::ReadEntries { group, range, bytes_max, done });
        answer.await.unwrap_or(Err(MissingEntries::NoReplica))
    }

    /// Queues a batch of messages from another node's log. Drops it if the queue is full; the sender repeats
    /// it.
    pub fn receive(&self, batch: Bytes) {
        let size = batch.len() + PROPOSAL_OVERHEAD;
        let queued = self.shared.received_bytes.fetch_add(size, Ordering::SeqCst);
        let bytes_max = QUEUED_BYTES_MAX.min(everspan_memory::budget().limit() / 12);
        // A batch above the limit is taken if it is alone. Otherwise, Raft would resend it forever.
        if (queued > 0 && queued + size > bytes_max)
            || self.tx.send(LogCall::Received(batch)).is_err()
        {
            self.shared.received_bytes.fetch_sub(size, Ordering::SeqCst);
        }
    }

    /// Makes the group refuse pending proposals, and start a new term once the log can be written. The sink gets
    /// `Refused`. Call it when the proposer stops waiting for a log that cannot be written.
    pub fn give_up(&self, group: u64) {
        let _ = self.tx.send(LogCall::Dropped { group, seq: 0, reason: "given up" });
    }

    /// Asks a majority to confirm that this replica still leads: see [`crate::RaftNode::confirm`]. Does nothing if
    /// `term` is over.
    pub fn confirm(&self, group: u64, term: u64, token: u64) {
        let _ = self.tx.send(LogCall::Confirm { group, term, token });
    }

    /// Sets the replica IDs of nodes that rejoined after losing their logs. See [`crate::RaftNode::set_incarnations`].
    pub fn set_incarnations(&self, ids: Vec<u64>) {
        let _ = self.tx.send(LogCall::SetIncarnations(ids));
    }

    /// Sets the callback that runs when a peer shows that this log has lost writes, or when the log's files turn out to
    /// be damaged.
    pub fn on_amnesia(&self, hook: AmnesiaHook) {
        let _ = self.tx.send(LogCall::OnAmnesia(hook));
    }

    /// Transfers a group's leadership to its most up-to-date voter. See [`crate::RaftNode::resign`].
    pub fn resign(&self, group: u64) {
        let _ = self.tx.send(LogCall::Resign { group });
    }

    /// Transfers a group's leadership to the node `to`. See [`crate::RaftNode::transfer`].
    pub fn transfer(&self, group: u64, to: u64) {
        let _ = self.tx.send(LogCall::Transfer { group, to });
    }

    /// Sets the desired members of a group. See [`crate::RaftNode::set_members`].
    pub fn set_members(&self, group: u64, desired: Members) {
        let _ = self.tx.send(LogCall::SetMembers { group, desired });
    }

    /// Passes the status of every replica on this node to `reply`. The log's thread calls it, so it must not block.
    pub fn statuses(&self, reply: impl FnOnce(Vec<GroupStatus>) + Send + 'static) {
        let _ = self.tx.send(LogCall::Standings(Box::new(reply)));
    }

    /// Stops or resumes a replica's Raft messages, before its removal. See [`crate::RaftNode::silence`].
    pub fn silence(&self, group: u64, is_silent: bool) {
        let _ = self.tx.send(LogCall::Silence { group, is_silent });
    }

    /// Marks a replica's data as damaged or repaired. See [`crate::RaftNode::set_damaged`].
    pub fn set_damaged(&self, group: u64, is_damaged: bool) {
        let _ = self.tx.send(LogCall::Damaged { group, is_damaged });
    }

    /// Removes this node's replica of a group: see [`crate::RaftNode::remove_replica`]. The group's sink gets no
    /// further events. The log's thread calls `done`, so it must not block.
    pub fn remove(
        &self,
        group: u64,
        committed: u64,
        done: impl FnOnce(Result<()>) + Send + 'static,
    ) {
        let _ = self.tx.send(LogCall::Remove { group, committed, done: Box::new(done) });
    }

    /// Reports that this replica is still copying its shard's data. The report goes to the leader, or to the node
    /// `from` if no leader is known. Call it at least once a second during the copy.
    pub fn fetching(&self, group: u64, from: u64) {
        let _ = self.tx.send(LogCall::Fetching { group, from });
    }

    /// Reports that a replica's data has been copied from another replica, as of the log index `index`. See
    /// [`crate::RaftNode::report_restored`].
    pub fn report_restored(&self, group: u64, index: u64) {
        let _ = self.tx.send(LogCall::Restored { group, index });
    }

    /// The reason why the log cannot be written now, if there is one. Proposals then wait, up to
    /// [`crate::WAITING_BYTES_MAX`]; the log refuses more. The call is cheap while the log works.
    #[must_use]
    pub fn stall_reason(&self) -> Option<String> {
        if self.shared.is_stalled.load(Ordering::SeqCst) {
            return self.shared.stalled.lock().clone();
        }
        let since = self.shared.at_disk.load(Ordering::SeqCst);
        let hangs = since > 0 && monotonic_millis().saturating_sub(since) > HANG_MAX;
        hangs.then(|| "the disk does not respond".into())
    }

    /// Watches for a reason to restart the node. See [`crate::RaftNode::restart_reason`].
    #[must_use]
    pub fn watch_restart_reason(&self) -> watch::Receiver<Option<String>> {
        self.shared.restart_reason.subscribe()
    }

    /// Watches whether any replica on this node has stopped because another replica contradicts its log.
    #[must_use]
    pub fn watch_broken(&self) -> watch::Receiver<bool> {
        self.shared.has_broken_replica.subscribe()
    }

    /// True if a sync failed, so the log must be reopened before the next write.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.shared.has_failed.load(Ordering::SeqCst)
    }
}
