//! The metrics of connections between nodes, in the default registry.

use std::sync::LazyLock;

use prometheus::{
    IntCounter, IntGauge, IntGaugeVec, register_int_counter, register_int_counter_vec,
    register_int_gauge, register_int_gauge_vec,
};

use crate::messages::{SlowCause, Topic};

struct Counters {
    heartbeats: IntCounter,
    /// In the order of [`Topic::ALL`].
    requests: [IntCounter; Topic::ALL.len()],
    writes: IntCounter,
    bytes: IntCounter,
}

static COUNTERS: LazyLock<Option<Counters>> = LazyLock::new(|| {
    let help = "Requests that this node sent to other nodes";
    let requests = register_int_counter_vec!("everspan_peer_requests_total", help, &["topic"]);
    let requests = requests.ok()?;
    let help = "Writes to connections between nodes";
    let writes = register_int_counter!("everspan_peer_writes_total", help).ok()?;
    let help = "Bytes that this node sent to other nodes, without TLS and TCP";
    let bytes = register_int_counter!("everspan_peer_sent_bytes_total", help).ok()?;
    Some(Counters {
        heartbeats: requests.with_label_values(&["heartbeat"]),
        requests: Topic::ALL.map(|topic| requests.with_label_values(&[label(topic)])),
        writes,
        bytes,
    })
});

static SLOW: LazyLock<Option<IntGaugeVec>> = LazyLock::new(|| {
    let help = "1 while the node is so slow that it hands its shard leaderships and task queues to other nodes";
    register_int_gauge_vec!("everspan_node_slow", help, &["cause"]).ok()
});

static RELAYED: LazyLock<Option<IntGauge>> = LazyLock::new(|| {
    let help = "Nodes that this node reaches only through a third one";
    register_int_gauge!("everspan_relayed_links", help).ok()
});

/// Counts a relayed link until it is dropped.
pub(crate) struct RelayGauge(());

impl RelayGauge {
    pub(crate) fn raise() -> Self {
        RELAYED.iter().for_each(IntGauge::inc);
        Self(())
    }
}

impl Drop for RelayGauge {
    fn drop(&mut self) {
        RELAYED.iter().for_each(IntGauge::dec);
    }
}

pub(crate) fn set_slow(slow: Option<SlowCause>) {
    let Some(gauges) = SLOW.as_ref() else { return };
    for cause in [SlowCause::Disk, SlowCause::Processor, SlowCause::Network] {
        gauges.with_label_values(&[cause.name()]).set(i64::from(slow == Some(cause)));
    }
}

fn label(topic: Topic) -> &'static str {
    match topic {
        Topic::Shards => "shards",
        Topic::Brokers => "brokers",
        Topic::Meta => "meta",
        Topic::Frontend => "frontend",
        Topic::Drills => "drills",
        Topic::WebUi => "page",
        Topic::Backup => "backup",
    }
}

/// Registers all metrics, so they are visible from the start.
pub(crate) fn register() {
    LazyLock::force(&COUNTERS);
    LazyLock::force(&RELAYED);
    set_slow(None);
}

pub(crate) fn count_heartbeat() {
    COUNTERS.iter().for_each(|counters| counters.heartbeats.inc());
}

pub(crate) fn count_peer_request(topic: Topic) {
    let by_topic = COUNTERS.iter().flat_map(|counters| Topic::ALL.iter().zip(&counters.requests));
    by_topic.filter(|(other, _)| **other == topic).for_each(|(_, counter)| counter.inc());
}

pub(crate) fn count_write(bytes: usize) {
    if let Some(counters) = COUNTERS.as_ref() {
        counters.writes.inc();
        counters.bytes.inc_by(bytes as u64);
    }
}
