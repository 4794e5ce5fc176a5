//! Selects the part of the cluster metadata that goes into backups, and restores it in another cluster. Backups have
//! neither the cluster's ID nor anything about nodes.

use std::collections::{BTreeMap, btree_map::Entry};

use bytes::Bytes;
use everspan_storage::Batch;
use everspan_types::{Error, Result, ShardId, encode};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    Meta, Snapshot, VERSION,
    batch::{ORDER, PROGRESS},
    namespace_row,
    role::ClusterRole,
    sizing::SIZING,
};

/// First bytes of the database keys of the metadata records that stay out of backups. See [`Meta::load`].
const OWN: &[u8] = b"acdfgjmpekrsw";

/// The backup that a cluster was restored from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    pub backup: Uuid,
    /// True once the data of all shards is restored.
    pub is_done: bool,
}

/// Combines two reads of the metadata into the records for a backup. `older` was read before the backup's restore point
/// was fixed in the shards, and `newer` afterwards. The progress of batch operations comes from `older`: the backup
/// lacks their later work, so they repeat it after a restore.
#[must_use]
pub fn rows_as_of_a_cut(
    older: Vec<(Bytes, Bytes)>,
    newer: Vec<(Bytes, Bytes)>,
) -> Vec<(Bytes, Bytes)> {
    let is_progress = |(key, _): &(Bytes, Bytes)| job_of_progress(key).is_some();
    let mut rows: BTreeMap<Bytes, Bytes> = newer.into_iter().filter(|r| !is_progress(r)).collect();
    super::concurrency::recount_newer(&older, &mut rows);
    for (key, value) in older.into_iter().filter(is_progress) {
        // The job may have been removed since.
        let order = [&[ORDER], job_of_progress(&key).unwrap_or_default()].concat();
        if rows.contains_key(order.as_slice()) {
            rows.insert(key, value);
        }
    }
    rows.into_iter().collect()
}

/// Extracts the batch operation's name from the key of a database record with its progress. `None` for other records.
fn job_of_progress(key: &[u8]) -> Option<&[u8]> {
    key.strip_prefix(&[PROGRESS])
        .or_else(|| key.strip_prefix(super::batch_failures::FAILURES))
        .or_else(|| key.strip_prefix(super::batch_updates::UPDATES))
        .or_else(|| super::batch_seen::job_in(key))
}

/// True if backups include the metadata record with this key.
pub(crate) fn is_backed_up(key: &[u8]) -> bool {
    key.first().is_some_and(|kind| !OWN.contains(kind)) && key != super::claim::CLAIMS
}

/// Loads the metadata from a backup's records. Fails if any of them is a record that backups exclude.
pub(super) fn load_backed_up(rows: &[(Bytes, Bytes)]) -> Result<Meta> {
    let bad = |what: String| Error::invalid(format!("records of a backup: {what}"));
    if !rows.iter().all(|(key, _)| is_backed_up(key)) {
        return Err(bad("a record describes nodes of another cluster".into()));
    }
    Meta::load(rows).map_err(|e| bad(e.to_string()))
}

impl Snapshot {
    /// True if a backup's metadata contains one of this cluster's namespace IDs. That shows that one cluster descends
    /// from the other.
    #[must_use]
    pub fn shares_a_namespace(&self, rows: &Batch) -> bool {
        let keys: std::collections::BTreeSet<&[u8]> =
            rows.ops.iter().map(|(key, _)| &key[..]).collect();
        self.by_id.keys().any(|id| keys.contains(&namespace_row(*id)[..]))
    }

    /// Replaces the fields that backups exclude, such as the cluster's ID and its nodes, with those of `own`.
    pub(super) fn with_own_rows_of(self, own: Snapshot) -> Snapshot {
        Snapshot {
            protocol: own.protocol,
            cluster_id: own.cluster_id,
            nodes: own.nodes,
            incarnations: own.incarnations,
            desired_nodes: own.desired_nodes,
            authentication: own.authentication,
            added: own.added,
            copysets: own.copysets,
            lost: own.lost,
            role: own.role,
            role_number: own.role_number,
            following: own.following,
            claims: own.claims,
            cuts: own.cuts,
            members: own.members,
            placements: own.placements,
            restore: own.restore,
            sizing: own.sizing,
            renewed: own.renewed,
            ..self
        }
    }
}

impl Meta {
    /// Records added shards with their initial nodes. Skips shards that are already recorded.
    pub(super) fn put_added(&mut self, added: BTreeMap<ShardId, Vec<u64>>, batch: &mut Batch) {
        for (shard, nodes) in added {
            if let Entry::Vacant(new) = self.snapshot.added.entry(shard) {
                let key = [&b"e"[..], &shard.0.to_be_bytes()].concat();
                batch.put(key, encode(VERSION, new.insert(nodes)));
            }
        }
    }

