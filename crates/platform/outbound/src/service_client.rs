//! The HTTP client for a service that the operator configured, such as a store of objects.

use std::{path::Path, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use everspan_listen::{ClientTls, TlsError};
use http::{Method, Request, Response};
use http_body::Body;
use http_body_util::{BodyExt, Full};
use hyper_util::client::legacy::Client as Pool;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, timeout};

use crate::{
    Error, Policy,
    client::{Connector, connection_error, pool},
    proxy::Proxies,
    upload_pace::{MEASURED_BYTES_MIN, UploadPace},
};

/// Calls any address, through the environment's proxies, and reuses connections. So the addresses must come from the
/// operator, never from a client. It follows no redirects. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct ServiceClient {
    pool: Pool<Connector, Full<Bytes>>,
    pace: Arc<Mutex<UploadPace>>,
}

impl ServiceClient {
    /// A client that trusts the machine's authorities, and those in `authority_file`.
    ///
    /// # Errors
    /// If the file cannot be used.
    pub fn new(authority_file: Option<&Path>) -> Result<Self, TlsError> {
        let tls = authority_file.map(ClientTls::for_http_with).transpose()?;
        let (policy, proxies) = (Arc::new(Policy::trusting_all()), Some(Proxies::of_environment()));
        Ok(Self {
            pool: pool(Connector { policy, proxies, tls }),
            pace: Arc::new(Mutex::new(UploadPace::FIRST)),
        })
    }

    fn pace(&self) -> MutexGuard<'_, UploadPace> {
        self.pace.lock()
    }

    /// Sends a request, and reads a response of at most `bytes_max` bytes. The deadline is `silence_max` plus a time
    /// for each byte, since buffers hide an upload's progress. A response also fails if it pauses for `silence_max`.
    /// An upload that is far slower than recent ones is repeated with more time.
    ///
    /// # Errors
    /// See [`Error`]. A response with an error status is not an error.
    pub async fn send(
        &self,
        request: Request<Bytes>,
        bytes_max: usize,
        silence_max: Duration,
    ) -> Result<Response<Bytes>, Error> {
        let allowed = |bytes: usize| silence_max + UploadPace::SLOWEST.time_for(bytes);
        let sent = request.body().len();
        let is_upload = request.method() == Method::PUT && sent >= MEASURED_BYTES_MIN;
        let mut pace = if is_upload { *self.pace() } else { UploadPace::SLOWEST };
        let (began, response) = loop {
            let (began, limit) = (Instant::now(), silence_max + pace.time_for(sent));
            match timeout(limit, self.pool.request(request.clone().map(Full::new))).await {
                Ok(response) => break (began, response.map_err(connection_error)?),
                Err(_) if pace == UploadPace::SLOWEST => return Err(Error::TimedOut(limit)),
                Err(_) => pace = pace.after_timeout(),
            }
        };
        if is_upload && response.status().is_success() {
            *self.pace() = UploadPace::after_success(sent, began.elapsed());
        }
        let (parts, mut body) = response.into_parts();
        let announced = usize::try_from(body.size_hint().lower()).ok();
        let announced = announced.filter(|bytes| *bytes <= bytes_max).ok_or(Error::TooLarge)?;
        let mut received = BytesMut::with_capacity(announced);
        let silent = |_| Error::TimedOut(silence_max);
        while let Some(frame) = timeout(silence_max, body.frame()).await.map_err(silent)? {
            let data = frame.map_err(connection_error)?.into_data().unwrap_or_default();
            if received.len() + data.len() > bytes_max {
                return Err(Error::TooLarge);
            }
            received.extend_from_slice(&data);
            let limit = silence_max + allowed(sent + received.len());
            if began.elapsed() > limit {
                return Err(Error::TimedOut(limit));
            }
        }
        Ok(Response::from_parts(parts, received.freeze()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
        net::TcpListener,
    };

    use super::*;

    #[tokio::test]
    async fn upload_is_retried_when_server_does_not_respond() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/object", listener.local_addr().unwrap());
        let _bucket = tokio::spawn(async move {
            let unanswered = listener.accept().await.unwrap();
            let mut second = BufReader::new(listener.accept().await.unwrap().0);
            second.read_until(0, &mut Vec::new()).await.unwrap();
            second.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
            (unanswered, second)
        });
        let body = [vec![1; MEASURED_BYTES_MIN], vec![0]].concat();
        let (client, request) =
            (ServiceClient::new(None).unwrap(), Request::put(url).body(body.into()).unwrap());
        assert_eq!(client.send(request, 0, Duration::from_secs(1)).await.unwrap().status(), 204);
    }
}
