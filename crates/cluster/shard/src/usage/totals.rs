//! Usage of each namespace over all shards. Each node adds up the shards that it leads and polls the other
//! nodes for their totals. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use everspan_types::{NamespaceId, OWN_NAMESPACE, Usage};
use foldhash::HashMap;
use serde::{Deserialize, Serialize};

use crate::usage::{exchange::TotalsExchange, floors::Floors};

/// Most namespaces whose usage totals are in one reply to another node.
const PAGE: usize = 10_000;
/// Most namespaces that are kept after their usage has become zero.
const EMPTY_MAX: usize = 10_000;

/// A reader's position in the changes of a node's usage totals. The reader has all changes up to here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TotalsPosition {
    /// Identifies the set of usage totals that this position refers to. It changes when the node restarts, or drops its
    /// empty namespaces.
    generation: u64,
    /// With `namespace`, identifies the last usage change that the reader has. The round grows with each reply that the
    /// node sends.
    round: u64,
    namespace: Option<NamespaceId>,
}

/// A node's reply to a poll: the namespace usage totals that have changed since the reader's last poll.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct TotalsPage {
    /// True if the reader must drop all usage totals that it got earlier from this node.
    pub(crate) is_new: bool,
    pub(crate) totals: Vec<(NamespaceId, Usage)>,
    /// The position that the reader sends with its next poll, to get only later changes.
    pub(crate) position: TotalsPosition,
    /// True if more changed usage totals are available than fit into this page.
    pub(crate) has_more: bool,
}

/// A namespace's usage on this node, with the reply counter (`round`) at its last change.
#[derive(Debug, Default)]
struct NodeTotal {
    usage: Usage,
    round: u64,
}

/// The usage totals that one node knows: its own, those of the other nodes, and those of the whole cluster.
#[derive(Debug)]
pub(crate) struct UsageTotals {
    /// Each namespace's usage, summed over the shards that this node leads.
    own: HashMap<NamespaceId, NodeTotal>,
    /// The namespaces of `own`, ordered by the reply counter (`round`) at their last change.
    changes: BTreeSet<(u64, NamespaceId)>,
    /// The number of namespaces in `own` whose usage is zero.
    empty: usize,
    generation: u64,
    /// A counter that grows with each reply to another node's poll. Changes are ordered by it, so a namespace that
    /// changes constantly is reported once per reply.
    round: u64,
    others: BTreeMap<u64, (TotalsPosition, HashMap<NamespaceId, Usage>)>,
    totals: ClusterTotals,
    pub(crate) exchange: TotalsExchange,
}

/// Each namespace's usage, summed over all nodes.
#[derive(Debug, Default)]
struct ClusterTotals {
    by_namespace: HashMap<NamespaceId, Usage>,
    floors: Floors,
}

impl ClusterTotals {
    fn add(&mut self, namespace: NamespaceId, change: Usage) {
        let total = self.by_namespace.entry(namespace).or_default();
        self.floors.record_total(namespace, *total);
        *total += change;
        if total.is_none() {
            self.by_namespace.remove(&namespace);
        }
    }
}

impl UsageTotals {
    /// Creates empty totals. `generation` must be unique among all starts of this node.
    pub(crate) fn new(generation: u64) -> Self {
        Self {
            own: HashMap::default(),
            changes: BTreeSet::new(),
            empty: 0,
            generation,
            round: 1,
            others: BTreeMap::new(),
            totals: ClusterTotals::default(),
            exchange: TotalsExchange::default(),
        }
    }

    /// Adds a change of a namespace's usage on a shard that this node leads.
    pub(crate) fn add(&mut self, namespace: NamespaceId, change: Usage) {
        self.exchange.on_own_change();
        let was_empty = self.own.get(&namespace).is_some_and(|own| own.usage.is_none());
        let own = self.own.entry(namespace).or_default();
        own.usage += change;
        let is_empty = own.usage.is_none();
        if own.round != self.round {
            self.changes.remove(&(own.round, namespace));
            self.changes.insert((self.round, namespace));
            own.round = self.round;
        }
        self.empty = self.empty + usize::from(is_empty) - usize::from(was_empty);
        self.totals.add(namespace, change);
        if self.empty > EMPTY_MAX {
            self.forget_empty();
        }
    }

