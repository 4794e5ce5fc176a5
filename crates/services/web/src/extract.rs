//! The arguments of handlers. A handler gets its [`Visit`] or [`Change`] only after the checks have passed.
//!
//! Put that argument last. actix polls extractors in order and stops at the first error, so a malformed query is
//! answered with 400 before the server checks any credentials.

use std::convert::Infallible;

use actix_web::{
    Error, FromRequest, HttpRequest, HttpResponse,
    dev::Payload,
    error::InternalError,
    http::{Method, StatusCode},
    web,
};
use futures::future::{LocalBoxFuture, Ready, ok};

use crate::{
    answer, forgery, form_body, paths,
    pieces::form::{FormFields, TOKEN},
    problem::Problem,
    provider,
    run::RunName,
    visit::Visit,
};

/// A submitted form that has passed the CSRF check, with the context of its request.
#[derive(Debug)]
pub(crate) struct Change {
    pub(crate) visit: Visit,
    pub(crate) sent: FormFields,
}

/// An extractor that wraps a [`Visit`] (a request's context) or a [`Change`] (a submitted form) without requiring
/// authentication. Forged forms are still refused.
#[derive(Debug)]
pub(crate) struct Public<T>(pub(crate) T);

/// The variable segments of the path, decoded. Those that the route lacks are empty.
#[derive(Debug)]
pub(crate) struct Segments<const N: usize>(pub(crate) [String; N]);

type Extraction<T> = LocalBoxFuture<'static, Result<T, Error>>;

/// An error for which actix sends exactly this response.
fn reject(response: HttpResponse) -> Error {
    InternalError::from_response("the request was rejected", response).into()
}

async fn identify(request: &HttpRequest) -> Result<Visit, Error> {
    let visit = Visit::identify(request).await;
    visit.ok_or_else(|| reject(HttpResponse::InternalServerError().finish()))
}

/// Identifies the user, and redirects to the sign-in page if they are not authenticated.
async fn authenticate(request: &HttpRequest) -> Result<Visit, Error> {
    let visit = identify(request).await?;
    let is_refused = visit.refusal().is_some();
    // Browsers leave cookies out when a link of another site leads here. From this page, they send them.
    let site = request.headers().get("sec-fetch-site").map(|value| value.as_bytes());
    let is_link =
        request.method() == Method::GET && matches!(site, Some(b"cross-site" | b"same-site"));
    if is_link && (is_refused || visit.is_new) {
        return Err(reject(answer::again(&visit)));
    }
    if is_refused { Err(reject(provider::turn_away(&visit, request))) } else { Ok(visit) }
}

/// Refuses a form that fails the CSRF check.
fn verify_form(request: &HttpRequest, visit: Visit, sent: FormFields) -> Result<Change, Error> {
    forgery::check(request, sent.get(TOKEN), visit.site.options.public_url.as_ref()).map_err(
        |reason| {
            let problem = Problem::new(StatusCode::FORBIDDEN, "This form was not accepted", reason);
            reject(answer::plain(&visit, &problem.screen()))
        },
    )?;
    Ok(Change { visit: visit.with_form(&sent), sent })
}

impl FromRequest for Visit {
    type Error = Error;
    type Future = Extraction<Self>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        let request = request.clone();
        Box::pin(async move { authenticate(&request).await })
    }
}

impl FromRequest for Public<Visit> {
    type Error = Error;
    type Future = Extraction<Self>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        let request = request.clone();
        Box::pin(async move { identify(&request).await.map(Self) })
    }
}

impl FromRequest for Change {
    type Error = Error;
    type Future = Extraction<Self>;

    fn from_request(request: &HttpRequest, payload: &mut Payload) -> Self::Future {
        let (request, body) = (request.clone(), web::Payload::from_request(request, payload));
        Box::pin(async move {
            let body = body.await?;
            let visit = match authenticate(&request).await {
                Ok(visit) => visit,
                Err(refusal) => {
                    form_body::discard(&request, body).await;
                    return Err(refusal);
                }
            };
            let sent = form_body::read(&visit, &request, body).await?;
            verify_form(&request, visit, sent)
        })
    }
}

impl FromRequest for Public<Change> {
    type Error = Error;
    type Future = Extraction<Self>;

    fn from_request(request: &HttpRequest, payload: &mut Payload) -> Self::Future {
        let (request, body) = (request.clone(), web::Payload::from_request(request, payload));
        Box::pin(async move {
            let sent = form_body::read_public(&request, body.await?).await?;
            verify_form(&request, identify(&request).await?, sent).map(Self)
        })
    }
}

fn segments<const N: usize>(request: &HttpRequest) -> [String; N] {
    let mut found = request.match_info().iter().map(|(_, value)| {
        let value = percent_encoding::percent_decode_str(value).decode_utf8_lossy();
        paths::id_in(&value).to_owned()
    });
    std::array::from_fn(|_| found.next().unwrap_or_default())
}

impl<const N: usize> FromRequest for Segments<N> {
    type Error = Infallible;
    type Future = Ready<Result<Self, Infallible>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        ok(Self(segments(request)))
    }
}

/// Reads the namespace, the execution's ID and the run ID from the first three variable segments of the path.
impl FromRequest for RunName {
    type Error = Infallible;
    type Future = Ready<Result<Self, Infallible>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        let [namespace, id, run] = segments(request);
        ok(Self { namespace, id, run })
    }
}
