//! Re-encrypts the objects of a timeline with the first key, so that older keys can be retired.
//!
//! Names and bodies stay, so primary and standbys continue meanwhile. If expiry deletes an object between its read and
//! its write, the next expiry deletes it again.

use std::collections::BTreeSet;

use everspan_backup_format::names;
use everspan_objects::{ObjectStore, StoreError};
use futures::{StreamExt, stream};
use serde::Serialize;

use crate::{ownership::HEARTBEATS, standby_record};

/// Number of objects that are rewritten concurrently.
const AT_ONCE: usize = 8;

/// The result of re-encrypting a backup's objects with [`reencrypt`].
#[derive(Debug, Default, Serialize)]
pub struct Reencryption {
    /// ID of the first key in the key file, with which the objects are now encrypted.
    pub key: String,
    pub rewritten: u64,
    /// Number of objects that were already encrypted with the key file's first key.
    pub unchanged: u64,
    /// Number of objects that appeared during the re-encryption, and had to be rewritten too. If nonzero, a node still
    /// encrypts with an older key.
    pub late: u64,
    /// The errors of objects that are damaged, or whose key is unknown.
    pub unreadable: Vec<String>,
}

/// Rewrites each object that is not encrypted with the key file's first key. `on_progress` is called after each object.
///
/// # Errors
/// If the storage fails. [`StoreError::Invalid`] if no recent object shows that the cluster has that key.
pub async fn reencrypt(
    store: &ObjectStore,
    on_progress: &mut dyn FnMut(&Reencryption),
) -> Result<Reencryption, StoreError> {
    let key = store.key_ids().await?.into_iter().next();
    let key = key
        .ok_or_else(|| StoreError::Invalid("specify the encryption keys with --key-file".into()))?;
    let first = numbered_objects(store).await?;
    let mut records = store.list(HEARTBEATS).await?;
    let newest = first.iter().rfind(|name| name.starts_with(names::MANIFESTS));
    if !any_has_first_key(store, records.iter().chain(newest)).await? {
        return Err(StoreError::Invalid(format!(
            "no cluster writes with key {key} yet, so nothing was changed. Make it the first key on all nodes, \
             and wait ten seconds"
        )));
    }
    records.extend(store.list(standby_record::FOLDER).await?);
    records.extend([names::OLDEST, names::RETENTION].map(str::to_owned));
    let mut done = Reencryption { key, ..Reencryption::default() };
    rewrite(store, first.iter().chain(&records), &mut done, on_progress).await?;
    let (before, second) = (done.rewritten, numbered_objects(store).await?);
    rewrite(store, second.difference(&first), &mut done, on_progress).await?;
    Ok(Reencryption { late: done.rewritten - before, ..done })
}

async fn numbered_objects(store: &ObjectStore) -> Result<BTreeSet<String>, StoreError> {
    let mut objects = BTreeSet::new();
    for kind in [names::MANIFESTS, names::SEGMENTS, names::META, names::SNAPSHOTS] {
        for folder in store.list(kind).await? {
            objects.extend(store.list(&folder).await?);
        }
    }
    Ok(objects)
}

async fn any_has_first_key(
    store: &ObjectStore,
    objects: impl Iterator<Item = &String>,
) -> Result<bool, StoreError> {
    for name in objects {
        match store.get_unless_under_first_key(name).await {
            Ok(None) => return Ok(true),
            Err(error @ StoreError::Unavailable(_)) => return Err(error),
            _ => {}
        }
    }
    Ok(false)
}

async fn rewrite(
    store: &ObjectStore,
    objects: impl Iterator<Item = &String>,
    done: &mut Reencryption,
    on_progress: &mut dyn FnMut(&Reencryption),
) -> Result<(), StoreError> {
    let rewrite_one = async |name: &String| match store.get_unless_under_first_key(name).await? {
        Some(body) => store.put(name, body).await.map(|_| true),
        None => Ok(false),
    };
    let mut results = stream::iter(objects).map(&rewrite_one).buffer_unordered(AT_ONCE);
    while let Some(result) = results.next().await {
        match result {
            Ok(true) => done.rewritten += 1,
            Ok(false) => done.unchanged += 1,
            Err(StoreError::Missing { .. }) => {}
            Err(error @ StoreError::Unavailable(_)) => return Err(error),
            Err(error) => done.unreadable.push(error.to_string()),
        }
        on_progress(done);
    }
    Ok(())
}
