//! Limits the memory of HTTP connections and requests. Health checks and metrics always pass.
//!
//! A new connection may be a probe's, so the port never refuses one. Without room, it is a *surplus* connection: it
//! serves one request, and later ones displace it until that arrives.

use std::{
    collections::BTreeMap,
    future::ready,
    net::{Shutdown, TcpStream},
    os::fd::BorrowedFd,
    sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError},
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

use super::{Api, pages::HealthCheck, response::in_parts, unread::BodyWithRequest};
use crate::memory::{connection::has_room_beside, refusal};

/// Most surplus connections without a request. Each takes a second open file.
const SURPLUS_MAX: usize = 128;
/// Memory of a request in progress, in bytes.
const REQUEST_BYTES: usize = 32 << 10;
/// Requests may take one part in this many of the budget even of a full pool, so that operators reach the page.
const BUDGET_PARTS: usize = 32;
/// Smallest page that counts as a response, in bytes.
const LARGE_PAGE_BYTES: u64 = 256 << 10;

struct HttpConnections {
    open: usize,
    last_number: u64,
    surplus: BTreeMap<u64, TcpStream>,
}

fn connections() -> MutexGuard<'static, HttpConnections> {
    static ALL: Mutex<HttpConnections> =
        Mutex::new(HttpConnections { open: 0, last_number: 0, surplus: BTreeMap::new() });
    ALL.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Counts a connection until it is dropped.
pub(super) struct CountedConnection {
    number: u64,
    is_surplus: bool,
}

impl CountedConnection {
    pub(super) fn new(socket: BorrowedFd<'_>) -> Self {
        let mut all = connections();
        let (number, is_surplus) = (all.last_number + 1, !has_room_beside(all.open));
        all.last_number = number;
        all.open += 1;
        if is_surplus && let Ok(socket) = socket.try_clone_to_owned() {
            all.surplus.insert(number, socket.into());
        }
        if all.surplus.len() > SURPLUS_MAX
            && let Some((_, oldest)) = all.surplus.pop_first()
        {
            // Its client may have closed it already.
            let _ = oldest.shutdown(Shutdown::Both);
        }
        Self { number, is_surplus }
    }
}

impl Drop for CountedConnection {
    fn drop(&mut self) {
        let mut all = connections();
        all.open -= 1;
        all.surplus.remove(&self.number);
    }
}

/// Calls the service if the pool of calls has room. The request counts there until its response is sent.
pub(super) fn check<S>(
    request: ServiceRequest,
    service: &S,
) -> impl Future<Output = Result<ServiceResponse, Error>> + use<S>
where
    S: Service<ServiceRequest, Response = ServiceResponse, Error = Error>,
{
    let surplus = request.conn_data::<CountedConnection>().filter(|counted| counted.is_surplus);
    let closes = surplus.is_some();
    if let Some(surplus) = surplus {
        connections().surplus.remove(&surplus.number);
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

fn reserve(request: &ServiceRequest) -> Option<Reservation> {
    static HOLDER: LazyLock<Arc<Holder>> = LazyLock::new(Arc::default);
    let claim =
        Claim { connection: Some(HOLDER.clone()), ..Claim::new(Pool::Calls, REQUEST_BYTES) };
    match budget().try_reserve(claim) {
        Ok(reservation) => Some(reservation),
        Err(claim) => {
            let are_few = HOLDER.held(Pool::Calls) < budget().limit() / BUDGET_PARTS;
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
