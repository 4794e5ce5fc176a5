//! The thread that drives a [`RaftNode`].
//!
//! It also has a tokio runtime. A connection there needs no other thread to carry the log's messages. In a cluster, a
//! second thread waits for the disk.

use std::{
    sync::{Arc, atomic::Ordering},
    thread::JoinHandle,
    time::{Duration, Instant},
};

use bytes::Bytes;
use everspan_memory::{Account, Fill, Pool, budget};
use raft_engine::env::FileSystem;
use tokio::{
    runtime,
    sync::mpsc,
    task::{spawn_blocking, yield_now},
    time::timeout,
};
use tracing::{debug, error, info, warn};

use crate::{
    Error, Handle, LogEvent, RaftNode, Result, TICK, WriteOutcome,
    handle::{AmnesiaHook, LogCall, LogStatus, monotonic_millis},
    log::PROPOSAL_OVERHEAD,
    metrics,
    outbox::{LogOutbox, Outgoing},
    pace,
    sinks::Sinks,
    wire::{self, PeerMessage},
};

/// Delay before a failed write is retried.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Interval between purges of old files when little is written.
const PURGE_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between measurements of the entries in memory, in a cluster.
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of calls, and of their bytes, that the log's thread handles before its next write, so that a flood
/// cannot starve the disk.
const DRAIN_MAX: usize = 8_192;
const DRAIN_BYTES_MAX: usize = 32 << 20;
/// How long leaders keep handling input during one write. After that they stop responding, so that nodes with working
/// disks take over.
const OVERLAP_MAX: Duration = Duration::from_secs(1);

/// The log's thread. It ends when this is dropped.
#[derive(Debug)]
pub struct Runner {
    handle: Handle,
    runtime: runtime::Handle,
    thread: Option<JoinHandle<()>>,
}

impl Runner {
    /// Starts a thread that drives `node` and passes messages for other nodes to `outgoing`.
    ///
    /// # Errors
    /// If the thread cannot start.
    pub fn start<F: FileSystem + 'static>(node: RaftNode<F>, outgoing: Outgoing) -> Result<Self> {
        metrics::register();
        let cannot = |e| Error::Io(format!("cannot start the log's thread: {e}"));
        let (tx, rx) = mpsc::unbounded_channel();
        let shared = Arc::new(LogStatus::default());
        let handle = Handle { tx, shared: shared.clone() };
        let driver = LogDriver {
            node,
            outbox: LogOutbox::new(outgoing),
            rx,
            shared,
            sinks: Sinks::default(),
            retry_at: None,
            on_amnesia: Box::new(|_| {}),
            is_failed: false,
            has_peers: None,
            proposals: 0,
            drained_bytes: 0,
            postponed: None,
            drained_at: Instant::now(),
            memory: budget().account(Pool::Log),
        };
        let (sender, receiver) = std::sync::mpsc::channel();
        let run = move || match runtime::Builder::new_current_thread()
            .thread_name("log-writer")
            .enable_all()
            .build()
        {
            Ok(runtime) => {
                let _ = sender.send(Ok(runtime.handle().clone()));
                // As a task, the driver resumes from a yield after the connections that have input.
                let _ = runtime.block_on(runtime.spawn(driver.run()));
            }
            Err(error) => drop(sender.send(Err(error))),
        };
        let thread = std::thread::Builder::new().name("log".into()).spawn(run).map_err(cannot)?;
        let runtime = receiver.recv().map_err(std::io::Error::other).flatten().map_err(cannot)?;
        Ok(Self { handle, runtime, thread: Some(thread) })
    }

    /// A handle to the thread.
    #[must_use]
    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    /// The thread's runtime. Its tasks must not block, and may have to wait for the disk.
    #[must_use]
    pub fn runtime(&self) -> runtime::Handle {
        self.runtime.clone()
    }

    /// Writes all proposals, reports the results, and ends the thread.
    pub fn stop(mut self) {
        let thread = self.thread.take();
        drop(self);
        let _ = thread.map(JoinHandle::join);
    }
}

