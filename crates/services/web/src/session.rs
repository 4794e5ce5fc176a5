//! Web UI sessions, which store an API key or token in cookies.
//!
//! The cookies are scoped to the web UI's paths. So no other site can make a browser call the API with them.
//!
//! Sign-in with an identity provider adds more cookies. Each is sent only to the one path that needs it.
//!
//! A change of cluster membership can end a session, and the user must then sign in again.

use actix_web::{HttpRequest, http::header};
use uuid::Uuid;

use crate::{
    handover,
    paths::{
        ROOT, SIGN_IN_CALLBACK, SIGN_IN_COOKIES, SIGN_IN_RENEW, SIGN_OUT, url_encode, with_prefix,
    },
};

/// Usual size of each cookie when a long value is split. One such cookie fits into one of the redirects that deliver
/// session cookies.
pub(crate) const PART_BYTES: usize = 3_000;
/// Longest value of one cookie. Browsers drop cookies of over 4,096 bytes.
const PART_BYTES_MAX: usize = 3_800;
/// Most bytes of tokens that a sign-out request carries. nginx refuses a request with 8 kB of cookies.
const SIGN_OUT_BYTES_MAX: usize = 7_500;
/// The placeholder stored instead of the ID token if the user calls RPCs with that same token.
const SAME_AS_KEY: &str = "key";
/// The placeholder stored for an ID token that was too long to keep.
const LEFT_OUT: &str = "none";
/// Most cookies that one value is split into.
const PARTS_MAX: usize = 4;
/// How long a sign-in with the provider may take, in seconds.
const SIGN_IN_MAX: u32 = 3_600;

/// A session cookie, which the browser keeps until it closes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionCookie {
    /// The API key or token with which the user calls RPCs.
    Key,
    /// The refresh token, with which the user's token for RPCs is renewed.
    Renewal,
    /// The ID token, which identifies the user to the provider at sign-out.
    Identity,
    /// The CSRF token that forms must match.
    Form,
}

impl SessionCookie {
    const fn name(self) -> &'static str {
        match self {
            Self::Key => "everspan-key",
            Self::Renewal => "everspan-renewal",
            Self::Identity => "everspan-identity",
            Self::Form => "everspan-form",
        }
    }

    /// The cookie's `Path` attribute.
    const fn path(self) -> &'static str {
        match self {
            Self::Key | Self::Form => ROOT,
            Self::Renewal => SIGN_IN_RENEW,
            Self::Identity => SIGN_OUT,
        }
    }

    /// Reads this cookie's value from a request.
    pub(crate) fn of(self, request: &HttpRequest) -> Option<String> {
        request_cookie(request, self.name())
    }

    /// Builds the `Set-Cookie` values that store `value`, or that delete the cookie for `None`.
    pub(crate) fn set(self, value: Option<&str>, is_secure: bool) -> Vec<String> {
        let value = url_encode(value.unwrap_or_default());
        let mut parts = value.as_bytes().chunks(value.len().div_ceil(PARTS_MAX).max(PART_BYTES));
        let count = if self == Self::Form { 1 } else { PARTS_MAX };
        let header = |n| {
            let part = parts.next().map(String::from_utf8_lossy);
            let age = if part.is_some() { "" } else { "; Max-Age=0" };
            let name = part_name(self.name(), n);
            let part = part.unwrap_or_default();
            cookie(&name, &part, self.path(), &format!("SameSite=Strict{age}"), is_secure)
        };
        (0..count).map(header).collect()
    }

    /// True if a value is short enough to be stored in cookies.
    pub(crate) fn fits(value: &str) -> bool {
        url_encode(value).len() <= PART_BYTES_MAX * PARTS_MAX
    }
}

fn part_name(name: &str, n: usize) -> String {
    if n == 0 { name.to_owned() } else { format!("{name}-{n}") }
}

fn cookie(name: &str, value: &str, path: &str, more: &str, is_secure: bool) -> String {
    let secure = if is_secure { "; Secure" } else { "" };
    format!("{name}={value}; Path={}; HttpOnly; {more}{secure}", with_prefix(path))
}

