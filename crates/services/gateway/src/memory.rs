//! Accounts for requests in the node's memory budget.
//!
//! Worker polls are admitted up to 85% of the memory budget, and connections with few requests up to 90%. Above that,
//! new requests are admitted only while those in progress use about 5% of the budget or less.
//!
//! ```text
//! call ─ room? ─ a large request waits ─ a large read waits ─ a large response counts until it is sent
//!          └─ RESOURCE_EXHAUSTED
//! ```
//!
//! A request waits unread, so HTTP/2's flow control stops its sender. Small requests and responses never wait.

pub(crate) mod connection;

use std::{
    pin::pin,
    sync::{Arc, LazyLock},
    time::{Duration, Instant},
};

use bytes::Bytes;
use everspan_memory::{Claim, Fill, Holder, Pool, Pressure, Reservation, Urgency, budget};
use everspan_types::{
    NamespaceId, PerNamespace, Result,
    rpc::{Needs, Rpc, RpcClass},
};
use parking_lot::Mutex;
use prost::Message;
use tokio::time::{sleep, timeout};

use self::connection::ConnectionMemory;
use crate::metrics;

/// Memory of a call in progress, in bytes, from the benchmark `waiting`.
const CALL_BYTES: usize = 17 << 10;
/// Smallest message that counts by its size, in bytes.
pub(crate) const LARGE: usize = 16 << 10;
/// Copies of a request at a time: itself, its event, the entry of the log, and that entry in the log's buffer.
const REQUEST_COPIES: usize = 4;
/// Memory of a full page of a history while it is read, in bytes.
const PAGE_BYTES: usize = 4 << 20;
/// Longest time for which a read counts as one. After that, it waits for a shard without a leader.
const READ_MAX: Duration = Duration::from_millis(500);
/// Time after which a request that is still arriving gives way to others.
const UPLOAD_MAX: Duration = Duration::from_millis(200);
/// Time after which an HTTP request counts as a waiting call.
const PARKING_DELAY: Duration = Duration::from_secs(1);
/// Longest wait until a client has received its earlier responses.
const RECEIVING_MAX: Duration = Duration::from_secs(5);

/// The memory of one call. Dropping it releases all but that of the response.
#[derive(Debug)]
pub(crate) struct CallMemory {
    connection: Arc<ConnectionMemory>,
    urgency: Urgency,
    _call: Option<Reservation>,
    large: Mutex<LargeMessages>,
}

#[derive(Debug, Default)]
struct LargeMessages {
    request: Option<Reservation>,
    response: Option<Reservation>,
}

/// The error of a call for which the node has no memory.
pub(crate) fn refusal() -> everspan_types::Error {
    metrics::refused_for_memory();
    everspan_shard::short_of_memory()
}

pub(crate) fn urgency(rpc: &Rpc) -> Urgency {
    if rpc.finishes_work() { Urgency::FinishesWork } else { Urgency::Normal }
}

impl CallMemory {
    /// Admits a client's call.
    ///
    /// # Errors
    /// `RESOURCE_EXHAUSTED`, but never for a call that finishes work.
    pub(crate) fn admit(connection: Arc<ConnectionMemory>, rpc: &Rpc) -> Result<Self> {
        let urgency = urgency(rpc);
        let mut claim = connection.claim(Pool::Calls, CALL_BYTES);
        if rpc.needs == Needs::Worker {
            claim.urgency = Urgency::FinishesWork;
        }
        let call = match budget().try_reserve(claim) {
            Ok(call) => call,
            Err(claim) if rpc.finishes_work() || rpc.class == RpcClass::First => {
                budget().force(claim)
            }
            Err(_) => return Err(refusal()),
        };
        Ok(Self { connection, urgency, _call: Some(call), large: Mutex::default() })
    }

