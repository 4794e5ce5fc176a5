//! HTTP responses and their security headers.

use actix_web::{
    HttpResponse, HttpResponseBuilder,
    http::{
        StatusCode,
        header::{self, HeaderValue},
    },
};
use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use maud::{DOCTYPE, Html, html};

use crate::{
    assets,
    frame::{self, Frame, Screen},
    pieces::encoded,
    problem::Problem,
    session::SessionCookie,
    site::Site,
    visit::Visit,
};

/// Builds the Content-Security-Policy header. `connect` is the codec server's origin, or empty without one.
fn policy(connect: &str) -> String {
    let space = if connect.is_empty() { "" } else { " " };
    format!(
        "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; \
         connect-src 'self'{space}{connect}; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
    )
}

fn codec_origin(site: &Site) -> String {
    site.options
        .codec
        .as_ref()
        .map(|codec| codec.url.origin().ascii_serialization())
        .unwrap_or_default()
}

fn response_builder(visit: &Visit, status: StatusCode) -> HttpResponseBuilder {
    let mut answer = HttpResponse::build(status);
    // The Back button shows stored pages without asking the server, also after a sign-out.
    let caching = if visit.reader().is_some() { "no-store" } else { "private, no-cache" };
    answer
        .insert_header((header::CONTENT_SECURITY_POLICY, policy(&codec_origin(&visit.site))))
        .insert_header((header::X_CONTENT_TYPE_OPTIONS, "nosniff"))
        // With "no-referrer", browsers would hide the origin of forms, too.
        .insert_header((header::REFERRER_POLICY, "same-origin"))
        .insert_header((header::CACHE_CONTROL, caching));
    answer
}

/// Adds `Set-Cookie` headers to an HTTP response.
pub(crate) fn with_cookies(
    mut answer: HttpResponse,
    cookies: impl IntoIterator<Item = String>,
) -> HttpResponse {
    let cookies = cookies.into_iter().filter_map(|cookie| HeaderValue::try_from(cookie).ok());
    cookies.for_each(|cookie| answer.headers_mut().append(header::SET_COOKIE, cookie));
    answer
}

fn html_response(visit: &Visit, screen: &Screen, document: Html) -> HttpResponse {
    let mut answer = response_builder(visit, screen.status);
    if let Some(wait) = screen.refresh {
        answer.insert_header((header::REFRESH, wait.as_secs().to_string()));
    }
    let answer = answer.content_type("text/html; charset=utf-8").body(visit.html(document));
    if !visit.is_new {
        return answer;
    }
    with_cookies(answer, SessionCookie::Form.set(Some(&visit.form_token.cookie), visit.is_secure))
}

/// Responds with a page inside the layout with the sidebar.
pub(crate) fn page(visit: &Visit, frame: &Frame, screen: &Screen) -> HttpResponse {
    html_response(visit, screen, frame::document(visit, frame, screen))
}

/// Responds with a page without the sidebar, for users who may not see it.
pub(crate) fn plain(visit: &Visit, screen: &Screen) -> HttpResponse {
    html_response(visit, screen, frame::plain_document(visit, screen))
}

/// Responds with an error page inside the layout with the sidebar.
pub(crate) async fn problem(
    visit: &Visit,
    namespace: &str,
    problem: impl Into<Problem>,
) -> HttpResponse {
    let frame = Frame::read(visit, Some(namespace)).await;
    page(visit, &frame, &problem.into().screen())
}

/// The placeholder in a page's HTML at which [`streamed_page`] inserts the HTML fragments that it streams.
pub(crate) const GROWS_HERE: Html = Html::from_already_escaped_const("<!--here-->");

