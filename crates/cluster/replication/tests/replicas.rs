//! Groups of three replicas with changing members among five nodes. The network loses, duplicates, delays and
//! reorders messages. Nodes crash and lose unsynced data. There are partitions and full disks.
//!
//! The test checks that every replica reports the same entry for an index, before and after restarts. A term
//! has one leader. Every acknowledged proposal is there exactly once at the end. No replica leads while the
//! previous leader relies on its lease. Once the faults stop, the group has a leader and all replicas get
//! everything. From time to time there are no proposals, so the group sleeps.

#![allow(clippy::unwrap_used, missing_docs)]

mod commits;
use crate::common;
mod faults;
mod leaders;
mod members;
mod network;
mod replica;
mod sleep;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use common::Disk;
use everspan_base::splitmix;
use everspan_replication::{Beat, Members, RaftNode, faulty::FaultyFs};
use raft::eraftpb::Message;

const GROUP: u64 = 7;
const REPLICAS: [u64; 3] = [1, 2, 3];
/// All nodes, for tests with changing members.
const NODES: [u64; 5] = [1, 2, 3, 4, 5];
const ENOSPC: i32 = 28;
/// Ticks within which a healed group must have a leader and complete replicas.
const WAIT_MAX: u64 = 400;

/// Longest delay of a message, in ticks.
const DELAY_MAX: u64 = 12;
/// Ticks for which a confirmed leader answers without asking others; the same as in
/// `shard/src/replica/lease.rs`.
const LEASE: u64 = 7;
/// Idle ticks before a group sleeps.
const SLEEP_TICKS: usize = 4;

/// Random numbers from a seed (Steele, Lea and Flood's SplitMix64).
struct Rng(u64);

impl Rng {
    fn next(&mut self) -> u64 {
        splitmix::next(&mut self.0)
    }

    fn below(&mut self, most: u64) -> u64 {
        self.next() % most
    }

    fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }
}

struct Replica {
    id: u64,
    disk: Disk,
    node: Option<RaftNode<FaultyFs>>,
    /// Index up to which its simulated database has applied the log. The database survives crashes.
    applied: u64,
    /// The last restored snapshot.
    restored: Option<(u64, u64)>,
    /// The snapshot that it must copy: its index, its term, and whether the database already has it.
    behind: Option<(u64, u64, bool)>,
    /// Index of the last reported entry.
    reported: u64,
    leads: Option<u64>,
    /// Token of the pending leadership check, and the highest term of any leader at that time.
    requested: Option<(u64, u64)>,
    /// Proposals made as leader and not reported yet.
    pending: BTreeMap<u64, Bytes>,
    /// Tick at which a crashed replica returns.
    returns_at: u64,
    /// Tick since which it has been silent, before its removal.
    silent_since: Option<u64>,
}

struct World {
    rng: Rng,
    /// Nodes that had replicas at first.
    initial_members: &'static [u64],
    /// Desired members. Other nodes may still have a replica for a while.
    members: Members,
    changes: u64,
    removals: u64,
    now: u64,
    replicas: Vec<Replica>,
    /// Messages in transit, with the tick at which each arrives.
    network: Vec<(u64, u64, Message)>,
    /// Beats in transit: arrival tick, sender, receiver.
    beats: Vec<(u64, u64, u64, Beat)>,
    /// True during an idle phase, without proposals or other requests.
    is_calm: bool,
    /// Disk space for the entries of lagging replicas.
    retained_bytes_max: u64,
    /// Total ticks for which replicas slept.
    slept: u64,
    /// The leader with a lease, and the tick at which it ends.
    lease: Option<(u64, u64)>,
    /// Tick of the last leadership transfer.
    transferred_at: u64,
    /// Broken links, by sender and receiver, and the tick at which each works again.
    cut: BTreeMap<(u64, u64), u64>,
    /// The entry that any replica reported for each index.
    log: BTreeMap<u64, (u64, Bytes)>,
    leaders: BTreeMap<u64, u64>,
    /// Proposals that were acknowledged to their proposer.
    acknowledged: BTreeSet<Bytes>,
    proposed: u64,
    are_faults_on: bool,
    crashes: u64,
    elections: u64,
    copies: u64,
    /// Number of confirmed leadership checks.
    confirmed: u64,
}

type CheckResult = Result<(), String>;

impl World {
    fn new(seed: u64) -> Self {
        Self::of(seed, &REPLICAS, &REPLICAS)
    }

