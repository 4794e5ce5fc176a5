//! Pauses shard splits and merges for a read that spans all shards. See [`crate::replica::transfer_pause`].

use std::{convert::Infallible, time::Duration};

use futures::future::{join, join_all, pending};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    node::client::Shards,
    replica::{
        message::requests,
        transfer_pause::{PAUSE_LEASE, PAUSE_MAX},
    },
};

/// A read of all shards pauses shard splits and merges only after it has taken this long.
const PAUSE_AFTER: Duration = Duration::from_millis(50);

impl Shards {
    /// Awaits a read of all shards, which retries while hash slots move between shards. If the read takes long, pauses
    /// those moves meanwhile.
    pub(super) async fn with_transfers_paused<T>(&self, read: impl Future<Output = T>) -> T {
        tokio::select! {
            biased;
            result = Box::pin(read) => result,
            never = Box::pin(self.pause_transfers()) => match never {},
        }
    }

    async fn pause_transfers(&self) -> Infallible {
        sleep(PAUSE_AFTER).await;
        let (request, began) = (requests::pause_transfer(), Instant::now());
        let interval = PAUSE_LEASE / 3;
        // A longer read fits into no pause, and would only slow the transfer.
        while began.elapsed() < PAUSE_MAX {
            let mut sent = Vec::new();
            for planned in self.moves() {
                sent.push(timeout(
                    interval,
                    self.request_leader(planned.from, &request, PAUSE_MAX),
                ));
            }
            // The next round repeats a request that failed.
            join(join_all(sent), sleep(interval)).await;
        }
        pending().await
    }
}