fn request_cookie(request: &HttpRequest, name: &str) -> Option<String> {
    let headers = request.headers().get_all(header::COOKIE);
    let headers: Vec<&str> = headers.filter_map(|value| value.to_str().ok()).collect();
    find(&headers, name)
}

/// Finds a value in a request's cookie headers, and joins it if it was split across several cookies.
fn find(headers: &[&str], name: &str) -> Option<String> {
    let part = |n| {
        let name = part_name(name, n);
        let pairs = headers.iter().flat_map(|text| text.split(';'));
        let mut pairs = pairs.filter_map(|pair| pair.trim().split_once('='));
        pairs.find(|(known, _)| *known == name).map(|(_, value)| value)
    };
    let value: String = (0..PARTS_MAX).map_while(part).collect();
    let decoded = percent_encoding::percent_decode_str(&value).decode_utf8().ok()?;
    Some(decoded.into_owned()).filter(|value| !value.is_empty())
}

/// Name of the cookie for a sign-in in progress. Each tab may have its own.
fn pending_sign_in_name(state: &str) -> String {
    format!("everspan-begun-{}", state.get(..8).unwrap_or_default())
}

/// Builds the cookie that stores a sign-in's state until the provider redirects back, or deletes it for `None`. It has
/// `SameSite=Lax`, because browsers send no strict cookies after a redirect from another site.
pub(crate) fn set_pending_sign_in(state: &str, text: Option<&str>, is_secure: bool) -> String {
    let age = if text.is_some() { SIGN_IN_MAX } else { 0 };
    let value = url_encode(text.unwrap_or_default());
    let more = format!("SameSite=Lax; Max-Age={age}");
    cookie(&pending_sign_in_name(state), &value, SIGN_IN_CALLBACK, &more, is_secure)
}

/// Reads the cookie of the sign-in in progress with this `state`.
pub(crate) fn pending_sign_in(request: &HttpRequest, state: &str) -> Option<String> {
    request_cookie(request, &pending_sign_in_name(state))
}

fn handover_name(id: u32) -> String {
    format!("everspan-handover-{id}")
}

/// Builds the cookie with the secret that a browser needs to fetch its session cookies through redirects, or deletes it
/// for `None`. It has `SameSite=Lax`, because those redirects may follow one from the identity provider.
pub(crate) fn set_handover(id: u32, secret: Option<Uuid>, is_secure: bool) -> String {
    let age = if secret.is_some() { handover::HANDOVER_TTL.as_secs() } else { 0 };
    let value = secret.map(|secret| secret.simple().to_string()).unwrap_or_default();
    let more = format!("SameSite=Lax; Max-Age={age}");
    cookie(&handover_name(id), &value, SIGN_IN_COOKIES, &more, is_secure)
}

/// Reads the secret for fetching session cookies through redirects, if redirect chain `id` began in this browser.
pub(crate) fn handover(request: &HttpRequest, id: u32) -> Option<Uuid> {
    request_cookie(request, &handover_name(id))?.parse().ok()
}

/// Reads the user's ID token. `None` unless they signed in with the provider; `Some(None)` if the token was too long to
/// keep.
pub(crate) fn identity(request: &HttpRequest) -> Option<Option<String>> {
    let kept = SessionCookie::Identity.of(request)?;
    Some(match kept.as_str() {
        SAME_AS_KEY => SessionCookie::Key.of(request),
        LEFT_OUT => None,
        _ => Some(kept),
    })
}

/// True if the browser reached this server with TLS, here or at a proxy.
pub(crate) fn is_secure(request: &HttpRequest) -> bool {
    request.app_config().secure() || request.connection_info().scheme() == "https"
}

/// The tokens that a browser stores for a user. Each sign-in replaces all of them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReaderSession<'s> {
    pub(crate) key: Option<&'s str>,
    pub(crate) renewal: Option<&'s str>,
    pub(crate) identity: Option<&'s str>,
}

