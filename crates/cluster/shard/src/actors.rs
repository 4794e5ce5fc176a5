//! The actors around a replica. They pass it the inputs from their mailboxes, and execute its actions.
//!
//! The replica and each loaded run have a mailbox. All of them run on one arbiter, so a `RefCell`
//! is enough for the state they share, the [`Host`].

mod copy_memory;
mod execution;
mod host;
pub(crate) mod progress;
mod scans;
mod shard;
mod skipping;
mod spans;

use std::{fmt, sync::Arc, time::Duration};

use everspan_broker::{Brokers, StartError};
use everspan_clock::monotonic_time;
use everspan_execution::state::Info;
use everspan_memory::{Claim, Fill, Pool, Pressure, budget};
use everspan_storage::Batch;
use everspan_types::{NamespaceId, Offer, Poller, Result, StartedTask};
use tokio::sync::oneshot;
use uuid::Uuid;

use self::spans::CallSpans;
pub(crate) use self::{
    host::{ClusterAccess, Parts},
    shard::ShardActor,
    skipping::Skip,
};
use crate::{
    replica::message::{Driver, FromResponse, Input, RunInput, ShardResponse},
    telemetry::{traffic::Traffic, unsent_statistics::UnsentStatistics},
    turns::{TurnTicket, WorkerShares},
    usage::load::LoadMeter,
};

/// The caller that waits for a shard's answer, and the way in which that answer reaches it.
pub(crate) enum Caller {
    /// A caller whose call is traced, with the spans of that call.
    Traced(Box<Caller>, CallSpans),
    /// A caller that waits for the answer on a channel.
    Channel(oneshot::Sender<Result<ShardResponse>>),
    /// A caller that waits on a channel, with the ticket by which fair scheduling between namespaces admitted its call.
    InTurn(oneshot::Sender<Result<ShardResponse>>, TurnTicket),
    /// A callback that runs on the shard's thread.
    Callback(Box<dyn FnOnce(Result<ShardResponse>) + Send>),
    /// Nobody waits for the answer.
    Detached,
}

impl fmt::Debug for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Caller::Traced(..) => "Traced",
            Caller::Channel(_) => "Channel",
            Caller::InTurn(..) => "InTurn",
            Caller::Callback(_) => "Callback",
            Caller::Detached => "Detached",
        })
    }
}

impl Caller {
    /// Wraps the caller with tracing spans if the current call is traced.
    pub(crate) fn with_spans(self) -> Self {
        match CallSpans::begin() {
            Some(spans) => Caller::Traced(Box::new(self), spans),
            None => self,
        }
    }

    /// A caller whose callback expects a response of type `T`.
    pub(crate) fn callback<T: FromResponse>(done: impl FnOnce(Result<T>) + Send + 'static) -> Self {
        Caller::Callback(Box::new(move |answer| done(answer.and_then(T::from_response))))
    }

    /// A caller whose callback expects the result of starting a task.
    pub(crate) fn starts(
        done: impl FnOnce(Result<StartedTask, StartError>) + Send + 'static,
    ) -> Self {
        Caller::callback(|started: Result<Result<StartedTask, StartError>>| {
            done(started.unwrap_or_else(|e| Err(StartError::Unavailable(e.to_string()))));
        })
    }

    /// Records that the shard has taken the request from its mailbox.
    fn on_received(&mut self, now: Duration) {
        match self {
            Caller::Traced(caller, _) => caller.on_received(now),
            Caller::InTurn(_, ticket) => ticket.on_received(now),
            Caller::Channel(_) | Caller::Callback(_) | Caller::Detached => {}
        }
    }

    fn answer(self, answer: Result<ShardResponse>) {
        match self {
            Caller::Traced(caller, spans) => {
                drop(spans);
                caller.answer(answer);
            }
            // The caller may have gone away.
            Caller::Channel(reply) => drop(reply.send(answer)),
            Caller::InTurn(reply, ticket) => {
                ticket.on_answered();
                drop(reply.send(answer));
            }
            Caller::Callback(done) => done(answer),
            Caller::Detached => {}
        }
    }
}

/// The [`Driver`] of replicas in a real server, as opposed to the simulator.
#[derive(Debug)]
pub(crate) struct Server {
    /// True if several namespaces share the node, so scans and timers work in shorter steps. See [`Driver::is_shared`].
    is_shared: bool,
    shares: Arc<WorkerShares>,
    brokers: Brokers,
    load: Arc<LoadMeter>,
    traffic: Arc<Traffic>,
    statistics: Arc<parking_lot::Mutex<UnsentStatistics>>,
}

impl Driver for Server {
    type Caller = Caller;

    fn is_gone(&self, caller: &Caller) -> bool {
        match caller {
            Caller::Traced(caller, _) => self.is_gone(caller),
            Caller::Channel(reply) | Caller::InTurn(reply, _) => reply.is_closed(),
            Caller::Callback(_) | Caller::Detached => false,
        }
    }

    fn fill(&self, pool: Pool) -> Fill {
        budget().fill(pool)
    }

    fn pressure(&self) -> Pressure {
        budget().pressure()
    }

    /// True if memory is too short for large tasks. Slow clients alone can fill the pool of responses, so that pool
    /// counts only when the whole node is under memory pressure.
    fn defers_large_tasks(&self) -> bool {
        self.fill(Pool::Reads) >= Fill::Double
            || (self.fill(Pool::Responses) >= Fill::Double
                && budget().pressure() >= Pressure::Throttle)
    }

    fn count_response(&self, caller: &mut Caller, bytes: usize) {
        let reservation = budget().force(Claim::new(Pool::Reads, bytes));
        let counted = std::mem::replace(caller, Caller::Detached);
        *caller = Caller::Callback(Box::new(move |answer| {
            counted.answer(answer);
            drop(reservation);
        }));
    }

    fn is_shared(&self) -> bool {
        self.is_shared
    }

    fn is_saturated(&self, namespace: NamespaceId) -> bool {
        self.shares.is_saturated(namespace)
    }

    fn reserve_poll(&self, offer: &Offer) -> Option<(Poller, Caller)> {
        let (poller, done) = self.brokers.reserve(offer)?;
        self.load.record_call(monotonic_time());
        Some((poller, Caller::starts(done)))
    }

    fn record_traffic(&self, now: Duration, run: &Info, is_call: bool, batch: &Batch) {
        self.traffic.record_decision(now, run, is_call, batch);
    }

    fn statistics(&self) -> Option<&parking_lot::Mutex<UnsentStatistics>> {
        Some(&self.statistics)
    }

    fn traces(&self) -> bool {
        spans::are_on()
    }

    fn on_submitted(&self, caller: &mut Caller) {
        if let Caller::Traced(_, spans) = caller {
            spans.begin_log();
        }
    }

    fn fresh_id(&self) -> Uuid {
        Uuid::now_v7()
    }
}

impl actix::Message for Input<Caller> {
    type Result = ();
}

impl actix::Message for RunInput {
    type Result = ();
}
