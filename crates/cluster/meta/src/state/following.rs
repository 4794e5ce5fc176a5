//! Replaces a standby's backed-up metadata rows with those of its primary, each time it applies a restore point.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use everspan_storage::Batch;
use everspan_types::{Error, Result, ShardId, SlotMap};

use super::{Meta, api_keys, backup::load_backed_up, role::ClusterRole};

/// Adapts the metadata rows of a cluster that was created with `founded` shards for a cluster that was created with a
/// different number. The result has an explicit map of hash slots to shards, whose version is higher than that of any
/// initial map.
///
/// # Errors
/// `INVALID_ARGUMENT` if the rows are invalid.
pub fn with_explicit_slots(rows: Vec<(Bytes, Bytes)>, founded: u32) -> Result<Vec<(Bytes, Bytes)>> {
    let mut meta = load_backed_up(&rows)?;
    let mut map = meta.snapshot.slots.take().unwrap_or_else(|| SlotMap::initial(founded));
    map.version += 1;
    let mut batch = Batch::default();
    meta.put_slots(map, &mut batch);
    let slots = batch.ops.into_iter().filter_map(|(key, value)| Some((key, value?)));
    Ok(rows.into_iter().chain(slots).collect::<BTreeMap<_, _>>().into_iter().collect())
}

impl Meta {
    /// Replaces `own`, this standby's current copy of the backed-up metadata, with its primary's `rows`. Only the API
    /// keys that were issued on this cluster stay. `follower` is the sequence number of the task that applies the
    /// backup, so that an outdated task is refused.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the cluster is not a standby, or a higher `follower` has already replaced rows.
    /// `INVALID_ARGUMENT` if the rows are invalid.
    pub fn replace_rows(
        &mut self,
        follower: u64,
        rows: &[(Bytes, Bytes)],
        own: Vec<(Bytes, Bytes)>,
    ) -> Result<Batch> {
        self.check_standby()?;
        let following = self.snapshot.following.clone().unwrap_or_default();
        if follower < following.follower {
            return Err(Error::FailedPrecondition("another node follows the primary now".into()));
        }
        let mut new = load_backed_up(rows)?;
        let mut desired: BTreeMap<Bytes, Bytes> = rows.iter().cloned().collect();
        let mut own_keys = BTreeSet::new();
        for id in &following.own_keys {
            let Some(key) = self.snapshot.api_keys.get(id) else { continue };
            if new.snapshot.api_keys.contains_key(id) {
                continue;
            }
            let mut key = (**key).clone();
            if let Some(namespace) = key.namespace
                && !new.snapshot.by_id.contains_key(&namespace)
            {
                // A namespace of the configuration gives way to the primary's of the same name.
                let known = self.snapshot.by_id.get(&namespace);
                let same = known.and_then(|known| new.snapshot.by_name.get(&known.name));
                let is_first = following.follower == 0;
                let Some(same) = same.filter(|_| is_first) else { continue };
                key.namespace = Some(same.id);
            }
            desired.extend([api_keys::encode_row(&key)]);
            own_keys.insert(id.clone());
            new.load_api_key(key);
        }
        let mut batch = Batch::default();
        for (key, value) in own {
            match desired.get(&key) {
                None => batch.delete(key),
                Some(same) if *same == value => drop(desired.remove(&key)),
                Some(_) => {}
            }
        }
        batch.ops.extend(desired.into_iter().map(|(key, value)| (key, Some(value))));
        self.snapshot = new.snapshot.with_own_rows_of(std::mem::take(&mut self.snapshot));
        if (follower, &own_keys) != (following.follower, &following.own_keys) {
            self.put_role(&mut batch, |stored| {
                (stored.follower, stored.own_keys) = (follower, own_keys);
            });
        }
        Ok(batch)
    }

    /// Adds to a standby the shards that its primary has added, with the nodes where they start here.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the cluster is no standby.
    pub fn add_shards(&mut self, added: BTreeMap<ShardId, Vec<u64>>) -> Result<Batch> {
        self.check_standby()?;
        let mut batch = Batch::default();
        self.put_added(added, &mut batch);
        Ok(batch)
    }

    fn check_standby(&self) -> Result<()> {
        match &self.snapshot.role {
            ClusterRole::Standby { .. } => Ok(()),
            other => Err(Error::FailedPrecondition(format!(
                "this cluster is not a standby: its role is {}",
                other.name()
            ))),
        }
    }
}
