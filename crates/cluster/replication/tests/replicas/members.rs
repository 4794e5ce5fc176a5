//! Membership changes.

use everspan_replication::{RaftNode, RowsAt, Trace};

use super::{DELAY_MAX, GROUP, NODES, REPLICAS, World};

impl World {
    /// True if the leader reports that the desired membership is reached.
    pub(crate) fn is_settled(&self) -> bool {
        self.settled_at().is_some()
    }

    /// The commit index of a leader that has reached the desired membership.
    pub(crate) fn settled_at(&self) -> Option<u64> {
        let nodes = self.replicas.iter().filter_map(|r| r.node.as_ref());
        let statuses = nodes.flat_map(RaftNode::statuses).filter(|s| s.group == GROUP);
        let settled = statuses.filter(|s| s.is_settled && s.voters == self.members.voters);
        settled.map(|s| s.committed).max()
    }

    /// Changes the desired members from time to time, and removes replicas of former members.
    pub(crate) fn change_members(&mut self) {
        if self.replicas.len() == 3 {
            return;
        }
        if self.are_faults_on && !self.is_calm && self.is_settled() && self.rng.one_in(20) {
            let mut all = NODES.to_vec();
            while all.len() > 3 {
                all.swap_remove(self.rng.below(all.len() as u64) as usize);
            }
            let learner = NODES.into_iter().find(|node| !all.contains(node));
            self.members.voters = all.into_iter().collect();
            self.members.learners = learner.filter(|_| self.rng.one_in(2)).into_iter().collect();
            self.changes += 1;
        }
        let settled = self.settled_at();
        for replica in &mut self.replicas {
            let Some(node) = &mut replica.node else { continue };
            // Nodes learn of the change at different times.
            if self.rng.one_in(3) {
                node.set_members(GROUP, self.members.clone());
            }
            let is_member = self.members.voters.contains(&replica.id)
                || self.members.learners.contains(&replica.id);
            let has_replica = node.statuses().iter().any(|s| s.group == GROUP);
            if !has_replica && is_member {
                assert!(matches!(node.trace(GROUP).unwrap(), Trace::Removed(_)));
                node.add_replica(GROUP, RowsAt::default(), self.initial_members).unwrap();
            }
            let Some(committed) = settled.filter(|_| !is_member && replica.leads.is_none()) else {
                node.silence(GROUP, false);
                replica.silent_since = None;
                continue;
            };
            node.silence(GROUP, true);
            let since = *replica.silent_since.get_or_insert(self.now);
            let is_quiet = self.now > since + DELAY_MAX;
            if has_replica && is_quiet && node.remove_replica(GROUP, committed).is_ok() {
                (replica.applied, replica.reported) = (0, 0);
                (replica.restored, replica.behind) = (None, None);
                self.removals += 1;
            }
        }
    }
}

#[test]
fn membership_changes_complete_under_random_faults() {
    let (mut acknowledged, mut changes, mut removals, mut copies) = (0, 0, 0, 0);
    let seeds = std::env::var("EVERSPAN_SEEDS").ok().and_then(|s| s.parse().ok()).unwrap_or(150);
    for seed in 0..seeds {
        // Groups with a single initial member can grow too.
        let initial_members = if seed % 3 == 0 { &REPLICAS[..1] } else { &REPLICAS };
        let mut world = World::of(seed, &NODES, initial_members);
        if let Err(found) = world.run(600) {
            panic!("seed {seed}, tick {}: {found}", world.now);
        }
        acknowledged += world.acknowledged.len();
        changes += world.changes;
        removals += world.removals;
        copies += world.copies;
    }
    assert!(acknowledged > 3_000, "{acknowledged} acknowledged");
    assert!(changes > 300, "{changes} changes of members");
    assert!(removals > 300, "{removals} replicas removed");
    assert!(copies > 50, "{copies} copies of rows");
}

#[test]
fn replica_counts_as_caught_up_until_it_stops_responding() {
    let mut world = World::new(0);
    world.run(0).unwrap();
    let counts = |world: &mut World, ticks: usize| -> Vec<usize> {
        let count = |_| {
            world.network.iter_mut().for_each(|(arrival, ..)| *arrival = 0);
            world.tick().unwrap();
            let nodes = world.replicas.iter().filter_map(|r| r.node.as_ref());
            nodes.flat_map(RaftNode::statuses).map(|s| s.caught_up.len()).sum::<usize>()
        };
        (0..ticks).map(count).collect()
    };
    assert_eq!(counts(&mut world, 60)[20..], [3; 40]);
    let follower = world.replicas.iter_mut().find(|r| r.leads.is_none()).unwrap();
    (follower.node, follower.returns_at) = (None, u64::MAX);
    assert_eq!(counts(&mut world, 100)[80..], [2; 20]);
}
