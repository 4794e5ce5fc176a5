//! The encodings of the requests whose form in memory differs from that between nodes.

use std::sync::Arc;

use bytes::Bytes;
use everspan_types::{NamespaceId, Result, ShardId, Time, filter::ListOrder, wire::Tagged};
use everspan_visibility::{Cursor, Query};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

use crate::{
    call::{Call, Request},
    messages::outbox::Delivery,
    replica::request_types::{CountCall, ListCall},
    rows::shard_message::ShardMessage,
};

/// A [`Request`] in its wire format.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SentCall {
    pub(crate) shard: ShardId,
    namespace: NamespaceId,
    workflow_id: String,
    name: String,
    body: Bytes,
    /// Nanoseconds until the caller stops waiting. A duration, since clocks differ between nodes.
    wait: u64,
}

impl SentCall {
    pub(crate) fn new(shard: ShardId, request: &Request, now: Time) -> Self {
        let wait = request.deadline.since(now).as_nanos();
        Self {
            shard,
            namespace: request.namespace,
            workflow_id: request.workflow_id.clone(),
            name: request.call.name().into(),
            body: request.call.to_bytes(),
            wait: u64::try_from(wait).unwrap_or(u64::MAX),
        }
    }

    pub(crate) fn request(self, now: Time) -> Result<Request> {
        let Self { namespace, workflow_id, name, body, wait, .. } = self;
        let call = Call::from_bytes(&name, body)?;
        let deadline = Time::from_nanos(now.as_nanos().saturating_add(wait));
        Ok(Request::new(namespace, workflow_id, call, deadline))
    }
}

/// A [`ListCall`] in its wire format. The sort order is a field, since the query's encoding omits it.
#[derive(Debug, Serialize, Deserialize)]
struct SentList {
    namespace: NamespaceId,
    order: ListOrder,
    query: Query,
    after: Option<Cursor>,
    limit: u64,
}

impl From<&ListCall> for SentList {
    fn from(ListCall { namespace, query, after, limit, part: _ }: &ListCall) -> Self {
        Self {
            namespace: *namespace,
            order: query.order(),
            query: Query::clone(query),
            after: *after,
            limit: *limit as u64,
        }
    }
}

impl From<SentList> for ListCall {
    fn from(SentList { namespace, order, query, after, limit }: SentList) -> Self {
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        Self { namespace, query: Arc::new(query.with_order(order)), after, limit, part: None }
    }
}

/// The part of a [`ListCall`] that may gain fields.
#[derive(Clone, Copy, PartialEq, prost::Message)]
struct ListOptions {
    #[prost(bool, tag = "1")]
    wants_open_sizes: bool,
}

impl Serialize for ListCall {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let options = ListOptions { wants_open_sizes: self.query.wants_open_sizes() };
        (SentList::from(self), Tagged(options)).serialize(to)
    }
}

impl<'de> Deserialize<'de> for ListCall {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let (list, Tagged(options)): (SentList, Tagged<ListOptions>) =
            Deserialize::deserialize(from)?;
        let query = list.query.with_open_sizes(options.wants_open_sizes);
        Ok(SentList { query, ..list }.into())
    }
}

impl Serialize for CountCall {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let Self { namespace, query, part: _ } = self;
        (namespace, query, Tagged(())).serialize(to)
    }
}

impl<'de> Deserialize<'de> for CountCall {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let (namespace, query, Tagged(())) = Deserialize::deserialize(from)?;
        Ok(Self { namespace, query, part: None })
    }
}

impl Serialize for Delivery {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let Self { from, messages } = self;
        let messages: Vec<_> =
            messages.iter().map(|(n, message)| (n, Bytes::from(message.to_bytes()))).collect();
        // The number is unused, and keeps the encoding.
        (from, messages, 0_u64).serialize(to)
    }
}

impl<'de> Deserialize<'de> for Delivery {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        let (from, messages, _): (_, Vec<(u64, Bytes)>, u64) = Deserialize::deserialize(source)?;
        let messages = messages
            .iter()
            .map(|(n, raw)| ShardMessage::from_bytes(raw).map(|message| (*n, message)));
        Ok(Self { from, messages: messages.collect::<Result<_, _>>().map_err(D::Error::custom)? })
    }
}