    /// Drops the namespaces whose usage is zero. Other nodes must then read this node's totals from the start.
    fn forget_empty(&mut self) {
        let changes = &mut self.changes;
        self.own.retain(|namespace, own| {
            let is_kept = !own.usage.is_none();
            if !is_kept {
                changes.remove(&(own.round, *namespace));
            }
            is_kept
        });
        self.empty = 0;
        self.generation += 1;
    }

    /// The usage of a namespace in the whole cluster, as far as this node knows.
    pub(crate) fn total(&self, namespace: NamespaceId) -> Usage {
        let total = self.totals.by_namespace.get(&namespace).copied().unwrap_or_default();
        self.totals.floors.raise(namespace, total)
    }

    /// Records that a shard has another leader, or none. Usage totals do not fall for a while: see [`Floors`].
    pub(crate) fn on_leader_change(&mut self) {
        self.totals.floors.on_leader_change(&self.totals.by_namespace);
    }

    /// The usage of namespaces on the shards that this node leads.
    pub(crate) fn own(&self) -> impl Iterator<Item = (NamespaceId, Usage)> {
        let own = self.own.iter().map(|(namespace, own)| (*namespace, own.usage));
        own.filter(|(_, usage)| !usage.is_none())
    }

    /// A page of this node's usage totals that have changed since a polling node's `position`.
    pub(crate) fn since(&mut self, position: TotalsPosition) -> TotalsPage {
        let is_new = position.generation != self.generation;
        let position = if is_new { TotalsPosition::default() } else { position };
        let from = (position.round, position.namespace);
        let later = self.changes.range((position.round, OWN_NAMESPACE)..);
        let mut later = later.filter(|(round, namespace)| (*round, Some(*namespace)) > from);
        let found: Vec<(u64, NamespaceId)> = later.by_ref().take(PAGE).copied().collect();
        let has_more = later.next().is_some();
        // Later changes get a higher round.
        self.round += 1;
        let (round, namespace) = match found.last() {
            Some((round, namespace)) if has_more => (*round, Some(*namespace)),
            _ => (self.round, None),
        };
        let position = TotalsPosition { generation: self.generation, round, namespace };
        let total = |(_, namespace): (u64, NamespaceId)| {
            (namespace, self.own.get(&namespace).map(|own| own.usage).unwrap_or_default())
        };
        if found.is_empty() {
            self.exchange.on_empty_reply();
        }
        TotalsPage { is_new, totals: found.into_iter().map(total).collect(), position, has_more }
    }

    /// How far this node has read the changes of another node's usage totals.
    pub(crate) fn position_of(&self, node: u64) -> TotalsPosition {
        self.others.get(&node).map(|(position, _)| *position).unwrap_or_default()
    }

    /// Applies a page of changed usage totals from another node.
    pub(crate) fn take(&mut self, node: u64, page: TotalsPage) {
        if page.is_new {
            self.forget(node);
        }
        let (position, totals) = self.others.entry(node).or_default();
        *position = page.position;
        for (namespace, usage) in page.totals {
            let before = if usage.is_none() {
                totals.remove(&namespace)
            } else {
                totals.insert(namespace, usage)
            };
            let mut change = -before.unwrap_or_default();
            change += usage;
            self.totals.add(namespace, change);
        }
    }

    /// Records that this node has polled all others for their usage totals. `now` is of the boot-time clock.
    pub(crate) fn end_exchange(&mut self, now: Duration) {
        self.totals.floors.on_exchange(now);
    }

    /// Drops the usage totals of the nodes for which `is_there` is false.
    pub(crate) fn keep(&mut self, is_there: impl Fn(u64) -> bool) {
        self.exchange.keep(&is_there);
        let gone: Vec<u64> = self.others.keys().copied().filter(|node| !is_there(*node)).collect();
        gone.into_iter().for_each(|node| self.forget(node));
    }

