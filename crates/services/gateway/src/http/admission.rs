//! Limits the memory of HTTP requests. Health checks and metrics always pass.

use std::{
    future::ready,
    rc::Rc,
    sync::{Arc, LazyLock},
};

use actix_web::{
    Error, HttpResponse,
    body::{BodySize, BoxBody, MessageBody},
    dev::{Service, ServiceRequest, ServiceResponse},
    http::{ConnectionType, header::RETRY_AFTER},
    web,
};
use everspan_memory::{Claim, Holder, Pool, Reservation, Urgency, budget};
use futures::{TryFutureExt, future::Either};

use super::{
    Api, connection::CountedConnection, pages::HealthCheck, response::in_parts,
    unread::BodyWithRequest,
};
use crate::memory::refusal;

/// Memory of a request in progress, in bytes.
const REQUEST_BYTES: usize = 32 << 10;
/// Requests may take one part in this many of the budget even of a full pool, so that operators reach the web UI.
const BUDGET_PARTS: usize = 32;
/// Smallest page that counts as a response, in bytes.
const LARGE_PAGE_BYTES: u64 = 256 << 10;

/// Calls the service if the pool of calls has room. The request counts there until its response is sent.
pub(super) fn check<S>(
    request: ServiceRequest,
    service: &S,
) -> impl Future<Output = Result<ServiceResponse, Error>> + use<S>
where
    S: Service<ServiceRequest, Response = ServiceResponse, Error = Error>,
{
    let connection = request.conn_data::<Rc<CountedConnection>>();
    let closes = connection.is_some_and(|counted| counted.is_surplus);
    if let Some(connection) = connection {
        connection.record_request();
    }
    let path = request.path();
    let is_monitoring = HealthCheck::at(path).is_some() || matches!(path, "/metrics" | "/metrics/");
    let memory = if is_monitoring { None } else { reserve(&request) };
    if memory.is_none() && !is_monitoring {
        let refusal = HttpResponse::TooManyRequests()
            .force_close()
            .insert_header((RETRY_AFTER, "1"))
            .json(serde_json::json!({"code": 8, "message": refusal().to_string()}));
        return Either::Left(ready(Ok(request.into_response(refusal))));
    }
    Either::Right(service.call(request).map_ok(move |response| {
        response.map_body(|head, body| {
            if closes {
                head.set_connection_type(ConnectionType::Close);
            }
            match memory {
                Some(memory) => BoxBody::new(BodyWithRequest::new(count_if_large(body), memory)),
                None => body,
            }
        })
    }))
}

/// A request needs no credentials up to here, so all of them together leave half of the pool to gRPC.
fn reserve(request: &ServiceRequest) -> Option<Reservation> {
    static HOLDER: LazyLock<Arc<Holder>> = LazyLock::new(Arc::default);
    let claim =
        Claim { connection: Some(HOLDER.clone()), ..Claim::new(Pool::Calls, REQUEST_BYTES) };
    let held = HOLDER.held_bytes(Pool::Calls);
    let has_room = held < budget().share(Pool::Calls) / 2;
    let reserved = if has_room { budget().try_reserve(claim) } else { Err(claim) };
    match reserved {
        Ok(reservation) => Some(reservation),
        Err(claim) => {
            let are_few = held < budget().limit() / BUDGET_PARTS;
            (are_few || finishes_work(request)).then(|| budget().force(claim))
        }
    }
}

fn finishes_work(request: &ServiceRequest) -> bool {
    let (method, path) = (request.method().as_str(), request.path());
    let api = request.app_data::<web::Data<Api>>();
    (method == "POST" && path.ends_with("/nexus/callback"))
        || api.is_some_and(|api| api.urgency(method, path) == Urgency::FinishesWork)
}

/// Leaves streams as they are, and so the API's responses, which count already.
fn count_if_large(body: BoxBody) -> BoxBody {
    match body.size() {
        BodySize::Sized(LARGE_PAGE_BYTES..) => {
            body.try_into_bytes().map_or_else(|stream| stream, |text| in_parts(text.into()))
        }
        _ => body,
    }
}
