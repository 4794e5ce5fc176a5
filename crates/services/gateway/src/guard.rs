//! Authentication and authorisation of callers.
//!
//! ```text
//! gRPC ─┐                                  ┌─ RPC of the API: its row in the table, for its namespace
//!       ├─▶ Guard::who ─▶ CallerIdentity ──┤
//! HTTP ─┘                                  └─ other service (GuardedRoutes) or page: its permission in all namespaces
//! ```
//!
//! Without [`Access`], every caller may do anything, and nothing is checked.

mod admin_key;
mod keys;
mod routes;

use std::{
    collections::HashMap,
    fmt,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use everspan_access::{
    AccessError, AuthMethod, Caller, Grant, IdentityClaims, KeySource, Keys, Permissions, Roles,
    Tokens,
    api_key::{self, ApiKey},
};
use everspan_meta::MetaHandle;
use everspan_rpcs::{CallerIdentity, Certificate};
use everspan_types::{
    NamespaceId, Result,
    rpc::{Rpc, Scope},
};
use parking_lot::Mutex;
use tracing::warn;
use uuid::Uuid;

pub use admin_key::{AdminKey, AdminKeyError};

use keys::KeyRing;
pub(crate) use routes::GuardedRoutes;

/// Most callers whose tokens are cached.
const CACHED_MAX: usize = 10_000;

/// How callers authenticate, and which endpoints are open to all.
#[derive(Clone, Debug)]
pub struct Access {
    /// Requirements for tokens.
    pub tokens: Tokens,
    /// Sources of the keys that sign tokens.
    pub keys: Vec<KeySource>,
    /// Interval at which keys are fetched from URLs.
    pub keys_refresh: Duration,
    /// Permissions of client certificates.
    pub certificates: Vec<Grant>,
    /// The admin key, which grants every permission.
    pub admin_key: Option<AdminKey>,
    /// True if `/metrics` needs no credentials.
    pub has_open_metrics: bool,
    /// True if gRPC reflection needs no credentials.
    pub has_open_reflection: bool,
}

/// Authenticates callers. Cloning is cheap.
#[derive(Clone)]
pub(crate) struct Guard(Option<Arc<GuardState>>);

struct GuardState {
    access: Access,
    keys: Arc<KeyRing>,
    cached: Mutex<TokenCache>,
    meta: MetaHandle,
}

/// Callers by the hash of their token, with its expiry. Valid for one set of keys.
#[derive(Default)]
struct TokenCache {
    keys: Arc<Keys>,
    callers: HashMap<[u8; 32], (Arc<Caller>, f64)>,
}

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Guard").field(&self.0.as_ref().map(|inner| &inner.access)).finish()
    }
}

/// Seconds since 1970. Tokens come from outside, so time skipping does not apply to them.
fn now() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64()
}

impl Guard {
    /// A guard that allows everything.
    pub(crate) fn off() -> Self {
        Self(None)
    }

    /// Reads the keys of tokens, and keeps these and the admin key up to date.
    ///
    /// # Errors
    /// If a key file cannot be used.
    pub(crate) async fn start(access: Access, meta: MetaHandle) -> Result<Self, String> {
        let keys = KeyRing::start(access.keys.clone(), access.keys_refresh).await?;
        for (set, source) in access.keys.iter().enumerate() {
            if access.tokens.issuers.is_unassigned(set) {
                warn!(%source, "these JWT keys are trusted for every listed issuer: specify theirs in auth.jwt_keys");
            }
        }
        if let Some(key) = access.admin_key.clone() {
            tokio::spawn(key.follow());
        }
        Ok(Self(Some(Arc::new(GuardState { access, keys, cached: Mutex::default(), meta }))))
    }

    /// True if `/metrics` needs no credentials.
    pub(crate) fn has_open_metrics(&self) -> bool {
        self.0.as_ref().is_none_or(|inner| inner.access.has_open_metrics)
    }

    fn has_open_reflection(&self) -> bool {
        self.0.as_ref().is_none_or(|inner| inner.access.has_open_reflection)
    }

    /// Authenticates a caller by its header or its certificate. The header takes precedence.
    pub(crate) async fn who(
        &self,
        authorization: Option<&[u8]>,
        certificate: Option<&Certificate>,
    ) -> CallerIdentity {
        let Some(inner) = &self.0 else { return CallerIdentity::Anyone };
        let found = match (authorization, certificate) {
            (Some(header), _) => inner.by_header(header).await,
            (None, Some(Ok(subject))) => Ok(Arc::new(subject.caller(&inner.access.certificates))),
            (None, Some(Err(refusal))) => Err(refusal.clone()),
            (None, None) => Err(AccessError::Nothing),
        };
        found.map_or_else(CallerIdentity::Stranger, CallerIdentity::Known)
    }