impl Drop for Runner {
    fn drop(&mut self) {
        // The thread's own tasks may have handles, so it cannot wait for the last one to go.
        let _ = self.handle.tx.send(LogCall::Stop);
    }
}

/// True if this node has too many changes in memory that await a checkpoint to accept the message's entries. The leader
/// sends them again. Messages with entries that are already committed are dropped first, because no commit waits for
/// them. That happens before this node's own leaders must reject calls.
fn lacks_room_for(message: &crate::Message, tables: Fill) -> bool {
    message.entries.last().is_some_and(|last| {
        tables >= if last.index < message.commit { Fill::Full } else { Fill::Double }
    })
}

struct LogDriver<F: FileSystem> {
    node: RaftNode<F>,
    outbox: LogOutbox,
    rx: mpsc::UnboundedReceiver<LogCall>,
    shared: Arc<LogStatus>,
    sinks: Sinks,
    on_amnesia: AmnesiaHook,
    /// When to retry a failed write.
    retry_at: Option<Instant>,
    /// A sync failed. Nothing can be written until a restart reopens the log.
    is_failed: bool,
    /// Whether any group has, or will get, replicas on other nodes; `None` if that may have changed since the last
    /// check.
    has_peers: Option<bool>,
    /// Number of proposals in the last batch of handled calls, and when that batch began.
    proposals: usize,
    drained_at: Instant,
    /// Bytes of the calls that were handled since the last write began.
    drained_bytes: usize,
    /// The next call, if it had to wait for the end of a write.
    postponed: Option<LogCall>,
    memory: Account,
}

