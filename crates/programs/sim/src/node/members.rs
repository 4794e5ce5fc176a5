//! Adds and removes replicas on a node, as the metadata Raft group wants them. Follows `Shards::reconcile_replicas` of
//! `everspan-shard`.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use everspan_peers::Nodes;
use everspan_replication::{GroupStatus, Members, RowsAt, Trace};
use everspan_shard::{PlainView, Shard, message::Input};
use everspan_storage::{Table, remove_rows};
use everspan_types::{ShardId, ShardPlacement, Time, initial_replicas, retention::Retention};

use super::{NodeContext, NodeProcess, OpenError, meta::META, shard::ShardShell};
use crate::{
    commands::nexus::endpoints,
    message::ShardCaller,
    setup::{FOREVER, Mutation},
};

/// Time for which a replica is silent before it is removed. It is longer than any message takes, even to a
/// paused node.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(10);

/// Placements of shards that have moved since the cluster was founded.
pub(crate) type Placements = BTreeMap<ShardId, ShardPlacement>;

/// Replicas that will be removed, and since when each is silent.
pub(crate) type DepartingReplicas = BTreeMap<u32, Time>;

impl NodeProcess {
    /// The table of a replica, if it is on this node. The meta group has number 0.
    pub(crate) fn table(&self, id: u32) -> Option<&Table> {
        if id == META {
            return Some(self.meta.replica.table());
        }
        self.shards.get(&id).map(|shell| &shell.replica.shard.store.table)
    }

    /// The tables of all replicas on this node, with their numbers.
    pub(crate) fn tables(&self) -> impl Iterator<Item = (u32, &Table)> {
        self.shards.keys().copied().chain([META]).filter_map(|id| Some((id, self.table(id)?)))
    }

    pub(crate) fn has_replica(&self, id: u32) -> bool {
        id == META || self.shards.contains_key(&id)
    }

    /// True while a replica copies another one's rows.
    pub(crate) fn is_copying(&self, id: u32) -> bool {
        if id == META {
            return self.meta.replica.is_copying();
        }
        self.shards.get(&id).is_some_and(|shell| shell.replica.is_copying())
    }

    /// True if the replica is on this node and all its rows are usable.
    pub(crate) fn has_whole(&self, id: u32) -> bool {
        let is_whole =
            |shell: &ShardShell| !shell.replica.is_damaged() && !shell.replica.is_copying();
        if id == META {
            return !self.meta.replica.is_copying();
        }
        self.shards.get(&id).is_some_and(is_whole)
    }

    /// Opens this node's replica of a shard.
    pub(crate) fn open_replica(
        &mut self,
        cx: &mut NodeContext<'_>,
        id: u32,
    ) -> Result<(), OpenError> {
        let group = u64::from(id);
        let unread = |e| OpenError::Rows(id, format!("{e}"));
        if let Trace::Removed(_) = self.log.trace(group)? {
            // A crash may have interrupted the removal.
            remove_rows(&*self.store, ShardId(id)).map_err(unread)?;
        }
        let table = Table::open(ShardId(id), self.store.clone()).map_err(unread)?;
        let rows = RowsAt { applied: table.applied(), restored: table.restored().map_err(unread)? };
        let initial_members = initial_replicas(&cx.setup.nodes(), ShardId(id));
        self.log.add_replica(group, rows, &initial_members)?;
        self.log.allow_holding(group);
        let desired = cx.setup.retention_by_outcome();
        let retention = match cx.setup.mutation {
            Some(Mutation::ExpireEarly) => Retention::uniform(desired.closed / 2),
            Some(Mutation::ExpireAsCompleted) => Retention::uniform(desired.shortest()),
            Some(Mutation::NeverExpire) => Retention::uniform(FOREVER),
            _ => desired,
        };
        let shard = Shard::new(ShardId(id), table, cx.setup.limits.clone(), self.post.map.clone())
            .with_view(PlainView {
                protocol: Box::new(self.post.shown.protocol(cx.setup)),
                retention: Box::new(move |_| Some(retention)),
                ..PlainView::default()
            })
            .with_endpoints(endpoints())
            .with_concurrency(self.concurrency.clone())
            .with_routing(self.routing.clone());
        let is_alone = self.post.nodes.is_alone();
        self.shards.insert(id, ShardShell::new(id, shard, cx, is_alone));
        self.post.local_shards.insert(id);
        Ok(())
    }

