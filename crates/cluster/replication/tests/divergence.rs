//! Tests that replicas detect two different histories in one term, after a voter has lost its writes.

#![allow(clippy::unwrap_used)]

use bytes::Bytes;
use everspan_replication::{Config, RaftNode, RowsAt, faulty::FaultyFs};

use crate::common::Disk;

type Node = RaftNode<FaultyFs>;

fn open(disk: &Disk, node_id: u64, salt: u64) -> Node {
    let config = Config { node_id, salt, sleep_ticks: 0, ..disk.config() };
    let mut node = RaftNode::open_with(&config, disk.fs.clone()).unwrap();
    node.add_replica(1, RowsAt::default(), &[1, 2, 3]).unwrap();
    node
}

/// Connects two nodes for long enough to elect a leader. Returns true if one reports a divergence.
fn diverge(mut nodes: [&mut Node; 2], ticks: usize) -> bool {
    for step in 0..ticks * 7 {
        if step % 7 == 0 {
            nodes.iter_mut().for_each(|node| node.tick());
        }
        nodes.swap(0, 1);
        nodes[0].poll().unwrap();
        for (group, message) in nodes[0].take_messages() {
            if nodes[1].receive(group, message).is_err_and(|e| e.to_string().contains("diverged")) {
                return true;
            }
        }
    }
    false
}

#[test]
fn replicas_with_equal_terms_and_different_entries_report_divergence() {
    for case in 0..36 {
        let (lost, later) = (case % 3, case / 3 % 3);
        // Either the data or the process differs.
        let (has_same_data, keeps_leader) = (case / 9 % 2 == 0, case / 18 == 0);
        let disks = [(); 4].map(|()| Disk::new());
        let history = |number: u8, proposals: u64| {
            let (salt, byte) = if has_same_data { (number, 0) } else { (0, number) };
            let mut leader = open(&disks[usize::from(number)], 1, salt.into());
            let mut follower = open(&disks[usize::from(number) + 2], u64::from(number) + 2, 0);
            assert!(!diverge([&mut leader, &mut follower], 15));
            for seq in 1..=proposals {
                leader.propose_in(1, 1, seq, Bytes::from(vec![byte])).unwrap();
            }
            assert!(!diverge([&mut leader, &mut follower], 4));
            (leader, follower)
        };
        let (_, mut away) = history(0, lost);
        let (leader, lagged) = history(1, later);
        let mut other = if keeps_leader { leader } else { lagged };
        // An election loses nothing if one history continues the other.
        let expected = lost > 0 && (later > 0 || keeps_leader);
        assert_eq!(diverge([&mut away, &mut other], 60), expected, "case {case}");
    }
}
