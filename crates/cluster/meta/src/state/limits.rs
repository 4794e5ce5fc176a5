//! Limits of single namespaces. The configuration applies to namespaces without their own limit.

use std::{collections::BTreeMap, sync::Arc};

use everspan_storage::Batch;
use everspan_types::{
    Error, LimitKind, Limits, NamespaceId, Result, encode, size_limits::SizeOverrides,
};

use super::{Meta, Snapshot, VERSION};

/// First byte of the database keys under which namespaces' own limits are stored.
pub(crate) const LIMITS: u8 = b'i';

/// A namespace's own limits; 0 means unlimited.
pub type LimitOverrides = BTreeMap<LimitKind, u64>;

/// Changes of a namespace's limits. `None` resets a limit to the configured default.
pub type LimitChanges = Vec<(LimitKind, Option<u64>)>;

fn row(namespace: NamespaceId) -> Vec<u8> {
    [&[LIMITS], &namespace.0.as_bytes()[..]].concat()
}

impl Snapshot {
    /// The limit that applies to a namespace. None if unlimited. `defaults` comes from the configuration.
    #[must_use]
    pub fn limit(&self, namespace: NamespaceId, kind: LimitKind, defaults: &Limits) -> Option<u64> {
        let own = self.limits.get(&namespace).and_then(|own| own.get(&kind)).copied();
        Some(own.unwrap_or_else(|| defaults.of_namespaces(kind))).filter(|limit| *limit > 0)
    }

    /// A namespace's own limits on payloads and histories.
    #[must_use]
    pub fn size_overrides(&self, namespace: NamespaceId) -> SizeOverrides {
        let Some(own) = self.limits.get(&namespace) else { return SizeOverrides::default() };
        SizeOverrides {
            payload_bytes: own.get(&LimitKind::PayloadBytes).copied(),
            history_bytes: own.get(&LimitKind::HistoryBytes).copied(),
            history_events: own.get(&LimitKind::HistoryEvents).copied(),
        }
    }
}

impl Meta {
    pub(crate) fn load_limits(&mut self, (namespace, own): (NamespaceId, LimitOverrides)) {
        self.snapshot.limits.insert(namespace, Arc::new(own));
    }

    /// Changes the limits of a namespace.
    ///
    /// # Errors
    /// `NOT_FOUND` if the namespace does not exist.
    pub fn set_limits(&mut self, namespace: NamespaceId, changes: &LimitChanges) -> Result<Batch> {
        if !self.snapshot.mode_of(namespace).rules().exists {
            return Err(Error::NamespaceNotFound(namespace.to_string()));
        }
        let before = self.snapshot.limits.get(&namespace);
        let mut own = before.map(|own| (**own).clone()).unwrap_or_default();
        for (kind, limit) in changes {
            match limit {
                Some(limit) => own.insert(*kind, *limit),
                None => own.remove(kind),
            };
        }
        let mut batch = Batch::default();
        if own.is_empty() {
            self.forget_limits(namespace, &mut batch);
        } else if before.is_none_or(|before| **before != own) {
            batch.put(row(namespace), encode(VERSION, &(namespace, &own)));
            self.load_limits((namespace, own));
        }
        Ok(batch)
    }

    /// Removes the limits of a namespace.
    pub(crate) fn forget_limits(&mut self, namespace: NamespaceId, batch: &mut Batch) {
        if self.snapshot.limits.remove(&namespace).is_some() {
            batch.delete(row(namespace));
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use everspan_types::Time;
    use uuid::Uuid;

    use super::*;

    const T0: Time = Time::from_millis(1_700_000_000_000);

    #[test]
    fn unset_namespace_limits_fall_back_to_the_configuration() {
        let mut meta = Meta::default();
        let id = NamespaceId(Uuid::from_u128(1));
        let set = |kind, limit| vec![(kind, limit)];
        assert!(
            meta.set_limits(id, &set(LimitKind::Starts, Some(5))).is_err(),
            "no such namespace"
        );
        meta.ensure(id, "n").unwrap();
        let defaults = Limits { starts_per_second_max: 7, ..Limits::default() };
        let limit = |meta: &Meta, kind| meta.snapshot().limit(id, kind, &defaults);
        assert_eq!(limit(&meta, LimitKind::Starts), Some(7));
        assert_eq!(limit(&meta, LimitKind::StoredBytes), None);
        let mut ops = meta.set_limits(id, &set(LimitKind::Starts, Some(5))).unwrap().ops;
        ops.extend(meta.set_limits(id, &set(LimitKind::Requests, Some(0))).unwrap().ops);
        assert!(meta.set_limits(id, &set(LimitKind::Starts, Some(5))).unwrap().is_empty());
        assert_eq!(limit(&meta, LimitKind::Starts), Some(5));
        assert_eq!(limit(&meta, LimitKind::Requests), None, "more than the default: any number");
        let rows: BTreeMap<_, _> = ops.into_iter().collect();
        let rows: Vec<_> = rows.into_iter().filter_map(|(k, v)| Some((k, v?))).collect();
        assert_eq!(Meta::load(&rows).unwrap().snapshot().limits, meta.snapshot().limits);
        let cleared = LimitKind::ALL.map(|kind| (kind, None)).to_vec();
        assert_eq!(meta.set_limits(id, &cleared).unwrap().ops, [(row(id).into(), None)]);
        assert_eq!(limit(&meta, LimitKind::Starts), Some(7));
    }

    #[test]
    fn purging_a_namespace_removes_its_limits() {
        let mut meta = Meta::default();
        let id = NamespaceId(Uuid::from_u128(1));
        meta.ensure(id, "n").unwrap();
        meta.set_limits(id, &vec![(LimitKind::Starts, Some(5))]).unwrap();
        meta.delete(id, T0).unwrap();
        assert!(meta.set_limits(id, &vec![(LimitKind::Starts, None)]).is_err());
        meta.purge(id, T0).unwrap();
        assert!(meta.snapshot().limits.is_empty());
    }
}