    /// Records a new cut, the consistent point across all shards at which a backup is taken. The log index of this
    /// change is the cut's number.
    pub fn cut(&mut self) -> Batch {
        self.snapshot.cuts += 1;
        let mut batch = Batch::default();
        batch.put(&b"k"[..], encode(VERSION, &self.snapshot.cuts));
        batch
    }

    fn put_restore(&mut self, restore: Restore, batch: &mut Batch) {
        self.snapshot.restore = Some(restore);
        self.adapt_claim(batch);
        batch.put(&b"r"[..], encode(VERSION, &restore));
    }

    /// Starts to restore the shards from a backup. `added` lists the shards that the backed-up cluster added after its
    /// creation, and the nodes where they start here.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if this cluster was changed before, or is restored from another backup.
    pub fn begin_restore(
        &mut self,
        backup: Uuid,
        added: BTreeMap<ShardId, Vec<u64>>,
    ) -> Result<Batch> {
        let refuse = |what: String| Err(Error::FailedPrecondition(what));
        if self.snapshot.role != ClusterRole::Frozen
            && let Some(reason) = self.snapshot.role.reason()
        {
            return refuse(reason);
        }
        match self.snapshot.restore {
            Some(restore) if restore.backup == backup => return Ok(Batch::default()),
            Some(Restore { backup: other, is_done }) => {
                let was = if is_done { "has been" } else { "is being" };
                return refuse(format!("backup {other} {was} restored here already"));
            }
            None => {}
        }
        let Snapshot { slots, added: others, queue_configs, batches, endpoints, .. } =
            &self.snapshot;
        let has_settings = !queue_configs.is_empty()
            || !batches.is_empty()
            || !endpoints.is_empty()
            || !self.snapshot.subscriptions.is_empty();
        if slots.is_some() || !others.is_empty() || has_settings {
            return refuse(
                "this cluster has been used: a backup can be restored into a new cluster only"
                    .into(),
            );
        }
        let mut batch = Batch::default();
        self.put_added(added, &mut batch);
        self.put_restore(Restore { backup, is_done: false }, &mut batch);
        Ok(batch)
    }