impl ReaderSession<'_> {
    /// The session's cookies in the order in which they are set. The refresh token comes last, so that until a browser
    /// has all of the new token for RPCs, its other tabs request the same renewal and get the same cookies.
    fn values(&self) -> [(SessionCookie, Option<&str>); 3] {
        let Self { key, renewal, identity } = *self;
        [
            (SessionCookie::Key, key),
            (SessionCookie::Identity, identity),
            (SessionCookie::Renewal, renewal),
        ]
        .map(|(kept, value)| (kept, value.filter(|value| SessionCookie::fits(value))))
    }

    /// Replaces the ID token with a placeholder if it would make the sign-out request too large for a proxy.
    /// [`identity`] reads the placeholder.
    pub(crate) fn without_oversized_identity(self) -> Self {
        let identity = self.identity.map(|identity| match self.key.unwrap_or_default() {
            key if key.len() + identity.len() <= SIGN_OUT_BYTES_MAX => identity,
            key if key == identity => SAME_AS_KEY,
            _ => LEFT_OUT,
        });
        Self { identity, ..self }
    }

    /// The `Set-Cookie` values, grouped by token, that start this session. Missing tokens are deleted, so an empty
    /// session signs the user out.
    pub(crate) fn begin(&self, is_secure: bool) -> Vec<Vec<String>> {
        self.values().iter().map(|(kept, value)| kept.set(*value, is_secure)).collect()
    }

    /// Builds the `Set-Cookie` values that renew this session. Unlike [`Self::begin`], it leaves the cookies of missing
    /// tokens unchanged.
    pub(crate) fn renew(&self, is_secure: bool) -> Vec<Vec<String>> {
        let values = self.values().into_iter().filter(|(_, value)| value.is_some());
        values.map(|(kept, value)| kept.set(value, is_secure)).collect()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn session_cookie_is_found_by_exact_name_among_others() {
        let headers = ["a=b; everspan-key=esk_1%2B2", "everspan-form=x"];
        assert_eq!(find(&headers, SessionCookie::Key.name()).as_deref(), Some("esk_1+2"));
        assert_eq!(find(&headers, SessionCookie::Form.name()).as_deref(), Some("x"));
        assert_eq!(find(&["everspan-key="], SessionCookie::Key.name()), None);
        assert_eq!(find(&["xeverspan-key=1"], SessionCookie::Key.name()), None);
    }

    #[test]
    fn session_cookies_are_http_only_and_same_site() {
        let signed_in = ReaderSession { key: Some("k; Path=/"), ..ReaderSession::default() };
        assert_eq!(
            signed_in.begin(true)[0][0],
            "everspan-key=k%3B%20Path%3D%2F; Path=/ui; HttpOnly; SameSite=Strict; Secure"
        );
        let nobody = ReaderSession::default();
        assert!(nobody.begin(false).concat().iter().all(|value| value.ends_with("; Max-Age=0")));
        assert!(nobody.renew(false).is_empty());
        assert!(
            signed_in.renew(false).concat().iter().all(|value| value.starts_with("everspan-key"))
        );
        let begun = set_pending_sign_in("0123456789", Some("a b"), false);
        assert_eq!(
            begun,
            "everspan-begun-01234567=a%20b; Path=/ui/sign-in-callback; HttpOnly; SameSite=Lax; Max-Age=3600"
        );
    }

    #[test]
    fn long_token_is_split_across_several_cookies() {
        let token = "0123456789".repeat(800);
        let set = SessionCookie::Key.set(Some(&token), false);
        let sent: Vec<&str> = set.iter().map(|value| value.split(';').next().unwrap()).collect();
        assert!(set.iter().all(|value| value.len() < 4_096));
        assert_eq!(sent.last(), Some(&"everspan-key-3="), "what a longer one left is forgotten");
        assert_eq!(find(&sent, SessionCookie::Key.name()), Some(token));
        assert!(!SessionCookie::fits(&"x".repeat(16_000)));
    }
}