    fn forget(&mut self, node: u64) {
        let Some((_, totals)) = self.others.remove(&node) else { return };
        // The shards of this node have new leaders, or none.
        self.on_leader_change();
        for (namespace, usage) in totals {
            self.totals.add(namespace, -usage);
        }
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    fn id(n: u128) -> NamespaceId {
        NamespaceId(Uuid::from_u128(n))
    }

    fn usage(open: i64, bytes: i64) -> Usage {
        Usage { open, bytes }
    }

    /// Sends the changed totals of one node to another.
    fn sync(to: &mut UsageTotals, node: u64, from: &mut UsageTotals) {
        while {
            let page = from.since(to.position_of(node));
            let has_more = page.has_more;
            to.take(node, page);
            has_more
        } {}
    }

    #[test]
    fn cluster_usage_stays_correct_when_other_nodes_change_restart_or_leave() {
        let (mut one, mut two) = (UsageTotals::new(7), UsageTotals::new(8));
        one.add(id(1), usage(2, 20));
        two.add(id(1), usage(1, 10));
        two.add(id(2), usage(5, 50));
        sync(&mut one, 2, &mut two);
        assert_eq!((one.total(id(1)), one.total(id(2))), (usage(3, 30), usage(5, 50)));
        two.add(id(2), usage(-5, -50));
        let page = two.since(one.position_of(2));
        assert_eq!(page.totals, [(id(2), Usage::default())], "only what changed");
        one.take(2, page);
        assert_eq!(one.total(id(2)), Usage::default());
        assert_eq!(one.own().collect::<Vec<_>>(), [(id(1), usage(2, 20))]);
        // The node restarts with lower totals, then disappears.
        let mut again = UsageTotals::new(9);
        again.add(id(3), usage(1, 1));
        sync(&mut one, 2, &mut again);
        assert_eq!((one.total(id(1)), one.total(id(3))), (usage(2, 20), usage(1, 1)));
        one.end_exchange(Duration::ZERO);
        one.keep(|node| node != 2);
        assert_eq!(one.total(id(3)), usage(1, 1), "until its shards can have new leaders");
        one.end_exchange(Duration::from_secs(5));
        assert_eq!((one.total(id(1)), one.total(id(3))), (usage(2, 20), Usage::default()));
    }

    #[test]
    fn usage_of_shard_counts_exactly_once_during_leadership_transfer() {
        let (mut one, mut two) = (UsageTotals::new(7), UsageTotals::new(8));
        one.end_exchange(Duration::ZERO);
        one.add(id(1), usage(9, 90));
        one.on_leader_change();
        one.add(id(1), usage(-4, -40));
        assert_eq!(one.total(id(1)), usage(9, 90));
        two.add(id(1), usage(4, 40));
        sync(&mut one, 2, &mut two);
        assert_eq!(one.total(id(1)), usage(9, 90), "and only once");
        one.add(id(1), usage(-2, 5));
        assert_eq!(one.total(id(1)), usage(9, 95));
        one.end_exchange(Duration::from_secs(5));
        assert_eq!(one.total(id(1)), usage(7, 95));
    }

    #[test]
    fn paged_usage_exchange_misses_no_namespace_or_concurrent_change() {
        let (mut one, mut two) = (UsageTotals::new(7), UsageTotals::new(8));
        let count = PAGE as u128 * 2 + 5;
        (1..=count).for_each(|n| two.add(id(n), usage(1, 0)));
        let first = two.since(one.position_of(2));
        assert!(first.is_new && first.has_more);
        assert_eq!(first.totals.len(), PAGE);
        one.take(2, first);
        // A total of the first page changes before the other pages are read.
        two.add(id(1), usage(6, 0));
        two.add(id(count), usage(6, 0));
        sync(&mut one, 2, &mut two);
        assert!((2..count).all(|n| one.total(id(n)) == usage(1, 0)));
        assert_eq!((one.total(id(1)), one.total(id(count))), (usage(7, 0), usage(7, 0)));
        assert!(two.since(one.position_of(2)).totals.is_empty());
    }

    #[test]
    fn namespaces_with_zero_usage_are_dropped_on_all_nodes() {
        let (mut one, mut two) = (UsageTotals::new(7), UsageTotals::new(8));
        two.add(id(1), usage(1, 0));
        sync(&mut one, 2, &mut two);
        two.add(id(1), usage(-1, 0));
        for n in 2..EMPTY_MAX as u128 + 3 {
            two.add(id(n), usage(1, 0));
            two.add(id(n), usage(-1, 0));
        }
        assert!(two.own.len() <= 2 && two.changes.len() == two.own.len());
        sync(&mut one, 2, &mut two);
        assert_eq!(one.total(id(1)), Usage::default(), "also where it was told before");
    }
}
