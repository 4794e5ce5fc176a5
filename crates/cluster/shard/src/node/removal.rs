//! Deletes the rows of a removed replica in the background.
//!
//! That takes minutes for a large shard. At full speed, it would delay the log's syncs until the node counts as slow.

use std::time::{Duration, Instant};

use everspan_types::ShardId;
use tracing::info;

use crate::node::client::Shards;

const PAUSE_MAX: Duration = Duration::from_millis(200);

impl Shards {
    /// Deletes the rows of a removed replica, and returns true once they are gone. After an error, the next start of
    /// the node or of the replica deletes them.
    pub(super) async fn delete_removed_rows(self, id: ShardId) -> bool {
        loop {
            // The pause holds the lock too, so all removals together work for half of the time.
            let _opening = self.lock_opening().await;
            if self.addr(id).is_some() {
                // The shard has returned, and its opening has deleted the rest.
                return true;
            }
            let (store, began) = (self.store(), Instant::now());
            match tokio::task::spawn_blocking(move || store.remove_some(id)).await {
                Ok(Ok(true)) => tokio::time::sleep(began.elapsed().min(PAUSE_MAX)).await,
                Ok(Ok(false)) => return true,
                Ok(Err(error)) => {
                    info!(shard = %id, %error, "records of a removed replica cannot be deleted");
                    return false;
                }
                Err(_) => return false,
            }
        }
    }
}
