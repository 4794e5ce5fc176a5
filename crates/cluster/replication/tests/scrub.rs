//! Secure deletion removes old entries from the log's files, and preserves all others.

#![allow(clippy::unwrap_used)]

use everspan_replication::{Config, RaftNode, faulty::FaultyFs};

use crate::common::{Disk, noise, propose, replayed_entries};

/// The indices of those entries from [`node_with_entries`] whose data is still in a log file.
fn stored_indexes(disk: &Disk) -> Vec<u64> {
    let files = disk.fs.files().into_iter();
    let bytes: Vec<u8> = files.flat_map(|(path, _)| disk.fs.contents(&path).unwrap()).collect();
    let bytes = String::from_utf8_lossy(&bytes);
    let has = |index: &u64| bytes.contains(&*String::from_utf8_lossy(&text(*index)[8..40]));
    (2..=11).filter(has).collect()
}

fn text(index: u64) -> Vec<u8> {
    noise(index)[..64].iter().map(|byte| b'0' + byte % 64).collect()
}

fn open(disk: &Disk, kept_bytes_max: usize, applied: u64) -> RaftNode<FaultyFs> {
    let config = Config { kept_bytes_max, ..disk.config() };
    let mut node = RaftNode::open_with(&config, disk.fs.clone()).unwrap();
    node.add_group(1, applied).unwrap();
    node.poll().unwrap();
    node
}

fn node_with_entries(disk: &Disk, kept_bytes_max: usize) -> RaftNode<FaultyFs> {
    let mut node = open(disk, kept_bytes_max, 0);
    (2..=11).for_each(|index| node.propose(1, index, text(index).into()).unwrap());
    node.poll().unwrap();
    node
}

#[test]
fn secure_deletion_keeps_only_entries_after_the_checkpoint() {
    let disk = Disk::new();
    let mut node = node_with_entries(&disk, 0);
    node.compact(1, 9).unwrap();
    node.purge().unwrap();
    assert_eq!(stored_indexes(&disk).len(), 10);
    node.scrub().unwrap();
    assert_eq!((node.scrub().unwrap(), stored_indexes(&disk)), (vec![1], vec![10, 11]));
    node.compact(1, 11).unwrap();
    assert_eq!((node.scrub().unwrap(), stored_indexes(&disk)), (vec![], vec![]));
}

#[test]
fn backup_entries_stay_readable_after_secure_deletion_and_restart() {
    let disk = Disk::new();
    let mut node = node_with_entries(&disk, 1 << 20);
    node.compact(1, 11).unwrap();
    node.keep_from(1, 9);
    let before = node.read_entries(1, (9, 11), usize::MAX).unwrap();
    (0..3).for_each(|_| drop(node.scrub().unwrap()));
    assert_eq!(stored_indexes(&disk), [10, 11]);
    drop(node);
    let mut node = open(&disk, 1 << 20, 11);
    node.keep_from(1, 9);
    assert_eq!(node.extents()[0].kept_fingerprint, before.after_fingerprint);
    assert_eq!(node.read_entries(1, (9, 11), usize::MAX), Ok(before));
}

#[test]
fn secure_deletion_fails_on_a_full_disk_and_succeeds_on_retry() {
    let disk = Disk::new();
    let mut node = node_with_entries(&disk, 0);
    disk.fs.fail_writes(Some(28));
    node.scrub().unwrap_err();
    disk.fs.fail_writes(None);
    node.scrub().unwrap();
}

#[test]
fn power_loss_during_secure_deletion_loses_no_entries() {
    let expected: Vec<String> = (7..=12).map(|seq| format!("1/{seq}")).collect();
    for seed in 0.. {
        let disk = Disk::new();
        let (mut node, _) = disk.open_group(1, 0);
        (1..=10).for_each(|seq| propose(&mut node, 1, seq));
        node.poll().unwrap();
        node.scrub().unwrap();
        (11..=12).for_each(|seq| propose(&mut node, 1, seq));
        node.poll().unwrap();
        node.compact(1, 7).unwrap();
        disk.fs.stop_after(seed / 3);
        let is_done = node.scrub().and_then(|_| node.scrub()).is_ok();
        disk.fs.crash(seed);
        drop(node);
        let (mut node, events) = disk.open_group(1, 7);
        assert_eq!(replayed_entries(&events), expected, "seed {seed}");
        node.scrub().and_then(|_| node.scrub()).unwrap();
        drop(node);
        assert_eq!(replayed_entries(&disk.open_group(1, 7).1), expected, "seed {seed}");
        if is_done {
            break;
        }
    }
}
