//! Handles token expiry for users who sign in with an identity provider.

use actix_web::{
    HttpRequest, HttpResponse,
    http::{Method, header},
};
use everspan_openid::ProviderTokens;
use url::Url;

use crate::{
    answer,
    paths::{Address, SIGN_IN, SIGN_IN_RENEW, with_prefix},
    session::SessionCookie,
    visit::Visit,
};

/// Redirects an unauthenticated user to the sign-in page. With an identity provider, it first goes to
/// [`SIGN_IN_RENEW`], which may renew the token.
pub(crate) fn turn_away(visit: &Visit, request: &HttpRequest) -> HttpResponse {
    let target = request.uri().path_and_query().map_or("/", |target| target.as_str());
    if visit.site.options.provider.is_none() {
        return sign_in_again(request, &visit.address);
    }
    answer::same_request(&Address::at(SIGN_IN_RENEW).with("to", &with_prefix(target)).get())
}

/// True if the request asks for a stream of live updates.
pub(crate) fn is_stream(request: &HttpRequest) -> bool {
    let accepted = request.headers().get(header::ACCEPT).and_then(|value| value.to_str().ok());
    accepted.is_some_and(|kinds| kinds.contains("text/event-stream"))
}

/// Redirects to the sign-in page, which afterwards returns to the requested page.
pub(crate) fn sign_in_again(request: &HttpRequest, target: &str) -> HttpResponse {
    if is_stream(request) {
        return answer::stream_is_over();
    }
    // What a form was sent to may have no page. The form's own page has one.
    let to = match request.method() {
        &Method::GET | &Method::HEAD => target.to_owned(),
        _ => {
            let page = request.headers().get(header::REFERER).and_then(|page| page.to_str().ok());
            page.map(path_of).unwrap_or_default()
        }
    };
    // With a key that counted once, the page says why it does not.
    let tried = if SessionCookie::Key.of(request).is_some() { "yes" } else { "" };
    answer::redirect(&Address::at(SIGN_IN).with("to", &to).with("tried", tried).get())
}

fn path_of(url: &str) -> String {
    let Ok(url) = Url::parse(url) else { return String::new() };
    let query = url.query().map(|query| format!("?{query}")).unwrap_or_default();
    format!("{}{query}", url.path())
}

/// The absolute URL of a page, for use by other sites such as the identity provider.
pub(crate) fn outer(visit: &Visit, request: &HttpRequest, page: &str) -> String {
    let origin = match &visit.site.options.public_url {
        Some(url) => url.origin().ascii_serialization(),
        None => {
            let scheme = if visit.is_secure { "https" } else { "http" };
            format!("{scheme}://{}", request.connection_info().host())
        }
    };
    format!("{origin}{}", with_prefix(page))
}

/// Chooses the token with which the user calls RPCs from now on. The server validates it like the tokens of workers and
/// CLI commands, so the user has the same rights everywhere.
///
/// Most providers put permissions into the ID token. Keycloak and Auth0 put them into the access token.
///
/// # Errors
/// A message for the user that says why neither token can be used.
pub(crate) async fn choose<'t>(
    visit: &Visit,
    tokens: &'t ProviderTokens,
) -> Result<&'t str, String> {
    let mut reasons = String::new();
    for (name, token) in [("ID token", &tokens.identity), ("access token", &tokens.access)] {
        // Other texts are for the provider alone.
        let Some(token) = token.as_deref().filter(|token| token.split('.').count() == 3) else {
            continue;
        };
        let why = match visit.why_useless(token).await {
            None if SessionCookie::fits(token) => return Ok(token),
            None => "it is too long for a browser's cookies".to_owned(),
            Some(why) => why,
        };
        reasons.push_str(&format!(" Its {name}: {why}."));
    }
    if reasons.is_empty() {
        reasons.push_str(" It sent none that this server can read.");
    }
    Err(format!(
        "The identity provider authenticated you, but its tokens grant no permissions here.{reasons}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn referer_url_is_reduced_to_path_and_query() {
        assert_eq!(path_of("https://a.test/ui/x/start?a=b#c"), "/ui/x/start?a=b");
        assert_eq!(path_of("/ui"), "");
    }
}
