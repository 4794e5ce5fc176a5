//! Tests of the thread that drives the log.

#![allow(clippy::unwrap_used, missing_docs)]

use crate::common;

use std::{sync::mpsc, time::Duration};

use bytes::Bytes;
use common::Disk;
use everspan_replication::{Config, Handle, LogEvent, RaftNode, RowsAt, Runner, faulty::FaultyFs};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

const ENOSPC: i32 = 28;
const EIO: i32 = 5;

/// Limit for waiting for an expected event.
const WAIT_MAX: Duration = Duration::from_secs(20);

struct Group {
    handle: Handle,
    events: mpsc::Receiver<Vec<LogEvent>>,
    reported: std::collections::VecDeque<LogEvent>,
}

impl Group {
    fn register(runner: &Runner) -> Self {
        Self::with_members(runner, &[1])
    }

    fn with_members(runner: &Runner, initial_members: &[u64]) -> Self {
        let (tx, events) = mpsc::channel();
        let handle = runner.handle();
        handle
            .register(1, RowsAt::default(), initial_members, Box::new(move |e| drop(tx.send(e))))
            .unwrap();
        Self { handle, events, reported: Default::default() }
    }

    fn next(&mut self) -> LogEvent {
        while self.reported.is_empty() {
            self.reported.extend(self.events.recv_timeout(WAIT_MAX).unwrap());
        }
        self.reported.pop_front().unwrap()
    }

    /// Waits for the next term as leader. Returns the term and the events before it.
    fn lead(&mut self) -> (u64, Vec<LogEvent>) {
        let mut before = Vec::new();
        loop {
            match self.next() {
                LogEvent::Leader { term } => return (term, before),
                other => before.push(other),
            }
        }
    }

    fn wait_for_stall(&self, is_stalled: bool) {
        let until = std::time::Instant::now() + WAIT_MAX;
        while self.handle.stall_reason().is_some() != is_stalled {
            assert!(std::time::Instant::now() < until);
            std::thread::yield_now();
        }
    }
}

fn committed_seq(event: &LogEvent) -> Option<u64> {
    match event {
        LogEvent::Committed { seq, .. } => *seq,
        _ => None,
    }
}

#[test]
fn runner_commits_proposals_from_many_threads_and_flushes_on_stop() {
    let disk = Disk::new();
    let runner = Runner::start(disk.open(), Box::new(|_, _| {})).unwrap();
    let mut group = Group::register(&runner);
    let (term, _) = group.lead();
    let threads: Vec<_> = (0..4u64)
        .map(|thread| {
            let handle = group.handle.clone();
            std::thread::spawn(move || {
                for n in 0..500 {
                    handle.propose_in(1, term, thread * 1000 + n, Bytes::from_static(b"x"));
                }
            })
        })
        .collect();
    let mut seen = Vec::new();
    while seen.len() < 2000 {
        seen.extend(committed_seq(&group.next()));
    }
    threads.into_iter().for_each(|t| t.join().unwrap());
    seen.sort_unstable();
    seen.dedup();
    assert_eq!(seen.len(), 2000);
    group.handle.propose(1, 9999, Bytes::from_static(b"last"));
    let handle = runner.handle();
    runner.stop();
    assert_eq!(committed_seq(&group.next()), Some(9999), "what was proposed is written first");
    assert!(handle.stall_reason().is_some(), "nobody may take it for alive");
    let (_, events) = disk.open_group(1, 0);
    assert!(common::leads(&events));
}

#[test]
fn runner_reports_a_full_disk_and_commits_once_there_is_space() {
    let disk = Disk::new();
    let runner = Runner::start(disk.open(), Box::new(|_, _| {})).unwrap();
    let mut group = Group::register(&runner);
    let (term, _) = group.lead();
    disk.fs.fail_writes(Some(ENOSPC));
    group.handle.propose_in(1, term, 1, Bytes::from_static(b"a"));
    group.wait_for_stall(true);
    group.handle.propose_in(1, term, 2, Bytes::from_static(b"b"));
    disk.fs.fail_writes(None);
    assert_eq!(committed_seq(&group.next()), Some(1));
    assert_eq!(committed_seq(&group.next()), Some(2));
    group.wait_for_stall(false);
    runner.stop();
}

