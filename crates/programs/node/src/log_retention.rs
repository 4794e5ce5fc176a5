//! Tells the log how old and how large the entries for lagging replicas may become.

use std::time::Duration;

use everspan_replication::{Handle, RetentionReview};
use everspan_shard::Shards;
use tokio::{task::spawn_blocking, time::sleep};

const REVIEW_INTERVAL: Duration = Duration::from_secs(2);

/// Never returns. A `scrub_interval` of zero means that secure deletion is off.
pub(crate) async fn follow(shards: Shards, log: Handle, scrub_interval: Duration) {
    // With the default of 12 hours, deleted data leaves the retained files within a day too.
    let age_max = if scrub_interval.is_zero() { Duration::MAX } else { scrub_interval * 3 / 2 };
    loop {
        sleep(REVIEW_INTERVAL).await;
        let shards = shards.clone();
        // A broken disk may not answer.
        let Ok(sizes) = spawn_blocking(move || shards.estimated_copy_bytes()).await else {
            continue;
        };
        let copy_bytes = sizes.into_iter().map(|(id, bytes)| (u64::from(id.0), bytes)).collect();
        log.review_retention(RetentionReview {
            now: everspan_clock::monotonic_time(),
            age_max,
            copy_bytes,
        });
    }
}
