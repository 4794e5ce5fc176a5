//! Decides whether the server may call an address.

use std::net::IpAddr;

use url::{Host, Url};

use crate::{
    ranges::is_public,
    rule::AddressRule,
    target::{HttpTarget, PolicyError},
};

/// The addresses that the server may call; none by default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    rules: Vec<AddressRule>,
    /// A target that the operator configured. It is allowed at any address.
    trusted: Option<HttpTarget>,
    /// True if all addresses come from the operator.
    trusts_all: bool,
}

impl Policy {
    /// A policy with these rules. An address needs only one rule that allows it.
    #[must_use]
    pub fn new(rules: Vec<AddressRule>) -> Self {
        Self { rules, ..Self::default() }
    }

    /// A policy that allows only the host and port of one URL, which the operator named.
    #[must_use]
    pub fn allow_only(url: &Url) -> Self {
        Self { trusted: HttpTarget::of(url).ok(), ..Self::default() }
    }

    pub(crate) fn trusting_all() -> Self {
        Self { trusts_all: true, ..Self::default() }
    }

    fn trusts(&self, target: &HttpTarget) -> bool {
        self.trusts_all || self.trusted.as_ref() == Some(target)
    }

    /// Checks a URL before its host is resolved.
    ///
    /// # Errors
    /// If the URL can never be called.
    pub fn check_url(&self, url: &Url) -> Result<HttpTarget, PolicyError> {
        let target = HttpTarget::of(url)?;
        if self.trusts(&target) {
            return Ok(target);
        }
        match target.host {
            Host::Ipv4(address) => self.check(&target, address.into())?,
            Host::Ipv6(address) => self.check(&target, address.into())?,
            Host::Domain(_) if self.rules.iter().any(|rule| rule.may_allow(&target)) => {}
            Host::Domain(_) => return Err(self.unknown(&target)),
        }
        Ok(target)
    }

    /// Checks a target with the address that it resolved to.
    ///
    /// # Errors
    /// If the server may not call it.
    pub fn check(&self, target: &HttpTarget, address: IpAddr) -> Result<(), PolicyError> {
        if self.trusts(target) || self.rules.iter().any(|rule| rule.names(target, address)) {
            return Ok(());
        }
        if !self.rules.iter().any(|rule| rule.matches_name(target)) {
            return Err(self.unknown(target));
        }
        if is_public(address) { Ok(()) } else { Err(PolicyError::Special(address)) }
    }

    /// True if a proxy may resolve the target's name, which hides the address from [`Self::check`]. The operator must
    /// have chosen the name: a client could point a name of its own at an internal address.
    pub(crate) fn lets_proxy_resolve(&self, target: &HttpTarget) -> bool {
        self.trusts(target) || self.rules.iter().any(|rule| rule.matches_exact_name(target))
    }

