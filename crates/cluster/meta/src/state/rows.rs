//! Loads the cluster's state from its rows, and updates it when they change.

use bytes::Bytes;
use everspan_storage::Batch;
use everspan_types::{EnvelopeError, NamespaceId, ShardId, decode, wire::PROTOCOL};
use uuid::Uuid;

use super::{
    Meta, VERSION, api_keys::API_KEY, concurrency, copysets::COPYSETS, limits::LIMITS, role::ROLE,
    rules::RULE, sizing::SIZING,
};

impl Meta {
    /// Loads the cluster metadata from its database records.
    ///
    /// # Errors
    /// If a row is damaged or of a newer version.
    pub fn load(rows: &[(Bytes, Bytes)]) -> Result<Meta, EnvelopeError> {
        let mut meta = Meta::default();
        for (key, value) in rows {
            meta.load_row(key, value)?;
        }
        meta.route_all();
        Ok(meta)
    }

    /// Applies the database writes of a committed change that another node proposed. Returns false if the metadata must
    /// be reloaded from the database instead.
    pub(crate) fn follow(&mut self, batch: &Batch) -> bool {
        for (key, value) in &batch.ops {
            // Few changes delete rows.
            let Some(value) = value else { return false };
            if self.load_row(key, value).is_err() {
                return false;
            }
        }
        let has_deployments =
            batch.ops.iter().any(|(key, _)| matches!(key.first(), Some(b'u' | b'v')));
        if has_deployments {
            self.route_all();
        }
        true
    }

    /// Decodes one database record into the metadata, replacing the earlier value of its key.
    fn load_row(&mut self, key: &[u8], value: &[u8]) -> Result<(), EnvelopeError> {
        let bad = || EnvelopeError::Body("unexpected key".into());
        match key.split_first() {
            // This row comes first, because the following ones may be from the same newer release.
            Some((b'a', _)) => {
                let protocol = decode(VERSION, value)?;
                if protocol > PROTOCOL {
                    return Err(EnvelopeError::Protocol { found: protocol, known: PROTOCOL });
                }
                self.snapshot.protocol = protocol;
            }
            _ if key.starts_with(concurrency::COUNTERS) => self.load_concurrency_counters(value)?,
            _ if key.starts_with(concurrency::LIMIT) => self.load_concurrency_limit(value)?,
            Some((b'c', _)) => self.snapshot.cluster_id = decode(VERSION, value)?,
            Some((b'd', node)) => {
                let node: [u8; 8] = node.try_into().map_err(|_| bad())?;
                self.snapshot.nodes.insert(u64::from_be_bytes(node), decode(VERSION, value)?);
            }
            Some((b'm', node)) => {
                let node: [u8; 8] = node.try_into().map_err(|_| bad())?;
                self.snapshot.members.insert(u64::from_be_bytes(node), decode(VERSION, value)?);
            }
            _ if key == super::incarnations::INCARNATIONS => {
                self.snapshot.incarnations = decode(VERSION, value)?;
            }
            _ if key == super::desired_nodes::DESIRED_NODES => {
                self.snapshot.desired_nodes = Some(decode(VERSION, value)?);
            }
            _ if key == super::authentication::AUTHENTICATION => self.load_authentication(value)?,
            Some((b'g', _)) => self.snapshot.lost = decode(VERSION, value)?,
            Some((&COPYSETS, _)) => self.snapshot.copysets = decode(VERSION, value)?,
            Some((&SIZING, _)) => self.snapshot.sizing = Some(decode(VERSION, value)?),
            Some((b'p', shard)) => {
                let shard: [u8; 4] = shard.try_into().map_err(|_| bad())?;
                let shard = ShardId(u32::from_be_bytes(shard));
                self.snapshot.placements.insert(shard, decode(VERSION, value)?);
            }
            Some((b'w', shard)) => {
                let shard: [u8; 4] = shard.try_into().map_err(|_| bad())?;
                let shard = ShardId(u32::from_be_bytes(shard));
                self.snapshot.renewed.insert(shard, decode(VERSION, value)?);
            }
            Some((b'n', rest))
                if rest.get(16..) == Some(&[super::archive_orders::ARCHIVE_ORDERS]) =>
            {
                self.load_archive_orders(decode(VERSION, value)?);
            }
            Some((b'n', rest)) if rest.get(16..) == Some(&[super::archive::ARCHIVE]) => {
                self.load_archive(decode(VERSION, value)?);
            }
            Some((b'n', _)) => self.put(decode(VERSION, value)?),
            Some((b'e', shard)) => {
                let shard: [u8; 4] = shard.try_into().map_err(|_| bad())?;
                let shard = ShardId(u32::from_be_bytes(shard));
                self.snapshot.added.insert(shard, decode(VERSION, value)?);
            }
            Some((b'l', _)) => {
                let (slots, moves) = decode(VERSION, value)?;
                (self.snapshot.slots, self.snapshot.moves) = (slots, moves);
            }
            Some((b'o', _)) => self.load_batch_order(value)?,
            Some((b't', _)) => self.load_batch_progress(value)?,
            Some((b'x', _)) => self.load_endpoint(decode(VERSION, value)?),
            Some((&RULE, _)) => self.load_rule(decode(VERSION, value)?),
            Some((&LIMITS, _)) => self.load_limits(decode(VERSION, value)?),
            Some((&API_KEY, _)) => self.load_api_key(decode(VERSION, value)?),
            Some((b'v', _)) => self.load_deployment(value)?,
            Some((b'u', _)) => self.load_deployment_version(value)?,
            Some((&ROLE, _)) => self.load_role(decode(VERSION, value)?),
            _ if key == super::claim::CLAIMS => self.snapshot.claims = decode(VERSION, value)?,
            Some((b'k', _)) => self.snapshot.cuts = decode(VERSION, value)?,
            Some((b'r', _)) => self.snapshot.restore = Some(decode(VERSION, value)?),
            Some((b'q', _)) => self.load_queue_config(value)?,
            Some((b'b', id)) => {
                let id = NamespaceId(Uuid::from_slice(id).map_err(|_| bad())?);
                self.snapshot.purged.insert(id, decode(VERSION, value)?);
            }
            _ if key.starts_with(super::soft_deletion::SOFT_DELETION) => {
                self.load_soft_deletion(decode(VERSION, value)?);
            }
            _ if key.starts_with(super::subscriptions::SUBSCRIPTION) => {
                self.load_subscription(decode(VERSION, value)?);
            }
            _ if key.starts_with(super::erasures::ERASURES) => {
                self.load_erasures(decode(VERSION, value)?);
            }
            _ if key.starts_with(super::batch::CREATOR) => self.load_batch_creator(value)?,
            _ if key.starts_with(super::batch_failures::FAILURES) => {
                self.load_batch_failures(value)?;
            }
            _ if key.starts_with(super::batch_seen::SEEN) => self.load_batch_seen(value)?,
            _ if key.starts_with(super::batch_updates::UPDATES) => {
                self.load_batch_updates(value)?
            }
            _ if key.starts_with(super::retention_delay::RETENTION_DELAY) => {
                self.load_retention_delay(value)?;
            }
            _ => return Err(bad()),
        }
        Ok(())
    }
}
