//! The web UI's URLs.
//!
//! Routes begin with [`ROOT`]. Links and cookies begin with a proxy's path prefix, too; see [`with_prefix`].
//!
//! A URL with one segment after [`ROOT`] is about the whole server, such as `/ui/sign-in`. Those with more
//! begin with a namespace. So no name of a namespace can hide a page.

use std::sync::OnceLock;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// Root path of the web UI on the HTTP port.
pub(crate) const ROOT: &str = "/ui";
/// Path of the sign-in page.
pub(crate) const SIGN_IN: &str = "/ui/sign-in";
/// The route that redirects to the identity provider.
pub(crate) const SIGN_IN_START: &str = "/ui/sign-in-start";
/// The route to which the identity provider redirects users back.
pub(crate) const SIGN_IN_CALLBACK: &str = "/ui/sign-in-callback";
/// The route that renews a user's token.
pub(crate) const SIGN_IN_RENEW: &str = "/ui/sign-in-renew";
/// The route that sends a browser the next cookies of its session.
pub(crate) const SIGN_IN_COOKIES: &str = "/ui/sign-in-cookies";
/// The route that signs a user out.
pub(crate) const SIGN_OUT: &str = "/ui/sign-out";

/// The path prefix of a reverse proxy, such as "/temporal". It is the same for the whole process.
static PREFIX: OnceLock<String> = OnceLock::new();

/// Sets the reverse proxy's path prefix. Call it before the first page is rendered.
pub(crate) fn set_prefix(path: &str) {
    // Each HTTP port of the process has the same.
    let _ = PREFIX.set(path.trim_end_matches('/').to_owned());
}

/// Prepends the reverse proxy's path prefix, which gives the path as browsers see it.
pub(crate) fn with_prefix(path: &str) -> String {
    format!("{}{path}", PREFIX.get().map_or("", String::as_str))
}

/// The characters that are percent-encoded in URLs: all except ASCII letters, digits and `-._~`.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// The escape character put before IDs that browsers would treat as a relative path, and before IDs that begin with it.
const SIGN: char = '~';

/// Encodes a text for a part of a URL.
pub(crate) fn url_encode(text: &str) -> String {
    utf8_percent_encode(text, ENCODED).to_string()
}

fn segment(id: &str) -> String {
    match id {
        "" | "." | ".." => format!("{SIGN}{id}"),
        _ if id.starts_with(SIGN) => format!("{SIGN}{}", url_encode(id)),
        _ => url_encode(id),
    }
}

/// Removes the escape character from a percent-decoded path segment, which gives the original ID.
pub(crate) fn id_in(segment: &str) -> &str {
    segment.strip_prefix(SIGN).unwrap_or(segment)
}

/// A builder for a URL of the web UI: a path and a query string.
#[derive(Clone, Debug)]
pub(crate) struct Address(String);

impl Address {
    /// The URL of a page in a namespace. `parts` are the path segments after the namespace.
    pub(crate) fn within(namespace: &str, parts: &[&str]) -> Self {
        let mut path = with_prefix(&format!("{ROOT}/{}", segment(namespace)));
        for part in parts {
            path.push('/');
            path.push_str(&segment(part));
        }
        Self(path)
    }

    /// The URL of a page or asset that belongs to no namespace.
    pub(crate) fn server(page: &str) -> Self {
        Self::at(&format!("{ROOT}/{page}"))
    }

    /// Starts a URL from one of the web UI's route paths.
    pub(crate) fn at(path: &str) -> Self {
        Self(with_prefix(path))
    }

    /// Adds a parameter, unless it is empty.
    pub(crate) fn with(mut self, name: &str, value: &str) -> Self {
        if !value.is_empty() {
            self.0.push(if self.0.contains('?') { '&' } else { '?' });
            self.0.push_str(name);
            self.0.push('=');
            self.0.push_str(&url_encode(value));
        }
        self
    }

    /// The address as text, for attributes and headers.
    pub(crate) fn get(self) -> String {
        self.0
    }
}

/// The URL of a workflow's run, or of one of its pages.
pub(crate) fn run(namespace: &str, id: &str, run: &str, page: &str) -> String {
    let parts = ["workflows", id, run, page];
    let known = parts.iter().take_while(|part| !part.is_empty()).count().max(2);
    Address::within(namespace, &parts[..known]).get()
}

/// The URL of a workflow type's page.
pub(crate) fn workflow_type(namespace: &str, name: &str) -> Address {
    Address::within(namespace, &["types", name])
}

/// Validates the URL to return to after a sign-in. Anything but a path of the web UI becomes the root path, since it
/// could lead to another server.
pub(crate) fn own(text: &str) -> String {
    let is_own = text.strip_prefix(&with_prefix(ROOT)).is_some_and(|rest| rest.starts_with('/'));
    let is_plain = text.bytes().all(|b| b.is_ascii_graphic() && b != b'\\');
    if is_own && is_plain { text.to_owned() } else { with_prefix("/") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_id_is_encoded_as_one_path_segment() {
        assert_eq!(run("default", "a/b c?ä", "", ""), "/ui/default/workflows/a%2Fb%20c%3F%C3%A4");
        assert_eq!(run("n", "w", "r", "signal"), "/ui/n/workflows/w/r/signal");
        for (id, expected) in
            [("..", "~.."), (".", "~."), ("~x", "~~x"), ("", "~"), ("%2F", "%252F")]
        {
            assert_eq!(segment(id), expected);
            let decoded = percent_encoding::percent_decode_str(expected).decode_utf8_lossy();
            assert_eq!(id_in(&decoded), id);
        }
    }

    #[test]
    fn query_parameters_are_url_encoded_and_empty_ones_omitted() {
        let address = Address::server("cluster").with("a", "").with("b", "x&y=1").with("c", "'");
        assert_eq!(address.get(), "/ui/cluster?b=x%26y%3D1&c=%27");
    }

    #[test]
    fn return_address_outside_web_ui_falls_back_to_root() {
        assert_eq!(own("/ui/default/workflows?a=b"), "/ui/default/workflows?a=b");
        for bad in ["https://example.com/", "//example.com", "/uix", "", "/ui", "/ui/\\x", "/ui/ x"]
        {
            assert_eq!(own(bad), "/", "{bad}");
        }
    }
}
