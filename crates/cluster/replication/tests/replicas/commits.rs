//! Tests when replicas learn of commits, and report them.

use bytes::Bytes;
use everspan_replication::{Config, LogEvent, Members, RaftNode, RowsAt, faulty::FaultyFs};
use raft::eraftpb::MessageType;

use super::{ENOSPC, GROUP, REPLICAS, WAIT_MAX};
use crate::common::Disk;

/// Three replicas that receive each other's messages at once.
struct ThreeReplicas {
    nodes: Vec<(RaftNode<FaultyFs>, Disk)>,
    /// Index of the last entry that each replica reported.
    reported: [u64; 3],
    leader: Option<usize>,
    proposed: u64,
}

impl ThreeReplicas {
    fn new() -> Self {
        let nodes = REPLICAS.map(|node_id| {
            let disk = Disk::new();
            let config = Config { node_id, ..disk.config() };
            let mut node = RaftNode::open_with(&config, disk.fs.clone()).unwrap();
            node.add_replica(GROUP, RowsAt::default(), &REPLICAS).unwrap();
            (node, disk)
        });
        let mut three = Self { nodes: nodes.into(), reported: [0; 3], leader: None, proposed: 0 };
        for _ in 0..WAIT_MAX {
            three.tick();
            if three.leader.is_some() {
                return three;
            }
        }
        panic!("nobody leads");
    }

    /// Lets all replicas write and send until nothing is left. Returns the number of messages.
    fn settle(&mut self) -> usize {
        let mut count = 0;
        loop {
            let mut messages = Vec::new();
            for (position, (node, _)) in self.nodes.iter_mut().enumerate() {
                for (_, event) in node.poll().unwrap() {
                    match event {
                        LogEvent::Committed { index, .. } => self.reported[position] = index,
                        LogEvent::Leader { .. } => self.leader = Some(position),
                        _ => {}
                    }
                }
                messages.extend(node.take_messages());
            }
            if messages.is_empty() {
                return count;
            }
            count += messages.len();
            for (_, message) in messages {
                let Some(position) = REPLICAS.iter().position(|id| *id == message.to) else {
                    continue;
                };
                self.nodes[position].0.receive(GROUP, message).unwrap();
            }
        }
    }

    fn tick(&mut self) {
        self.nodes.iter_mut().for_each(|(node, _)| node.tick());
        self.settle();
    }

    /// Returns the number of messages until an entry is written everywhere.
    fn propose(&mut self) -> usize {
        self.proposed += 1;
        let leader = &mut self.nodes[self.leader.unwrap()].0;
        leader.propose(GROUP, self.proposed, Bytes::from_static(b"entry")).unwrap();
        self.settle()
    }
}

#[test]
fn busy_leader_sends_commit_index_with_the_next_entries_or_heartbeat() {
    let mut three = ThreeReplicas::new();
    let leader = three.leader.unwrap();
    three.tick();
    // The group is not busy. The leader sends the entry and then the commit index to two followers, and both
    // answer each.
    assert_eq!(three.propose(), 8);
    assert_eq!(three.reported, [three.reported[leader]; 3]);
    for _ in 0..3 {
        three.propose();
    }
    three.tick();
    assert_eq!(three.propose(), 4);
    let last = three.reported[leader];
    for (position, reported) in three.reported.iter().enumerate() {
        assert_eq!(*reported, if position == leader { last } else { last - 1 });
    }
    // No more entries come, so the next heartbeat has the commit index.
    for _ in 0..3 {
        three.tick();
    }
    assert_eq!(three.reported, [last; 3]);
    assert_eq!(three.propose(), 8);
}

#[test]
fn commit_messages_are_delayed_based_on_the_combined_load_of_groups() {
    for allows in [false, true] {
        let mut three = ThreeReplicas::new();
        let node = &mut three.nodes[three.leader.unwrap()].0;
        let other = GROUP + 1;
        node.add_group(other, 0).unwrap();
        node.poll().unwrap();
        node.allow_holding(other);
        if allows {
            node.allow_holding(GROUP);
        }
        for seq in 1..=3 {
            node.propose(other, seq, Bytes::from_static(b"entry")).unwrap();
        }
        node.poll().unwrap();
        three.tick();
        assert_eq!(three.propose(), if allows { 4 } else { 8 });
        for _ in 0..3 {
            three.tick();
        }
        assert_eq!(three.reported, [three.reported[three.leader.unwrap()]; 3]);
    }
}

#[test]
fn leader_learns_of_a_commit_from_a_replica_that_fetches_a_snapshot() {
    for is_same_entry in [true, false] {
        let mut three = ThreeReplicas::new();
        let leader = three.leader.unwrap();
        let before = three.reported[leader];
        let node = &mut three.nodes[leader].0;
        node.propose(GROUP, 1, Bytes::from_static(b"entry")).unwrap();
        node.poll().unwrap();
        // Instead of the entry, both followers get an offer of its rows. So neither acknowledges it.
        for (_, mut message) in node.take_messages() {
            let entry = message.take_entries().pop().unwrap();
            message.set_msg_type(MessageType::MsgSnapshot);
            let meta = message.mut_snapshot().mut_metadata();
            (meta.index, meta.term) = (entry.index, entry.term + u64::from(!is_same_entry));
            let position = REPLICAS.iter().position(|id| *id == message.to).unwrap();
            three.nodes[position].0.receive(GROUP, message).unwrap();
        }
        for _ in 0..4 {
            three.tick();
        }
        assert_eq!(three.reported[leader], before + u64::from(is_same_entry));
    }
}

#[test]
fn restarted_replica_knows_its_last_membership_change_is_committed() {
    let mut three = ThreeReplicas::new();
    let desired = Members { voters: REPLICAS.into(), learners: [9].into(), ..Members::default() };
    three.nodes[three.leader.unwrap()].0.set_members(GROUP, desired);
    for _ in 0..4 {
        three.tick();
    }
    for (node, disk) in three.nodes {
        let (node_id, before) = (node.id(), node.statuses().remove(0));
        assert!(before.learners.contains(&9));
        drop(node);
        let config = Config { node_id, ..disk.config() };
        let mut node = RaftNode::open_with(&config, disk.fs.clone()).unwrap();
        node.add_replica(GROUP, RowsAt::default(), &REPLICAS).unwrap();
        assert_eq!(node.statuses()[0].committed, before.committed);
    }
}

#[test]
fn a_commit_does_not_wait_for_the_write_of_later_entries() {
    let mut three = ThreeReplicas::new();
    let (leader, follower) = (three.leader.unwrap(), (three.leader.unwrap() + 1) % 3);
    three.nodes[leader].0.propose(GROUP, 1, Bytes::from_static(b"first")).unwrap();
    for (from, to) in [(leader, follower), (follower, leader)] {
        assert_eq!(three.nodes[from].0.poll().unwrap(), []);
        let mut messages = three.nodes[from].0.take_messages();
        messages.retain(|(_, message)| message.to == REPLICAS[to]);
        for (_, message) in messages {
            three.nodes[to].0.receive(GROUP, message).unwrap();
        }
    }
    let (node, disk) = &mut three.nodes[leader];
    node.propose(GROUP, 2, Bytes::from_static(b"second")).unwrap();
    let mut early = Vec::new();
    let later = node.poll_sending(&mut |_, events| {
        early.append(events);
        // The second entry is not written yet.
        disk.fs.fail_writes(Some(ENOSPC));
    });
    assert!(matches!(early[..], [(GROUP, LogEvent::Committed { seq: Some(1), .. })]), "{early:?}");
    assert!(later.is_err());
}