#[test]
fn runner_refuses_proposals_beyond_the_queue_limit_and_regains_leadership() {
    let disk = Disk::new();
    let mut node = disk.open();
    node.set_waiting_bytes_max(0);
    let runner = Runner::start(node, Box::new(|_, _| {})).unwrap();
    let mut group = Group::register(&runner);
    let (term, _) = group.lead();
    disk.fs.fail_writes(Some(ENOSPC));
    group.handle.propose_in(1, term, 1, Bytes::from_static(b"a"));
    group.wait_for_stall(true);
    group.handle.propose_in(1, term, 2, Bytes::from_static(b"b"));
    let LogEvent::Refused { seq: 2, reason } = group.next() else { panic!("not refused") };
    assert!(reason.contains("storage"), "{reason}");
    disk.fs.fail_writes(None);
    let (new_term, before) = group.lead();
    assert!(new_term > term);
    assert!(before.contains(&LogEvent::Lost));
    assert!(before.iter().any(
        |e| matches!(e, LogEvent::Committed { seq: None, data, .. } if data.as_ref() == b"a")
    ));
    // The proposer decided this before it learned of the refusal.
    group.handle.propose_in(1, term, 3, Bytes::from_static(b"c"));
    group.handle.propose_in(1, new_term, 4, Bytes::from_static(b"d"));
    assert_eq!(committed_seq(&group.next()), Some(4));
    runner.stop();
}

#[test]
fn runner_refuses_all_proposals_after_a_failed_sync() {
    let disk = Disk::new();
    let runner = Runner::start(disk.open(), Box::new(|_, _| {})).unwrap();
    let mut group = Group::register(&runner);
    let (term, _) = group.lead();
    disk.fs.fail_syncs(Some(EIO));
    group.handle.propose_in(1, term, 1, Bytes::from_static(b"a"));
    assert_eq!(group.next(), LogEvent::Lost);
    disk.fs.fail_syncs(None);
    group.handle.propose_in(1, term, 2, Bytes::from_static(b"b"));
    assert!(matches!(group.next(), LogEvent::Refused { seq: 2, .. }));
    let reason = group.handle.stall_reason().unwrap();
    assert!(reason.contains("restart"), "{reason}");
    assert!(group.handle.has_failed());
    runner.stop();
}

/// Starts a node's log. Returns it with the batches that it sends.
fn start_node(disk: &Disk, node_id: u64) -> (Runner, UnboundedReceiver<Bytes>) {
    let node = RaftNode::open_with(&Config { node_id, ..disk.config() }, disk.fs.clone()).unwrap();
    let (tx, batches) = unbounded_channel();
    (Runner::start(node, Box::new(move |_, batch| drop(tx.send(batch)))).unwrap(), batches)
}

#[test]
fn leader_sends_entries_to_followers_while_its_own_write_is_blocked() {
    const DATA: &[u8] = b"on its way";
    let has_data = |bytes: &[u8]| bytes.windows(DATA.len()).any(|part| part == DATA);
    let is_written = move |fs: &FaultyFs| {
        fs.files().iter().any(|(path, _)| has_data(&fs.contents(path).unwrap()))
    };
    let disks = [Disk::new(), Disk::new()];
    let ((leader, mut appends), (follower, mut answers)) =
        (start_node(&disks[0], 1), start_node(&disks[1], 2));
    let (to_leader, to_follower, fs) = (leader.handle(), follower.handle(), disks[0].fs.clone());
    let (sender, was_written) = mpsc::channel();
    leader.runtime().spawn(async move {
        while let Some(batch) = appends.recv().await {
            if has_data(&batch) {
                sender.send(is_written(&fs)).unwrap();
            }
            to_follower.receive(batch);
        }
    });
    follower.runtime().spawn(async move {
        while let Some(batch) = answers.recv().await {
            to_leader.receive(batch);
        }
    });
    let mut group = Group::with_members(&leader, &[1, 2]);
    // So that it leaves the election to the other one.
    Group::with_members(&follower, &[1, 2]).handle.set_damaged(1, true);
    let (term, _) = group.lead();
    let block = disks[0].fs.block_write_of(DATA);
    group.handle.propose_in(1, term, 1, Bytes::from_static(DATA));
    assert_eq!(was_written.recv_timeout(WAIT_MAX), Ok(false));
    drop(block);
    assert_eq!(committed_seq(&group.next()), Some(1));
    assert!(is_written(&disks[0].fs));
    leader.stop();
    follower.stop();
}

#[test]
fn dropping_the_runner_ends_its_thread_even_if_a_task_holds_a_handle() {
    let disk = Disk::new();
    let (runner, _) = start_node(&disk, 1);
    let (handle, (alive, ended)) = (runner.handle(), mpsc::channel::<()>());
    runner.runtime().spawn(async move {
        let _held = (handle, alive);
        std::future::pending::<()>().await;
    });
    drop(runner);
    assert_eq!(ended.recv_timeout(WAIT_MAX), Err(mpsc::RecvTimeoutError::Disconnected));
}
