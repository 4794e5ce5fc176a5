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
use maud::{DOCTYPE, Markup, PreEscaped, html};

use crate::{
    assets,
    frame::{self, Frame, Screen},
    pieces::encoded,
    problem::Problem,
    session::SessionCookie,
    site::Site,
    visit::Visit,
};

/// What a page may load, and from where. `connect` is the codec's address, if there is one.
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
    answer
        .insert_header((header::CONTENT_SECURITY_POLICY, policy(&codec_origin(&visit.site))))
        .insert_header((header::X_CONTENT_TYPE_OPTIONS, "nosniff"))
        // With "no-referrer", browsers would hide the origin of forms, too.
        .insert_header((header::REFERRER_POLICY, "same-origin"))
        .insert_header((header::CACHE_CONTROL, "private, no-cache"));
    answer
}

/// Adds cookies to an answer.
pub(crate) fn with_cookies(
    mut answer: HttpResponse,
    cookies: impl IntoIterator<Item = String>,
) -> HttpResponse {
    let cookies = cookies.into_iter().filter_map(|cookie| HeaderValue::try_from(cookie).ok());
    cookies.for_each(|cookie| answer.headers_mut().append(header::SET_COOKIE, cookie));
    answer
}

fn html_response(visit: &Visit, screen: &Screen, document: Markup) -> HttpResponse {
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

/// A page within the frame.
pub(crate) fn page(visit: &Visit, frame: &Frame, screen: &Screen) -> HttpResponse {
    html_response(visit, screen, frame::document(visit, frame, screen))
}

/// A page without the frame, for readers who may not see it.
pub(crate) fn plain(visit: &Visit, screen: &Screen) -> HttpResponse {
    html_response(visit, screen, frame::plain_document(visit, screen))
}

/// Says within the frame why the reader does not get what they wanted.
pub(crate) async fn problem(
    visit: &Visit,
    namespace: &str,
    problem: impl Into<Problem>,
) -> HttpResponse {
    let frame = Frame::read(visit, Some(namespace)).await;
    page(visit, &frame, &problem.into().screen())
}

/// Where a page that is sent in pieces grows.
pub(crate) const GROWS_HERE: PreEscaped<&str> = PreEscaped("<!--here-->");

/// A page that grows at [`GROWS_HERE`], piece by piece, until there are no more.
pub(crate) fn streamed_page(
    visit: &Visit,
    frame: &Frame,
    screen: &Screen,
    pieces: impl Stream<Item = Markup> + 'static,
) -> HttpResponse {
    let document = visit.html(frame::document(visit, frame, screen));
    let (head, foot) = document.split_once(GROWS_HERE.0).unwrap_or((&document, ""));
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

/// Leads to another page of this server, which the browser gets with GET.
pub(crate) fn redirect(to: &str) -> HttpResponse {
    HttpResponse::SeeOther().insert_header((header::LOCATION, to)).finish()
}

/// Leads to another page of this server with the same method and body.
pub(crate) fn same_request(to: &str) -> HttpResponse {
    HttpResponse::TemporaryRedirect().insert_header((header::LOCATION, to)).finish()
}

/// The only event of a stream that the reader may not have. The page stays, and says why it is old.
pub(crate) fn stream_is_over() -> HttpResponse {
    const EVENT: &str = "event: over\ndata: \"You are signed out: reload the page\"\n\n";
    HttpResponse::Ok()
        .content_type("text/event-stream")
        .insert_header((header::CACHE_CONTROL, "no-store"))
        .body(EVENT)
}

/// Loads the same page again, from a page of this server.
pub(crate) fn again(visit: &Visit) -> HttpResponse {
    lead(visit, &visit.address)
}

/// Leads to an address by a page of this server. Browsers then send this server its cookies, whatever site the reader
/// comes from. After a form, they would refuse a redirect to another site.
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

/// A file for the reader to keep, or a text to read as a whole. It runs nothing, whatever is in it.
pub(crate) fn file(visit: &Visit, kind: &str, name: Option<&str>, text: String) -> HttpResponse {
    let mut answer = response_builder(visit, StatusCode::OK);
    answer.insert_header((header::CONTENT_SECURITY_POLICY, "default-src 'none'; sandbox"));
    if let Some(name) = name {
        answer.insert_header(attachment_header(name));
    }
    answer.content_type(kind).body(encoded::fallback(&text))
}

/// Makes browsers save an answer under a name.
fn attachment_header(name: &str) -> (header::HeaderName, String) {
    let plain = |c: char| if c.is_ascii_alphanumeric() || "-_.".contains(c) { c } else { '_' };
    let name: String = name.chars().map(plain).collect();
    (header::CONTENT_DISPOSITION, format!("attachment; filename=\"{name}\""))
}

/// The beginning of a large file for the reader to keep.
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
