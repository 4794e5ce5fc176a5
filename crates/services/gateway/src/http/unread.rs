//! Handles request bodies that are not read to the end.
//!
//! After a response, actix reads the rest of the request body, so that the connection can take the next request. A
//! chunked body may never end. So this module keeps such a body until the response is sent. If a part of it is
//! still unread, actix then closes the connection, as it does for bodies of known length.

use std::{
    cell::RefCell,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll},
};

use actix_web::{
    Error, HttpMessage,
    body::{BodySize, BoxBody, MessageBody},
    dev::{Payload, Service, ServiceRequest, ServiceResponse},
    error::PayloadError,
};
use bytes::Bytes;
use everspan_types::panics::{PanicScope, contain};
use futures::Stream;

type SharedPayload = Rc<RefCell<Payload>>;

/// Reads a shared request body.
struct BodyReader(SharedPayload);

impl Stream for BodyReader {
    type Item = Result<Bytes, PayloadError>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        Pin::new(&mut *self.0.borrow_mut()).poll_next(cx)
    }
}

/// A response body that keeps a part of its request alive.
pub(super) struct BodyWithRequest<T = Option<SharedPayload>> {
    answer: BoxBody,
    _request: T,
}

impl<T> BodyWithRequest<T> {
    pub(super) fn new(answer: BoxBody, request: T) -> Self {
        Self { answer, _request: request }
    }
}

impl<T: Unpin> MessageBody for BodyWithRequest<T> {
    type Error = <BoxBody as MessageBody>::Error;

    fn size(&self) -> BodySize {
        self.answer.size()
    }

    fn poll_next(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, Self::Error>>> {
        // The status is sent already, so a panic in a stream closes the connection.
        contain(PanicScope::Request, || Pin::new(&mut self.get_mut().answer).poll_next(cx))?
    }
}

/// Calls the service, and keeps a chunked request body until the response is sent.
pub(super) fn keep<S>(
    mut request: ServiceRequest,
    service: &S,
) -> impl Future<Output = Result<ServiceResponse<BodyWithRequest>, Error>> + use<S>
where
    S: Service<ServiceRequest, Response = ServiceResponse, Error = Error>,
{
    let is_endless = request.chunked().unwrap_or(false);
    let body = is_endless.then(|| Rc::new(RefCell::new(request.take_payload())));
    if let Some(body) = &body {
        let reader: Pin<Box<dyn Stream<Item = _>>> = Box::pin(BodyReader(body.clone()));
        request.set_payload(reader.into());
    }
    let answering = service.call(request);
    async move {
        let answer = answering.await?;
        Ok(answer.map_body(|_, answer| BodyWithRequest::new(answer, body)))
    }
}
