//! Reads form bodies. Only authenticated users may send large ones, which take memory.

use std::time::Duration;

use actix_web::{
    Error, HttpMessage, HttpRequest,
    error::{ErrorPayloadTooLarge, ErrorRequestTimeout, InternalError},
    http::StatusCode,
    web::{Data, Payload, UrlEncoded},
};
use bytes::Bytes;
use futures::StreamExt;
use tokio::time::timeout;

use crate::{pieces::form::FormFields, site::Site, visit::Visit};

/// Most fields of a form. A field of two bytes takes some 60 in memory.
const FIELDS_MAX: usize = 4_096;
/// Size limit of an unauthenticated form. Every HTTP request already counts as this many bytes of memory.
const PUBLIC_BYTES_MAX: usize = 32 << 10;
const PUBLIC_FIELDS_MAX: usize = 64;
const PUBLIC_TIME_MAX: Duration = Duration::from_secs(30);

/// Reads an authenticated user's form. It counts against the node's memory budget until the request ends.
pub(crate) async fn read(
    visit: &Visit,
    request: &HttpRequest,
    body: Payload,
) -> Result<FormFields, Error> {
    let body = visit.read_body(request, body).await.map_err(|(status, reason)| {
        InternalError::new(reason, StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_REQUEST))
    })?;
    request.extensions_mut().insert(body.clone());
    parse(request, body, FIELDS_MAX).await
}

/// Reads a form that needs no authentication, within small limits.
pub(crate) async fn read_public(request: &HttpRequest, body: Payload) -> Result<FormFields, Error> {
    let body = timeout(PUBLIC_TIME_MAX, body.to_bytes_limited(PUBLIC_BYTES_MAX)).await;
    let body = body.map_err(|_| ErrorRequestTimeout("The form took too long to arrive."))?;
    let body = body.map_err(|_| ErrorPayloadTooLarge("The form is too large."))??;
    parse(request, body, PUBLIC_FIELDS_MAX).await
}

/// Reads and discards the body of a refused form, because browsers read no response before they have sent everything.
pub(crate) async fn discard(request: &HttpRequest, mut body: Payload) {
    let mut left = request.app_data::<Data<Site>>().map(|site| site.options.form_bytes_max);
    let all = async {
        while let Some(bytes) = left
            && let Some(Ok(chunk)) = body.next().await
        {
            left = bytes.checked_sub(chunk.len());
        }
    };
    let _ = timeout(PUBLIC_TIME_MAX, all).await;
}

async fn parse(request: &HttpRequest, body: Bytes, fields_max: usize) -> Result<FormFields, Error> {
    if body.split(|byte| *byte == b'&').nth(fields_max).is_some() {
        return Err(ErrorPayloadTooLarge("The form has too many fields."));
    }
    let fields = UrlEncoded::new(request, &mut body.into()).limit(usize::MAX);
    Ok(FormFields(fields.await?))
}
