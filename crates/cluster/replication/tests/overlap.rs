//! Three nodes whose writes end only when the test lets them.

#![allow(clippy::unwrap_used)]

use everspan_replication::{Config, LogEvent, LogWrite, RaftNode, RowsAt};
use raft_engine::env::DefaultFileSystem;

const GROUP: u64 = 1;

struct PacedNode {
    log: RaftNode,
    write: Option<LogWrite<DefaultFileSystem>>,
    events: Vec<LogEvent>,
    _dir: tempfile::TempDir,
}

/// Creates three nodes, and elects node 1.
fn nodes_with_leader() -> [PacedNode; 3] {
    let mut nodes = [1, 2, 3].map(|node_id| {
        let dir = tempfile::tempdir().unwrap();
        let mut log = RaftNode::open(&Config { node_id, ..Config::new(dir.path()) }).unwrap();
        log.add_replica(GROUP, RowsAt::default(), &[1, 2, 3]).unwrap();
        log.allow_holding(GROUP);
        PacedNode { log, write: None, events: Vec::new(), _dir: dir }
    });
    for _ in 0..15 {
        nodes[0].log.tick();
        sync(&mut nodes, &[1, 2, 3]);
    }
    assert!(nodes[0].log.leads_in(GROUP, 1));
    nodes[0].events.clear();
    nodes
}

/// Ends the running write of each of these nodes, and then delivers all messages.
fn sync(nodes: &mut [PacedNode; 3], ids: &[u64]) {
    for node in nodes.iter_mut().filter(|node| ids.contains(&node.log.id())) {
        if let Some(write) = node.write.take() {
            node.log.finish_write(write.run());
        }
    }
    loop {
        let mut messages = Vec::new();
        for node in nodes.iter_mut() {
            node.write = node.log.start_write().or(node.write.take());
            node.events.extend(node.log.take_events().into_iter().map(|(_, event)| event));
            messages.extend(node.log.take_messages());
        }
        if messages.is_empty() {
            return;
        }
        for (group, message) in messages {
            nodes[message.to as usize - 1].log.receive(group, message).unwrap();
        }
    }
}

fn propose(nodes: &mut [PacedNode; 3], seq: u64) {
    nodes[0].log.propose(GROUP, seq, "change".into()).unwrap();
    sync(nodes, &[]);
}

fn commits(node: &PacedNode) -> Vec<u64> {
    let seq = |event: &LogEvent| match event {
        LogEvent::Committed { seq, .. } => *seq,
        _ => None,
    };
    node.events.iter().filter_map(seq).collect()
}

#[test]
fn entry_commits_once_any_two_of_three_replicas_have_synced() {
    for [first, second, third] in [[1, 2, 3], [2, 1, 3], [2, 3, 1]] {
        let mut nodes = nodes_with_leader();
        propose(&mut nodes, 7);
        sync(&mut nodes, &[first]);
        assert!(commits(&nodes[0]).is_empty());
        for disk in [second, third] {
            sync(&mut nodes, &[disk]);
            assert_eq!(commits(&nodes[0]), [7]);
        }
    }
}

#[test]
fn a_leader_with_a_stalled_disk_commits_and_reports_its_lag() {
    let mut nodes = nodes_with_leader();
    for seq in 1..=3 {
        propose(&mut nodes, seq);
        sync(&mut nodes, &[2, 3]);
    }
    assert_eq!(commits(&nodes[0]), [1, 2, 3]);
    assert_eq!(nodes[0].events[0], LogEvent::DiskLag { synced: Some(1) });
    for synced in [Some(2), None] {
        nodes[0].events.clear();
        sync(&mut nodes, &[1]);
        assert_eq!(nodes[0].events, [LogEvent::DiskLag { synced }]);
    }
}
