use std::{sync::Arc, time::Duration};

use everspan_execution::Measurement;
use everspan_storage::{MemStore, Table};
use everspan_types::ShardId;
use uuid::Uuid;

use super::*;
use crate::{slots::ShardMap, telemetry::unsent_statistics::UnsentStatistics};

const SHOP: NamespaceId = NamespaceId(Uuid::from_u128(1));
const MAIL: NamespaceId = NamespaceId(Uuid::from_u128(2));
const T0: Time = Time::from_millis(1_797_897_600_000);
const DAY: Duration = Duration::from_secs(86_400);

/// A shard that owns all slots, and a node that counts for it.
struct Setup {
    store: ShardStore,
    node: UnsentStatistics,
}

impl Setup {
    fn new() -> Self {
        let table = Table::open(ShardId(1), Arc::<MemStore>::default()).unwrap();
        let store = ShardStore::new(ShardId(1), table, ShardMap::initial(1));
        Self { store, node: UnsentStatistics::new(Uuid::from_u128(7)) }
    }

    fn start(&mut self, now: Time, namespace: NamespaceId, name: &str) {
        let started = Measurement::RunStarted { workflow_type: name.into(), is_retry: false };
        self.node.record(now, namespace, &[started]);
    }

    fn apply(&mut self, rows: Batch) {
        self.store.table.apply(self.store.table.applied() + 1, rows);
    }

    /// Returns the number of changed rows.
    fn change(
        &mut self,
        now: Time,
        namespace: NamespaceId,
        batch: Option<StatisticsBatch>,
    ) -> usize {
        let change = StatisticsChange { namespace, batch, extensions: Tagged(()) };
        let rows = self.store.change_statistics(now, &change).unwrap();
        let count = rows.ops.len();
        self.apply(rows);
        count
    }

    fn send(&mut self, now: Time, namespace: NamespaceId) {
        for _ in 0..self.node.batches(namespace) {
            let batch = self.node.next_batch(namespace).unwrap();
            let sequence = batch.sequence;
            self.change(now, namespace, Some(batch));
            self.node.acknowledge(namespace, sequence);
        }
        assert!(!self.node.namespaces().contains(&namespace));
    }

    /// The starts by name, from all pages.
    fn starts(&self, namespace: NamespaceId, resolution: Resolution) -> BTreeMap<String, u64> {
        let (mut starts, mut next) = (BTreeMap::new(), Some(Bytes::new()));
        while let Some(from) = next {
            let query = StatisticsQuery { namespace, resolution, from, extensions: Tagged(()) };
            let page = self.store.statistics(&query).unwrap();
            for row in page.rows {
                *starts.entry(row.name).or_default() += row.totals.0.started;
            }
            next = page.next;
        }
        starts
    }

    fn total(&self, namespace: NamespaceId) -> [u64; 3] {
        Resolution::ALL.map(|resolution| self.starts(namespace, resolution).values().sum())
    }
}

#[test]
fn batch_that_is_sent_again_or_arrives_late_counts_once() {
    let mut setup = Setup::new();
    setup.start(T0, SHOP, "Order");
    let first = setup.node.next_batch(SHOP);
    setup.change(T0, SHOP, first.clone());
    // Its acknowledgement is lost.
    setup.start(T0, SHOP, "Order");
    setup.send(T0, SHOP);
    assert_eq!(setup.change(T0, SHOP, first), 0);
    assert_eq!(setup.total(SHOP), [2; 3]);
}

#[test]
fn batches_of_a_restarted_node_count_although_their_sequence_begins_again() {
    let mut setup = Setup::new();
    for process in 0..SENDERS_MAX as u128 * 2 {
        setup.node = UnsentStatistics::new(Uuid::from_u128(process));
        setup.start(T0, SHOP, "Order");
        setup.send(T0, SHOP);
    }
    assert_eq!(setup.total(SHOP), [SENDERS_MAX as u64 * 2; 3]);
}

#[test]
fn each_resolution_keeps_only_its_retention() {
    let mut setup = Setup::new();
    for now in (0..500).map(|day| T0 + DAY * day) {
        setup.start(now, SHOP, "Order");
        setup.send(now, SHOP);
    }
    assert_eq!(setup.total(SHOP), [1, 16, 401]);
    assert_eq!(setup.store.statistics_head(SHOP).unwrap().unwrap().since, T0);
}

#[test]
fn flood_of_type_names_loses_no_count_and_displaces_no_known_type() {
    let mut setup = Setup::new();
    setup.start(T0, SHOP, "Order");
    setup.send(T0, SHOP);
    setup.start(T0, SHOP, "Order");
    (0..5_000).for_each(|n| setup.start(T0, SHOP, &format!("Order-{n}")));
    setup.start(T0, MAIL, "Send");
    [SHOP, MAIL].into_iter().for_each(|namespace| setup.send(T0, namespace));
    assert_eq!(setup.total(SHOP), [5_002; 3]);
    let starts = setup.starts(SHOP, Resolution::Minutes);
    assert_eq!((starts.len(), starts["Order"]), (NAMES_MAX + 1, 2));
    assert_eq!(setup.starts(MAIL, Resolution::Day), [("Send".to_owned(), 1)].into());
}

#[test]
fn total_of_other_types_does_not_count_against_the_limit_on_names() {
    let mut setup = Setup::new();
    setup.start(T0, SHOP, OTHER_TYPES);
    setup.send(T0, SHOP);
    (0..NAMES_MAX).for_each(|n| setup.start(T0, SHOP, &format!("Order-{n}")));
    setup.send(T0, SHOP);
    let starts = setup.starts(SHOP, Resolution::Day);
    assert_eq!((starts.len(), starts[OTHER_TYPES]), (NAMES_MAX + 1, 1));
}

fn setup_with_many_rows() -> Setup {
    let mut setup = Setup::new();
    for now in (0..8).map(|day| T0 + DAY * day) {
        for namespace in [SHOP, MAIL] {
            (0..100).for_each(|n| setup.start(now, namespace, &n.to_string()));
            setup.send(now, namespace);
        }
    }
    assert_eq!(setup.total(SHOP), [100, 800, 800]);
    setup
}

#[test]
fn deletion_removes_all_rows_of_one_namespace_in_steps() {
    let mut setup = setup_with_many_rows();
    while setup.change(T0, SHOP, None) > 0 {}
    let head = head_key(SHOP);
    assert_eq!(setup.store.scan(&head, &past(&head), 1).unwrap(), []);
    assert_eq!(setup.total(MAIL), [100, 800, 800]);
}

#[test]
fn statistics_move_with_their_hash_slot_in_steps() {
    let (mut giver, mut receiver) = (setup_with_many_rows(), Setup::new());
    let slots = Slots::one(everspan_types::slot(SHOP, STATISTICS_ID));
    let mut is_all = false;
    while !is_all {
        let (mut rows, mut deletions) = (Batch::default(), Batch::default());
        is_all = giver.store.take_statistics(slots, &mut rows).unwrap();
        rows.ops.iter().for_each(|(key, _)| deletions.delete(key.clone()));
        giver.apply(deletions);
        receiver.apply(rows);
    }
    assert_eq!([giver.total(SHOP), receiver.total(MAIL)], [[0; 3]; 2]);
    assert_eq!([receiver.total(SHOP), giver.total(MAIL)], [[100, 800, 800]; 2]);
}
