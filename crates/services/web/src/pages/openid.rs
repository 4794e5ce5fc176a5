//! Signs a user in with an identity provider, and renews their token when it expires.

use actix_web::{
    HttpRequest, HttpResponse,
    http::{Method, StatusCode},
    web,
};
use everspan_access::IdentityClaims;
use everspan_openid::{CodeAnswer, IdentityProvider, SignIn, SignInError};

use super::{cookies, sign_in_page::SignInPage};
use crate::{
    answer,
    extract::Public,
    handover::HandoverTarget,
    paths::{self, SIGN_IN, SIGN_IN_CALLBACK, SIGN_IN_RENEW, SIGN_IN_START},
    problem::Problem,
    provider,
    session::{self, ReaderSession, SessionCookie},
    visit::Visit,
};

/// Longest return URL after encoding, in bytes. It is stored in a cookie, whose size is limited.
const RETURN_BYTES_MAX: usize = 2_000;

pub(super) fn mount(config: &mut web::ServiceConfig) {
    config
        .route(SIGN_IN_START, web::get().to(start))
        .route(SIGN_IN_CALLBACK, web::get().to(finish))
        // Forms come by here, too.
        .route(SIGN_IN_RENEW, web::to(renew));
}

#[derive(Debug, Default, serde::Deserialize)]
#[serde(default)]
struct ReturnAddress {
    /// The URL to open after the sign-in.
    to: String,
}

/// Responds with the sign-in page and the reason why the sign-in failed.
fn sign_in_error_page(visit: &Visit, to: &str, error: &SignInError) -> HttpResponse {
    let status = match error {
        SignInError::Unavailable(_) | SignInError::Busy => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::FORBIDDEN,
    };
    let page = SignInPage { to, refused: &error.to_string(), is_known: false };
    answer::plain(visit, &page.screen(visit, status))
}

async fn start(
    request: HttpRequest,
    params: web::Query<ReturnAddress>,
    Public(visit): Public<Visit>,
) -> HttpResponse {
    let Some(identities) = &visit.site.options.provider else {
        return answer::redirect(&paths::with_prefix(SIGN_IN));
    };
    let mut to = paths::own(&params.to);
    if paths::url_encode(&to).len() > RETURN_BYTES_MAX {
        to = paths::with_prefix("/");
    }
    match identities.begin(&provider::outer(&visit, &request, SIGN_IN_CALLBACK), &to).await {
        Ok((begun, address)) => {
            let cookie = session::set_pending_sign_in(
                &begun.state(),
                Some(&begun.cookie()),
                visit.is_secure,
            );
            answer::with_cookies(answer::redirect(address.as_str()), [cookie])
        }
        Err(error) => sign_in_error_page(&visit, &to, &error),
    }
}

async fn finish(
    request: HttpRequest,
    answer: web::Query<CodeAnswer>,
    Public(visit): Public<Visit>,
) -> HttpResponse {
    let Some(identities) = &visit.site.options.provider else {
        return answer::redirect(&paths::with_prefix(SIGN_IN));
    };
    // Without its cookie, another site may have sent the user here. So nothing of the answer is shown.
    let begun = session::pending_sign_in(&request, &answer.state);
    let Some(begun) = begun.and_then(|cookie| SignIn::of_cookie(&cookie, &answer.state)) else {
        let error = SignInError::Over(
            "it took more than an hour, or did not begin in this browser".to_owned(),
        );
        return sign_in_error_page(&visit, "", &error);
    };
    let ended = [session::set_pending_sign_in(&begun.state(), None, visit.is_secure)];
    let callback = provider::outer(&visit, &request, SIGN_IN_CALLBACK);
    let response = match enter(&visit, identities, &begun, &answer, &callback).await {
        Ok(response) => response,
        Err(error) => sign_in_error_page(&visit, begun.to(), &error),
    };
    answer::with_cookies(response, ended)
}

/// Completes the sign-in of a user whom the identity provider has redirected back.
async fn enter(
    visit: &Visit,
    identities: &IdentityProvider,
    begun: &SignIn,
    answer: &CodeAnswer,
    callback: &str,
) -> Result<HttpResponse, SignInError> {
    let (tokens, issuer) = identities.redeem(begun, answer, callback).await?;
    let Some(identity) = &tokens.identity else {
        return Err(SignInError::Settings("it sent no ID token".into()));
    };
    let claims =
        IdentityClaims { issuer: &issuer, client: identities.client_id(), nonce: &begun.nonce() };
    visit.check_identity(identity, claims).await.map_err(SignInError::Token)?;
    let identity = Some(identity.as_str());
    let (session, destination) = match provider::choose(visit, &tokens).await {
        Ok(key) => {
            let session =
                ReaderSession { key: Some(key), renewal: tokens.refresh.as_deref(), identity };
            (session, HandoverTarget::Page(paths::own(begun.to())))
        }
        // With the ID token, the user can sign out there, and choose another account.
        Err(reason) => {
            let session = ReaderSession { identity, ..ReaderSession::default() };
            (session, HandoverTarget::NotAllowed { to: begun.to().to_owned(), reason })
        }
    };
    Ok(cookies::hand_over(visit, session, destination))
}

async fn renew(
    request: HttpRequest,
    params: web::Query<ReturnAddress>,
    Public(visit): Public<Visit>,
) -> HttpResponse {
    let to = paths::own(&params.to);
    // Another tab was here first.
    if visit.refusal().is_none() {
        return answer::same_request(&to);
    }
    let (Some(identities), Some(token)) =
        (&visit.site.options.provider, SessionCookie::Renewal.of(&request))
    else {
        return provider::sign_in_again(&request, &to);
    };
    match visit.site.options.nodes.renew(identities, &token).await {
        Ok(tokens) => match provider::choose(&visit, &tokens).await {
            Ok(key) => {
                let session = ReaderSession {
                    key: Some(key),
                    renewal: tokens.refresh.as_deref(),
                    identity: tokens.identity.as_deref(),
                };
                cookies::hand_over(&visit, session, HandoverTarget::Repeat(to))
            }
            Err(_) if provider::is_stream(&request) => answer::stream_is_over(),
            Err(reason) => cookies::arrive(&visit, HandoverTarget::NotAllowed { to, reason }),
        },
        Err(error @ (SignInError::Unavailable(_) | SignInError::Busy)) => {
            let title = "Your session cannot be renewed right now";
            let mut problem =
                Problem::new(StatusCode::SERVICE_UNAVAILABLE, title, error.to_string());
            // A form would be sent again.
            problem.passes = request.method() == Method::GET;
            answer::plain(&visit, &problem.screen())
        }
        Err(_) => provider::sign_in_again(&request, &to),
    }
}
