//! Sends a request on the connection of its topic.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;
use tonic::Code;

use super::{Link, Peers};
use crate::{
    exchange::{PeerRequestError, RequestSender},
    messages::{Envelope, Topic},
    metrics,
};

fn late(node: u64) -> PeerRequestError {
    PeerRequestError::Unknown(format!("node {node} did not respond in time"))
}

impl Peers {
    /// Sends a request to another node, and waits up to `wait` for the answer.
    ///
    /// # Errors
    /// If there is no answer: see [`PeerRequestError`].
    pub async fn request(
        &self,
        to: u64,
        topic: Topic,
        request: Bytes,
        wait: Duration,
    ) -> Result<Bytes, PeerRequestError> {
        let sender = self.begin_request(|link| link.sender.clone(), to, topic)?;
        let answer = async {
            match topic {
                // Boxed, since all other requests would carry the size of its future.
                Topic::Meta => Box::pin(self.request_unary(to, request)).await,
                _ => sender.request(topic.number(), request).await,
            }
        };
        timeout(wait, answer).await.unwrap_or_else(|_| Err(late(to)))
    }

    /// First wait for a page of rows. The pages of all copying groups share a link, which may be narrow.
    pub const BULK_WAIT_MIN: Duration = Duration::from_secs(300);

    /// The wait for a [`Peers::request_bulk`] that must succeed on any link: twice the longest wait for this node that
    /// was too short, and at least `min`. A broken connection ends a request sooner.
    #[must_use]
    pub fn bulk_wait(&self, to: u64, min: Duration) -> Duration {
        let missed = self.link(to, |link| *link.missed_bulk_wait.lock()).unwrap_or_default();
        min.max(missed.saturating_mul(2))
    }

    /// Like [`Peers::request`], on a connection of its own. On a narrow link, calls would wait behind a large answer.
    ///
    /// # Errors
    /// The same.
    pub async fn request_bulk(
        &self,
        to: u64,
        topic: Topic,
        request: Bytes,
        wait: Duration,
    ) -> Result<Bytes, PeerRequestError> {
        let sender = self.begin_request(|link| link.bulk.clone(), to, topic)?;
        let answer = async {
            match (sender.request(topic.number(), request.clone()).await, topic) {
                // Only members get a raw connection. HTTP/2 comes second, since its pings time out behind a large
                // answer.
                (Err(PeerRequestError::NotSent(_)), Topic::Meta) => {
                    Box::pin(self.request_unary(to, request)).await
                }
                (answer, _) => answer,
            }
        };
        timeout(wait, answer).await.unwrap_or_else(|_| {
            self.link(to, |link| {
                let mut missed = link.missed_bulk_wait.lock();
                *missed = wait.max(*missed);
            })
            .ok();
            Err(late(to))
        })
    }

    fn begin_request(
        &self,
        sender: fn(&Link) -> RequestSender,
        to: u64,
        topic: Topic,
    ) -> Result<RequestSender, PeerRequestError> {
        let sender = self.link(to, sender)?;
        if !self.is_reachable(to) {
            return Err(PeerRequestError::NotSent(format!("node {to} cannot be reached")));
        }
        metrics::count_peer_request(topic);
        Ok(sender)
    }

    /// Sends a request to the metadata Raft group on a node, which may not know this one.
    async fn request_unary(&self, to: u64, body: Bytes) -> Result<Bytes, PeerRequestError> {
        let mut meta_client = self.link(to, |link| link.meta.client())?;
        let envelope = Envelope { topic: Topic::Meta.number(), body };
        match meta_client.ask(self.head(envelope)).await {
            Ok(answer) => Ok(answer.into_inner().body),
            Err(status) if status.code() == Code::FailedPrecondition => {
                Err(PeerRequestError::NotSent(status.message().to_owned()))
            }
            Err(status) => Err(PeerRequestError::Unknown(format!(
                "node {to} did not respond: {}",
                cause(&status)
            ))),
        }
    }
}

/// The innermost cause of a transport error, whose own message is vague.
fn cause(status: &tonic::Status) -> String {
    let mut text = status.message().to_owned();
    let mut source = std::error::Error::source(status);
    while let Some(error) = source {
        text = error.to_string();
        source = error.source();
    }
    text
}
