//! Tests that a returning node catches up from entries on the other nodes' disks, or else copies a few shards at a
//! time.

#![allow(clippy::unwrap_used)]

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use everspan_replication::{
    Config, LogEvent, RaftNode, RetentionReview, RowsAt, faulty::FaultyFs, message_len,
};

use crate::common::{Disk, noise};

const MEMORY_BYTES: usize = 20_000;
const ENTRY_BYTES: usize = 9_000;
const AMPLE: u64 = 1 << 30;

struct Member {
    log: RaftNode<FaultyFs>,
    /// The committed data of each group.
    data: BTreeMap<u64, Vec<Bytes>>,
    /// For each group that the node must copy, the index of the offered snapshot.
    copies: BTreeMap<u64, u64>,
    received_bytes: usize,
    disk: Disk,
}

struct Cluster {
    nodes: [Member; 3],
    groups: u64,
    /// The node that is cut off, or 0.
    absent: u64,
    /// The node that gets all messages except those with entries, or 0.
    starved: u64,
    /// Number of upcoming messages with entries that the network drops.
    losses: usize,
    seq: u64,
}

impl Cluster {
    /// Creates a cluster in which node 1 leads all groups, and node 3 has just been disconnected.
    fn new(groups: u64, retained_bytes_max: u64) -> Self {
        let nodes = [1, 2, 3].map(|node_id| {
            let disk = Disk::new();
            let config = Config { node_id, lag_bytes_max: MEMORY_BYTES, ..disk.config() };
            let mut log = RaftNode::open_with(&config, disk.fs.clone()).unwrap();
            log.set_retained_bytes_max(retained_bytes_max);
            (1..=groups)
                .for_each(|group| log.add_replica(group, RowsAt::default(), &[1, 2, 3]).unwrap());
            Member { log, data: BTreeMap::new(), copies: BTreeMap::new(), received_bytes: 0, disk }
        });
        let mut cluster = Self { nodes, groups, absent: 0, starved: 0, losses: 0, seq: 0 };
        cluster.tick(15);
        cluster.absent = 3;
        cluster
    }

    fn tick(&mut self, ticks: usize) {
        for _ in 0..ticks {
            for group in self.copies() {
                self.nodes.iter_mut().for_each(|node| node.log.receive_fetching(group, 3));
            }
            self.nodes.iter_mut().for_each(|node| node.log.tick());
            while (1..=3).map(|node| self.poll(node)).sum::<usize>() > 0 {}
        }
    }

    /// Polls a node, checkpoints each of its commits, and delivers its messages. Returns the number of messages.
    fn poll(&mut self, from: u64) -> usize {
        let node = &mut self.nodes[from as usize - 1];
        for (group, event) in node.log.poll().unwrap() {
            match event {
                LogEvent::Committed { index, data, .. } => {
                    node.data.entry(group).or_default().push(data);
                    node.log.compact(group, index).unwrap();
                }
                LogEvent::Behind { index, .. } => {
                    assert_eq!(node.copies.insert(group, index), None)
                }
                _ => {}
            }
        }
        let (messages, shared, beats) =
            (node.log.take_messages(), node.log.take_shared_indexes(), node.log.take_beats());
        let (count, absent) = (messages.len(), self.absent);
        let arrives = |to: u64| from != absent && to != absent;
        for (group, message) in messages.into_iter().filter(|(_, message)| arrives(message.to)) {
            if message.to == self.starved && !message.entries.is_empty() {
                continue;
            }
            if self.losses > 0 && !message.entries.is_empty() {
                self.losses -= 1;
                continue;
            }
            let node = &mut self.nodes[message.to as usize - 1];
            node.received_bytes += message_len(&message);
            node.log.receive(group, message).unwrap();
        }
        for (to, group, index) in shared.into_iter().filter(|(to, ..)| arrives(*to)) {
            self.nodes[to as usize - 1].log.receive_shared_index(group, index);
        }
        for (to, beat) in beats.into_iter().filter(|(to, _)| arrives(*to)) {
            self.nodes[to as usize - 1].log.receive_beat(from, &beat);
        }
        count
    }

    fn write(&mut self, leader: usize, entries: usize) {
        for _ in 0..entries {
            for group in 1..=self.groups {
                self.seq += 1;
                self.nodes[leader - 1].log.propose(group, self.seq, noise(self.seq)).unwrap();
            }
            self.tick(1);
        }
    }