    /// For a call that has no gRPC connection: one of the server itself, or one over HTTP.
    pub(crate) fn without_connection() -> Self {
        static SHARED: LazyLock<Arc<ConnectionMemory>> = LazyLock::new(Arc::default);
        let (connection, urgency) = (SHARED.clone(), Urgency::Normal);
        Self { connection, urgency, _call: None, large: Mutex::default() }
    }

    pub(crate) fn with_urgency(self, urgency: Urgency) -> Self {
        Self { urgency, ..self }
    }

    fn with_large<T>(&self, change: impl FnOnce(&mut LargeMessages) -> T) -> T {
        change(&mut self.large.lock())
    }

    /// Waits for memory for a request of this length, in place of any that the call has.
    ///
    /// # Errors
    /// `RESOURCE_EXHAUSTED` if too many requests wait, but never for a call that finishes work.
    pub(crate) async fn reserve_request(&self, length: usize) -> Result<()> {
        // What the call has read so far stays in memory while it waits.
        let read = self.with_large(|large| large.request.take());
        let _read =
            read.map(|read| budget().force(Claim::new(Pool::Calls, read.bytes() / REQUEST_COPIES)));
        let claim = self.connection.claim(Pool::Requests, length * REQUEST_COPIES);
        let reservation = match budget().try_reserve(Claim { urgency: self.urgency, ..claim }) {
            Ok(reservation) => reservation,
            Err(claim) => match self.connection.begin_waiting(self.urgency) {
                Some(_waiting) => budget().reserve(claim).await,
                None if self.urgency == Urgency::FinishesWork => budget().force(claim),
                None => return Err(refusal()),
            },
        };
        self.with_large(|large| large.request = Some(reservation));
        Ok(())
    }

    /// Receives the rest of a request that has its memory. One that takes long gives way to others meanwhile: it counts
    /// only with its `length`, and waits for its memory again once it has arrived.
    ///
    /// # Errors
    /// Those of [`Self::reserve_request`].
    pub(crate) async fn receive<T>(
        &self,
        length: usize,
        rest: impl Future<Output = T>,
    ) -> Result<T> {
        let mut rest = pin!(async {
            let _transfer = self.connection.begin_transfer();
            rest.await
        });
        loop {
            match timeout(UPLOAD_MAX, &mut rest).await {
                Ok(received) => return Ok(received),
                Err(_) if self.connection.may_upload_slowly() => break,
                Err(_) => {}
            }
        }
        let _arriving = budget().force(self.connection.claim(Pool::Calls, length));
        let reserved = self.with_large(|large| large.request.take());
        let expected = reserved.map_or(length, |reserved| reserved.bytes() / REQUEST_COPIES);
        let received = rest.await;
        self.reserve_request(expected).await?;
        Ok(received)
    }

    /// Records the length that the request turned out to have.
    pub(crate) fn record_request(&self, length: usize) {
        let claim = self.connection.claim(Pool::Requests, length * REQUEST_COPIES);
        let reservation = budget().force(Claim { urgency: self.urgency, ..claim });
        self.with_large(|large| large.request = Some(reservation));
    }

    /// Counts the request as part of a waiting call. Such a call would hold up other large requests for long.
    pub(crate) fn park_request(&self) {
        if let Some(request) = self.with_large(|large| large.request.take()) {
            let parked = budget().force(self.connection.claim(Pool::Calls, request.bytes()));
            self.with_large(|large| large.request = Some(parked));
        }
    }

    /// The same bytes, which count as the request of this call for as long as they exist. The call may wait for a
    /// worker, so the request is parked after a while, if the node has room.
    pub(crate) fn count_request(self, bytes: Bytes) -> Bytes {
        let Some(mut reservation) = self.with_large(|large| large.request.take()) else {
            return bytes;
        };
        reservation.resize(bytes.len() * REQUEST_COPIES);
        self.with_large(|large| large.request = Some(reservation));
        let memory = Arc::new(self);
        let unanswered = Arc::downgrade(&memory);
        tokio::spawn(async move {
            loop {
                sleep(PARKING_DELAY).await;
                let Some(memory) = unanswered.upgrade() else { return };
                if budget().pressure() < Pressure::Throttle {
                    return memory.park_request();
                }
            }
        });
        Bytes::from_owner(CountedBytes { bytes, _memory: memory })
    }

