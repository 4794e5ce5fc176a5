//! Who owns which part of a namespace. A file prunes only the parts whose owner is exactly its own, or none.
//! It changes another owner's part only by taking it over.
//!
//! A schedule has its mark in its memo, so that the role `write` is enough for it. The other parts have no such place:
//! the namespace's data lists them, in one entry for each owner.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use everspan_proto::common::Payload;
use everspan_types::concurrency::ConcurrencyScope;

use super::limits;

pub(super) const MEMO_KEY: &str = "everspan.owner";
const DATA_PREFIX: &str = "everspan.owner.";

/// A part of a namespace, other than a schedule.
#[derive(Clone, Copy)]
pub(super) enum Part<'p> {
    Retention,
    CompletedRetention,
    Link(&'p str),
    ExpectedDuration(&'p str),
    Attribute(&'p str),
    Quota(&'p str),
    Limit(&'p ConcurrencyScope),
    TaskQueue(&'p str),
    Notification(&'p str),
}

impl Part<'_> {
    /// The name in an owner's list. It is stored, so it must never change.
    pub(super) fn key(self) -> String {
        match self {
            Self::Retention => "retention".into(),
            Self::CompletedRetention => "retention_completed".into(),
            Self::Link(name) => format!("links.{name}"),
            Self::ExpectedDuration(name) => format!("expected_durations.{name}"),
            Self::Attribute(name) => format!("search_attributes.{name}"),
            Self::Quota(name) => format!("limits.{name}"),
            Self::Limit(scope) => {
                format!("concurrency_limits {}", limits::scope_entry(scope).lines().join(", "))
            }
            Self::TaskQueue(name) => format!("task_queues.{name}"),
            Self::Notification(name) => format!("notifications.{name}"),
        }
    }
}

/// The keys of each owner's parts. Several owners may share a part.
#[derive(Clone, Debug, Default)]
pub(super) struct OwnedParts(BTreeMap<String, BTreeSet<String>>);

impl OwnedParts {
    pub(super) fn of(data: &HashMap<String, String>) -> Self {
        let lists = data.iter().filter_map(|(key, list)| {
            Some((key.strip_prefix(DATA_PREFIX)?.to_owned(), serde_json::from_str(list).ok()?))
        });
        Self(lists.collect())
    }

    pub(super) fn list(&self, owner: &str) -> BTreeSet<String> {
        self.0.get(owner).cloned().unwrap_or_default()
    }

    /// The owners other than `owner`, each with its parts.
    pub(super) fn others<'p>(
        &'p self,
        owner: Option<&'p str>,
    ) -> impl Iterator<Item = (&'p String, &'p BTreeSet<String>)> {
        self.0.iter().filter(move |(name, _)| Some(name.as_str()) != owner)
    }

    /// True if the part has this owner and no other, or none if `owner` is None.
    pub(super) fn is_only_of(&self, owner: Option<&str>, part: Part<'_>) -> bool {
        let key = part.key();
        self.0
            .iter()
            .filter(|(_, list)| list.contains(&key))
            .map(|(name, _)| name.as_str())
            .eq(owner)
    }
}

pub(super) fn is_data_key(key: &str) -> bool {
    key.starts_with(DATA_PREFIX)
}

/// The entry of the namespace's data that lists an owner's parts.
pub(super) fn data_entry(owner: &str, parts: &BTreeSet<String>) -> (String, String) {
    (
        format!("{DATA_PREFIX}{owner}"),
        serde_json::Value::from_iter(parts.iter().cloned()).to_string(),
    )
}

/// The owner in a schedule's mark. An encoded mark yields a name that no file can have.
pub(super) fn name_in(mark: &Payload) -> String {
    serde_json::from_slice(&mark.data).unwrap_or_else(|_| "(encoded)".into())
}
