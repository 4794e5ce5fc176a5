//! Counts the runs that deleted namespaces still have, for the cluster's status.

use std::{sync::Arc, time::Duration};

use everspan_admin_api::NamespaceDeletion;
use everspan_placement::Placement;
use everspan_visibility::Query;
use tokio::time::timeout;

const LISTED_MAX: usize = 10;
/// The status must also answer during an outage.
const COUNT_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn in_progress(placement: &Placement) -> Vec<NamespaceDeletion> {
    let snapshot = placement.meta.snapshot().clone();
    let deleted: Vec<_> = (snapshot.by_id.values())
        .filter(|namespace| !snapshot.mode_of(namespace.id).rules().exists)
        .map(|namespace| (namespace.id, namespace.name.clone()))
        .take(LISTED_MAX)
        .collect();
    let counts = deleted.into_iter().map(|(id, namespace)| async move {
        let count = placement.shards.count(id, Arc::new(Query::everything()));
        let groups = timeout(COUNT_TIMEOUT, count).await.ok().and_then(Result::ok);
        let runs_left = groups.map(|groups| groups.values().sum::<i64>().unsigned_abs());
        NamespaceDeletion { namespace, runs_left }
    });
    let mut deletions = futures::future::join_all(counts).await;
    deletions.retain(|deletion| deletion.runs_left != Some(0));
    deletions
}
