//! The admin service's handlers for API keys.

use std::time::Duration;

use everspan_access::{
    Roles,
    api_key::{ApiKey as Secret, ID_BYTES, SECRET_BYTES},
};
use everspan_admin_api::{ApiKey, ApiKeys, CreateApiKeyRequest, CreatedApiKey};
use everspan_clock::now;
use everspan_meta::{ApiKey as Stored, MetaHandle, Snapshot};
use everspan_types::{Error, Result, Time};
use ring::rand::{SecureRandom, SystemRandom};

/// Longest description, in bytes.
const DESCRIPTION_BYTES_MAX: usize = 1_000;

fn describe_key(key: &Stored, snapshot: &Snapshot, now: Time) -> ApiKey {
    let text = |time: Time| time.to_proto().to_string();
    let namespace = key.namespace.and_then(|id| snapshot.by_id.get(&id));
    ApiKey {
        id: key.id.clone(),
        namespace: namespace.map(|namespace| namespace.name.clone()).unwrap_or_default(),
        role: key.role.clone(),
        description: key.description.clone(),
        issuer: key.issuer.clone(),
        created: text(key.created),
        expires: key.expires.map(text).unwrap_or_default(),
        is_expired: key.is_expired(now),
    }
}

/// Issues a key.
pub(super) async fn create(
    meta: &MetaHandle,
    request: CreateApiKeyRequest,
    issuer: &str,
) -> Result<CreatedApiKey> {
    let CreateApiKeyRequest { namespace, role, expires_in, description } = request;
    let role = Roles::from_name(&role).ok_or_else(|| {
        Error::InvalidArgument(format!(
            "{role:?} is not a role; the roles are worker, read, write and admin"
        ))
    })?;
    if description.len() > DESCRIPTION_BYTES_MAX {
        let what = format!("the description is longer than {DESCRIPTION_BYTES_MAX} bytes");
        return Err(Error::InvalidArgument(what));
    }
    let namespace = match namespace.as_str() {
        "" => None,
        name => Some(meta.snapshot().namespace(name)?.id),
    };
    let (mut id, mut secret) = ([0; ID_BYTES], [0; SECRET_BYTES]);
    let random = SystemRandom::new();
    random
        .fill(&mut id)
        .and_then(|()| random.fill(&mut secret))
        .map_err(|_| Error::internal("the system's random number generator failed"))?;
    let (key, now) = (Secret::new(id, &secret), now());
    let stored = Stored {
        id: key.id().to_owned(),
        hash: key.hash(),
        namespace,
        role: role.to_string(),
        description,
        issuer: issuer.to_owned(),
        created: now,
        expires: (expires_in > 0).then(|| now + Duration::from_secs(expires_in)),
    };
    meta.create_api_key(stored.clone()).await?;
    let info = Some(describe_key(&stored, &meta.snapshot(), now));
    Ok(CreatedApiKey { info, key: key.reveal().to_owned() })
}

/// Lists all keys, oldest first.
pub(super) async fn list(meta: &MetaHandle) -> Result<ApiKeys> {
    let (snapshot, now) = (meta.snapshot_if_led().await?, now());
    let mut keys: Vec<_> = snapshot.api_keys.values().collect();
    keys.sort_by_key(|key| key.created);
    Ok(ApiKeys { keys: keys.into_iter().map(|key| describe_key(key, &snapshot, now)).collect() })
}
