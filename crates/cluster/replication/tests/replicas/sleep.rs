//! Tests of sleeping groups.

use everspan_replication::RaftNode;

use super::{DELAY_MAX, GROUP, NODES, REPLICAS, WAIT_MAX, World};

/// Events that wake a sleeping group.
#[derive(Clone, Copy, Debug, PartialEq)]
enum WakeCause {
    Proposal,
    LeaderDies,
    FollowerDies,
    FollowerIsCutOff,
    LeaderIsCutOff,
}

#[test]
fn idle_group_sends_no_raft_messages_and_wakes_on_proposal_or_failure() {
    use WakeCause::{FollowerDies, FollowerIsCutOff, LeaderDies, LeaderIsCutOff, Proposal};
    let (mut waits, mut commits) = (Vec::new(), 0);
    let all = [Proposal, LeaderDies, FollowerDies, FollowerIsCutOff, LeaderIsCutOff];
    for (seed, keep_awake) in (0..30).flat_map(|seed| all.map(|keep_awake| (seed, keep_awake))) {
        let mut world = World::new(seed);
        world.run(100).unwrap();
        world.is_calm = true;
        let sleep = |world: &mut World, count: usize| {
            let until = world.now + WAIT_MAX;
            loop {
                world.tick().unwrap();
                let nodes = world.replicas.iter().filter_map(|r| r.node.as_ref());
                if nodes.map(RaftNode::asleep).sum::<usize>() == count {
                    break;
                }
                assert!(world.now < until, "{seed} {keep_awake:?}: {count} do not sleep");
            }
        };
        sleep(&mut world, 3);
        // Earlier messages may still be in transit.
        for _ in 0..2 * DELAY_MAX {
            world.tick().unwrap();
        }
        sleep(&mut world, 3);
        for _ in 0..100 {
            world.tick().unwrap();
            assert!(world.network.is_empty(), "{seed}: somebody speaks");
        }
        let leader = world.replicas.iter().position(|r| r.leads.is_some()).unwrap();
        let (follower, elections) = ((leader + 1) % 3, world.elections);
        let position =
            if matches!(keep_awake, LeaderDies | LeaderIsCutOff) { leader } else { follower };
        let began = world.now;
        match keep_awake {
            Proposal => {}
            LeaderDies | FollowerDies => {
                let replica = &mut world.replicas[position];
                (replica.node, replica.leads) = (None, None);
                replica.returns_at = u64::MAX;
                replica.disk.fs.crash(seed);
            }
            LeaderIsCutOff | FollowerIsCutOff => {
                for other in NODES {
                    world.cut.insert((NODES[position], other), u64::MAX);
                    world.cut.insert((other, NODES[position]), u64::MAX);
                }
            }
        }
        if position == leader {
            while world.elections == elections {
                world.tick().unwrap();
                assert!(world.now < began + 100, "{seed} {keep_awake:?}: nobody leads");
            }
            waits.push(world.now - began);
        } else if keep_awake != Proposal {
            // The others notice, and then continue to sleep without it.
            for _ in 0..60 {
                world.tick().unwrap();
            }
            sleep(&mut world, 2);
        }
        let (acknowledged, now, proposed) = (world.acknowledged.len(), world.now, world.proposed);
        world.is_calm = false;
        while world.acknowledged.len() == acknowledged {
            world.tick().unwrap();
            commits += u64::from(keep_awake == Proposal && world.proposed > proposed);
            assert!(world.now < now + WAIT_MAX, "{seed} {keep_awake:?}: nothing is committed");
        }
        // A node that returns gets all entries.
        world.replicas[position].returns_at = 0;
        world.run(0).unwrap();
        world.is_calm = true;
        sleep(&mut world, 3);
    }
    // The same time as without sleep: a replica starts an election after 10 to 17 ticks, and messages take a
    // few more.
    let mean = waits.iter().sum::<u64>() / waits.len() as u64;
    assert!(mean < 25, "nobody led for {mean} ticks: {waits:?}");
    // A proposal does not wait for a clock either. The round trip takes a tick or two in most cases.
    assert!(commits < 30 * 4, "{commits} ticks for 30 commits");
}

#[test]
fn a_learner_that_missed_its_promotion_wakes_the_group_when_it_returns() {
    const LEARNER: u64 = NODES[3];
    let pass = |world: &mut World| {
        for _ in 0..WAIT_MAX {
            world.network.iter_mut().for_each(|(arrival, ..)| *arrival = 0);
            world.beats.iter_mut().for_each(|(arrival, ..)| *arrival = 0);
            world.tick().unwrap();
        }
        world.replicas.iter().filter_map(|r| r.node.as_ref()).map(RaftNode::asleep).sum::<usize>()
    };
    for crashes in [true, false] {
        let mut world = World::of(0, &NODES[..4], &REPLICAS);
        world.members.learners.insert(LEARNER);
        world.run(0).unwrap();
        world.is_calm = true;
        assert_eq!(pass(&mut world), 4);

        for other in REPLICAS {
            world.cut.extend([((LEARNER, other), u64::MAX), ((other, LEARNER), u64::MAX)]);
        }
        if crashes {
            world.replicas[3].node = None;
            world.replicas[3].disk.fs.crash(0);
        }
        world.members.voters.append(&mut world.members.learners);
        for node in world.replicas.iter_mut().filter_map(|r| r.node.as_mut()) {
            node.set_members(GROUP, world.members.clone());
        }
        assert_eq!(pass(&mut world), 3, "the others sleep without it");
        assert!(world.is_settled());

        world.cut.clear();
        assert_eq!(pass(&mut world), 4, "crashes: {crashes}");
        let statuses = world.replicas[3].node.as_ref().unwrap().statuses();
        assert_eq!(statuses[0].voters, world.members.voters, "crashes: {crashes}");
    }
}
