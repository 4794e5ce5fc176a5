//! API keys that an administrator issued. The cluster stores only their hashes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use everspan_storage::Batch;
use everspan_types::{Error, NamespaceId, Result, Time, decode, encode};
use serde::{Deserialize, Serialize};

use super::{Meta, Snapshot, VERSION, role::ClusterRole};

/// Maximum number of API keys in a cluster. Every node keeps all of them in memory.
const KEYS_MAX: usize = 10_000;
/// First byte of the database keys under which API keys are stored.
pub(crate) const API_KEY: u8 = b'h';

/// An API key without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiKey {
    /// The public ID of the API key. It is also part of the complete key that clients send.
    pub id: String,
    /// The hash of the complete API key, including its secret.
    pub hash: [u8; 32],
    /// The namespace where the role applies. None for all namespaces.
    pub namespace: Option<NamespaceId>,
    pub role: String,
    /// A description for people.
    pub description: String,
    /// Identity of the administrator who issued the key.
    pub issuer: String,
    /// When the key was issued.
    pub created: Time,
    /// When the key expires, if ever.
    pub expires: Option<Time>,
}

impl ApiKey {
    /// True if the key has expired.
    #[must_use]
    pub fn is_expired(&self, now: Time) -> bool {
        self.expires.is_some_and(|at| at <= now)
    }
}

fn row(id: &str) -> Vec<u8> {
    [&[API_KEY], id.as_bytes()].concat()
}

/// Encodes an API key as a database row: the row's key and value.
pub(super) fn encode_row(key: &ApiKey) -> (Bytes, Bytes) {
    (row(&key.id).into(), encode(VERSION, key).into())
}

/// Removes from a backup's `rows` the API keys that the `newest` backup no longer has, because they were revoked. A key
/// stays if it only disappeared together with its namespace.
#[must_use]
pub fn without_revoked_keys(mut rows: Batch, newest: &Batch) -> Batch {
    let kept: BTreeSet<&[u8]> = newest.ops.iter().map(|(key, _)| &key[..]).collect();
    let has_lost_namespace = |raw: &Bytes| {
        let namespace = decode::<ApiKey>(VERSION, raw).ok().and_then(|key| key.namespace);
        namespace.is_some_and(|id| !kept.contains(&super::namespace_row(id)[..]))
    };
    rows.ops.retain(|(key, value)| {
        key.first() != Some(&API_KEY)
            || kept.contains(&key[..])
            || value.as_ref().is_some_and(has_lost_namespace)
    });
    rows
}

impl Snapshot {
    /// The key with this ID and hash, unless it has expired.
    #[must_use]
    pub fn api_key(&self, id: &str, hash: &[u8; 32], now: Time) -> Option<&Arc<ApiKey>> {
        self.api_keys.get(id).filter(|key| key.hash == *hash && !key.is_expired(now))
    }

    /// Points API keys to the new IDs of their namespaces. `replaced` maps old IDs to new ones.
    pub(crate) fn move_api_keys(
        &mut self,
        replaced: &BTreeMap<NamespaceId, NamespaceId>,
        batch: &mut Batch,
    ) {
        for key in self.api_keys.clone().values() {
            let Some(now) = key.namespace.and_then(|id| replaced.get(&id)) else { continue };
            let moved = ApiKey { namespace: Some(*now), ..(**key).clone() };
            batch.put(row(&key.id), encode(VERSION, &moved));
            self.api_keys.insert(key.id.clone(), Arc::new(moved));
        }
    }
}

impl Meta {
    pub(crate) fn load_api_key(&mut self, key: ApiKey) {
        self.snapshot.api_keys.insert(key.id.clone(), Arc::new(key));
    }

    /// Adds an API key. If the cluster has the maximum number, the key that expired first is removed to make room.
    ///
    /// # Errors
    /// `NOT_FOUND` if the namespace does not exist, `FAILED_PRECONDITION` if the limit is reached.
    pub fn create_api_key(&mut self, key: ApiKey) -> Result<Batch> {
        if let Some(id) = key.namespace
            && !self.snapshot.mode_of(id).rules().exists
        {
            return Err(Error::NamespaceNotFound(id.to_string()));
        }
        let mut batch = Batch::default();
        // The call is idempotent.
        if self.snapshot.api_keys.get(&key.id).is_some_and(|known| **known == key) {
            return Ok(batch);
        }
        if self.snapshot.api_keys.len() >= KEYS_MAX {
            let expired = self.snapshot.api_keys.values().filter(|k| k.is_expired(key.created));
            let Some(oldest) = expired.min_by_key(|key| key.expires).map(|key| key.id.clone())
            else {
                return Err(Error::FailedPrecondition(format!(
                    "the cluster has {KEYS_MAX} API keys, which is the maximum: revoke some"
                )));
            };
            self.remove_api_key(&oldest, &mut batch);
        }
        batch.put(row(&key.id), encode(VERSION, &key));
        if !self.snapshot.role.is_primary() {
            self.put_role(&mut batch, |following| {
                following.own_keys.insert(key.id.clone());
            });
        }
        self.load_api_key(key);
        Ok(batch)
    }

