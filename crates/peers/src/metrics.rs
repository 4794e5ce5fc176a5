//! The metrics of connections between nodes, in the default registry.

use std::sync::LazyLock;

use prometheus::{IntCounter, register_int_counter, register_int_counter_vec};

use crate::messages::Topic;

struct Counters {
    heartbeats: IntCounter,
    /// In the order of [`Topic::ALL`].
    questions: [IntCounter; Topic::ALL.len()],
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
        questions: Topic::ALL.map(|topic| requests.with_label_values(&[label(topic)])),
        writes,
        bytes,
    })
});

fn label(topic: Topic) -> &'static str {
    match topic {
        Topic::Shards => "shards",
        Topic::Brokers => "brokers",
        Topic::Meta => "meta",
        Topic::Frontend => "frontend",
        Topic::Drills => "drills",
        Topic::Page => "page",
        Topic::Backup => "backup",
    }
}

/// Registers all metrics, so they are visible from the start.
pub(crate) fn register() {
    LazyLock::force(&COUNTERS);
}

pub(crate) fn count_heartbeat() {
    COUNTERS.iter().for_each(|counters| counters.heartbeats.inc());
}

pub(crate) fn count_question(topic: Topic) {
    let by_topic = COUNTERS.iter().flat_map(|counters| Topic::ALL.iter().zip(&counters.questions));
    by_topic.filter(|(other, _)| **other == topic).for_each(|(_, counter)| counter.inc());
}

pub(crate) fn count_write(bytes: usize) {
    if let Some(counters) = COUNTERS.as_ref() {
        counters.writes.inc();
        counters.bytes.inc_by(bytes as u64);
    }
}