/// Responds with a page whose `pieces` are streamed in at [`GROWS_HERE`] as they become ready.
pub(crate) fn streamed_page(
    visit: &Visit,
    frame: &Frame,
    screen: &Screen,
    pieces: impl Stream<Item = Html> + 'static,
) -> HttpResponse {
    let document = visit.html(frame::document(visit, frame, screen));
    let (head, foot) = document.split_once(&GROWS_HERE.into_string()).unwrap_or((&document, ""));
    let one = |text: &str| stream::iter([Bytes::from(text.to_owned())]);
    let reader = visit.clone();
    let pieces = pieces.map(move |piece| Bytes::from(reader.html(piece)));
    let body = one(head).chain(pieces).chain(one(foot)).map(Ok::<_, actix_web::Error>);
    response_builder(visit, screen.status)
        .content_type("text/html; charset=utf-8")
        // Proxies such as nginx would collect the pieces otherwise.
        .insert_header(("x-accel-buffering", "no"))
        .streaming(Box::pin(body))
}

/// Redirects to another page of this server with 303, so that the browser uses GET.
pub(crate) fn redirect(to: &str) -> HttpResponse {
    HttpResponse::SeeOther().insert_header((header::LOCATION, to)).finish()
}

/// Redirects to another page of this server with 307, so that the browser repeats the method and body.
pub(crate) fn same_request(to: &str) -> HttpResponse {
    HttpResponse::TemporaryRedirect().insert_header((header::LOCATION, to)).finish()
}

/// Responds to a signed-out user's request for live updates with one final event. The open page stays, and says why it
/// no longer updates.
pub(crate) fn stream_is_over() -> HttpResponse {
    const EVENT: &str = "event: over\ndata: \"You are signed out: reload the page\"\n\n";
    HttpResponse::Ok()
        .content_type("text/event-stream")
        .insert_header((header::CACHE_CONTROL, "no-store"))
        .body(EVENT)
}

/// Makes the browser load the requested URL again, through the intermediate page of [`lead`].
pub(crate) fn again(visit: &Visit) -> HttpResponse {
    lead(visit, &visit.address)
}

/// Redirects through an intermediate HTML page. Browsers then send this server its cookies, whichever site the user
/// came from. It also works after a form, where browsers would block an HTTP redirect to another site.
pub(crate) fn lead(visit: &Visit, to: &str) -> HttpResponse {
    let document = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta http-equiv="refresh" content={ "0; url=" (to) };
                title { "Everspan" }
                link rel="stylesheet" href=(assets::sheet());
            }
            body.plain {}
        }
    };
    response_builder(visit, StatusCode::OK)
        .content_type("text/html; charset=utf-8")
        .body(document.into_string())
}

/// Responds with a text, as a download if it has a `name`. The response is sandboxed, so no script in it can run.
pub(crate) fn file(visit: &Visit, kind: &str, name: Option<&str>, text: String) -> HttpResponse {
    let mut answer = response_builder(visit, StatusCode::OK);
    answer.insert_header((header::CONTENT_SECURITY_POLICY, "default-src 'none'; sandbox"));
    if let Some(name) = name {
        answer.insert_header(attachment_header(name));
    }
    answer.content_type(kind).body(encoded::fallback(&text))
}

/// The header that makes browsers save the response as a file with this name.
fn attachment_header(name: &str) -> (header::HeaderName, String) {
    let plain = |c: char| if c.is_ascii_alphanumeric() || "-_.".contains(c) { c } else { '_' };
    let name: String = name.chars().map(plain).collect();
    (header::CONTENT_DISPOSITION, format!("attachment; filename=\"{name}\""))
}

/// Starts the response for a large download. The caller adds the body.
pub(crate) fn download(visit: &Visit, name: &str) -> HttpResponseBuilder {
    let mut answer = response_builder(visit, StatusCode::OK);
    answer.content_type("application/octet-stream").insert_header(attachment_header(name));
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_security_policy_allows_only_codec_origin_as_extra_source() {
        assert!(policy("").contains("connect-src 'self'; form-action 'self'"));
        assert!(
            policy("http://127.0.0.1:8081").contains("connect-src 'self' http://127.0.0.1:8081;")
        );
    }
}
