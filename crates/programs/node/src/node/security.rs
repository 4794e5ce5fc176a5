//! Turns the sections `[auth]` and `[audit]` into the gateway's options.

use everspan_access::{Issuers, KeySource, Tokens};
use everspan_config::Config;
use everspan_gateway::{Access, AdminKey, AdminKeyError, AuditOptions};

/// How callers authenticate, if they have to.
///
/// # Errors
/// If the file with the admin key is invalid or unreadable.
pub(super) fn access(config: &Config) -> Result<Option<Access>, AdminKeyError> {
    let Config { auth, openid, .. } = config;
    if !auth.is_on() {
        return Ok(None);
    }
    let admin_key = auth.admin_key_file.path().map(|path| AdminKey::read(path.to_owned()));
    let admin_key = admin_key.transpose()?;
    let provider = openid.issuer.get().map(ToString::to_string);
    let sets: Vec<_> = auth.jwt_keys.iter().map(KeySource::origin).collect();
    Ok(Some(Access {
        tokens: Tokens {
            claim: auth.jwt_permissions_claim.clone(),
            audiences: config.token_audiences(),
            client: provider.is_some().then(|| openid.client_id.clone()),
            issuers: Issuers::new(auth.jwt_issuers.clone(), provider, &sets),
            pattern: auth.jwt_permissions_pattern.get().cloned(),
        },
        keys: auth.jwt_keys.clone(),
        keys_refresh: auth.jwt_keys_refresh_ms,
        certificates: auth.certificates.clone(),
        admin_key,
        has_open_metrics: auth.open_metrics,
        has_open_reflection: auth.open_reflection,
    }))
}

/// The audit log, if it is configured.
pub(super) fn audit(config: &Config) -> Option<AuditOptions> {
    let Config { audit, limits, .. } = config;
    let file = audit.file.path().map(ToOwned::to_owned);
    (audit.log || file.is_some()).then_some(AuditOptions {
        file,
        file_bytes_max: audit.file_bytes_max,
        files_max: audit.files_max,
        has_log: audit.log,
        has_all: audit.all,
        name_max: limits.id_bytes_max,
        wait_max: audit.wait_ms_max,
    })
}
