//! Sets a browser's session cookies, split over several responses to fit the header limits of proxies. Tokens reach a
//! browser in no other way.

use actix_web::{HttpRequest, HttpResponse, http::StatusCode, web};
use everspan_openid::SignInError;
use uuid::Uuid;

use super::sign_in_page::SignInPage;
use crate::{
    answer,
    extract::Public,
    handover::{self, HandoverStep, HandoverTarget},
    paths::{Address, SIGN_IN_COOKIES},
    session::{self, ReaderSession, SessionCookie},
    visit::Visit,
};

pub(super) fn mount(config: &mut web::ServiceConfig) {
    // Forms come by here, too.
    config.route(SIGN_IN_COOKIES, web::to(next));
}

/// The query parameters that track a browser's progress through the redirects that deliver its session cookies. Proxies
/// log URLs, so the secret for fetching them is in a cookie instead.
#[derive(Debug, Default, serde::Deserialize)]
#[serde(default)]
struct HandoverPosition {
    /// Identifies the cookie that holds the secret for this chain of redirects. Each browser tab may have its own.
    id: u32,
    node: u64,
    step: u8,
}

impl HandoverPosition {
    fn next_step_address(&self) -> String {
        Address::at(SIGN_IN_COOKIES)
            .with("id", &self.id.to_string())
            .with("node", &self.node.to_string())
            .with("step", &self.step.saturating_add(1).to_string())
            .get()
    }
}

/// Starts sending the session cookies to the browser. For [`HandoverTarget::Repeat`] they renew the user's session;
/// otherwise they replace it.
pub(super) fn hand_over(
    visit: &Visit,
    session: ReaderSession<'_>,
    destination: HandoverTarget,
) -> HttpResponse {
    let (nodes, is_secure) = (&visit.site.options.nodes, visit.is_secure);
    let is_renewal = matches!(destination, HandoverTarget::Repeat(_));
    let session = session.without_oversized_identity();
    let values = if is_renewal { session.renew(is_secure) } else { session.begin(is_secure) };
    let steps = handover::steps(values.clone(), destination.clone());
    let first = match steps.as_slice() {
        [first, _, ..] => first.cookies.clone(),
        _ => return answer::with_cookies(arrive(visit, destination), values.concat()),
    };
    let (node, secret) = nodes.keep(steps);
    let position = HandoverPosition { id: Uuid::new_v4().as_fields().0, node, step: 0 };
    let mut cookies = vec![session::set_handover(position.id, Some(secret), is_secure)];
    let to = position.next_step_address();
    let answer = if is_renewal {
        answer::same_request(&to)
    } else {
        // If the handover breaks off, the former user's refresh token must not renew this session.
        cookies.extend(SessionCookie::Renewal.set(None, is_secure).into_iter().take(1));
        answer::redirect(&to)
    };
    answer::with_cookies(answer, cookies.into_iter().chain(first))
}

async fn next(
    request: HttpRequest,
    position: web::Query<HandoverPosition>,
    Public(visit): Public<Visit>,
) -> HttpResponse {
    let step = match session::handover(&request, position.id) {
        Some(secret) => visit.site.options.nodes.step(position.node, secret, position.step).await,
        None => None,
    };
    let Some(HandoverStep { mut cookies, destination }) = step else {
        let why = "its node has stopped, or it did not begin in this browser just now";
        let refused = SignInError::Over(why.to_owned()).to_string();
        let page = SignInPage { to: "", refused: &refused, is_known: false };
        return answer::plain(&visit, &page.screen(&visit, StatusCode::FORBIDDEN));
    };
    let answer = match destination {
        Some(destination) => {
            cookies.push(session::set_handover(position.id, None, visit.is_secure));
            arrive(&visit, destination)
        }
        None => answer::same_request(&position.next_step_address()),
    };
    answer::with_cookies(answer, cookies)
}

/// Builds the last of the responses that deliver session cookies, which takes the browser to its destination.
pub(super) fn arrive(visit: &Visit, destination: HandoverTarget) -> HttpResponse {
    match destination {
        HandoverTarget::Repeat(to) => answer::same_request(&to),
        HandoverTarget::Page(to) => answer::lead(visit, &to),
        HandoverTarget::Redirect(to) => answer::redirect(&to),
        HandoverTarget::NotAllowed { to, reason } => {
            let page = SignInPage { to: &to, refused: &reason, is_known: true };
            answer::plain(visit, &page.screen(visit, StatusCode::FORBIDDEN))
        }
    }
}