impl<F: FileSystem + 'static> LogDriver<F> {
    async fn run(mut self) {
        let mut purged_at = Instant::now();
        let mut ticked_at = Instant::now();
        let mut measured_at = Instant::now();
        let mut has_written = false;
        loop {
            self.shared.at_disk.store(0, Ordering::SeqCst);
            let mut wait = PURGE_INTERVAL;
            for at in self.retry_at.into_iter().chain(self.sinks.held.due()) {
                wait = wait.min(at.saturating_duration_since(Instant::now()));
            }
            // With thousands of groups, this check takes long, so keep the result.
            let has_peers = *self.has_peers.get_or_insert_with(|| self.node.has_peers());
            if has_peers {
                wait = wait.min(TICK.saturating_sub(ticked_at.elapsed()));
            }
            if self.rx.is_empty() {
                self.outbox.flush();
            }
            let is_open = if std::mem::take(&mut has_written) {
                let call = self.postponed.take().or_else(|| self.rx.try_recv().ok());
                call.is_none_or(|call| self.drain(call, false))
            } else {
                match timeout(wait, self.rx.recv()).await {
                    Ok(Some(call)) => {
                        self.await_more(has_peers).await;
                        self.drain(call, false)
                    }
                    Ok(None) => false,
                    Err(_) => true,
                }
            };
            if has_peers && ticked_at.elapsed() >= TICK {
                ticked_at = Instant::now();
                self.node.tick();
                if measured_at.elapsed() >= MEASURE_INTERVAL {
                    measured_at = Instant::now();
                    self.measure();
                    // A committed entry can stop a replica too.
                    self.report_broken();
                    metrics::set_asleep(self.node.asleep());
                }
            }
            if has_peers {
                self.shared.at_disk.store(monotonic_millis(), Ordering::SeqCst);
            }
            self.drained_bytes = 0;
            if has_peers && is_open && self.node.stall_error().is_none() {
                has_written = self.write_in_background().await;
                self.end_poll();
            } else if !is_open || self.retry_at.is_none_or(|at| at <= Instant::now()) {
                self.poll().await;
            } else {
                self.outbox.flush();
                self.sinks.deliver(Vec::new());
            }
            if !is_open || self.node.purge_is_due() || purged_at.elapsed() >= PURGE_INTERVAL {
                purged_at = Instant::now();
                self.outbox.flush();
                yield_now().await;
                self.measure();
                self.purge();
            }
            if !is_open {
                self.sinks.release_held();
                self.shared.stall(Some("the log was closed".into()));
                return;
            }
        }
    }

    /// Waits briefly, so that other threads can add proposals to the log's next write.
    async fn await_more(&mut self, has_peers: bool) {
        match pace::pause(self.proposals, self.drained_at.elapsed(), has_peers) {
            // If threads are waiting for a processor, they have more to write.
            Duration::ZERO => std::thread::yield_now(),
            pause => std::thread::sleep(pause),
        }
        // The connections deliver what has arrived by now.
        yield_now().await;
    }

    /// Handles queued calls. Returns false if the thread should stop.
    fn drain(&mut self, first: LogCall, is_writing: bool) -> bool {
        (self.proposals, self.drained_at) = (0, Instant::now());
        let mut message = first;
        let mut count = 0;
        loop {
            if is_writing && message.needs_idle_disk() {
                self.postponed = Some(message);
                return true;
            }
            match message {
                LogCall::Register { group, rows, initial_members, sink, done } => {
                    self.has_peers = None;
                    let opened = self.node.add_replica(group, rows, &initial_members);
                    if opened.is_ok() {
                        self.sinks.by_group.insert(group, sink);
                    }
                    if let Err(error @ Error::Corrupt(_)) = &opened {
                        (self.on_amnesia)(&error.to_string());
                    }
                    let _ = done.send(opened);
                }
                LogCall::AllowHolding { group } => {
                    self.node.allow_holding(group);
                    self.sinks.held.allow(group);
                }
                LogCall::Trace { group, done } => {
                    let _ = done.send(self.node.trace(group));
                }
                LogCall::Compacted { group, done } => {
                    let _ = done.send(self.node.compacted_index(group));
                }
                LogCall::Propose { group, term, seq, data } => {
                    self.drained_bytes += data.len();
                    self.proposals += 1;
                    self.propose(group, term, seq, data);
                }
                LogCall::Annotate { group, seq, note } => self.node.annotate(group, seq, note),
                LogCall::FindNote { key, done } => drop(done.send(self.node.find_note(&key))),
                LogCall::Received(batch) => {
                    self.drained_bytes += batch.len();
                    self.receive(batch);
                }
                LogCall::Confirm { group, term, token } => {
                    if self.node.leads_in(group, term) {
                        self.node.confirm(group, token);
                    }
                }
                LogCall::SetIncarnations(ids) => self.node.set_incarnations(&ids),
                LogCall::OnAmnesia(hook) => self.on_amnesia = hook,
                LogCall::Resign { group } => self.node.resign(group),
                LogCall::Reelect { group, term } => self.node.reelect(group, term),
                LogCall::Transfer { group, to } => self.node.transfer(group, to),
                LogCall::SetMembers { group, desired } => {
                    self.has_peers = None;
                    self.node.set_members(group, desired);
                }
                LogCall::Standings(reply) => reply(self.node.statuses()),
                LogCall::Silence { group, is_silent } => self.node.silence(group, is_silent),
                LogCall::Damaged { group, is_damaged } => self.node.set_damaged(group, is_damaged),
                LogCall::Remove { group, committed, done } => {
                    self.has_peers = None;
                    self.sinks.release_held();
                    let removed = self.node.remove_replica(group, committed);
                    if removed.is_ok() {
                        self.sinks.by_group.remove(&group);
                        self.report_broken();
                    }
                    done(removed);
                }
                LogCall::Fetching { group, from } => {
                    let (to, me) = (self.node.leader(group).unwrap_or(from), self.node.id());
                    self.outbox.send_alone(to, |batch| wire::put_fetching(batch, group, me));
                }
                LogCall::Restored { group, index } => self.node.report_restored(group, index),
                LogCall::Dropped { group, seq, reason } => {
                    self.node.fence(group);
                    self.refuse(group, seq, reason.into());
                }
                LogCall::Compact { group, index } => {
                    if let Err(error) = self.node.compact(group, index) {
                        warn!(group, index, %error, "the log cannot be compacted");
                    }
                }
                LogCall::SetRetainedBytesMax(bytes) => self.node.set_retained_bytes_max(bytes),
                LogCall::ReviewRetention(review) => self.node.review_retention(&review),
                LogCall::KeptBytes(done) => drop(done.send(self.node.kept_bytes())),
                LogCall::Extents { kept, done } => {
                    kept.into_iter().for_each(|(group, index)| self.node.keep_from(group, index));
                    // Without peers, measurements are rare.
                    self.measure();
                    let _ = done.send(self.node.extents());
                }
                LogCall::Fingerprints { entries, done } => {
                    let of = |(group, index)| self.node.fingerprint(group, index);
                    let _ = done.send(entries.into_iter().map(of).collect());
                }
                LogCall::ReadEntries { group, range, bytes_max, done } => {
                    let _ = done.send(self.node.read_entries(group, range, bytes_max));
                }
                LogCall::Scrub(done) => drop(done.send(self.node.scrub())),
                LogCall::Stop => return false,
            }
            count += 1;
            if count >= DRAIN_MAX || self.drained_bytes >= DRAIN_BYTES_MAX {
                return true;
            }
            match self.rx.try_recv() {
                Ok(next) => message = next,
                // The next receive reports the disconnection.
                Err(_) => return true,
            }
        }
    }

    fn propose(&mut self, group: u64, term: Option<u64>, seq: u64, data: Bytes) {
        let size = data.len() + PROPOSAL_OVERHEAD;
        self.shared.queued_bytes.fetch_sub(size, Ordering::SeqCst);
        let taken = match term {
            Some(term) => self.node.propose_in(group, term, seq, data),
            None => self.node.propose(group, seq, data),
        };
        match taken {
            Ok(()) => {}
            Err(error @ Error::Stale(_)) => debug!(group, seq, %error, "a proposal was dropped"),
            Err(error) => self.refuse(group, seq, error.to_string()),
        }
    }

    fn measure(&mut self) {
        let bytes = self.node.measure();
        metrics::set_memory_bytes(bytes);
        self.memory.set(bytes);
        metrics::set_retained_bytes(self.node.retained_bytes());
        self.shared.retained_bytes.store(self.node.retained_bytes(), Ordering::Relaxed);
    }

    fn receive(&mut self, batch: Bytes) {
        let size = batch.len() + PROPOSAL_OVERHEAD;
        self.shared.received_bytes.fetch_sub(size, Ordering::SeqCst);
        let received = match wire::read(batch) {
            Ok(received) => received,
            Err(error) => return warn!(%error, "messages from another node were dropped"),
        };
        let fill = budget().fill(Pool::Tables);
        for received in received {
            match received {
                PeerMessage::Message(_, message) if lacks_room_for(&message, fill) => {}
                PeerMessage::SharedIndex(group, index) => {
                    self.node.receive_shared_index(group, index)
                }
                PeerMessage::Fetching(group, node) => self.node.receive_fetching(group, node),
                PeerMessage::Beat(node, beat) => self.node.receive_beat(node, &beat),
                PeerMessage::Message(group, message) => {
                    if let Err(error) = self.node.receive(group, message) {
                        self.report_rejected(group, &error);
                    }
                }
            }
        }
    }

    fn report_rejected(&mut self, group: u64, error: &Error) {
        match error {
            Error::Corrupt(_) => {
                if let Some(reason) = self.node.amnesia() {
                    (self.on_amnesia)(reason);
                }
                self.report_broken();
                error!(group, %error, "a replica failed and stopped");
            }
            Error::Refused(_) => self.report_broken(),
            // The group is not open yet, or the answer came late.
            _ => debug!(group, %error, "a message from another node was dropped"),
        }
    }

    fn report_broken(&self) {
        let is_broken = self.node.groups.values().any(|group| group.broken.is_some());
        self.shared
            .has_broken_replica
            .send_if_modified(|was| std::mem::replace(was, is_broken) != is_broken);
        if let Some(reason) = self.node.restart_reason() {
            self.shared.restart_reason.send_replace(Some(reason.to_owned()));
        }
    }

    fn refuse(&mut self, group: u64, seq: u64, reason: String) {
        debug!(group, seq, reason, "a proposal was rejected");
        // It must not overtake the events of the last write.
        self.node.pending_events.push((group, LogEvent::Refused { seq, reason }));
        if self.node.stall_error().is_some() {
            self.sinks.deliver(self.node.take_events());
        }
    }

    /// Runs the next log write on another thread, and meanwhile handles input for the groups that this node leads.
    /// Returns false if there was nothing to write.
    async fn write_in_background(&mut self) -> bool {
        let mut write = self.node.start_write().map(|write| spawn_blocking(|| write.run()));
        let began = Instant::now();
        let written = loop {
            self.outbox.send(&mut self.node.take_messages());
            self.sinks.deliver(self.node.take_events());
            let Some(write) = &mut write else { return false };
            let takes_calls = self.postponed.is_none()
                && self.drained_bytes < DRAIN_BYTES_MAX
                && began.elapsed() < OVERLAP_MAX;
            tokio::select! {
                biased;
                written = write => break written,
                Some(call) = self.rx.recv(), if takes_calls => {
                    self.await_more(true).await;
                    self.drain(call, true);
                    self.node.start_write();
                }
            }
        };
        let failed = |error| WriteOutcome(Err(Error::Unsynced(format!("a write failed: {error}"))));
        self.node.finish_write(written.unwrap_or_else(failed));
        true
    }

    async fn poll(&mut self) {
        let Self { node, outbox, sinks, .. } = self;
        if let Some((mut messages, events)) = node.before_write() {
            let has_sent = outbox.send(&mut messages);
            sinks.deliver(events);
            if has_sent {
                // The messages leave before the write blocks this thread.
                yield_now().await;
            }
        }
        let polled = node.poll_sending(&mut |messages, events| {
            outbox.send(messages);
            sinks.deliver(std::mem::take(events));
        });
        sinks.deliver(polled.unwrap_or_default());
        self.end_poll();
    }

    /// Sends the remaining messages, and publishes whether the log can be written.
    fn end_poll(&mut self) {
        for (group, error) in self.node.take_rejected() {
            self.report_rejected(group, &error);
        }
        let Self { node, outbox, .. } = self;
        outbox.defer(node.take_messages());
        for (to, group, index) in node.take_shared_indexes() {
            outbox.send_alone(to, |batch| wire::put_shared_index(batch, group, index));
        }
        for (to, beat) in node.take_beats() {
            outbox.send_alone(to, |batch| wire::put_beat(batch, node.id(), &beat));
        }
        let error = self.node.stall_error().cloned();
        let reason = error.as_ref().map(ToString::to_string);
        let before = self.shared.stall(reason.clone());
        self.retry_at = error.as_ref().map(|_| Instant::now() + RETRY_DELAY);
        match (&before, &reason) {
            (Some(_), None) => info!("the log can be written again"),
            (before, Some(reason)) if before.as_ref() != Some(reason) => {
                error!(reason, "the log cannot be written; calls are rejected until it can");
            }
            _ => {}
        }
        metrics::set_stalled(reason.is_some());
        if matches!(error, Some(Error::Unsynced(_))) && !self.is_failed {
            self.is_failed = true;
            self.shared.has_failed.store(true, Ordering::SeqCst);
            let lost = self.sinks.by_group.keys().map(|group| (*group, LogEvent::Lost)).collect();
            self.sinks.deliver(lost);
        }
    }

    fn purge(&mut self) {
        match self.node.purge() {
            Ok(groups) if groups.is_empty() => {}
            Ok(groups) => debug!(
                ?groups,
                "old log files cannot be deleted until these Raft groups write a checkpoint"
            ),
            Err(error) => {
                warn!(%error, "old log files cannot be deleted");
                if let Error::Corrupt(_) = error {
                    (self.on_amnesia)(&error.to_string());
                }
            }
        }
    }
}
