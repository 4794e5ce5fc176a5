//! Protects forms against cross-site request forgery (CSRF).
//!
//! Two things must hold. If the browser reports the request's origin, it is this server. And the form has the value of
//! a cookie that other sites can neither read nor send.

use actix_web::HttpRequest;
use url::Url;

use crate::session::SessionCookie;

/// Checks a submitted form's origin and CSRF token.
///
/// # Errors
/// A message for the user, if another site sent the form or the token does not match.
pub(crate) fn check(
    request: &HttpRequest,
    token: &str,
    public_url: Option<&Url>,
) -> Result<(), &'static str> {
    if !everspan_rpcs::is_same_origin(request, public_url) {
        return Err("Another site sent this form. Nothing has changed.");
    }
    match SessionCookie::Form.of(request) {
        Some(known) if known == token => Ok(()),
        _ => Err(
            "This form has expired. Nothing has changed. Go back, reload the page, and try again.",
        ),
    }
}
