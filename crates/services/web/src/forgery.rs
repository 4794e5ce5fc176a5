//! Protects forms against cross-site request forgery (CSRF).
//!
//! Two things must hold. If the browser reports the request's origin, it is this server. And the form has the value of
//! a cookie that other sites can neither read nor send.

use actix_web::{HttpRequest, http::header::ORIGIN};
use url::Url;

use crate::session::SessionCookie;

/// True unless the headers `sec-fetch-site` and `origin` show that another site sent the request. Browsers omit the
/// former without TLS, except on localhost.
fn is_from_here(site: Option<&str>, origin: Option<&str>, host: &str) -> bool {
    match (site, origin) {
        (Some(site), _) => site == "same-origin",
        (None, Some(origin)) => Url::parse(origin).is_ok_and(|url| {
            let port = url.port().map(|port| format!(":{port}")).unwrap_or_default();
            let authority = url.host_str().map(|name| format!("{name}{port}"));
            authority.is_some_and(|own| own.eq_ignore_ascii_case(host))
        }),
        (None, None) => true,
    }
}

/// Checks a submitted form's origin and CSRF token.
///
/// # Errors
/// A message for the user, if another site sent the form or the token does not match.
pub(crate) fn check(request: &HttpRequest, token: &str) -> Result<(), &'static str> {
    let header = |name: &str| request.headers().get(name).and_then(|value| value.to_str().ok());
    let connection = request.connection_info();
    let host = connection.host();
    if !is_from_here(header("sec-fetch-site"), header(ORIGIN.as_str()), host) {
        return Err("Another site sent this form. Nothing has changed.");
    }
    match SessionCookie::Form.of(request) {
        Some(known) if known == token => Ok(()),
        _ => Err(
            "This form has expired. Nothing has changed. Go back, reload the page, and try again.",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn csrf_check_rejects_requests_from_other_origins() {
        const HOST: &str = "127.0.0.1:7243";
        for (site, origin, is_ours) in [
            (Some("same-origin"), None, true),
            (Some("cross-site"), Some("http://127.0.0.1:7243"), false),
            (Some("same-site"), None, false),
            (None, Some("http://127.0.0.1:7243"), true),
            (None, Some("http://127.0.0.1:8000"), false),
            (None, Some("https://example.com"), false),
            (None, Some("null"), false),
            (None, None, true),
        ] {
            assert_eq!(is_from_here(site, origin, HOST), is_ours, "{site:?} {origin:?}");
        }
        assert!(is_from_here(None, Some("https://Temporal.example.com"), "temporal.example.com"));
    }
}
