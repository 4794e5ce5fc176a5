//! Sign-in with an API key or a token, and sign-out. `openid` handles sign-in with an identity provider.

use actix_web::{HttpRequest, HttpResponse, http::StatusCode, web};

use super::{cookies, sign_in_page::SignInPage};
use crate::{
    answer,
    extract::{Change, Public},
    handover::HandoverTarget,
    paths::{self, Address, SIGN_IN, SIGN_OUT},
    provider,
    session::{self, ReaderSession, SessionCookie},
    visit::Visit,
};

pub(super) fn mount(config: &mut web::ServiceConfig) {
    config
        .service(
            web::resource(SIGN_IN).route(web::get().to(show_form)).route(web::post().to(enter)),
        )
        .route(SIGN_OUT, web::post().to(leave));
}

#[derive(Debug, Default, serde::Deserialize)]
#[serde(default)]
struct SignInParameters {
    /// The URL to open after the sign-in.
    to: String,
    /// Not empty if the browser already had a key, so that the page says why it was refused.
    tried: String,
}

async fn show_form(
    params: web::Query<SignInParameters>,
    Public(visit): Public<Visit>,
) -> HttpResponse {
    // The cookie of a refused key is still there, and the server says what is wrong with it.
    let refused = visit.refusal().filter(|_| !params.tried.is_empty());
    if refused.is_none() && !params.tried.is_empty() {
        return answer::redirect(&paths::own(&params.to));
    }
    let refused = refused.as_deref().unwrap_or_default();
    let page = SignInPage { to: &params.to, refused, is_known: false };
    answer::plain(&visit, &page.screen(&visit, StatusCode::OK))
}

async fn enter(Public(Change { visit, sent }): Public<Change>) -> HttpResponse {
    let (key, to) = (sent.word("key"), sent.get("to"));
    let refused = if !SessionCookie::fits(key) {
        Some("This token is too long for a browser's cookies. Use an API key.".to_owned())
    } else if key.len() > session::PART_BYTES {
        // Strangers must not crowd out the handovers of others.
        visit.refusal_of(key).await
    } else {
        None
    };
    if let Some(refused) = &refused {
        let page = SignInPage { to, refused, is_known: false };
        return answer::plain(&visit, &page.screen(&visit, StatusCode::OK));
    }
    let next = Address::at(SIGN_IN).with("to", to).with("tried", "yes").get();
    let session = ReaderSession { key: Some(key), ..ReaderSession::default() };
    cookies::hand_over(&visit, session, HandoverTarget::Redirect(next))
}

async fn leave(request: HttpRequest, Public(Change { visit, .. }): Public<Change>) -> HttpResponse {
    // Somebody whose session has ended here may still sign out from the provider.
    let identity = session::identity(&request);
    let there = match (&visit.site.options.provider, identity) {
        (Some(identities), Some(identity)) => {
            let after = provider::outer(&visit, &request, SIGN_IN);
            identities.sign_out_address(identity.as_deref(), &after).await
        }
        _ => None,
    };
    let answer = match there {
        Some(there) => answer::lead(&visit, there.as_str()),
        None => answer::redirect(&paths::with_prefix(SIGN_IN)),
    };
    answer::with_cookies(answer, ReaderSession::default().begin(visit.is_secure).concat())
}
