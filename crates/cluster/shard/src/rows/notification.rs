//! The rows of subscriptions:
//!
//! | key | value |
//! |---|---|
//! | `Nh`, subscription | [`QueueHead`]; only while events wait |
//! | `Ne`, subscription, due time, event | `Notification` |
//! | `Nj`, subscription | [`SubscriptionJournal`]; only in one shard |

use std::collections::BTreeSet;

use everspan_types::{
    Error, Result, Time, decode, encode,
    notification::{DeliveryRecord, NotificationGap, NotificationPosition},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use uuid::Uuid;

const VERSION: u8 = 1;
pub(crate) const HEADS: &[u8] = b"Nh";
pub(crate) const EVENTS: &[u8] = b"Ne";
pub(crate) const JOURNALS: &[u8] = b"Nj";

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct QueueHead {
    pub(crate) waiting: u64,
    /// The notifications that this queue has dropped so far. They are reported as one gap event once the receiver
    /// accepts an event, or the queue is empty.
    pub(crate) gap: Option<NotificationGap>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct SubscriptionJournal {
    pub(crate) deliveries: Vec<DeliveryRecord>,
    /// The IDs of the causes of stuck executions that the subscriber was already notified of.
    pub(crate) causes: BTreeSet<Uuid>,
}

pub(crate) fn key(prefix: &[u8], subscription: Uuid) -> Vec<u8> {
    [prefix, subscription.as_bytes()].concat()
}

pub(crate) fn parse_subscription(key: &[u8]) -> Option<Uuid> {
    Uuid::from_slice(key.get(2..18)?).ok()
}

pub(crate) fn event_key(subscription: Uuid, at: NotificationPosition) -> Vec<u8> {
    [EVENTS, subscription.as_bytes(), &at.due.as_nanos().to_be_bytes(), at.id.as_bytes()].concat()
}

/// The key that ends the range of a subscription's notifications that are due at `now`.
pub(crate) fn end_of_due(subscription: Uuid, now: Time) -> Vec<u8> {
    event_key(subscription, NotificationPosition { due: now, id: Uuid::max() })
}

pub(crate) fn parse_position(key: &[u8]) -> Option<NotificationPosition> {
    let (due, id) = key.get(18..)?.split_first_chunk()?;
    let due = Time::from_nanos(u64::from_be_bytes(*due));
    Some(NotificationPosition { due, id: Uuid::from_slice(id).ok()? })
}

pub(crate) fn to_bytes(value: &impl Serialize) -> Vec<u8> {
    encode(VERSION, value)
}

pub(crate) fn from_bytes<T: DeserializeOwned>(raw: &[u8]) -> Result<T> {
    decode(VERSION, raw).map_err(|e| Error::internal(format!("a record of notifications: {e}")))
}
