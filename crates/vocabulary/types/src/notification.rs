//! Subscriptions to the events of a namespace, and the messages about their queues in the shards. All of it is stored
//! or sent between nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use serde::{Deserialize, Serialize};
use uuid::{Builder, Uuid, Version};

use crate::{NamespaceId, RunId, Time, failure::FailureRecord};

/// How many requests the journal of a subscription keeps.
pub const DELIVERIES_KEPT: usize = 20;

/// What a subscription can ask for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum NotifyOn {
    Failed,
    TimedOut,
    Stuck,
    Completed,
}

impl NotifyOn {
    /// All kinds.
    pub const ALL: [Self; 4] = [Self::Failed, Self::TimedOut, Self::Stuck, Self::Completed];

    /// Its name in commands and in the admin service.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Failed => "failed",
            Self::TimedOut => "timed-out",
            Self::Stuck => "stuck",
            Self::Completed => "completed",
        }
    }
}

/// What a receiver gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NotificationFormat {
    /// A request for each event.
    Webhook,
    /// One text for many events.
    Slack,
}

impl NotificationFormat {
    /// Its name in commands and in the admin service.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Webhook => "webhook",
            Self::Slack => "slack",
        }
    }
}

/// What no reader and no log may see. The path of a Slack URL is its password.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceiverCredentials {
    pub url: String,
    pub signing_key: [u8; 32],
}

impl fmt::Debug for ReceiverCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ReceiverCredentials")
    }
}

/// A receiver, and the events that it gets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscription {
    /// Random, and never taken from a caller.
    pub id: Uuid,
    pub namespace: NamespaceId,
    /// Unique within the namespace.
    pub name: String,
    /// Scheme, host and port of the receiver.
    pub origin: String,
    pub credentials: ReceiverCredentials,
    pub format: NotificationFormat,
    pub events: BTreeSet<NotifyOn>,
    pub filter: String,
    /// The type names of the filter's search attributes, so that it outlasts their removal.
    pub attribute_types: BTreeMap<String, String>,
    /// The cluster that created it or took it over.
    pub cluster_id: Uuid,
    pub created: Time,
    pub creator: String,
}

/// An event for one subscription.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notification {
    pub id: Uuid,
    pub time: Time,
    pub subject: NotificationSubject,
}

impl Notification {
    /// The event for a closed run. A run that closes again after a failover to a standby gets the same ID.
    ///
    /// The ID's UUID version stores `will_retry`, because nodes of protocol 14 cannot read an additional field.
    #[must_use]
    pub fn of_close(subscription: Uuid, time: Time, run: WorkflowClose, will_retry: bool) -> Self {
        let name = [&run.run_id.0.as_bytes()[..], run.kind.name().as_bytes()].concat();
        let mut id = Uuid::new_v5(&subscription, &name);
        if will_retry {
            id = Builder::from_bytes(id.into_bytes()).with_version(Version::Custom).into_uuid();
        }
        Self { id, time, subject: NotificationSubject::Closed(run) }
    }

    /// True if the workflow's retry policy starts another run after this one.
    #[must_use]
    pub fn will_retry(&self) -> bool {
        self.id.get_version() == Some(Version::Custom)
    }
}

/// What has happened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NotificationSubject {
    Closed(WorkflowClose),
    /// A new line of `everspan stuck`.
    Stuck {
        cause: String,
        subject: String,
        message: String,
        count: u64,
        since: Time,
        filter: String,
    },
    Gap(NotificationGap),
    Test,
}

/// A run that has closed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkflowClose {
    pub kind: NotifyOn,
    pub workflow_id: String,
    pub run_id: RunId,
    pub workflow_type: String,
    pub task_queue: String,
    pub start_time: Time,
    /// By the run's clock, as in lists.
    pub close_time: Time,
    pub failure: Option<FailureRecord>,
}

/// Events that were dropped, with the times of the first and the last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotificationGap {
    pub count: u64,
    pub from: Time,
    pub until: Time,
}

/// The position of an event in its queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NotificationPosition {
    pub due: Time,
    pub id: Uuid,
}

/// What becomes of an event that the sender has fetched.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NotificationVerdict {
    Delivered,
    /// It is due again at this time.
    Deferred(Time),
    /// It becomes part of a gap.
    Expired,
}

/// One request to a receiver.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryRecord {
    /// The ID of its first event.
    pub id: Uuid,
    pub time: Time,
    /// The type of its first event.
    pub event_type: String,
    pub events: u64,
    pub duration_ms: u64,
    pub is_accepted: bool,
    /// The HTTP status, or why there is none.
    pub outcome: String,
}

/// What one shard has for a subscription.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotificationBacklog {
    pub waiting: u64,
    /// Dropped events that no gap reports yet.
    pub dropped: u64,
    pub is_due: bool,
}

/// A request to a shard. Each names a subscription by its ID, and is idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NotificationCall {
    /// The subscriptions with waiting events; `with_idle` adds those that only have a journal.
    Report {
        with_idle: bool,
    },
    /// Events that are due.
    Fetch {
        subscription: Uuid,
        after: Option<NotificationPosition>,
        limit: u32,
    },
    Settle(Uuid, Vec<(NotificationPosition, NotificationVerdict)>),
    /// Queues the events of those causes that the journal lacks. With `keep`, the journal first forgets all others.
    Announce {
        subscription: Uuid,
        causes: Vec<(Uuid, Notification)>,
        keep: Option<BTreeSet<Uuid>>,
    },
    /// Adds to the journal.
    Record(Uuid, Vec<DeliveryRecord>),
    /// The journal's requests, oldest first.
    Deliveries(Uuid),
    /// Deletes some of the rows of a subscription that is gone.
    Clear(Uuid),
}

/// The reply to a [`NotificationCall`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NotificationResponse {
    Done,
    Backlogs(BTreeMap<Uuid, NotificationBacklog>),
    Events(Vec<(NotificationPosition, Notification)>),
    Deliveries(Vec<DeliveryRecord>),
}