    /// Ends a restore, after the shards have their data. `rows` are the backup's metadata rows, in key order. They
    /// replace this cluster's namespaces and other records with the same names.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if no restore was started, `INVALID_ARGUMENT` if the rows are invalid.
    pub fn end_restore(&mut self, backup: Uuid, rows: &[(Bytes, Bytes)]) -> Result<Batch> {
        let begun = self.snapshot.restore.filter(|restore| restore.backup == backup);
        let Some(Restore { is_done, .. }) = begun else {
            let what = format!("backup {backup} is not being restored here");
            return Err(Error::FailedPrecondition(what));
        };
        let mut batch = Batch::default();
        if is_done {
            return Ok(batch);
        }
        let mut new = load_backed_up(rows)?.snapshot;
        let mut own = std::mem::take(&mut self.snapshot);
        self.snapshot.limits = std::mem::take(&mut own.limits);
        self.snapshot.concurrency = std::mem::take(&mut own.concurrency);
        let mut replaced = BTreeMap::new();
        for (id, namespace) in &own.by_id {
            if let Some(other) = new.by_name.get(&namespace.name) {
                replaced.insert(*id, other.id);
                batch.delete(namespace_row(*id));
                self.forget_limits(*id, &mut batch);
                self.forget_concurrency(*id, &mut batch);
            } else {
                new.by_name.insert(namespace.name.clone(), namespace.clone());
                new.by_id.insert(*id, namespace.clone());
            }
        }
        // If both clusters have limits for a namespace, the backup's limits apply.
        let limits = std::mem::take(&mut self.snapshot.limits);
        for (id, limits) in &limits {
            if !new.limits.contains_key(id) {
                new.limits.insert(*id, limits.clone());
            }
        }
        for (id, limits) in &self.snapshot.concurrency {
            new.concurrency.insert(*id, limits.clone());
        }
        // Keep this cluster's keys, because the operator who restores may use one.
        for (id, key) in &own.api_keys {
            new.api_keys.insert(id.clone(), key.clone());
        }
        new.move_api_keys(&replaced, &mut batch);
        // The cluster has other shards now, and measures them again.
        if own.sizing.take().is_some() {
            batch.delete(vec![SIZING]);
        }
        self.snapshot = new.with_own_rows_of(own);
        for (key, value) in rows {
            batch.put(key.clone(), value.clone());
        }
        self.put_restore(Restore { backup, is_done: true }, &mut batch);
        Ok(batch)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use everspan_types::{LimitKind, NamespaceId, SlotMove, Slots};

    use super::*;
    use crate::state::api_keys;

    #[test]
    fn backup_takes_batch_progress_from_before_the_restore_point() {
        let rows = |rows: &[(&'static str, &'static str)]| -> Vec<(Bytes, Bytes)> {
            rows.iter().map(|(key, value)| (Bytes::from(*key), Bytes::from(*value))).collect()
        };
        let older = rows(&[("na", "old"), ("oa", "a"), ("ob", "b"), ("ta", "5"), ("tb", "7")]);
        let newer = rows(&[("na", "new"), ("oa", "a"), ("oc", "c"), ("ta", "6"), ("tc", "1")]);
        let expected = rows(&[("na", "new"), ("oa", "a"), ("oc", "c"), ("ta", "5")]);
        assert_eq!(rows_as_of_a_cut(older, newer), expected);
    }

    #[test]
    fn restore_imports_all_metadata_except_nodes_and_cluster_id() {
        let id = |n| NamespaceId(Uuid::from_u128(n));
        let mut old = Meta::default();
        let mut ops = old.found(Uuid::from_u128(1)).ops;
        ops.extend(old.join(7, Uuid::from_u128(2), "old:1", None).unwrap().ops);
        ops.extend(old.ensure(id(3), "default").unwrap().ops);
        ops.extend(old.ensure(id(4), "billing").unwrap().ops);
        let slots = Slots { start: 8_192, end: 16_384 };
        let order = SlotMove { slots, from: ShardId(1), to: ShardId(2) };
        ops.extend(old.move_slots(1, order, &[7]).unwrap().ops);
        ops.extend(old.slots_moved(1, order).unwrap().ops);
        let limit = |limit| vec![(LimitKind::Starts, Some(limit))];
        ops.extend(old.set_limits(id(4), &limit(5)).unwrap().ops);
        let rows: BTreeMap<Bytes, Option<Bytes>> = ops.into_iter().collect();
        let rows: Vec<_> = rows.into_iter().filter_map(|(k, v)| Some((k, v?))).collect();
        let kept: Vec<_> = rows.iter().filter(|(key, _)| is_backed_up(key)).cloned().collect();

        let mut new = Meta::default();
        new.found(Uuid::from_u128(5));
        new.ensure(id(6), "default").unwrap();
        new.ensure(id(9), "new").unwrap();
        new.set_limits(id(6), &limit(6)).unwrap();
        new.set_limits(id(9), &limit(9)).unwrap();
        let key = |name: &str, namespace| api_keys::tests::key(name, namespace);
        new.create_api_key(key("everywhere", None)).unwrap();
        new.create_api_key(key("by name", Some(id(6)))).unwrap();
        let (backup, added) = (Uuid::from_u128(8), BTreeMap::from([(ShardId(2), vec![1, 2])]));
        assert!(new.end_restore(backup, &kept).is_err(), "it was not begun");
        new.begin_restore(backup, added.clone()).unwrap();
        assert!(new.begin_restore(Uuid::from_u128(9), BTreeMap::new()).is_err());
        assert!(new.end_restore(backup, &rows).is_err(), "nodes are among them");
        let restored = new.end_restore(backup, &kept).unwrap();
        let gone: Vec<_> = restored.ops.iter().filter(|(_, value)| value.is_none()).collect();
        assert_eq!(gone.len(), 2, "the namespace in whose place another came, and its limits");
        assert_eq!(new.snapshot().limits.keys().collect::<Vec<_>>(), [&id(4), &id(9)]);
        let (old, new) = (old.snapshot(), new.snapshot());
        assert_eq!(new.cluster_id, Uuid::from_u128(5));
        assert!(new.members.is_empty());
        assert_eq!((&new.slots, &new.added), (&old.slots, &added));
        assert_eq!(new.by_name["default"].id, id(3));
        assert_eq!(new.by_id.keys().collect::<Vec<_>>(), [&id(3), &id(4), &id(9)]);
        // The key still belongs to the namespace with this name.
        let scopes: Vec<_> = new.api_keys.values().map(|key| key.namespace).collect();
        assert!(scopes.contains(&None) && scopes.contains(&Some(id(3))), "{scopes:?}");
        let keys = restored.ops.iter().filter(|(row, _)| row[0] == api_keys::API_KEY);
        assert_eq!(keys.count(), 1);
    }
}