    fn reconnect(&mut self) {
        self.absent = 0;
        self.tick(60);
    }

    /// The groups that node 3 copies.
    fn copies(&self) -> Vec<u64> {
        self.nodes[2].copies.keys().copied().collect()
    }

    fn finish_copy(&mut self, group: u64) {
        let index = self.nodes[2].copies.remove(&group).unwrap();
        let rows = self.nodes[0].data[&group][..index as usize].to_vec();
        self.nodes[2].data.insert(group, rows);
        self.nodes[2].log.report_restored(group, index);
        self.tick(30);
    }

    fn retained_bytes_by_node(&self) -> [u64; 3] {
        self.nodes.each_ref().map(|node| node.log.retained_bytes())
    }

    /// Entries may be 18 hours old.
    fn review(&mut self, hour: u64, copy_bytes: u64) {
        let [now, age_max] = [hour, 18].map(|hours| Duration::from_secs(hours * 3_600));
        let review =
            RetentionReview { now, age_max, copy_bytes: BTreeMap::from([(1, copy_bytes)]) };
        self.nodes.iter_mut().for_each(|node| node.log.review_retention(&review));
    }

    fn assert_caught_up(&self) {
        assert_eq!((self.copies(), self.retained_bytes_by_node()), (vec![], [0; 3]));
        assert!(self.nodes[2].data == self.nodes[1].data);
    }
}

#[test]
fn catch_up_transfers_only_missed_entries_even_with_message_loss() {
    for losses in [0, 7] {
        let mut cluster = Cluster::new(6, AMPLE);
        cluster.write(1, 50);
        assert!(cluster.nodes.iter().all(|node| node.log.memory_bytes() <= 6 * MEMORY_BYTES));
        cluster.losses = losses;
        cluster.reconnect();
        cluster.assert_caught_up();
        let missed = 6 * 50 * ENTRY_BYTES;
        assert!((missed..missed * 11 / 10).contains(&cluster.nodes[2].received_bytes));
    }
}

#[test]
fn a_node_that_lacks_a_few_large_entries_has_not_caught_up() {
    for (entries, is_far_behind) in [(3, false), (10, true)] {
        let mut cluster = Cluster::new(1, AMPLE);
        cluster.reconnect();
        // Node 3 answers, but gets no entries.
        cluster.starved = 3;
        for seq in 1..=entries {
            cluster.nodes[0].log.propose(1, seq, vec![7; 1 << 20].into()).unwrap();
            cluster.tick(1);
        }
        let leader = cluster.nodes[0].log.statuses().remove(0);
        let missing_mib: Vec<_> = leader.missing_bytes.iter().map(|(n, b)| (*n, b >> 20)).collect();
        assert_eq!(missing_mib, Vec::from_iter(is_far_behind.then_some((3, entries))));
        assert_eq!(leader.caught_up.contains(&3), !is_far_behind);

        cluster.starved = 0;
        cluster.tick(60);
        cluster.assert_caught_up();
        let leader = cluster.nodes[0].log.statuses().remove(0);
        assert!(leader.caught_up.contains(&3) && leader.missing_bytes.is_empty());
    }
}

#[test]
fn new_leader_catches_up_a_lagging_node_across_several_terms() {
    let mut cluster = Cluster::new(1, AMPLE);
    for (leader, next) in [(1, 2), (2, 1)] {
        cluster.write(leader, 20);
        cluster.nodes[leader - 1].log.transfer(1, next);
        cluster.tick(5);
    }
    // Node 2 commits nothing until node 3 has caught up.
    cluster.absent = 1;
    cluster.tick(60);
    cluster.write(2, 1);
    cluster.reconnect();
    cluster.assert_caught_up();
}

#[test]
fn no_entries_are_retained_on_disk_while_all_replicas_keep_up() {
    let mut cluster = Cluster::new(1, AMPLE);
    cluster.reconnect();
    for _ in 0..30 {
        cluster.write(1, 1);
        assert_eq!(cluster.retained_bytes_by_node(), [0; 3]);
    }
}

