//! Carries the requests of `object_store` over our own HTTP client, and decides what a store's error status means.

use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use everspan_base::Backoff;
use everspan_outbound::{Error as SendError, ServiceClient, retry_after, with_jitter};
use http::{HeaderValue, Request, Response, StatusCode, header::USER_AGENT};
use http_body_util::BodyExt;
use object_store::{
    BackoffConfig, ClientOptions, RetryConfig,
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    },
};

use crate::envelope::STORED_BYTES_MAX;

/// Longest wait for a reply, beyond the time that the request's size allows.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// How much of an error's body is searched for its code and message.
const ERROR_BYTES_MAX: usize = 8 << 10;
const AGENT: HeaderValue = HeaderValue::from_static("everspan");

/// Time after which a store that is busy gets no further attempt.
const BUSY_MAX: Duration = Duration::from_secs(5);
/// Pauses after a 503. A 429 gets the longest at once: R2 and Google allow one write a second for each name.
const RETRY_DELAYS: Backoff = Backoff::from_millis(100, 1_000);

/// The pause before the next attempt, if the store says that it is busy.
fn busy_pause(response: &Response<Bytes>, previous: Duration) -> Option<Duration> {
    let own = match response.status() {
        StatusCode::TOO_MANY_REQUESTS => RETRY_DELAYS.max,
        StatusCode::SERVICE_UNAVAILABLE => RETRY_DELAYS.after(previous),
        _ => return None,
    };
    Some(retry_after(response.headers()).clamp(own, BUSY_MAX))
}

/// Three attempts for a store that fails at once, and two for one that hangs.
pub(crate) fn retries() -> RetryConfig {
    let backoff = BackoffConfig {
        init_backoff: Duration::from_millis(100),
        max_backoff: Duration::from_millis(500),
        base: 2.0,
    };
    RetryConfig { backoff, max_retries: 2, retry_timeout: SILENCE_MAX + Duration::from_secs(2) }
}

/// An error status. It has only the code and the message of the body, whose rest may repeat a session's token.
#[derive(Debug, thiserror::Error)]
#[error("{status}{}", [code, message].iter().filter(|part| !part.is_empty()).map(|part| format!(": {part}")).collect::<String>())]
pub(crate) struct Refusal {
    status: StatusCode,
    code: String,
    message: String,
}

impl Refusal {
    fn of(response: &Response<Bytes>) -> Self {
        let body = response.body();
        let text = String::from_utf8_lossy(&body[..body.len().min(ERROR_BYTES_MAX)]);
        let between = |open: &str, close: &str| {
            Some(text.split_once(open)?.1.split_once(close)?.0.lines().next()?.to_owned())
        };
        // Services for tokens reply in JSON.
        let oauth = || {
            let error = &serde_json::from_str::<serde_json::Value>(&text).ok()?["error"];
            error.as_str().or_else(|| error["status"].as_str()).map(str::to_owned)
        };
        let header = |name: &str| Some(response.headers().get(name)?.to_str().ok()?.to_owned());
        let code = between("<Code>", "</Code>").or_else(|| header("x-ms-error-code"));
        let region = header("x-amz-bucket-region").filter(|_| response.status().is_redirection());
        let region = region.map(|region| format!("the bucket is in the region {region}"));
        let message = region.or_else(|| between("<Message>", "</Message>")).unwrap_or_default();
        Self { status: response.status(), code: code.or_else(oauth).unwrap_or_default(), message }
    }

    /// True if the status is about the object. A missing bucket has the status of a missing object.
    fn is_about_object(&self, has_body: bool) -> bool {
        match (self.status.as_u16(), self.code.as_str()) {
            (404, "") => !has_body,
            (404, "NoSuchKey" | "BlobNotFound") | (409, "BlobAlreadyExists") | (304 | 412, _) => {
                true
            }
            _ => false,
        }
    }

    /// S3 replies with a conflict while another conditional write of the object is in progress. A busy store has had
    /// its attempts in [`Transport::send`].
    fn is_transient(&self) -> bool {
        matches!(self.status.as_u16(), 408 | 409 | 500 | 502 | 504..)
    }

    /// True if a write lacks the checksum that a bucket with Object Lock needs. The code differs between servers.
    pub(crate) fn needs_checksum(&self) -> bool {
        let text = self.to_string().to_ascii_lowercase();
        self.status == StatusCode::BAD_REQUEST
            && (text.contains("md5") || text.contains("checksum"))
    }

    /// True if the store does not implement the request, or one of its headers.
    pub(crate) fn is_unsupported(&self) -> bool {
        let codes = ["NotImplemented", "InvalidArgument", "InvalidRequest", "UnsupportedHeader"];
        self.status == StatusCode::NOT_IMPLEMENTED
            || self.status == StatusCode::BAD_REQUEST && codes.contains(&self.code.as_str())
    }
}

/// The connections to a store and to its services for tokens.
#[derive(Clone, Debug)]
pub(crate) struct Transport(pub(crate) ServiceClient);

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

/// `object_store` repeats any request after an error of the kind `Request`. That is safe even for a conditional write,
/// because `create` recognises its own object.
fn kind(is_transient: bool) -> HttpErrorKind {
    if is_transient { HttpErrorKind::Request } else { HttpErrorKind::Unknown }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (parts, body) = request.into_parts();
        let request = Request::from_parts(parts, body.collect().await?.to_bytes());
        Ok(self.send(request).await?.map(Into::into))
    }
}

impl Transport {
    /// Sends a request, and repeats it while the store is busy. An error status is an error, unless it is about the
    /// object.
    pub(crate) async fn send(
        &self,
        mut request: Request<Bytes>,
    ) -> Result<Response<Bytes>, HttpError> {
        request.headers_mut().entry(USER_AGENT).or_insert(AGENT);
        let (mut busy_since, mut pause) = (None, Duration::ZERO);
        let response = loop {
            let sent = self.0.send(request.clone(), STORED_BYTES_MAX, SILENCE_MAX).await;
            let response = sent.map_err(|e| HttpError::new(kind(e != SendError::TooLarge), e))?;
            let has_time = busy_since.get_or_insert_with(Instant::now).elapsed() < BUSY_MAX;
            let Some(next) = busy_pause(&response, pause).filter(|_| has_time) else {
                break response;
            };
            pause = next;
            tokio::time::sleep(with_jitter(pause)).await;
        };
        if !response.status().is_success() {
            let refusal = Refusal::of(&response);
            if !refusal.is_about_object(!response.body().is_empty()) {
                return Err(HttpError::new(kind(refusal.is_transient()), refusal));
            }
        }
        Ok(response)
    }
}