    /// Waits while large responses are short of memory, and the client has some of them to receive. For calls whose
    /// response cannot wait once it exists, such as a task. Returns how long it waited.
    ///
    /// # Errors
    /// `RESOURCE_EXHAUSTED` if that takes long, or half of the call's `time`.
    pub(crate) async fn await_receiving(
        &self,
        time: impl FnOnce() -> Duration,
    ) -> Result<Duration> {
        if !self.connection.is_receiving() || budget().fill(Pool::Responses) < Fill::Full {
            return Ok(Duration::ZERO);
        }
        let (began, room) = (Instant::now(), self.connection.claim(Pool::Responses, LARGE));
        let room = Box::pin(timeout(RECEIVING_MAX.min(time() / 2), budget().reserve(room)));
        room.await.map(|_| began.elapsed()).map_err(|_| refusal())
    }

    /// Makes a read that can be repeated. If its response is large and there is no room for it, drops it, waits for
    /// room, and reads again. If the response may be a full page of a history, `page_time` is the call's time.
    ///
    /// # Errors
    /// Those of the read, and an overload if other pages take the room for half of that time. Without that, each read
    /// of a flood would begin just before its deadline.
    pub(crate) async fn read<M: Message, F: Future<Output = Result<M>>>(
        &self,
        (namespace, page_time): (NamespaceId, Option<Duration>),
        read: impl Fn() -> F,
    ) -> Result<M> {
        let claim = |pool, bytes| Claim {
            namespace: Some(holder_of(namespace)),
            ..self.connection.claim(pool, bytes)
        };
        let mut reading = match page_time {
            Some(time) => {
                let room = timeout(time / 2, budget().reserve(claim(Pool::Reads, PAGE_BYTES)));
                Some(Box::pin(room).await.map_err(|_| everspan_shard::overload_error())?)
            }
            None => None,
        };
        let mut reserved = None;
        loop {
            let mut answer = pin!(read());
            let early = match reading.take() {
                Some(_reading) => Box::pin(timeout(READ_MAX, &mut answer)).await.ok(),
                None => None,
            };
            let response = match early {
                Some(response) => response?,
                None => answer.await?,
            };
            let length = response.encoded_len();
            if length < LARGE {
                return Ok(response);
            }
            let try_reserve = || budget().try_reserve(claim(Pool::Responses, length));
            match reserved.take().map_or_else(try_reserve, Ok) {
                Ok(reservation) => {
                    self.with_large(|large| large.response = Some(reservation));
                    return Ok(response);
                }
                Err(claim) => {
                    drop(response);
                    reserved = Some(Box::pin(budget().reserve(claim)).await);
                }
            }
        }
    }

    /// The same bytes, which count as a response of this call for as long as they exist.
    pub(crate) fn count_response(&self, bytes: Bytes) -> Bytes {
        if bytes.len() < LARGE {
            return bytes;
        }
        let reserved = self.with_large(|large| large.response.take());
        let force = || budget().force(self.connection.claim(Pool::Responses, 0));
        let mut reservation = reserved.unwrap_or_else(force);
        reservation.resize(bytes.len());
        let _memory = (reservation, self.connection.begin_transfer());
        Bytes::from_owner(CountedBytes { bytes, _memory })
    }
}

struct CountedBytes<M> {
    bytes: Bytes,
    _memory: M,
}

impl<M> AsRef<[u8]> for CountedBytes<M> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// What a namespace holds.
pub(crate) fn holder_of(namespace: NamespaceId) -> Arc<Holder> {
    static HOLDERS: PerNamespace<Holder> = PerNamespace::new(Holder::default);
    HOLDERS.of(namespace)
}