    /// Opens the replicas that are on disk, and those that belong here.
    pub(crate) fn open_replicas(&mut self, cx: &mut NodeContext<'_>) -> Result<(), OpenError> {
        for id in 1..=cx.setup.all_shards() {
            // A replica that leaves is needed until it may be removed.
            let trace = self.log.trace(u64::from(id))?;
            let is_desired = self.post.routes.desired_nodes(ShardId(id)).contains(&cx.at.node);
            if trace == Trace::Replica || is_desired {
                self.open_replica(cx, id)?;
            }
        }
        Ok(())
    }

    /// Opens missing replicas and removes those that belong elsewhere. `others` are the standings of the
    /// nodes that answer. Returns false on a disk error.
    pub(crate) fn reconcile_replicas(
        &mut self,
        cx: &mut NodeContext<'_>,
        others: &[(u64, Vec<GroupStatus>)],
    ) -> bool {
        let me = cx.at.node;
        for id in 1..=cx.setup.all_shards() {
            let (desired, group) = (self.post.routes.desired_nodes(ShardId(id)), u64::from(id));
            let is_mine = desired.contains(&me);
            if is_mine && !self.shards.contains_key(&id) {
                cx.sched.log(|| format!("a replica of shard {id} comes to node {me}"));
                if self.open_replica(cx, id).is_err() {
                    // The next call tries again.
                    return false;
                }
            }
            if !self.shards.contains_key(&id) {
                continue;
            }
            let voters: BTreeSet<u64> = desired.into_iter().collect();
            let members =
                Members { voters: voters.clone(), waits_to_transfer: true, ..Members::default() };
            self.log.set_members(group, members);
            if is_mine {
                if self.leaving.remove(&id).is_some() {
                    self.log.silence(group, false);
                }
                continue;
            }
            self.hand_over_to_stay(cx, id, &voters);
            let of_shard = |(node, all): &(u64, Vec<GroupStatus>)| {
                let mut settled = all.iter().filter(|s| {
                    s.group == group && s.leader == *node && s.is_settled && s.voters == voters
                });
                settled.next().map(|s| s.committed)
            };
            let committed = others.iter().filter_map(of_shard).max();
            let committed = committed.or(cx.has_mutation(Mutation::LeaveEarly).then_some(0));
            if let Some(committed) = committed
                && !self.leave(cx, id, committed)
            {
                return false;
            }
        }
        true
    }

    /// Hands a shard's leadership to a node that keeps its replica, once all such nodes vote.
    fn hand_over_to_stay(&mut self, cx: &mut NodeContext<'_>, id: u32, desired: &BTreeSet<u64>) {
        let statuses = self.log.statuses();
        let own = statuses.iter().find(|s| s.group == u64::from(id) && s.leader == cx.at.node);
        let Some(own) = own.filter(|own| desired.is_subset(&own.voters)) else { return };
        let successor = desired.iter().find(|node| own.caught_up.contains(node));
        if let (Some(to), Some(shell)) = (successor, self.shards.get_mut(&id)) {
            shell.hand_over(&mut self.post, cx, *to);
        }
    }

    /// Silences a replica, and removes it after [`SILENCE_TIMEOUT`].
    fn leave(&mut self, cx: &mut NodeContext<'_>, id: u32, committed: u64) -> bool {
        let (group, now) = (u64::from(id), cx.sched.now);
        let since = *self.leaving.entry(id).or_insert(now);
        self.log.silence(group, true);
        let is_busy = self.shards.get(&id).is_some_and(|shell| shell.replica.is_writing());
        if now.since(since) < SILENCE_TIMEOUT || is_busy {
            return true;
        }
        if self.log.remove_replica(group, committed).is_err() {
            return false;
        }
        self.leaving.remove(&id);
        self.post.local_shards.remove(&id);
        if let Some(mut shell) = self.shards.remove(&id) {
            shell.handle(&mut self.post, cx, Input::Close(ShardCaller::NOBODY));
        }
        let me = cx.at.node;
        cx.sched.log(|| format!("the replica of shard {id} on node {me} is no more"));
        remove_rows(&*self.store, ShardId(id)).is_ok()
    }
}
