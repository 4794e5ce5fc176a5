//! Turns a panic in a handler of the HTTP API or the web UI into a response with status 500.

use actix_web::{
    Error,
    dev::{Service, ServiceRequest},
    error::ErrorInternalServerError,
};
use everspan_types::panics::{Contained, PanicScope, contain, failpoint};

pub(super) fn respond_with_500<S: Service<ServiceRequest, Error = Error>>(
    request: ServiceRequest,
    service: &S,
) -> impl Future<Output = Result<S::Response, Error>> + use<S> {
    let handler = contain(PanicScope::Request, || {
        failpoint("http", request.path());
        Box::pin(service.call(request))
    });
    async {
        let handler = handler.map_err(ErrorInternalServerError)?;
        Contained(handler).await.map_err(ErrorInternalServerError)?
    }
}
