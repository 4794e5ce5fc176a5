//! Encodes and decodes requests and responses in the seeds with an upgrade.
//!
//! Other seeds pass the values on directly, which is faster.

use everspan_shard::{transmit_request, transmit_response};
use everspan_types::{Error, Result, wire};

use super::NodeContext;
use crate::{
    message::{NodeReply, PeerMessage, PeerRequest, PeerRequestId, ReplyResult},
    violation::Check,
};

impl NodeContext<'_> {
    /// The message as its receiver decodes it.
    pub(super) fn transmit(&mut self, message: PeerMessage) -> PeerMessage {
        match message {
            _ if self.setup.upgrade.is_none() => message,
            PeerMessage::PeerRequest(id, mut request) => {
                if let Err(error) = self.transmit_request(id, &mut request) {
                    self.record.fail(Check::Compatibility, format!("{request:?}: {error}"));
                }
                PeerMessage::PeerRequest(id, request)
            }
            PeerMessage::Answer(id, response) => {
                PeerMessage::Answer(id, Box::new(self.transmit_response(id, *response)))
            }
            other => other,
        }
    }

    fn transmit_request(&mut self, id: PeerRequestId, request: &mut PeerRequest) -> Result<()> {
        match request {
            PeerRequest::Shard(shard, sent) => {
                let (receiver, received) = transmit_request(*shard, sent)?;
                *shard = receiver;
                self.record.encoded_requests.insert(id, std::mem::replace(sent, received));
            }
            PeerRequest::Broker(sent) => {
                *sent = wire::from_bytes(&wire::to_bytes(sent))
                    .map_err(|e| Error::internal(e.to_string()))?;
            }
            PeerRequest::Meta(_) | PeerRequest::Responses(_) => {}
        }
        Ok(())
    }

    fn transmit_response(&mut self, id: PeerRequestId, response: ReplyResult) -> ReplyResult {
        let Some(request) = self.record.encoded_requests.remove(&id) else {
            return response;
        };
        let sent = match response {
            Ok(NodeReply::Shard(answer)) => Ok(*answer),
            Err(error) => Err(error),
            other => return other,
        };
        let error = sent.as_ref().err().cloned();
        let received = transmit_response(&request, sent);
        if received.as_ref().err() != error.as_ref() {
            self.record.fail(
                Check::Compatibility,
                format!("the response to {request:?} arrives as {received:?}"),
            );
        }
        received.map(|answer| NodeReply::Shard(Box::new(answer)))
    }
}