    /// Checks the ID token of a user who is signing in.
    pub(crate) async fn check_identity(
        &self,
        token: &str,
        claims: IdentityClaims<'_>,
    ) -> Result<(), AccessError> {
        let Some(inner) = &self.0 else { return Ok(()) };
        let check = || claims.check(token, &inner.access.tokens, &inner.keys.current(), now());
        inner.keys.check(check).await
    }
}

impl GuardState {
    async fn by_header(&self, header: &[u8]) -> Result<Arc<Caller>, AccessError> {
        let bad = |why: &str| AccessError::Bad(why.to_owned());
        let text = std::str::from_utf8(header).ok().and_then(|text| text.trim().split_once(' '));
        let (scheme, secret) = text.unwrap_or_default();
        let secret = secret.trim();
        if !scheme.eq_ignore_ascii_case("bearer") || secret.is_empty() {
            return Err(bad("the authorization header is not of the form: Bearer TOKEN"));
        }
        let hash = api_key::hash(secret);
        if self.access.admin_key.as_ref().is_some_and(|key| key.is(&hash)) {
            let (name, permissions) = ("admin-key".to_owned(), Permissions::all());
            let method = AuthMethod::AdminKey;
            return Ok(Arc::new(Caller { name, method, permissions, why_none: None }));
        }
        if ApiKey::is_one(secret) {
            return self.by_api_key(secret, &hash).ok_or_else(|| {
                bad("the API key is not known: it is wrong, has expired or was revoked")
            });
        }
        if self.access.keys.is_empty() {
            return Err(bad("this server is not configured to accept tokens"));
        }
        self.keys.check(|| self.by_token(secret, hash)).await
    }

    fn by_api_key(&self, key: &str, hash: &[u8; 32]) -> Option<Arc<Caller>> {
        let snapshot = self.meta.snapshot();
        let known = snapshot.api_key(ApiKey::read(key)?.id(), hash, everspan_clock::now())?;
        let namespace = match &known.namespace {
            Some(id) => Some(snapshot.by_id.get(id)?.name.as_str()),
            None => None,
        };
        let permissions = Permissions::of(namespace, Roles::from_name(&known.role)?);
        let name = format!("api-key-{}", known.id);
        Some(Arc::new(Caller { name, method: AuthMethod::ApiKey, permissions, why_none: None }))
    }

    fn by_token(&self, token: &str, hash: [u8; 32]) -> Result<Arc<Caller>, AccessError> {
        let (keys, now) = (self.keys.current(), now());
        let lock = || self.cached.lock();
        {
            let cached = lock();
            if Arc::ptr_eq(&cached.keys, &keys)
                && let Some((caller, until)) = cached.callers.get(&hash)
                && now < *until
            {
                return Ok(caller.clone());
            }
        }
        let (caller, until) = self.access.tokens.check(token, &keys, now)?;
        let (caller, mut cached) = (Arc::new(caller), lock());
        if !Arc::ptr_eq(&cached.keys, &keys) || cached.callers.len() >= CACHED_MAX {
            *cached = TokenCache { keys, callers: HashMap::new() };
        }
        cached.callers.insert(hash, (caller.clone(), until.unwrap_or(f64::INFINITY)));
        Ok(caller)
    }
}

/// The namespace field of a request: a name or an ID.
pub(crate) fn name_of(scope: Scope<'_>) -> &str {
    match scope {
        Scope::System => "",
        Scope::Namespace { name: "", id } => id,
        Scope::Namespace { name, .. } => name,
    }
}

/// Checks a call against its row in the RPC table, for the namespace in its request.
pub(crate) fn check(
    who: &CallerIdentity,
    rpc: &Rpc,
    scope: Scope<'_>,
    meta: &MetaHandle,
) -> Result<()> {
    let (name, id) = match scope {
        _ if matches!(who, CallerIdentity::Anyone) => return Ok(()),
        // Without a namespace, a request with a task token goes to the token's, which may be any.
        Scope::System | Scope::Namespace { name: "", id: "" } => return who.check(rpc.needs, None),
        Scope::Namespace { name, id } => (name, id),
    };
    if !name.is_empty() {
        return who.check(rpc.needs, Some(name));
    }
    // A refusal tells neither the namespace's name nor whether it exists.
    let id = Uuid::parse_str(id).ok().map(NamespaceId);
    let snapshot = meta.snapshot();
    let found = id.and_then(|id| snapshot.by_id.get(&id));
    let allowed = found.is_some_and(|namespace| who.may(rpc.needs, Some(&namespace.name)));
    if allowed { Ok(()) } else { who.check(rpc.needs, None) }
}