    /// Revokes an API key.
    ///
    /// # Errors
    /// `NOT_FOUND` if it does not exist. `FAILED_PRECONDITION` on a standby or during a switchover, if the key belongs
    /// to the primary, whose next backup would bring it back.
    pub fn revoke_api_key(&mut self, id: &str) -> Result<Batch> {
        if !self.snapshot.api_keys.contains_key(id) {
            return Err(Error::not_found(format!("there is no API key {id:?}")));
        }
        let is_own = self.snapshot.following.as_ref().is_some_and(|f| f.own_keys.contains(id));
        if let ClusterRole::Standby { primary, .. } | ClusterRole::HandingOver { to: primary, .. } =
            &self.snapshot.role
            && !is_own
        {
            return Err(Error::FailedPrecondition(format!(
                "API key {id:?} belongs to the primary, which is {primary}: revoke it there"
            )));
        }
        let mut batch = Batch::default();
        self.remove_api_key(id, &mut batch);
        Ok(batch)
    }

    /// Revokes all API keys of a removed namespace.
    pub(crate) fn forget_api_keys(&mut self, namespace: NamespaceId, batch: &mut Batch) {
        let keys = self.snapshot.api_keys.values();
        let ids: Vec<String> =
            keys.filter(|key| key.namespace == Some(namespace)).map(|key| key.id.clone()).collect();
        for id in ids {
            self.remove_api_key(&id, batch);
        }
    }

    fn remove_api_key(&mut self, id: &str, batch: &mut Batch) {
        batch.delete(row(id));
        self.snapshot.api_keys.remove(id);
    }
}

#[cfg(test)]
pub(crate) mod tests {
    #![allow(clippy::unwrap_used)]
    use std::time::Duration;

    use uuid::Uuid;

    use super::*;

    const T0: Time = Time::from_millis(1_700_000_000_000);

    pub(crate) fn key(id: &str, namespace: Option<NamespaceId>) -> ApiKey {
        ApiKey {
            id: id.into(),
            hash: [7; 32],
            namespace,
            role: "write".into(),
            description: "ci".into(),
            issuer: "me".into(),
            created: T0,
            expires: Some(T0 + Duration::from_secs(60)),
        }
    }

    #[test]
    fn api_key_is_valid_until_it_expires_or_is_revoked() {
        let mut meta = Meta::default();
        let batch = meta.create_api_key(key("a", None)).unwrap();
        assert!(meta.create_api_key(key("a", None)).unwrap().is_empty(), "the same call again");
        let found = |meta: &Meta, hash: u8, after| {
            let now = T0 + Duration::from_secs(after);
            meta.snapshot().api_key("a", &[hash; 32], now).is_some()
        };
        assert!(found(&meta, 7, 59) && !found(&meta, 7, 60) && !found(&meta, 8, 0));
        let rows: Vec<_> = batch.ops.into_iter().filter_map(|(k, v)| Some((k, v?))).collect();
        assert!(found(&Meta::load(&rows).unwrap(), 7, 0));
        meta.revoke_api_key("a").unwrap();
        assert!(!found(&meta, 7, 0) && meta.revoke_api_key("a").is_err());
    }

    #[test]
    fn purging_a_namespace_revokes_its_api_keys() {
        let mut meta = Meta::default();
        let id = NamespaceId(Uuid::from_u128(1));
        assert!(meta.create_api_key(key("a", Some(id))).is_err(), "it is not there yet");
        meta.ensure(id, "n").unwrap();
        meta.create_api_key(key("a", Some(id))).unwrap();
        meta.create_api_key(key("b", None)).unwrap();
        meta.delete(id, T0).unwrap();
        meta.purge(id, T0).unwrap();
        let left: Vec<&String> = meta.snapshot().api_keys.keys().collect();
        assert_eq!(left, ["b"]);
    }
}
