//! The log keeps entries for a continuous backup, within its limit.

#![allow(clippy::unwrap_used)]

use everspan_replication::{Config, MissingEntries, RaftNode, faulty::FaultyFs};

use crate::common::{Disk, data, noise, propose};

fn open(disk: &Disk, kept_bytes_max: usize, groups: &[(u64, u64)]) -> RaftNode<FaultyFs> {
    let config = Config { kept_bytes_max, ..disk.config() };
    let mut node = RaftNode::open_with(&config, disk.fs.clone()).unwrap();
    groups.iter().for_each(|(group, applied)| node.add_group(*group, *applied).unwrap());
    node.poll().unwrap();
    node
}

/// Commits ten proposals at the indices 2 to 11, and reports a checkpoint of them.
fn fill(node: &mut RaftNode<FaultyFs>, group: u64) {
    (1..=10).for_each(|seq| propose(node, group, seq));
    node.poll().unwrap();
    node.compact(group, 11).unwrap();
}

fn firsts(node: &RaftNode<FaultyFs>) -> Vec<u64> {
    node.extents().iter().map(|extent| extent.first).collect()
}

#[test]
fn compaction_keeps_no_entries_without_backup_or_for_the_metadata_group() {
    for (bytes_max, group) in [(0, 1), (1 << 20, 0)] {
        let disk = Disk::new();
        let mut node = open(&disk, bytes_max, &[(group, 0)]);
        fill(&mut node, group);
        assert_eq!(node.memory_bytes(), 0);
        assert_eq!(node.read_entries(group, (3, 11), 1), Err(MissingEntries::Gone { first: 11 }));
    }
}

#[test]
fn entries_kept_for_backup_survive_restart_until_released() {
    let disk = Disk::new();
    let mut node = open(&disk, 1 << 20, &[(1, 0)]);
    fill(&mut node, 1);
    assert_eq!((firsts(&node), node.kept_bytes()), (vec![0], node.memory_bytes()));
    node.keep_from(1, 5);
    let fingerprint = node.fingerprint(1, 5);
    assert!(fingerprint != 0 && fingerprint != node.fingerprint(1, 6));
    node.purge().unwrap();
    drop(node);

    let mut node = open(&disk, 1 << 20, &[(1, 11)]);
    node.compact(1, 12).unwrap();
    let extent = node.extents().remove(0);
    assert_eq!((extent.first, extent.changed_at, extent.last), (4, 11, 12), "12 is the leader's");
    let range = node.read_entries(1, (5, 12), usize::MAX).unwrap();
    assert_eq!((range.after_fingerprint, range.last), (fingerprint, 12));
    assert_eq!(range.data, (5..=10).map(|seq| data(1, seq)).collect::<Vec<_>>());
    let piece = node.read_entries(1, (5, 12), 1).unwrap();
    assert_eq!((piece.last, piece.data.len()), (6, 1));
    assert_eq!(node.read_entries(1, (3, 12), 1), Err(MissingEntries::Gone { first: 4 }));
    assert_eq!(node.read_entries(1, (5, 13), 1), Err(MissingEntries::NotYet { reached: 12 }));
    assert_eq!(node.read_entries(2, (0, 1), 1), Err(MissingEntries::NoReplica));

    node.keep_from(1, 9);
    assert_eq!(firsts(&node), [8], "an idle shard has no further checkpoint");
}

#[test]
fn backup_progress_does_not_compact_entries_beyond_the_checkpoint() {
    let disk = Disk::new();
    let mut node = open(&disk, 1 << 20, &[(1, 0)]);
    (1..=10).for_each(|seq| propose(&mut node, 1, seq));
    node.poll().unwrap();
    node.compact(1, 4).unwrap();
    node.keep_from(1, 11);
    assert_eq!((firsts(&node), node.kept_bytes()), (vec![4], 0));
}

#[test]
fn largest_group_drops_entries_kept_for_backup_when_over_the_memory_limit() {
    let disk = Disk::new();
    let mut node = open(&disk, 50_000, &[(1, 0), (2, 0)]);
    (1..=5).for_each(|seq| node.propose(2, seq, noise(seq)).unwrap());
    node.poll().unwrap();
    node.compact(2, 6).unwrap();
    assert_eq!(firsts(&node), [0, 0]);
    fill(&mut node, 1);
    assert_eq!(firsts(&node), [0, 6]);
    assert_eq!(node.kept_bytes(), node.memory_bytes());
}
