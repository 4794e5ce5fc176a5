//! The web UI's requests between nodes, needed because each browser request may reach a different node.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use everspan_openid::{IdentityProvider, ProviderTokens, SignInError};
use everspan_peers::{PeerRequestError, Peers, RawResponse, ResponseError, Topic};
use everspan_types::wire;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::time::Instant;
use uuid::Uuid;

use crate::handover::{HandoverStep, Handovers};

/// Timeout of a sign-in request to another node. That node may have to ask the identity provider twice, for 10 s each.
const ANSWER_MAX: Duration = Duration::from_secs(25);

/// A request from another node's web UI.
#[derive(Serialize, Deserialize)]
enum WebPeerRequest {
    /// Renews a refresh token. The answer is a `Result<ProviderTokens, SignInError>`.
    Renew(String),
    /// Asks for one response, by number, of the cookie-delivering redirect chain with this secret. The answer is an
    /// `Option<HandoverStep>`.
    Step(Uuid, u8),
}

/// This node's sign-in state, and access to that of the other nodes. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct PageNodes {
    peers: Peers,
    provider: Option<IdentityProvider>,
    handovers: Arc<Handovers>,
}

impl PageNodes {
    /// Creates the sign-in state. `provider` must be the same as in [`crate::PageOptions`].
    #[must_use]
    pub fn new(peers: Peers, provider: Option<IdentityProvider>) -> Self {
        Self { peers, provider, handovers: Arc::default() }
    }

    /// Answers another node's request.
    ///
    /// # Errors
    /// If the request is malformed, or this node has no identity provider.
    pub async fn answer(&self, request: Bytes) -> RawResponse {
        Ok(match wire::from_bytes(&request)? {
            WebPeerRequest::Renew(refresh) => {
                let provider = self.provider.as_ref().ok_or(ResponseError::NoIdentityProvider)?;
                wire::to_bytes(&provider.renew(&refresh).await)
            }
            WebPeerRequest::Step(secret, number) => {
                wire::to_bytes(&self.handovers.step(Instant::now(), secret, number))
            }
        })
    }

    /// Renews a session at the one node that owns its refresh token, so that the provider sees the token once.
    pub(crate) async fn renew(
        &self,
        provider: &IdentityProvider,
        refresh: &str,
    ) -> Result<ProviderTokens, SignInError> {
        let (view, hash) = (self.peers.view(), everspan_openid::renewal_hash(refresh));
        let owners = (0..).map_while(|part| view.owner_of_part(hash, part)).take(view.count());
        for node in owners.take_while(|node| *node != self.peers.me()) {
            match self.request(node, &WebPeerRequest::Renew(refresh.to_owned())).await {
                Ok(renewed) => return renewed,
                // Other nodes turn to the same next owner.
                Err(PeerRequestError::NotSent(_)) => {}
                // The token may be used up, and only that node has the new one.
                Err(PeerRequestError::Unknown(reason)) => {
                    return Err(SignInError::Unavailable(reason));
                }
            }
        }
        provider.renew(refresh).await
    }

    /// Stores on this node the responses of a redirect chain that delivers cookies. Returns this node's ID, and the
    /// secret with which a browser fetches them.
    pub(crate) fn keep(&self, steps: Vec<HandoverStep>) -> (u64, Uuid) {
        (self.peers.me(), self.handovers.keep(Instant::now(), steps))
    }

    /// Fetches one response of a cookie-delivering redirect chain from the node that stores it.
    pub(crate) async fn step(&self, node: u64, secret: Uuid, number: u8) -> Option<HandoverStep> {
        if node == self.peers.me() {
            return self.handovers.step(Instant::now(), secret, number);
        }
        self.request(node, &WebPeerRequest::Step(secret, number)).await.ok()?
    }

    async fn request<T: DeserializeOwned>(
        &self,
        node: u64,
        request: &WebPeerRequest,
    ) -> Result<T, PeerRequestError> {
        let answer =
            self.peers.request(node, Topic::WebUi, wire::to_bytes(request), ANSWER_MAX).await?;
        wire::from_bytes(&answer).map_err(|e| PeerRequestError::Unknown(e.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use everspan_types::golden::MessageSamples;

    use super::*;
    use crate::handover::HandoverTarget;

    /// Pins the wire encoding of the web UI's requests between nodes, which all releases must share.
    #[test]
    fn golden_web_ui_peer_request_encoding_is_unchanged() {
        let requests =
            [WebPeerRequest::Renew("r".into()), WebPeerRequest::Step(Uuid::from_u128(1), 2)];
        MessageSamples::default().and(requests).check(env!("CARGO_MANIFEST_DIR"), "page-questions");
    }

    #[test]
    fn golden_web_ui_peer_response_encoding_is_unchanged() {
        let text = || "text".to_owned();
        let tokens =
            ProviderTokens { identity: Some("i".into()), access: Some("a".into()), refresh: None };
        let errors = [
            SignInError::Unavailable(text()),
            SignInError::Settings(text()),
            SignInError::Denied(text()),
            SignInError::Token(text()),
            SignInError::Over(text()),
            SignInError::Busy,
        ];
        let destinations = [
            None,
            Some(HandoverTarget::Repeat(text())),
            Some(HandoverTarget::Page(text())),
            Some(HandoverTarget::Redirect(text())),
            Some(HandoverTarget::NotAllowed { to: "/".into(), reason: text() }),
        ];
        let step = |destination| Some(HandoverStep { cookies: vec![text()], destination });
        MessageSamples::default()
            .and([Ok(tokens)].into_iter().chain(errors.map(Err)))
            .and([None].into_iter().chain(destinations.map(step)))
            .check(env!("CARGO_MANIFEST_DIR"), "page-answers");
    }
}
