//! The HTTP client for a service that the operator configured, such as a store of objects.

use std::{
    convert::Infallible,
    path::Path,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use everspan_listen::{ClientTls, TlsError};
use http::{Request, Response};
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use hyper_util::client::legacy::Client as Pool;
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};

use crate::{
    Error, Policy,
    client::{Connector, failed, pool},
    proxy::Proxies,
};

/// Size of the pieces in which a body is sent. Each piece counts as progress.
const PIECE_BYTES: usize = 64 << 10;
/// A transfer that is slower than this on average is given up.
const BYTES_PER_SECOND_MIN: usize = 16 << 10;
/// A service gets a second more to reply for each so many bytes, which may still be in buffers.
const BYTES_PER_EXTRA_SECOND: usize = 4 << 20;

/// Calls any address, through the environment's proxies, and reuses connections. So the addresses must come from the
/// operator, never from a client. It follows no redirects. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct ServiceClient {
    pool: Pool<Connector, Upload>,
}

impl ServiceClient {
    /// A client that trusts the machine's authorities, and those in `authority_file`.
    ///
    /// # Errors
    /// If the file cannot be used.
    pub fn new(authority_file: Option<&Path>) -> Result<Self, TlsError> {
        let tls = authority_file.map(ClientTls::for_http_with).transpose()?;
        let (policy, proxies) = (Arc::new(Policy::trusting_all()), Some(Proxies::of_environment()));
        Ok(Self { pool: pool(Connector { policy, proxies, tls }) })
    }

    /// Sends a request, and reads a response of at most `bytes_max` bytes. A large transfer may take long, but it ends
    /// when it makes no progress for `silence_max`.
    ///
    /// # Errors
    /// See [`Error`]. A response with an error status is not an error.
    pub async fn send(
        &self,
        request: Request<Bytes>,
        bytes_max: usize,
        silence_max: Duration,
    ) -> Result<Response<Bytes>, Error> {
        let seconds = |bytes: usize, rate: usize| Duration::from_secs((bytes / rate) as u64);
        let (began, sent) = (Instant::now(), request.body().len());
        let reply_max = silence_max + seconds(sent, BYTES_PER_EXTRA_SECOND);
        let check_speed = |bytes: usize| {
            let allowed = 2 * reply_max + seconds(bytes, BYTES_PER_SECOND_MIN);
            if began.elapsed() > allowed { Err(Error::TimedOut(allowed)) } else { Ok(()) }
        };
        let progress = Arc::new(Notify::new());
        let request = request.map(|rest| Upload { rest, progress: progress.clone() });
        let mut response = pin!(self.pool.request(request));
        let response = loop {
            tokio::select! {
                biased;
                response = &mut response => break response.map_err(failed)?,
                moved = timeout(reply_max, progress.notified()) => {
                    moved.map_err(|_| Error::TimedOut(reply_max))?;
                    check_speed(sent)?;
                }
            }
        };
        let (parts, mut body) = response.into_parts();
        let announced = usize::try_from(body.size_hint().lower()).ok();
        let announced = announced.filter(|bytes| *bytes <= bytes_max).ok_or(Error::TooLarge)?;
        let mut received = BytesMut::with_capacity(announced);
        let silent = |_| Error::TimedOut(silence_max);
        while let Some(frame) = timeout(silence_max, body.frame()).await.map_err(silent)? {
            let data = frame.map_err(failed)?.into_data().unwrap_or_default();
            if received.len() + data.len() > bytes_max {
                return Err(Error::TooLarge);
            }
            received.extend_from_slice(&data);
            check_speed(sent + received.len())?;
        }
        Ok(Response::from_parts(parts, received.freeze()))
    }
}

/// A request's body that reports when the connection takes a piece of it.
#[derive(Debug)]
struct Upload {
    rest: Bytes,
    progress: Arc<Notify>,
}

impl Body for Upload {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.progress.notify_one();
        let length = self.rest.len().min(PIECE_BYTES);
        Poll::Ready((length > 0).then(|| Ok(Frame::data(self.rest.split_to(length)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.rest.len() as u64)
    }
}
