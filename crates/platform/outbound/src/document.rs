//! Requests to addresses that the operator configured.

use std::{io::Read, time::Duration};

use bytes::Bytes;
use flate2::read::GzDecoder;
use http::{
    HeaderMap, HeaderValue, Method, Response,
    header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_TYPE, LOCATION},
};
use tokio::time::Instant;
use url::Url;

use crate::{HttpClient, Policy, client::Error, proxy::Proxies};

/// Most redirects that are followed.
const REDIRECTS_MAX: usize = 5;
const GZIP: HeaderValue = HeaderValue::from_static("gzip");
const FORM: HeaderValue = HeaderValue::from_static("application/x-www-form-urlencoded");

/// Why an address gives no document. The messages have no secrets of the URL.
#[derive(Debug, thiserror::Error)]
pub enum DocumentError {
    #[error(transparent)]
    Request(#[from] Error),
    #[error("it responds with status {0}")]
    Status(u16),
    #[error("it redirects more than {} times", REDIRECTS_MAX)]
    TooManyRedirects,
    #[error("it redirects to no address")]
    RedirectToNothing,
    #[error("it redirects to an address without TLS")]
    RedirectWithoutTls,
    #[error("its gzip cannot be read: {0}")]
    Gzip(#[source] std::io::Error),
    #[error("it is compressed with {0}")]
    Compression(String),
}

/// Gets a document of at most `bytes_max` bytes within `time`, like the tools that operators compare it with: it
/// uses the environment's proxy, follows redirects, and accepts compression.
///
/// # Errors
/// If there is no such document. The text has no secrets of the URL.
pub async fn get_document(
    url: &Url,
    bytes_max: usize,
    time: Duration,
) -> Result<Bytes, DocumentError> {
    let (mut url, until) = (url.clone(), Instant::now() + time);
    for _ in 0..=REDIRECTS_MAX {
        let client = client_for(&url);
        let header = HeaderMap::from_iter([(ACCEPT_ENCODING, GZIP)]);
        let left = until.saturating_duration_since(Instant::now());
        let answer = client.send(Method::GET, &url, header, Bytes::new(), bytes_max, left).await;
        let answer = answer.map_err(|error| match error {
            Error::TimedOut(_) => Error::TimedOut(time),
            other => other,
        })?;
        match answer.status().as_u16() {
            200 => return decode_body(answer, bytes_max),
            301 | 302 | 303 | 307 | 308 => url = redirect_target(&url, answer.headers())?,
            status => return Err(DocumentError::Status(status)),
        }
    }
    Err(DocumentError::TooManyRedirects)
}

/// Posts an encoded form, through the same proxies, and returns the answer with any status. Follows no redirects, because
/// the form may have secrets.
///
/// # Errors
/// If there is no answer of at most `bytes_max` bytes within `time`.
pub async fn post_form(
    url: &Url,
    mut header: HeaderMap,
    form: String,
    bytes_max: usize,
    time: Duration,
) -> Result<Response<Bytes>, Error> {
    header.insert(CONTENT_TYPE, FORM);
    client_for(url).post(url, header, form.into(), bytes_max, time).await
}

/// A client for the host and port of one address.
fn client_for(url: &Url) -> HttpClient {
    HttpClient::with_proxies(Policy::allow_only(url), Some(Proxies::of_environment()))
}

/// The address to which a redirect leads.
fn redirect_target(from: &Url, header: &HeaderMap) -> Result<Url, DocumentError> {
    let to = header.get(LOCATION).and_then(|to| to.to_str().ok()).unwrap_or_default();
    let next = from.join(to).ok().filter(|_| !to.is_empty());
    let next = next.ok_or(DocumentError::RedirectToNothing)?;
    // Everyone on the way could change a document that comes without TLS.
    let is_fine = next.scheme() == "https" || next.scheme() == "http" && from.scheme() == "http";
    if is_fine { Ok(next) } else { Err(DocumentError::RedirectWithoutTls) }
}

fn decode_body(answer: Response<Bytes>, bytes_max: usize) -> Result<Bytes, DocumentError> {
    let coding = answer.headers().get(CONTENT_ENCODING).map(HeaderValue::as_bytes);
    match coding.unwrap_or_default().to_ascii_lowercase().as_slice() {
        b"" | b"identity" => Ok(answer.into_body()),
        b"gzip" | b"x-gzip" => {
            let limit = u64::try_from(bytes_max).unwrap_or(u64::MAX).saturating_add(1);
            let (body, mut text) = (answer.into_body(), Vec::new());
            let read = GzDecoder::new(&body[..]).take(limit).read_to_end(&mut text);
            read.map_err(DocumentError::Gzip)?;
            if text.len() > bytes_max { Err(Error::TooLarge.into()) } else { Ok(text.into()) }
        }
        other => Err(DocumentError::Compression(String::from_utf8_lossy(other).into_owned())),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::io::Write;

    use flate2::{Compression, write::GzEncoder};

    use super::*;

    #[test]
    fn redirects_cannot_downgrade_from_https() {
        let next = |from: &str, to: &'static str| {
            let header = HeaderMap::from_iter([(LOCATION, HeaderValue::from_static(to))]);
            redirect_target(&from.parse().unwrap(), &header).map(String::from)
        };
        assert_eq!(next("https://me:secret@a/x", "//b/y").unwrap(), "https://b/y");
        assert_eq!(next("https://a/x/y", "z?q").unwrap(), "https://a/x/z?q");
        assert_eq!(next("http://a", "https://b").unwrap(), "https://b/");
        for (from, to) in [("https://a", "http://a"), ("https://a", ""), ("http://a", "file:///b")]
        {
            assert!(next(from, to).is_err(), "{from} {to}");
        }
    }

    #[test]
    fn document_size_limit_applies_after_decompression() {
        let mut packed = GzEncoder::new(Vec::new(), Compression::default());
        packed.write_all(&[b'a'; 1_000]).unwrap();
        let packed = Bytes::from(packed.finish().unwrap());
        let answer =
            || Response::builder().header(CONTENT_ENCODING, "GZIP").body(packed.clone()).unwrap();
        assert_eq!(decode_body(answer(), 1_000).unwrap().len(), 1_000);
        assert!(decode_body(answer(), 999).unwrap_err().to_string().contains("too large"));
    }
}
