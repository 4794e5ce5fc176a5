//! One entry of the setting `nexus.allowed_addresses`.

use std::{fmt, net::IpAddr, str::FromStr};

use url::Host;

use crate::{ranges::AddressRange, target::HttpTarget};

/// The name of the machine itself, and of nothing else (RFC 6761).
const LOCALHOST: &str = "localhost";

/// Allows targets: `HOST`, `HOST:PORT` or, with plain HTTP as well, `http://HOST:PORT`.
///
/// The host is a name, an IP address or a range. In a name and as the port, `*` stands for any characters.
/// Without a port, the rule is for the scheme's default port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddressRule {
    /// The text without the scheme.
    pattern: String,
    allows_http: bool,
    host: HostPattern,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum HostPattern {
    /// A name: the whole pattern is compared with `HOST:PORT`.
    Name,
    /// Addresses, whatever name resolved to them.
    Addresses(AddressRange, PortPattern),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PortPattern {
    OfScheme,
    Any,
    One(u16),
}

impl PortPattern {
    fn parse(text: Option<&str>) -> Option<Self> {
        match text {
            None => Some(Self::OfScheme),
            Some("*") => Some(Self::Any),
            Some(port) => port.parse().ok().map(Self::One),
        }
    }

    fn is_of(self, target: &HttpTarget) -> bool {
        match self {
            Self::OfScheme => target.has_default_port(),
            Self::Any => true,
            Self::One(port) => port == target.port,
        }
    }
}

/// Splits `HOST:PORT`, `[ADDRESS]:PORT`, and either without a port.
fn split(pattern: &str) -> Option<(&str, Option<&str>)> {
    if let Some(rest) = pattern.strip_prefix('[') {
        let (host, rest) = rest.split_once(']')?;
        return match rest.strip_prefix(':') {
            Some(port) => Some((host, Some(port))),
            None => rest.is_empty().then_some((host, None)),
        };
    }
    match pattern.split_once(':') {
        // More than one colon: an IPv6 address without brackets.
        Some((_, port)) if port.contains(':') => Some((pattern, None)),
        Some((host, port)) => Some((host, Some(port))),
        None => Some((pattern, None)),
    }
}

/// Why a text is no [`AddressRule`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressRuleError {
    #[error("{pattern:?} is not HOST:PORT: {why}")]
    Pattern { pattern: String, why: &'static str },
    #[error("{scheme:?} in {text:?} is not http or https")]
    Scheme { scheme: String, text: String },
}

impl AddressRule {
    /// A rule in the Temporal server's form: a pattern, and whether plain HTTP is allowed.
    ///
    /// # Errors
    /// If the pattern can match nothing.
    pub fn new(pattern: &str, allows_http: bool) -> Result<Self, AddressRuleError> {
        let bad =
            |why: &'static str| Err(AddressRuleError::Pattern { pattern: pattern.to_owned(), why });
        let pattern = pattern.trim().to_ascii_lowercase();
        let Some((host, port)) = split(&pattern) else { return bad("a bracket is not closed") };
        if host.is_empty() {
            return bad("there is no host");
        }
        if let Some(range) = AddressRange::parse(host) {
            let Some(port) = PortPattern::parse(port) else {
                return bad("the port is not a number or *");
            };
            return Ok(Self { host: HostPattern::Addresses(range, port), pattern, allows_http });
        }
        let is_port = |port: &str| port.chars().all(|c| c.is_ascii_digit() || c == '*');
        if port.is_some_and(|port| port.is_empty() || !is_port(port)) {
            return bad("the port is not a number or *");
        }
        // A mistyped range is not a name either.
        let is_name = |c: char| !c.is_whitespace() && !"/[]@,\"'".contains(c);
        if !host.chars().all(is_name) {
            return bad("a host is a name, an address, or a range such as 10.0.0.0/8");
        }
        Ok(Self { host: HostPattern::Name, pattern, allows_http })
    }

    /// True if the rule allows a target that resolved to a special address, which is not public.
    pub(crate) fn names(&self, target: &HttpTarget, address: IpAddr) -> bool {
        self.is_scheme(target)
            && match self.host {
                HostPattern::Addresses(range, port) => range.has(address) && port.is_of(target),
                HostPattern::Name => {
                    // The owner of a name decides where it leads, but `localhost` has no owner.
                    let host = split(&self.pattern).map(|(host, _)| host);
                    host == Some(LOCALHOST) && address.is_loopback() && self.matches_name(target)
                }
            }
    }

    /// True if the rule allows a target that resolves to a public address.
    pub(crate) fn matches_name(&self, target: &HttpTarget) -> bool {
        if !self.is_scheme(target) || self.host != HostPattern::Name {
            return false;
        }
        let host = target.host.to_string();
        is_like(&self.pattern, &format!("{host}:{}", target.port))
            || target.has_default_port() && is_like(&self.pattern, &host)
    }

    /// True if the rule may allow the target once it is resolved.
    pub(crate) fn may_allow(&self, target: &HttpTarget) -> bool {
        let is_name = matches!(target.host, Host::Domain(_));
        let reaches = |port: PortPattern| is_name && port.is_of(target);
        self.is_scheme(target)
            && match self.host {
                HostPattern::Addresses(_, port) => reaches(port),
                HostPattern::Name => self.matches_name(target),
            }
    }

    /// True if the rule allows the target by its full name, without a wildcard in the host.
    pub(crate) fn matches_exact_name(&self, target: &HttpTarget) -> bool {
        self.matches_name(target)
            && split(&self.pattern).is_some_and(|(host, _)| !host.contains('*'))
    }

    fn is_scheme(&self, target: &HttpTarget) -> bool {
        target.is_secure || self.allows_http
    }
}

/// True if a text matches a pattern, in which `*` stands for any characters.
#[must_use]
pub fn is_like(pattern: &str, text: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else { return pattern == text };
    let Some(mut text) = text.strip_prefix(first) else { return false };
    let mut parts: Vec<&str> = rest.split('*').collect();
    let last = parts.pop().unwrap_or_default();
    for part in parts {
        // The first match leaves the most text for the rest.
        let Some(at) = text.find(part) else { return false };
        text = &text[at + part.len()..];
    }
    text.ends_with(last)
}

impl FromStr for AddressRule {
    type Err = AddressRuleError;

    fn from_str(text: &str) -> Result<Self, AddressRuleError> {
        let text = text.trim();
        match text.split_once("://") {
            None => Self::new(text, false),
            Some((scheme, pattern)) if scheme.eq_ignore_ascii_case("https") => {
                Self::new(pattern, false)
            }
            Some((scheme, pattern)) if scheme.eq_ignore_ascii_case("http") => {
                Self::new(pattern, true)
            }
            Some((scheme, _)) => {
                Err(AddressRuleError::Scheme { scheme: scheme.to_owned(), text: text.to_owned() })
            }
        }
    }
}

impl fmt::Display for AddressRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.allows_http { "http://" } else { "" };
        write!(f, "{scheme}{}", self.pattern)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn wildcard_matches_any_substring() {
        for (pattern, text, is_match) in [
            ("*", "a.example:443", true),
            ("a", "a", true),
            ("a", "ab", false),
            ("a*", "ab", true),
            ("*b", "ab", true),
            ("*b", "ba", false),
            ("a*b*c", "a-b-b-c", true),
            ("a*b*c", "a-c-b", false),
            ("ab*ba", "aba", false),
            ("*.example.com", "example.com", false),
            ("*.example.com", "a.b.example.com", true),
        ] {
            assert_eq!(is_like(pattern, text), is_match, "{pattern} {text}");
        }
    }

    #[test]
    fn address_rules_round_trip_through_text() {
        for text in ["example.com", "http://*.example.com:*", "[::1]:8080", "http://10.0.0.0/8:*"] {
            assert_eq!(text.parse::<AddressRule>().unwrap().to_string(), text);
        }
        assert_eq!("https://a:1".parse::<AddressRule>().unwrap().to_string(), "a:1");
    }

    #[test]
    fn malformed_address_rule_is_rejected() {
        for text in [
            "",
            ":80",
            "a:b",
            "a:",
            "ftp://a",
            "[::1",
            "[::1]x",
            "10.0.0.0/33",
            "10.0.0.1:http",
            "a b",
            "a/b",
            "user@a",
        ] {
            assert!(text.parse::<AddressRule>().is_err(), "{text}");
        }
    }
}
