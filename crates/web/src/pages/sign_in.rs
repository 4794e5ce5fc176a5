//! Signs a reader in with an API key or a token, and out. `openid` has the other way in, by an identity provider.

use actix_web::{HttpRequest, HttpResponse, http::StatusCode, web};
use maud::{Markup, html};

use super::cookies;
use crate::{
    answer,
    extract::{Change, Public},
    frame::{Place, Screen},
    handover::HandoverTarget,
    paths::{self, Address, SIGN_IN, SIGN_IN_START, SIGN_OUT},
    pieces::form,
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
    /// Where the reader wanted to go.
    to: String,
    /// Not empty if the browser had a key.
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

/// The page on which a reader signs in.
pub(super) struct SignInPage<'p> {
    /// Where the reader wants to go.
    pub(super) to: &'p str,
    /// Why the last try was refused, if it was.
    pub(super) refused: &'p str,
    /// True if the identity provider knows the reader, who may do nothing here.
    pub(super) is_known: bool,
}

impl SignInPage<'_> {
    pub(super) fn screen(&self, visit: &Visit, status: StatusCode) -> Screen {
        let options = &visit.site.options;
        let cluster = options.cluster_name.as_str();
        let title =
            if cluster.is_empty() { "Sign in".into() } else { format!("Sign in to {cluster}") };
        let main = self.draw(&title, options.provider.is_some(), &visit.form_token);
        Screen { status, ..Screen::new(&title, Place::None, main) }
    }

    fn draw(&self, title: &str, has_provider: bool, form_token: &form::FormToken) -> Markup {
        let start = Address::at(SIGN_IN_START).with("to", self.to).get();
        html! {
            div.sign {
                p.brand { svg aria-hidden="true" { use href="#span" {} } "Everspan" }
                h1 { (title) }
                @if !self.refused.is_empty() {
                    p."strip refused" role="alert" { (self.refused) }
                }
                @if has_provider {
                    a."button main" href=(start) { "Continue with your organisation" }
                    @if self.is_known {
                        form.sign method="post" action=(paths::seen(SIGN_OUT)) {
                            (form::token(form_token))
                            button.button { "Use another account" }
                        }
                    }
                    p.or { "or" }
                }
                form.sign method="post" action=(paths::seen(SIGN_IN)) {
                    (form::token(form_token))
                    input type="hidden" name="to" value=(self.to);
                    label for="key" { "API key or token" }
                    input.field #key name="key" type="password" autocomplete="current-password"
                        placeholder="esk_…" required autofocus[!has_provider] aria-describedby="help";
                    @if has_provider {
                        button.button { "Sign in with the key" }
                    } @else {
                        button."button main" { "Sign in" }
                    }
                }
                p."soft small" #help {
                    "An administrator issues keys. You see and do here what your role allows."
                }
            }
        }
    }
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
        None => answer::redirect(&paths::seen(SIGN_IN)),
    };
    answer::with_cookies(answer, ReaderSession::default().begin(visit.is_secure).concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_provider_comes_first_where_there_is_one() {
        let page = SignInPage { to: "/ui/a/workflows?x=<b>", refused: "<b>", is_known: true };
        let drawn = |has_provider| {
            page.draw("Sign in", has_provider, &form::FormToken::new(Some("token".into())))
                .into_string()
        };
        let (with, without) = (drawn(true), drawn(false));
        let start = "href=\"/ui/sign-in-start?to=%2Fui%2Fa%2Fworkflows%3Fx%3D%3Cb%3E\"";
        assert!(with.contains(start) && !without.contains("sign-in-start"), "{with}");
        assert!(with.contains("Use another account") && with.contains("&lt;b&gt;"));
        assert!(!with.contains("<b>") && !with.contains("autofocus"));
    }
}
