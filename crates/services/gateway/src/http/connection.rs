//! Limits the memory of HTTP connections, from before their TLS handshake.
//!
//! A new connection may be a probe's, so the port never refuses one. Instead it ends the oldest *silent* connection,
//! which has yet to send a request.
//!
//! A connection is silent during its TLS handshake and until its first request. Silent connections may use three
//! eighths of the memory budget, or one eighth once 55% of it is in use; the oldest is closed to admit a new one.

use std::{collections::BTreeMap, rc::Rc};

use everspan_memory::{Pressure, budget};
use futures::future::{AbortHandle, Abortable};
use parking_lot::{Mutex, MutexGuard};

use crate::memory::connection::{connections_min, has_room_beside};

/// A node with ample memory keeps this many times as many silent connections, for bursts of clients.
const AMPLE_FACTOR: usize = 3;

tokio::task_local! {
    static CURRENT: Rc<CountedConnection>;
}

struct HttpConnections {
    open: usize,
    last_number: u64,
    /// Oldest first.
    silent: BTreeMap<u64, AbortHandle>,
}

fn connections() -> MutexGuard<'static, HttpConnections> {
    static ALL: Mutex<HttpConnections> =
        Mutex::new(HttpConnections { open: 0, last_number: 0, silent: BTreeMap::new() });
    ALL.lock()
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
    number: u64,
    /// True if the node had no room for it. It then serves one request.
    pub(super) is_surplus: bool,
}

impl CountedConnection {
    fn new(end: AbortHandle) -> Self {
        let factor = if budget().pressure() == Pressure::None { AMPLE_FACTOR } else { 1 };
        let mut all = connections();
        while all.silent.len() >= connections_min() * factor
            && let Some((_, oldest)) = all.silent.pop_first()
        {
            oldest.abort();
        }
        let (number, is_surplus) = (all.last_number + 1, !has_room_beside(all.open));
        all.last_number = number;
        all.open += 1;
        all.silent.insert(number, end);
        Self { number, is_surplus }
    }

    /// No other connection displaces this one from now on.
    pub(super) fn record_request(&self) {
        connections().silent.remove(&self.number);
    }
}

impl Drop for CountedConnection {
    fn drop(&mut self) {
        let mut all = connections();
        all.open -= 1;
        all.silent.remove(&self.number);
    }
}
