//! Lets a shorter retention wait for a day, because Temporal's tools set it without asking, and expect it to spare closed
//! runs. Since [`everspan_types::wire::RETENTION_DELAYS`].

use std::time::Duration;

use everspan_proto::workflowservice::UpdateNamespaceRequest;
use everspan_storage::Batch;
use everspan_types::{
    EnvelopeError, NamespaceId, Result, Time, decode, encode,
    retention::{Retention, SHORTENING_DELAY},
    wire::Tagged,
};

use super::{
    Meta, Snapshot, VERSION,
    archive::{ArchivalRequest, ArchiveChange},
};

/// Prefix of the database keys. The namespace's ID follows.
pub(super) const RETENTION_DELAY: &[u8] = b"zr";

/// The former retention of a namespace, and until when it applies.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct RetentionDelay {
    #[prost(uint64, tag = "1")]
    until_nanos: u64,
    #[prost(uint64, tag = "2")]
    closed_seconds: u64,
    #[prost(uint64, optional, tag = "3")]
    completed_seconds: Option<u64>,
}

/// The circumstances of an UpdateNamespace request.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct UpdateOptions {
    /// The arrival of the request, as [`Time::as_nanos`].
    #[prost(uint64, tag = "1")]
    pub now_nanos: u64,
    /// True if the user has agreed to delete the expired runs now.
    #[prost(bool, tag = "2")]
    pub is_confirmed: bool,
}

fn row(namespace: NamespaceId) -> Vec<u8> {
    [RETENTION_DELAY, namespace.0.as_bytes()].concat()
}

impl Snapshot {
    /// The longer retention that a namespace's closed runs still have, and until when. None if they have the
    /// namespace's own.
    #[must_use]
    pub fn delayed_retention(&self, id: NamespaceId, now: Time) -> Option<(Retention, Time)> {
        let delay = self.retention_delays.get(&id)?;
        let until = Time::from_nanos(delay.until_nanos);
        let former = Retention {
            closed: Duration::from_secs(delay.closed_seconds),
            completed: delay.completed_seconds.map(Duration::from_secs),
        };
        let own = self.by_id.get(&id)?.retention_by_outcome();
        (now < until && own.is_shorter_than(former)).then(|| (own.longest(former), until))
    }

    /// The namespaces whose closed runs still have a longer retention, each with the end of that.
    pub fn retention_delays(&self, now: Time) -> impl Iterator<Item = (NamespaceId, Time)> {
        let ids = self.retention_delays.keys();
        ids.filter_map(move |id| Some((*id, self.delayed_retention(*id, now)?.1)))
    }
}

impl Meta {
    pub(super) fn load_retention_delay(&mut self, value: &[u8]) -> Result<(), EnvelopeError> {
        let (id, Tagged(delay)) = decode(VERSION, value)?;
        self.snapshot.retention_delays.insert(id, delay);
        Ok(())
    }

    /// Changes a namespace, and its archive if there is an `archival`. A shorter retention reaches closed runs after
    /// [`SHORTENING_DELAY`]. A confirmed update ends any such delay.
    ///
    /// # Errors
    /// Those of [`Meta::update`] and [`Meta::change_archive`].
    pub fn update_namespace(
        &mut self,
        request: Box<UpdateNamespaceRequest>,
        archival: Option<ArchivalRequest>,
        options: UpdateOptions,
    ) -> Result<Batch> {
        let now = Time::from_nanos(options.now_nanos);
        let old = self.snapshot.namespace(&request.namespace)?;
        let (id, before) = (old.id, old.retention_by_outcome());
        let in_force = self.snapshot.delayed_retention(id, now).map_or(before, |(kept, _)| kept);
        let mut batch = match archival {
            Some(archival) => self.change_archive(id, &ArchiveChange::Update(request, archival))?,
            None => self.update(&request)?,
        };
        let after = self.snapshot.namespace(&old.name)?.retention_by_outcome();
        if options.is_confirmed {
            self.forget_retention_delay(id, &mut batch);
        } else if after.is_shorter_than(before) {
            let delay = RetentionDelay {
                until_nanos: (now + SHORTENING_DELAY).as_nanos(),
                closed_seconds: in_force.closed.as_secs(),
                completed_seconds: in_force.completed.map(|kept| kept.as_secs()),
            };
            batch.put(row(id), encode(VERSION, &(id, Tagged(delay))));
            self.snapshot.retention_delays.insert(id, delay);
        }
        Ok(batch)
    }

    pub(super) fn forget_retention_delay(&mut self, id: NamespaceId, batch: &mut Batch) {
        if self.snapshot.retention_delays.remove(&id).is_some() {
            batch.delete(row(id));
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use everspan_proto::namespace::NamespaceConfig;
    use uuid::Uuid;

    use super::*;

    const ID: NamespaceId = NamespaceId(Uuid::from_u128(1));
    const HOUR: u64 = 3_600;

    fn at(hour: u64) -> Time {
        Time::from_millis(hour * HOUR * 1_000)
    }

    /// A namespace with a retention of 24 hours, after updates of the form (hour, retention in hours, confirmed).
    fn after(updates: &[(u64, u64, bool)]) -> Snapshot {
        let mut meta = Meta::default();
        meta.ensure(ID, "shop").unwrap();
        for &(hour, hours, is_confirmed) in updates {
            let ttl = Duration::from_secs(hours * HOUR).try_into().ok();
            let config =
                NamespaceConfig { workflow_execution_retention_ttl: ttl, ..Default::default() };
            let request = UpdateNamespaceRequest {
                namespace: "shop".into(),
                config: Some(config),
                ..Default::default()
            };
            let options = UpdateOptions { now_nanos: at(hour).as_nanos(), is_confirmed };
            meta.update_namespace(request.into(), None, options).unwrap();
        }
        meta.snapshot
    }

    fn hours_kept(snapshot: &Snapshot, hour: u64) -> u64 {
        let delayed = snapshot.delayed_retention(ID, at(hour)).map(|(kept, _)| kept);
        delayed.or(snapshot.kept_for(ID)).unwrap().closed.as_secs() / HOUR
    }

    #[test]
    fn unconfirmed_shorter_retention_applies_after_a_day_although_it_is_repeated() {
        let snapshot = after(&[(100, 1, false), (110, 1, false)]);
        assert_eq!([101, 123, 124].map(|hour| hours_kept(&snapshot, hour)), [24, 24, 1]);
    }

    #[test]
    fn second_unconfirmed_shortening_keeps_the_longest_retention_for_another_day() {
        let snapshot = after(&[(100, 12, false), (110, 1, false)]);
        assert_eq!([111, 133, 134].map(|hour| hours_kept(&snapshot, hour)), [24, 24, 1]);
    }

    #[test]
    fn confirmed_or_longer_retention_applies_at_once() {
        assert_eq!(hours_kept(&after(&[(100, 1, true)]), 100), 1);
        assert_eq!(hours_kept(&after(&[(100, 1, false), (101, 1, true)]), 101), 1);
        let raised = after(&[(100, 1, false), (101, 48, false)]);
        assert_eq!((hours_kept(&raised, 101), raised.retention_delays(at(101)).count()), (48, 0));
    }
}
