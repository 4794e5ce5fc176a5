//! Decides which issuers are trusted, and which keys may sign for each.
//!
//! A valid signature does not identify the issuer: Entra ID signs the tokens of all its customers with the same keys.
//!
//! A configured issuer without keys shares the others' keys if all entries belong to other issuers, since one provider
//! may have two names. `openid.issuer` and `->` ignore trailing slashes, and also cover an Entra tenant's version 1
//! tokens.

use crate::AccessError;

/// Hosts in the issuers of Entra ID. A tenant has several names, for tokens of version 1 and 2.
const ENTRA_HOSTS: [&str; 5] = [
    "login.microsoftonline.com",
    "login.microsoftonline.us",
    "login.partner.microsoftonline.cn",
    "sts.windows.net",
    "sts.chinacloudapi.cn",
];
/// Stands for any tenant in the `issuer` of a key.
const ANY_TENANT: &str = "{tenantid}";
/// Longest issuer in a refusal, in characters.
const SHOWN_MAX: usize = 200;

/// The settings of a key set.
#[derive(Clone, Debug, Default)]
pub struct KeySetOrigin {
    /// `None` for a file.
    pub address: Option<String>,
    /// The issuer for which the operator named it.
    pub issuer: Option<String>,
}

/// Whose keys a key set has.
#[derive(Clone, Debug)]
enum KeySetOwner {
    /// The operator configured it.
    Named(String),
    /// Its address is below this issuer's.
    Below(String),
    Unknown,
}

/// The key that verified a token.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Signer<'k> {
    /// Position of its key set in the settings.
    pub(crate) set: usize,
    /// The `issuer` that its key set gives it.
    pub(crate) issuer: Option<&'k str>,
}

/// The issuers that the operator named, by any setting. Tokens of others are rejected.
#[derive(Clone, Debug)]
pub struct Issuers {
    listed: Vec<String>,
    provider: Option<String>,
    sets: Vec<(KeySetOrigin, KeySetOwner)>,
}

impl Issuers {
    /// `listed` is `auth.jwt_issuers`, `provider` is `openid.issuer`, and `sets` is `auth.jwt_keys`.
    #[must_use]
    pub fn new(listed: Vec<String>, provider: Option<String>, sets: &[KeySetOrigin]) -> Self {
        let of_sets = sets.iter().filter_map(|set| set.issuer.as_ref());
        let named: Vec<&String> = listed.iter().chain(&provider).chain(of_sets).collect();
        let owner = |set: &KeySetOrigin| match &set.issuer {
            Some(issuer) => KeySetOwner::Named(issuer.clone()),
            None => (named.iter().filter(|issuer| set.is_below(issuer)))
                .max_by_key(|issuer| issuer.len())
                .map_or(KeySetOwner::Unknown, |issuer| KeySetOwner::Below((*issuer).clone())),
        };
        let sets = sets.iter().map(|set| (set.clone(), owner(set))).collect();
        Self { listed, provider, sets }
    }

    /// True if the key set at this position belongs to no named issuer, and so may vouch for one whose keys it does not
    /// have: the settings name several, or one that has other keys.
    #[must_use]
    pub fn is_unassigned(&self, set: usize) -> bool {
        if !matches!(self.owner(set), KeySetOwner::Unknown) {
            return false;
        }
        let mut named = self.listed.iter().chain(&self.provider);
        let has_several = named.next().is_some_and(|one| named.any(|other| !is_same(one, other)));
        has_several || self.sets.iter().any(|(_, owner)| !matches!(owner, KeySetOwner::Unknown))
    }

    /// True if this is the issuer with which people sign in.
    pub(crate) fn is_provider(&self, issuer: &str) -> bool {
        self.provider.as_deref().is_some_and(|provider| is_same(provider, issuer))
    }

