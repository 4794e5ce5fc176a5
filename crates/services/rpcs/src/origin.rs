//! Tells whether a page of another web site made a browser send a request.

use actix_web::{HttpRequest, http::header::ORIGIN};
use url::Url;

/// True unless the headers `sec-fetch-site` and `origin` show that another site sent the request. `public_url` is where
/// browsers reach the server, if a proxy does not pass on the host.
#[must_use]
pub fn is_same_origin(request: &HttpRequest, public_url: Option<&Url>) -> bool {
    let header =
        |name: &str| Some(String::from_utf8_lossy(request.headers().get(name)?.as_bytes()));
    let (site, origin) = (header("sec-fetch-site"), header(ORIGIN.as_str()));
    is_from_here(site.as_deref(), origin.as_deref(), request.connection_info().host(), public_url)
}

/// Browsers omit `site` without TLS, except on localhost. Other clients send neither header.
fn is_from_here(
    site: Option<&str>,
    origin: Option<&str>,
    host: &str,
    public_url: Option<&Url>,
) -> bool {
    match (site, origin) {
        (Some(site), _) => site == "same-origin",
        (None, Some(origin)) => Url::parse(origin).is_ok_and(|url| {
            let port = url.port().map(|port| format!(":{port}")).unwrap_or_default();
            let authority = url.host_str().map(|name| format!("{name}{port}"));
            authority.is_some_and(|own| own.eq_ignore_ascii_case(host))
                || public_url.is_some_and(|public| public.origin() == url.origin())
        }),
        (None, None) => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_from_another_origin_is_recognised() {
        const HOST: &str = "127.0.0.1:7243";
        let public = Url::parse("http://proxy.example.com/temporal").ok();
        for (site, origin, is_ours) in [
            (Some("same-origin"), None, true),
            (Some("cross-site"), Some("http://127.0.0.1:7243"), false),
            (Some("same-site"), None, false),
            (None, Some("http://127.0.0.1:7243"), true),
            (None, Some("http://proxy.example.com"), true),
            (None, Some("http://127.0.0.1:8000"), false),
            (None, Some("https://example.com"), false),
            (None, Some("null"), false),
            (None, None, true),
        ] {
            let found = is_from_here(site, origin, HOST, public.as_ref());
            assert_eq!(found, is_ours, "{site:?} {origin:?}");
        }
        let origin = Some("https://Temporal.example.com");
        assert!(is_from_here(None, origin, "temporal.example.com", None));
    }
}
