//! Keeps the usage of namespaces from falling while shards change their leaders. Pure.
//!
//! Only a shard's leader reports its usage. So a node's totals lack the shard from the loss of one leader
//! until the next leader's first report.

use std::time::Duration;

use everspan_types::{NamespaceId, Usage};
use foldhash::HashMap;

/// How long namespace usage is kept from falling after a leader change: enough for an election, and for the new
/// leader's first report.
const FLOOR_DURATION: Duration = Duration::from_secs(5);
/// Longest time that namespace usage is kept from falling if leaders keep changing. It is limited because this also
/// hides that executions have closed.
const FLOOR_DURATION_MAX: Duration = Duration::from_secs(15);

/// Lower bounds (*floors*) for the usage of namespaces: their totals from before a leader change.
#[derive(Debug, Default)]
pub(super) struct Floors {
    /// When the last exchange of usage between nodes ended; none if a leader has changed since. Until the next
    /// exchange, a total may then count a shard twice. A node without a cluster has no exchanges.
    exchanged: Option<Duration>,
    /// When the lower bounds on usage began to apply, and when they end.
    span: Option<(Duration, Duration)>,
    /// The lower bound of each namespace's usage. Only namespaces whose usage has changed since the bounds began have
    /// one.
    totals: HashMap<NamespaceId, Usage>,
}

impl Floors {
    /// Starts keeping namespace usage from falling after a leader change. If lower bounds already apply, extends them
    /// and raises them to the current `totals`.
    pub(super) fn on_leader_change(&mut self, totals: &HashMap<NamespaceId, Usage>) {
        let Some(now) = self.exchanged.take() else { return };
        let began = self.span.map_or(now, |(began, _)| began);
        self.span = Some((began, (now + FLOOR_DURATION).min(began + FLOOR_DURATION_MAX)));
        for (namespace, floor) in &mut self.totals {
            *floor = higher(*floor, totals.get(namespace).copied().unwrap_or_default());
        }
    }

    /// Records an exchange of usage between nodes, and drops the lower bounds on usage if their time is over.
    pub(super) fn on_exchange(&mut self, now: Duration) {
        self.exchanged = Some(now);
        if self.span.take_if(|(_, end)| *end <= now).is_some() {
            self.totals = HashMap::default();
        }
    }

    /// Keeps `total` as the lower bound of a namespace's usage, if bounds apply and it has none yet. Call it before
    /// each change of that usage.
    pub(super) fn record_total(&mut self, namespace: NamespaceId, total: Usage) {
        if self.span.is_some() {
            self.totals.entry(namespace).or_insert(total);
        }
    }

    /// The higher of `total` and the lower bound that the namespace's usage has after a leader change.
    pub(super) fn raise(&self, namespace: NamespaceId, total: Usage) -> Usage {
        self.totals.get(&namespace).map_or(total, |floor| higher(*floor, total))
    }
}

fn higher(one: Usage, other: Usage) -> Usage {
    Usage { open: one.open.max(other.open), bytes: one.bytes.max(other.bytes) }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    const NAMESPACE: NamespaceId = NamespaceId(Uuid::from_u128(1));
    const BEFORE: Usage = Usage { open: 9, bytes: 90 };

    fn has_floor(floors: &Floors) -> bool {
        floors.raise(NAMESPACE, Usage::default()) == BEFORE
    }

    #[test]
    fn lower_bounds_on_usage_expire_although_leaders_keep_changing() {
        let mut floors = Floors::default();
        floors.on_exchange(Duration::ZERO);
        floors.on_leader_change(&HashMap::default());
        floors.record_total(NAMESPACE, BEFORE);
        for second in 1..=FLOOR_DURATION_MAX.as_secs() {
            assert!(has_floor(&floors));
            floors.on_leader_change(&HashMap::default());
            floors.on_exchange(Duration::from_secs(second));
        }
        assert!(!has_floor(&floors));
    }

    #[test]
    fn lower_bounds_on_usage_rise_only_after_nodes_have_exchanged_totals() {
        let mut floors = Floors::default();
        floors.on_exchange(Duration::ZERO);
        floors.on_leader_change(&HashMap::default());
        floors.record_total(NAMESPACE, Usage::default());
        let totals = [(NAMESPACE, BEFORE)].into_iter().collect();
        floors.on_leader_change(&totals);
        assert!(!has_floor(&floors));
        floors.on_exchange(Duration::from_secs(1));
        floors.on_leader_change(&totals);
        assert!(has_floor(&floors));
    }

    /// Without a cluster, no exchange of usage between nodes would ever end the lower bounds.
    #[test]
    fn single_node_sets_no_lower_bounds_on_usage_after_leader_change() {
        let mut floors = Floors::default();
        floors.on_leader_change(&HashMap::default());
        floors.record_total(NAMESPACE, BEFORE);
        assert!(!has_floor(&floors));
    }
}