    fn unknown(&self, target: &HttpTarget) -> PolicyError {
        let secure = HttpTarget { is_secure: true, ..target.clone() };
        // With TLS, the default port would be another.
        let secure =
            HttpTarget { port: if target.port == 80 { 443 } else { target.port }, ..secure };
        let is_known = !target.is_secure && self.rules.iter().any(|rule| rule.may_allow(&secure));
        if is_known { PolicyError::Insecure } else { PolicyError::Unknown }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn policy(rules: &[&str]) -> Policy {
        Policy::new(rules.iter().map(|rule| rule.parse().unwrap()).collect())
    }

    /// The decision about a URL whose host resolved to an address.
    fn check(rules: &[&str], url: &str, address: &str) -> Result<(), PolicyError> {
        let policy = policy(rules);
        let target = policy.check_url(&url.parse().unwrap())?;
        policy.check(&target, address.parse().unwrap())
    }

    const PUBLIC: &str = "1.0.0.1";

    #[test]
    fn empty_policy_denies_every_url() {
        for url in ["https://example.com", "http://127.0.0.1:80", "https://1.0.0.1"] {
            assert_eq!(check(&[], url, PUBLIC), Err(PolicyError::Unknown), "{url}");
        }
    }

    #[test]
    fn host_rules_match_name_and_port() {
        for (rule, url, is_allowed) in [
            ("example.com", "https://example.com/a?b", true),
            ("example.com", "https://EXAMPLE.com.:443", true),
            ("example.com", "https://example.com:8443", false),
            ("example.com", "https://evil-example.com", false),
            ("example.com", "https://example.com.evil.com", false),
            ("example.com", "https://example.com@evil.com", false),
            ("example.com:443", "https://example.com", true),
            ("example.com:*", "https://example.com:8443", true),
            ("*.example.com", "https://a.example.com", true),
            ("*.example.com", "https://example.com", false),
            ("*", "https://example.com:8443", true),
        ] {
            assert_eq!(check(&[rule], url, PUBLIC).is_ok(), is_allowed, "{rule} {url}");
        }
    }

    #[test]
    fn plain_http_needs_explicit_http_rule() {
        for url in ["http://example.com", "http://example.com:8080"] {
            assert_eq!(check(&["example.com:*"], url, PUBLIC), Err(PolicyError::Insecure), "{url}");
            assert_eq!(check(&["http://example.com:*"], url, PUBLIC), Ok(()), "{url}");
        }
        assert_eq!(check(&["http://example.com"], "https://example.com", PUBLIC), Ok(()));
    }

    #[test]
    fn host_rules_do_not_allow_private_or_loopback_addresses() {
        for address in ["127.0.0.1", "10.0.0.1", "169.254.1.1", "::1", "::ffff:10.0.0.1", "fe80::1"]
        {
            let refused = Err(PolicyError::Special(address.parse().unwrap()));
            for rule in ["*", "example.com"] {
                assert_eq!(check(&[rule], "https://example.com", address), refused, "{address}");
            }
        }
        assert_eq!(
            check(&["http://*"], "http://[::ffff:127.0.0.1]:80", "::ffff:127.0.0.1"),
            Err(PolicyError::Special("::ffff:127.0.0.1".parse().unwrap()))
        );
        // In any notation of the address.
        for url in ["http://127.0.0.1", "http://127.1", "http://0x7f000001", "http://2130706433"] {
            assert!(matches!(check(&["http://*"], url, "127.0.0.1"), Err(PolicyError::Special(_))));
        }
    }

    #[test]
    fn address_rules_allow_matching_private_addresses() {
        for (rule, url, address, is_allowed) in [
            ("http://127.0.0.1:8080", "http://127.0.0.1:8080", "127.0.0.1", true),
            ("http://127.0.0.1:8080", "http://127.0.0.1:8081", "127.0.0.1", false),
            ("http://127.0.0.1:*", "http://127.0.0.2:8080", "127.0.0.2", false),
            ("10.0.0.0/8", "https://nexus.internal", "10.1.2.3", true),
            ("10.0.0.0/8", "https://nexus.internal", "::ffff:10.1.2.3", true),
            ("10.0.0.0/8", "https://nexus.internal", "192.168.0.1", false),
            ("10.0.0.0/8", "https://nexus.internal", PUBLIC, false),
            ("10.0.0.0/8", "http://nexus.internal", "10.1.2.3", false),
            ("[fd00::/8]:*", "https://[fd00::1]:8443", "fd00::1", true),
            ("1.0.0.1", "https://1.0.0.1", PUBLIC, true),
        ] {
            assert_eq!(check(&[rule], url, address).is_ok(), is_allowed, "{rule} {url} {address}");
        }
    }

    #[test]
    fn localhost_rule_allows_only_localhost_resolving_to_loopback() {
        let rule = ["http://localhost:*"];
        assert_eq!(check(&rule, "http://localhost:8080", "127.0.0.1"), Ok(()));
        assert_eq!(check(&rule, "http://localhost:8080", "::1"), Ok(()));
        assert!(check(&rule, "http://localhost:8080", "10.0.0.1").is_err());
        assert!(check(&rule, "http://127.0.0.1:8080", "127.0.0.1").is_err());
        assert!(check(&["http://*:*"], "http://localhost:8080", "127.0.0.1").is_err());
    }

    #[test]
    fn non_http_schemes_are_rejected() {
        assert_eq!(check(&["*"], "temporal://system", PUBLIC), Err(PolicyError::Scheme));
        assert_eq!(check(&["*"], "file:///etc/passwd", PUBLIC), Err(PolicyError::Scheme));
    }
}