    /// Checks the issuer of a token with a good signature.
    pub(crate) fn check(&self, issuer: Option<&str>, by: Signer<'_>) -> Result<(), AccessError> {
        let name =
            issuer.ok_or_else(|| AccessError::Bad("the token has no issuer (iss)".into()))?;
        let shown: String = name.chars().take(SHOWN_MAX).collect();
        if !self.is_named(name) {
            return Err(AccessError::Bad(format!(
                "the token is from another issuer: {shown:?} is not in auth.jwt_issuers"
            )));
        }
        match self.other_owner(name, by) {
            None => Ok(()),
            Some(owner) => Err(AccessError::Bad(format!(
                "the token of {shown:?} is signed with a key of {owner:?}: if they share keys, add \
                 \"KEYS -> {shown}\" to auth.jwt_keys"
            ))),
        }
    }

    fn owner(&self, set: usize) -> &KeySetOwner {
        self.sets.get(set).map_or(&KeySetOwner::Unknown, |(_, owner)| owner)
    }

    fn is_named(&self, issuer: &str) -> bool {
        let mut of_sets = self.sets.iter().filter_map(|(origin, _)| origin.issuer.as_deref());
        self.listed.iter().any(|listed| listed == issuer)
            || self.is_provider(issuer)
            || of_sets.any(|named| is_same(named, issuer))
    }

    /// The issuer to which a key belongs, if that is known and is another one.
    fn other_owner<'a>(&'a self, issuer: &str, by: Signer<'a>) -> Option<&'a str> {
        let (owner, is_shared) = match (self.owner(by.set), by.issuer) {
            (KeySetOwner::Named(owner), _) => (owner.as_str(), false),
            (_, Some(owner)) => {
                (owner, is_any_tenant(owner, issuer) || are_of_entra(owner, issuer))
            }
            (KeySetOwner::Below(owner), None) => {
                (owner.as_str(), are_of_entra(owner, issuer) || !self.may_have_keys(issuer))
            }
            (KeySetOwner::Unknown, None) => return None,
        };
        (!is_shared && !is_same(owner, issuer)).then_some(owner)
    }

    /// False if all key sets belong to others. The issuer is then a second name of one of them, as Keycloak has one
    /// for each of its hosts.
    fn may_have_keys(&self, issuer: &str) -> bool {
        self.sets.iter().any(|(_, owner)| match owner {
            KeySetOwner::Named(owner) | KeySetOwner::Below(owner) => is_same(owner, issuer),
            KeySetOwner::Unknown => true,
        })
    }
}

impl KeySetOrigin {
    fn is_below(&self, issuer: &str) -> bool {
        let Some(address) = &self.address else { return false };
        let rest = address.strip_prefix(issuer.trim_end_matches('/'));
        let has_host = issuer.split_once("://").is_some_and(|(_, host)| !host.is_empty());
        has_host && rest.is_some_and(|rest| rest.starts_with('/')) || is_same(address, issuer)
    }
}

/// The tenant in an issuer or an address of Entra ID.
fn entra_tenant(url: &str) -> Option<&str> {
    let mut parts = url.strip_prefix("https://")?.split('/');
    let host = parts.next()?;
    let is_entra = ENTRA_HOSTS.contains(&host) || host.ends_with(".ciamlogin.com");
    parts.next().filter(|tenant| is_entra && !tenant.is_empty())
}

fn are_of_entra(one: &str, other: &str) -> bool {
    entra_tenant(one).is_some() && entra_tenant(other).is_some()
}

/// True for two names of one issuer. A URL in the settings does not determine whether the name ends with a
/// slash.
fn is_same(one: &str, other: &str) -> bool {
    one.trim_end_matches('/') == other.trim_end_matches('/')
        || entra_tenant(one).is_some_and(|tenant| entra_tenant(other) == Some(tenant))
}

/// True if the `issuer` of a key is for all tenants, and this is one of them.
fn is_any_tenant(owner: &str, issuer: &str) -> bool {
    owner.split_once(ANY_TENANT).is_some_and(|(before, after)| {
        let tenant = issuer.strip_prefix(before).and_then(|rest| rest.strip_suffix(after));
        tenant.is_some_and(|tenant| !tenant.contains('/')) || are_of_entra(owner, issuer)
    })
}
