//! Tests which replica leads, and when none does.

use bytes::Bytes;
use everspan_replication::{Error, RowsAt};
use raft::eraftpb::Message;

use super::{GROUP, NODES, REPLICAS, WAIT_MAX, World};
use crate::common::Disk;

#[test]
fn fault_simulation_detects_replicas_that_skip_fsync() {
    let found = (0..150).find(|seed| {
        let mut world = World::new(*seed);
        for replica in &world.replicas {
            replica.disk.fs.skip_sync(true);
        }
        world.run(600).is_err()
    });
    assert!(found.is_some(), "lost entries were noticed by nobody");
}

#[test]
fn group_commits_only_while_a_majority_is_up() {
    let mut world = World::new(1);
    world.are_faults_on = false;
    while world.acknowledged.len() < 5 {
        world.tick().unwrap();
        assert!(world.now < WAIT_MAX, "no leader");
    }
    // Both other replicas are gone, so nothing is committed and the leader steps down.
    let leader = world.replicas.iter().position(|r| r.leads.is_some()).unwrap();
    for position in (0..3).filter(|p| *p != leader) {
        let replica = &mut world.replicas[position];
        (replica.node, replica.returns_at) = (None, u64::MAX);
        replica.disk.fs.crash(7);
    }
    world.network.clear();
    let before = world.log.len();
    for _ in 0..WAIT_MAX {
        world.tick().unwrap();
    }
    assert_eq!(world.log.len(), before);
    assert!(world.replicas[leader].leads.is_none(), "it still believes that it leads");
    // One replica returns. That is enough for a majority.
    world.replicas[(leader + 1) % 3].returns_at = 0;
    let until = world.now + WAIT_MAX;
    let acknowledged = world.acknowledged.len();
    while world.acknowledged.len() < acknowledged + 5 {
        world.tick().unwrap();
        assert!(world.now < until, "no majority");
    }
}

#[test]
fn damaged_replica_leads_only_when_no_other_replica_can() {
    for seed in 0..20 {
        let mut world = World::new(seed);
        world.are_faults_on = false;
        let commit = |world: &mut World| {
            let (enough, until) = (world.acknowledged.len() + 2, world.now + WAIT_MAX);
            while world.acknowledged.len() < enough {
                world.tick().unwrap();
                assert!(world.now < until, "{seed}: no leader");
            }
        };
        let end = |world: &mut World, position: usize| {
            let replica = &mut world.replicas[position];
            (replica.node, replica.leads, replica.returns_at) = (None, None, u64::MAX);
            replica.pending.clear();
            replica.disk.fs.crash(seed);
        };
        commit(&mut world);
        let leader = world.replicas.iter().position(|r| r.leads.is_some()).unwrap();
        let (damaged, other) = ((leader + 1) % 3, (leader + 2) % 3);
        world.replicas[damaged].node.as_mut().unwrap().set_damaged(GROUP, true);
        world.replicas[leader].node.as_mut().unwrap().transfer(GROUP, NODES[damaged]);
        commit(&mut world);
        end(&mut world, leader);
        commit(&mut world);
        assert!(world.replicas[other].leads.is_some(), "{seed}");
        assert!(world.leaders.values().all(|node| *node != NODES[damaged]), "{seed}");
        // Now only this replica has all entries.
        end(&mut world, other);
        world.replicas[leader].returns_at = 0;
        commit(&mut world);
        assert!(world.replicas[damaged].leads.is_some(), "{seed}");
    }
}

#[test]
fn misaddressed_messages_and_proposals_to_a_follower_are_refused() {
    let disk = Disk::new();
    let mut node = disk.open();
    node.add_replica(8, RowsAt::default(), &[2, 3, 4]).unwrap();
    assert_eq!(node.poll().unwrap(), [], "who is no member waits to become one");
    node.add_replica(GROUP, RowsAt::default(), &REPLICAS).unwrap();
    let reported = node.poll().unwrap();
    assert_eq!(reported, [], "one of three does not lead by itself");
    assert!(node.has_peers());
    let error = node.propose(GROUP, 1, Bytes::from_static(b"x")).unwrap_err();
    assert!(matches!(error, Error::Refused(_)), "{error}");
    let message = Message { from: 2, to: 3, ..Message::default() };
    assert!(matches!(node.receive(GROUP, message), Err(Error::Raft(_))));
    let message = Message { from: 2, to: 1, ..Message::default() };
    assert!(matches!(node.receive(9, message), Err(Error::Raft(_))));
}