#[test]
fn node_that_lags_beyond_the_retention_limit_copies_its_shard_once() {
    let limit = 40 * ENTRY_BYTES as u64;
    let mut cluster = Cluster::new(1, limit);
    for _ in 0..60 {
        cluster.write(1, 1);
        assert!(cluster.retained_bytes_by_node().iter().all(|bytes| *bytes <= limit));
    }
    assert_eq!(cluster.retained_bytes_by_node(), [0; 3]);
    cluster.reconnect();
    // Far more than memory holds, and the leader changes during the copy.
    cluster.write(1, 15);
    cluster.nodes[0].log.transfer(1, 2);
    cluster.tick(5);
    cluster.write(2, 15);
    cluster.finish_copy(1);
    cluster.assert_caught_up();
}

#[test]
fn a_node_copies_three_shards_at_a_time_and_each_from_a_recent_index() {
    let mut cluster = Cluster::new(4, 0);
    cluster.write(1, 10);
    cluster.nodes.iter_mut().for_each(|node| node.log.set_retained_bytes_max(AMPLE));
    cluster.reconnect();
    cluster.write(1, 120);
    assert_eq!(cluster.copies(), [1, 2, 3]);
    assert!(cluster.nodes[2].log.statuses().iter().all(|status| status.is_copying));
    cluster.finish_copy(2);
    assert!(cluster.nodes[2].copies[&4] > cluster.nodes[2].copies[&1] + 60);
    [1, 3, 4].into_iter().for_each(|group| cluster.finish_copy(group));
    cluster.assert_caught_up();
}

#[test]
fn secure_deletions_keep_retained_entries_until_they_are_too_old() {
    for (hours, is_kept) in [(18, true), (19, false)] {
        let mut cluster = Cluster::new(1, AMPLE);
        for hour in [0, 6, 12, hours] {
            cluster.write(1, 20);
            cluster.review(hour, AMPLE);
            assert!(cluster.nodes[0].log.scrub().unwrap().is_empty());
        }
        assert_eq!(cluster.retained_bytes_by_node()[..2].iter().all(|bytes| *bytes > 0), is_kept);
        cluster.reconnect();
        assert_eq!(cluster.copies().is_empty(), is_kept);
        cluster.copies().into_iter().for_each(|group| cluster.finish_copy(group));
        cluster.assert_caught_up();
    }
}

#[test]
fn running_copy_keeps_old_entries_and_secure_deletion_reports_that() {
    let mut cluster = Cluster::new(1, AMPLE);
    cluster.write(1, 10);
    cluster.nodes[0].log.set_retained_bytes_max(0);
    assert_eq!(cluster.retained_bytes_by_node()[0], 0, "a full disk gets its space back at once");
    cluster.nodes[0].log.set_retained_bytes_max(AMPLE);
    cluster.reconnect();
    for (hour, late) in [(0, vec![]), (19, vec![1])] {
        cluster.write(1, 20);
        cluster.review(hour, 0);
        assert_eq!(cluster.nodes[0].log.scrub().unwrap(), late);
    }
    cluster.finish_copy(1);
    cluster.assert_caught_up();
}

#[test]
fn replica_copies_a_shard_only_if_that_is_much_smaller_than_its_missed_entries() {
    const MIB: u64 = 1 << 20;
    for (missed_mib, copy_mib, copies) in [(20, 1, true), (20, 11, false), (12, 1, false)] {
        let mut cluster = Cluster::new(1, AMPLE);
        for seq in 1..=missed_mib {
            cluster.nodes[0].log.propose(1, seq, vec![7; MIB as usize].into()).unwrap();
            cluster.tick(1);
        }
        cluster.review(0, copy_mib * MIB);
        cluster.reconnect();
        assert_eq!(cluster.copies(), Vec::from_iter(copies.then_some(1)));
        cluster.copies().into_iter().for_each(|group| cluster.finish_copy(group));
        cluster.assert_caught_up();
    }
}

#[test]
fn lagging_node_copies_its_shard_when_retention_file_cannot_be_created() {
    let mut cluster = Cluster::new(1, AMPLE);
    let dir = cluster.nodes[0].disk.config().dir;
    std::fs::rename(&dir, dir.with_extension("moved")).unwrap();
    cluster.write(1, 4);
    std::fs::rename(dir.with_extension("moved"), &dir).unwrap();
    cluster.reconnect();
    cluster.finish_copy(1);
    cluster.assert_caught_up();
}
