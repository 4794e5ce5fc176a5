//! The filters of subscriptions.

use everspan_meta::Snapshot;
use everspan_proto::enums::WorkflowExecutionStatus as Status;
use everspan_types::{
    Result,
    notification::{NotificationFormat, NotifyOn, Subscription},
};
use everspan_visibility::{AttributeType, Query, Record};
use uuid::Uuid;

/// Parses a filter with the search attributes of a subscription.
pub(crate) fn parse(subscription: &Subscription, text: &str) -> Result<Query> {
    let custom = |name: &str| AttributeType::from_name(subscription.attribute_types.get(name)?);
    Query::parse_at(text, &custom, subscription.created)
}

/// The status of the runs that an event is about.
pub(crate) fn status_of(kind: NotifyOn) -> Status {
    match kind {
        NotifyOn::Failed => Status::Failed,
        NotifyOn::TimedOut => Status::TimedOut,
        NotifyOn::Completed => Status::Completed,
        NotifyOn::Stuck => Status::Running,
    }
}

/// A filter for those runs of `wider` that a subscription is about.
pub(crate) fn narrow_to_subscription(subscription: &Subscription, wider: &str) -> String {
    match subscription.filter.as_str() {
        "" => wider.to_owned(),
        own => format!("({wider}) AND ({own})"),
    }
}

/// The subscriptions that want the close of a run. Chats get only final outcomes.
#[must_use]
pub fn matching_subscriptions(
    snapshot: &Snapshot,
    kind: NotifyOn,
    will_retry: bool,
    record: &Record,
) -> Vec<Uuid> {
    if snapshot.subscriptions.is_empty() {
        return Vec::new();
    }
    snapshot
        .subscriptions_of(record.namespace)
        .filter(|one| one.events.contains(&kind))
        .filter(|one| !will_retry || one.format == NotificationFormat::Webhook)
        .filter(|one| parse(one, &one.filter).is_ok_and(|query| query.matches(record)))
        .map(|one| one.id)
        .collect()
}
