//! Counts a response of a service outside Temporal's API against the node's memory budget, until the client has
//! received it.

use std::{fmt::Debug, sync::Arc};

use bytes::Bytes;
use http::Response;
use http_body_util::BodyExt;
use tonic::body::Body;

/// The reservations of a page. A handler puts it into the extensions of its response.
#[derive(Clone, Debug)]
pub(crate) struct UnsentPage {
    _held: Arc<dyn Debug + Send + Sync>,
}

impl UnsentPage {
    pub(crate) fn new(held: impl Debug + Send + Sync + 'static) -> Self {
        Self { _held: Arc::new(held) }
    }
}

struct UnsentBytes {
    bytes: Bytes,
    _page: UnsentPage,
}

impl AsRef<[u8]> for UnsentBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Moves the [`UnsentPage`] of a response into its bytes, which live until the client has them.
pub(crate) fn hold_until_sent(mut response: Response<Body>) -> Response<Body> {
    let Some(page) = response.extensions_mut().remove::<UnsentPage>() else { return response };
    let hold = move |bytes| Bytes::from_owner(UnsentBytes { bytes, _page: page.clone() });
    response.map(|body| Body::new(body.map_frame(move |frame| frame.map_data(&hold))))
}
