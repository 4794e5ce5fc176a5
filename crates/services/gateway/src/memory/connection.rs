//! A connection's memory accounting and flow-control windows.
//!
//! A request that waits for memory fills its stream's window, and that much of its connection's. The connection's
//! window is larger than that of all requests that may wait. So the admitted ones can always arrive.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use everspan_memory::{Claim, Fill, Holder, Pool, Pressure, Reservation, Urgency, budget};
use tokio::time::sleep;

/// Memory of a connection without calls, in bytes.
const CONNECTION_BYTES: usize = 50_000;
/// Streams whose windows fit into that of their connection.
const WINDOWS: usize = 2_000;
/// Most requests that wait for memory on a connection.
const WAITING_MAX: usize = 1_900;
/// Most requests that wait for memory on a node, beside those that finish work. Their windows take an eighth of its
/// budget at most.
const NODE_WAITING_MAX: usize = 1_024;
/// While others wait for memory, a connection with large messages ends if it moves fewer bytes in this time.
pub(crate) const STALL: (usize, Duration) = (64 << 10, Duration::from_secs(10));

/// Bytes that a client may send of a request that the server does not read.
pub(crate) fn stream_window() -> u32 {
    (budget().limit() / 8 / NODE_WAITING_MAX).clamp(64 << 10, 1 << 20) as u32
}

/// The same for all requests of a connection.
pub(crate) fn connection_window() -> u32 {
    stream_window() * WINDOWS as u32
}

/// Number of connections that a port may have under any pressure. They take an eighth of the budget.
pub(crate) fn connections_min() -> usize {
    budget().limit() / 8 / CONNECTION_BYTES
}

/// True if a port with so many connections takes another.
pub(crate) fn has_room_beside(connections: usize) -> bool {
    connections < connections_min() || budget().pressure() < Pressure::Refuse
}

/// True if others wait for a pool, or would have to.
pub(crate) fn is_short(pool: Pool) -> bool {
    budget().waiting_claims(pool) > 0 || budget().fill(pool) >= Fill::Full
}

#[derive(Debug, Default)]
pub(crate) struct ConnectionMemory {
    holder: Arc<Holder>,
    /// Number of [`WaitingRequest`]s.
    waiting: AtomicUsize,
    /// Number of [`Transfer`]s.
    transfers: AtomicUsize,
    /// Bytes sent and received, and the least that counts as progress for each transfer that ended.
    progress: AtomicUsize,
}

impl ConnectionMemory {
    pub(super) fn claim(&self, pool: Pool, bytes: usize) -> Claim {
        Claim { connection: Some(self.holder.clone()), ..Claim::new(pool, bytes) }
    }

    /// True if large responses wait for the client.
    pub(super) fn is_receiving(&self) -> bool {
        self.holder.held_bytes(Pool::Responses) > 0
    }

    /// True if the node has room for another request of this connection that arrives slowly.
    pub(super) fn may_upload_slowly(&self) -> bool {
        budget().pressure() < Pressure::Throttle
            && self.holder.held_bytes(Pool::Calls) < budget().limit() / 16
    }

    /// Takes a permit for a request that waits for memory, if one is free.
    pub(super) fn begin_waiting(&self, urgency: Urgency) -> Option<WaitingRequest<'_>> {
        let window = stream_window() as usize;
        let permits = NODE_WAITING_MAX.min(budget().limit() / 8 / window);
        let before = self.waiting.fetch_add(1, Relaxed);
        let _window = budget().force(Claim::new(Pool::Calls, window));
        let waiting = WaitingRequest { connection: self, _window };
        // Some permits stay for connections that have none.
        let permits = if before == 0 { permits } else { permits / 4 * 3 };
        let has_permit =
            urgency == Urgency::FinishesWork || budget().waiting_claims(Pool::Requests) < permits;
        (before < WAITING_MAX && has_permit).then_some(waiting)
    }

    pub(super) fn begin_transfer(self: &Arc<Self>) -> Transfer {
        self.transfers.fetch_add(1, Relaxed);
        Transfer(self.clone())
    }

    /// Records bytes that were sent or received.
    pub(crate) fn record_progress(&self, bytes: usize) {
        self.progress.fetch_add(bytes, Relaxed);
    }

    /// Returns once the connection holds memory that others wait for, and hardly moves its messages.
    pub(crate) async fn wait_until_stalled(&self) {
        let (bytes_min, time) = STALL;
        loop {
            let had_transfers = self.transfers.load(Relaxed) > 0;
            self.progress.store(0, Relaxed);
            sleep(time).await;
            let is_contended = |pool| self.holder.held_bytes(pool) > 0 && is_short(pool);
            if had_transfers
                && self.progress.load(Relaxed) < bytes_min
                && (is_contended(Pool::Requests) || is_contended(Pool::Responses))
            {
                return;
            }
        }
    }
}

/// A request that waits for memory.
pub(super) struct WaitingRequest<'c> {
    connection: &'c ConnectionMemory,
    _window: Reservation,
}

impl Drop for WaitingRequest<'_> {
    fn drop(&mut self) {
        self.connection.waiting.fetch_sub(1, Relaxed);
    }
}

/// A large message that has its memory, and is on its way from or to the client.
#[derive(Debug)]
pub(crate) struct Transfer(Arc<ConnectionMemory>);

impl Drop for Transfer {
    fn drop(&mut self) {
        self.0.transfers.fetch_sub(1, Relaxed);
        self.0.record_progress(STALL.0);
    }
}
