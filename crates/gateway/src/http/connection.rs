//! Limits the memory of HTTP connections, from before their TLS handshake.
//!
//! A new connection may be a probe's, so the port never refuses one. Instead it ends the connection that has been *idle*
//! longest: before its first request, or between those of HTTP/2. The library times out the pauses of HTTP/1.

use std::{
    cell::Cell,
    collections::BTreeMap,
    rc::Rc,
    sync::{Mutex, MutexGuard, PoisonError},
};

use everspan_memory::{Pressure, budget};
use futures::future::{AbortHandle, Abortable};

use crate::memory::connection::{connections_min, has_room_beside};

/// A node with ample memory keeps this many times as many idle connections, for bursts of clients.
const AMPLE_FACTOR: usize = 3;

tokio::task_local! {
    static CURRENT: Rc<CountedConnection>;
}

struct HttpConnections {
    open: usize,
    last_place: u64,
    /// Longest idle first.
    idle: BTreeMap<u64, AbortHandle>,
}

fn connections() -> MutexGuard<'static, HttpConnections> {
    static ALL: Mutex<HttpConnections> =
        Mutex::new(HttpConnections { open: 0, last_place: 0, idle: BTreeMap::new() });
    ALL.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Serves a connection until it ends, or others displace it.
pub(super) async fn serve<E>(serving: impl Future<Output = Result<(), E>>) -> Result<(), E> {
    let (end, ended) = AbortHandle::new_pair();
    let connection = Rc::new(CountedConnection::new(end));
    CURRENT.scope(connection, Abortable::new(serving, ended)).await.unwrap_or(Ok(()))
}

/// The connection that this task serves.
pub(super) fn current() -> Option<Rc<CountedConnection>> {
    CURRENT.try_with(Rc::clone).ok()
}

/// Counts a connection until it is dropped.
pub(super) struct CountedConnection {
    end: AbortHandle,
    /// Its key among the idle connections.
    place: Cell<Option<u64>>,
    requests: Cell<usize>,
    /// True if the node had no room for it. With HTTP/1, it then serves one request.
    pub(super) is_surplus: bool,
}

impl CountedConnection {
    fn new(end: AbortHandle) -> Self {
        let mut all = connections();
        let is_surplus = !has_room_beside(all.open);
        all.open += 1;
        drop(all);
        let connection = Self { end, place: Cell::new(None), requests: Cell::new(0), is_surplus };
        connection.begin_idling();
        connection
    }

    /// Number of its requests in progress.
    pub(super) fn requests(&self) -> usize {
        self.requests.get()
    }

    pub(super) fn begin_request(self: &Rc<Self>, is_http2: bool) -> OpenRequest {
        self.end_idling();
        self.requests.set(self.requests() + 1);
        OpenRequest { connection: self.clone(), is_http2 }
    }

    fn begin_idling(&self) {
        let factor = if budget().pressure() == Pressure::None { AMPLE_FACTOR } else { 1 };
        let mut all = connections();
        while all.idle.len() >= connections_min() * factor
            && let Some((_, oldest)) = all.idle.pop_first()
        {
            oldest.abort();
        }
        all.last_place += 1;
        let place = all.last_place;
        all.idle.insert(place, self.end.clone());
        self.place.set(Some(place));
    }

    fn end_idling(&self) {
        if let Some(place) = self.place.take() {
            connections().idle.remove(&place);
        }
    }
}

impl Drop for CountedConnection {
    fn drop(&mut self) {
        self.end_idling();
        connections().open -= 1;
    }
}

/// Keeps a connection from being displaced.
pub(super) struct OpenRequest {
    connection: Rc<CountedConnection>,
    is_http2: bool,
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        let left = self.connection.requests() - 1;
        self.connection.requests.set(left);
        if left == 0 && self.is_http2 {
            self.connection.begin_idling();
        }
    }
}