    fn of(seed: u64, nodes: &[u64], initial_members: &'static [u64]) -> Self {
        let replica = |id| Replica {
            id,
            disk: Disk::new(),
            node: None,
            applied: 0,
            reported: 0,
            leads: None,
            requested: None,
            restored: None,
            behind: None,
            pending: BTreeMap::new(),
            returns_at: 0,
            silent_since: None,
        };
        Self {
            rng: Rng(seed),
            now: 0,
            initial_members,
            members: Members {
                voters: initial_members.iter().copied().collect(),
                ..Members::default()
            },
            changes: 0,
            removals: 0,
            replicas: nodes.iter().copied().map(replica).collect(),
            network: Vec::new(),
            beats: Vec::new(),
            is_calm: false,
            retained_bytes_max: [0, 0, 600, 1 << 20][seed as usize % 4],
            slept: 0,
            lease: None,
            transferred_at: 0,
            cut: BTreeMap::new(),
            log: BTreeMap::new(),
            leaders: BTreeMap::new(),
            acknowledged: BTreeSet::new(),
            proposed: 0,
            are_faults_on: true,
            crashes: 0,
            elections: 0,
            copies: 0,
            confirmed: 0,
        }
    }

    fn run(&mut self, ticks: u64) -> CheckResult {
        for _ in 0..ticks {
            self.tick()?;
        }
        (self.are_faults_on, self.is_calm) = (false, false);
        self.cut.clear();
        for replica in &self.replicas {
            replica.disk.fs.fail_writes(None);
        }
        let last = self.proposed;
        let until = self.now + WAIT_MAX;
        loop {
            self.tick()?;
            let newest = self.log.keys().next_back().copied().unwrap_or(0);
            let is_all = self.replicas.iter().all(|r| {
                !self.members.voters.contains(&r.id) || r.node.is_some() && r.reported == newest
            });
            if is_all && self.proposed > last && self.pending_count() == 0 && self.is_settled() {
                break;
            }
            if self.now > until {
                let reported: Vec<u64> = self.replicas.iter().map(|r| r.reported).collect();
                return Err(format!("after the faults: told {reported:?} of {newest}"));
            }
        }
        let mut seen = BTreeMap::new();
        for (_, data) in self.log.values().filter(|(_, data)| !data.is_empty()) {
            *seen.entry(data.clone()).or_insert(0) += 1;
        }
        if let Some((data, times)) = seen.iter().find(|(_, times)| **times > 1) {
            return Err(format!("{data:?} is there {times} times"));
        }
        match self.acknowledged.iter().find(|data| !seen.contains_key(*data)) {
            Some(lost) => Err(format!("{lost:?} was acknowledged and is not there")),
            None => Ok(()),
        }
    }

    fn pending_count(&self) -> usize {
        self.replicas.iter().map(|r| r.pending.len()).sum()
    }

    fn tick(&mut self) -> CheckResult {
        self.now += 1;
        if self.are_faults_on {
            self.is_calm = self.now / 60 % 4 == 3;
        }
        let nodes = self.replicas.iter().filter_map(|r| r.node.as_ref());
        self.slept += nodes.map(|node| node.asleep() as u64).sum::<u64>();
        for position in 0..self.replicas.len() {
            if self.replicas[position].node.is_none()
                && self.replicas[position].returns_at <= self.now
            {
                self.open(position)?;
            }
        }
        if self.are_faults_on {
            self.break_something();
        }
        self.change_members();
        self.deliver()?;
        for position in 0..self.replicas.len() {
            let is_slow = self.are_faults_on && self.rng.one_in(20);
            let replica = &mut self.replicas[position];
            if let Some(node) = replica.node.as_mut().filter(|_| !is_slow) {
                node.tick();
            }
            self.work(position)?;
        }
        Ok(())
    }
}

#[test]
fn three_replicas_agree_under_random_faults() {
    let (mut acknowledged, mut crashes, mut elections, mut copies, mut requested) = (0, 0, 0, 0, 0);
    let mut slept = 0;
    // For more seeds: EVERSPAN_SEEDS=20000 cargo test --release -p everspan-replication replicas::
    let seeds = std::env::var("EVERSPAN_SEEDS").ok().and_then(|s| s.parse().ok()).unwrap_or(150);
    for seed in 0..seeds {
        let mut world = World::new(seed);
        if let Err(found) = world.run(600) {
            panic!("seed {seed}, tick {}: {found}", world.now);
        }
        acknowledged += world.acknowledged.len();
        crashes += world.crashes;
        elections += world.elections;
        copies += world.copies;
        requested += world.confirmed;
        slept += world.slept;
    }
    // A run without activity would prove nothing.
    assert!(acknowledged > 3_000, "{acknowledged} acknowledged");
    assert!(crashes > 300, "{crashes} crashes");
    assert!(elections > 450, "{elections} elections");
    assert!(copies > 40, "{copies} copies of rows");
    assert!(requested > 1_000, "{requested} leadership checks");
    assert!(slept > 5_000, "{slept} ticks asleep");
}
