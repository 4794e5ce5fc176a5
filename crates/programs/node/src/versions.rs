//! Routes tasks to worker versions, for the shards of this node.

use std::{sync::Arc, time::Duration};

use everspan_meta::MetaHandle;
use everspan_shard::Shards;
use everspan_types::Routing;

/// Delay of the second audit of gates after a change of routes. A run's node may learn of it later than its gate's.
const SECOND_AUDIT_AFTER: Duration = Duration::from_secs(30);

/// Looks up the routing in the cluster's deployments.
pub(crate) fn routing(meta: MetaHandle) -> Routing {
    Routing::new(move |queue| meta.snapshot().route(queue).cloned())
}

/// Notifies the shards of task queues whose routing has changed, and of changed concurrency limits. Never returns.
pub(crate) async fn follow(meta: MetaHandle, shards: Shards) {
    let mut before = Arc::clone(&meta.snapshot());
    loop {
        // Subscribe before reading, so that no change is missed.
        let changed = meta.changed();
        let now = Arc::clone(&meta.snapshot());
        let queues = now.rerouted_since(&before);
        if !queues.is_empty() || now.has_other_concurrency_limits(&before) {
            shards.reroute(&queues);
        }
        if queues.iter().any(|queue| now.concurrency_limits_of(queue.namespace).next().is_some()) {
            shards.audit_gates();
            let shards = shards.clone();
            tokio::spawn(async move {
                tokio::time::sleep(SECOND_AUDIT_AFTER).await;
                shards.audit_gates();
            });
        }
        before = now;
        changed.await;
    }
}
