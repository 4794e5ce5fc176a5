//! Sends a question on the connection of its topic.

use std::time::Duration;

use bytes::Bytes;
use tonic::Code;

use super::{Link, Peers, cause};
use crate::{
    messages::{Envelope, Topic},
    metrics,
    questions::{PeerRequestError, QuestionSender},
};

impl Peers {
    /// Sends a question to another node, and waits up to `wait` for the answer.
    ///
    /// # Errors
    /// If there is no answer: see [`PeerRequestError`].
    pub fn request(
        &self,
        to: u64,
        topic: Topic,
        question: Bytes,
        wait: Duration,
    ) -> impl Future<Output = Result<Bytes, PeerRequestError>> {
        self.request_on(|link| link.sender.clone(), to, topic, question, wait)
    }

    /// Longest wait for a page of rows. The pages of all copying groups share a link, which may be narrow.
    pub const BULK_WAIT_MAX: Duration = Duration::from_secs(300);

    /// Like [`Peers::request`], on a connection of its own. On a narrow link, calls would wait behind a large answer.
    ///
    /// # Errors
    /// The same.
    pub fn request_bulk(
        &self,
        to: u64,
        topic: Topic,
        question: Bytes,
        wait: Duration,
    ) -> impl Future<Output = Result<Bytes, PeerRequestError>> {
        self.request_on(|link| link.bulk.clone(), to, topic, question, wait)
    }

    async fn request_on(
        &self,
        sender: fn(&Link) -> QuestionSender,
        to: u64,
        topic: Topic,
        question: Bytes,
        wait: Duration,
    ) -> Result<Bytes, PeerRequestError> {
        let sender = self.link(to, sender)?;
        if !self.is_reachable(to) {
            return Err(PeerRequestError::NotSent(format!("node {to} cannot be reached")));
        }
        metrics::count_question(topic);
        let answer = async {
            match topic {
                // Boxed, since all other questions would carry the size of its future.
                Topic::Meta => Box::pin(self.request_unary(to, question)).await,
                _ => sender.request(topic.number(), question).await,
            }
        };
        let late = || Err(PeerRequestError::Unknown(format!("node {to} did not answer in time")));
        tokio::time::timeout(wait, answer).await.unwrap_or_else(|_| late())
    }

    /// Sends a request to the meta group on a node, which may not know this one.
    async fn request_unary(&self, to: u64, body: Bytes) -> Result<Bytes, PeerRequestError> {
        let mut meta_client = self.link(to, |link| link.meta.client())?;
        let envelope = Envelope { topic: Topic::Meta.number(), body };
        match meta_client.ask(self.head(envelope)).await {
            Ok(answer) => Ok(answer.into_inner().body),
            Err(status) if status.code() == Code::FailedPrecondition => {
                Err(PeerRequestError::NotSent(status.message().to_owned()))
            }
            Err(status) => Err(PeerRequestError::Unknown(format!(
                "node {to} did not answer: {}",
                cause(&status)
            ))),
        }
    }
}
