//! Sends the requests about notifications to the leaders of shards.

use std::time::Duration;

use everspan_types::{
    Error, Result, ShardId,
    notification::{NotificationCall, NotificationResponse},
};

use crate::{node::client::Shards, replica::message::requests};

impl Shards {
    /// Sends a request about notifications to one shard.
    ///
    /// # Errors
    /// `UNAVAILABLE` if the shard cannot write, or does not answer within `wait`. `INTERNAL` if it cannot read its
    /// rows.
    pub async fn notifications(
        &self,
        shard: ShardId,
        call: NotificationCall,
        wait: Duration,
    ) -> Result<NotificationResponse> {
        let request = requests::notifications(call);
        let answer = self.request_leader(shard, &request, wait);
        let late = |_| Err(Error::unavailable(format!("shard {shard} did not respond in time")));
        tokio::time::timeout(wait, answer).await.unwrap_or_else(late)
    }
}
