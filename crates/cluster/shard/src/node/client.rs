//! Access to all shards from one node.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use actix::Addr;
use everspan_clock::{monotonic_time, now, skipping::can_skip};
use everspan_replication::Handle;
use everspan_storage::Store;
use everspan_types::{
    Error, NamespaceId, QueueKey, Result, ShardId, SlotMap, SlotMove, TRACE_TARGET, Time,
};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{oneshot, watch};
use tracing::{Instrument, Span, info_span};
use uuid::Uuid;

use crate::{
    actors::{Caller, ShardActor},
    backup::log_report::HoldPace,
    call::{Reply, Request, attempt::CallAttempt},
    node::{
        checkpoints::Checkpoints,
        members::LeavingReplicas,
        opening::ReplicaServices,
        started_tasks::StartedTasks,
        turns::{call_in_turn, call_timed, forward_in_turn},
    },
    replica::message::{FromResponse, Input, ShardRequest, ShardResponse},
    routes::{Routes, slot_search::SlotSearch},
    slots::ShardMap,
    task_responses::TaskResponses,
    telemetry::{traffic::Traffic, unsent_statistics::UnsentStatistics},
    turns::{
        Turns, WorkerShares, is_overload_error, overload_error,
        overloaded_leaders::OverloadedLeaders, searches::SearchTurns,
    },
    usage::load::LoadMeter,
};

/// How long other nodes may take to see a change in the set of live nodes that this node has already seen.
const PROPAGATION_DELAY: Duration = Duration::from_millis(300);

/// The shards of the cluster: replicas on this node, and routes to the others. Cloning is cheap;
/// any thread may use it.
#[derive(Clone)]
pub struct Shards {
    inner: Arc<ShardsInner>,
}

struct ShardsInner {
    map: ShardMap,
    routes: Routes,
    /// Replicas on this node, by shard.
    addrs: RwLock<BTreeMap<ShardId, Addr<ShardActor>>>,
    services: ReplicaServices,
    checkpoints: Checkpoints,
    leaving: LeavingReplicas,
    /// Planned moves of slots between shards.
    moves: RwLock<Vec<SlotMove>>,
    is_frozen: AtomicBool,
    /// For each replica on this node, the members that were last passed to its Raft log.
    sent_members: Mutex<BTreeMap<ShardId, Vec<u64>>>,
    /// The tasks that this node's shards recently started for polls through brokers on other nodes.
    taken: Mutex<StartedTasks>,
    task_responses: Mutex<TaskResponses>,
    /// The load of each replica on this node, while it leads.
    meters: Mutex<BTreeMap<ShardId, Arc<LoadMeter>>>,
    /// A reference count of running backups: each backup that this node writes holds a clone.
    backups: Arc<()>,
    hold_pace: Mutex<HoldPace>,
    /// Held while a replica opens. Two callers would otherwise both open its rows.
    opening: tokio::sync::Mutex<()>,
    search_turns: SearchTurns,
    turns: Turns,
    /// Schedules the new work that this node forwards to other nodes.
    forwarding_turns: Turns,
    worker_shares: Arc<WorkerShares>,
    overloaded_leaders: Mutex<OverloadedLeaders>,
    traffic: Arc<Traffic>,
    statistics: Arc<Mutex<UnsentStatistics>>,
}

impl std::fmt::Debug for Shards {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let count = self.inner.routes.shards().count();
        f.debug_struct("Shards").field("count", &count).finish_non_exhaustive()
    }
}

/// The time until a deadline.
pub(super) fn time_left(deadline: Time) -> Duration {
    const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 60 * 60);
    // With time skipping, the deadline may be over although the caller has just begun to wait. The
    // gateway ends the wait then.
    if can_skip() { TIMEOUT_MAX } else { deadline.since(now()).min(TIMEOUT_MAX) }
}

/// Converts a wall-clock time to a tokio instant.
fn instant(time: Time) -> tokio::time::Instant {
    tokio::time::Instant::now() + time_left(time)
}

/// The tracing span for the part of a call that another node handles.
fn remote_span(node: u64) -> Span {
    match Span::current() {
        call if call.is_none() => call,
        call => info_span!(target: TRACE_TARGET, parent: &call, "node", node),
    }
}

/// Sends a request to a replica on this node.
pub(crate) fn send_request(
    addr: &Addr<ShardActor>,
    what: ShardRequest,
) -> oneshot::Receiver<Result<ShardResponse>> {
    let (reply, answer) = oneshot::channel();
    addr.do_send(Input::Request(what, Caller::Channel(reply).with_spans()));
    answer
}

fn no_replica(shard: ShardId) -> Error {
    Error::unavailable(format!("shard {shard} has no replica on this node"))
}

fn late() -> Error {
    Error::DeadlineExceeded("the shard did not respond in time".into())
}

impl Shards {
    /// Creates the node's access to the shards, with no replica open yet.
    pub(crate) fn new(
        count: u32,
        routes: Routes,
        services: ReplicaServices,
        checkpoints: Checkpoints,
    ) -> Self {
        let inner = ShardsInner {
            map: ShardMap::initial(count),
            routes,
            addrs: RwLock::default(),
            turns: services.turns(),
            forwarding_turns: Turns::for_threads(services.arbiters.len()),
            worker_shares: Arc::new(WorkerShares::new()),
            services,
            checkpoints,
            leaving: LeavingReplicas::default(),
            moves: RwLock::default(),
            is_frozen: AtomicBool::default(),
            sent_members: Mutex::default(),
            taken: Mutex::default(),
            task_responses: Mutex::new(TaskResponses::new(Uuid::new_v4().as_u64_pair().1)),
            opening: tokio::sync::Mutex::default(),
            meters: Mutex::default(),
            backups: Arc::default(),
            hold_pace: Mutex::default(),
            search_turns: SearchTurns::new(),
            overloaded_leaders: Mutex::default(),
            traffic: Arc::default(),
            statistics: Arc::new(Mutex::new(UnsentStatistics::new(Uuid::new_v4()))),
        };
        Self { inner: Arc::new(inner) }
    }

    pub(crate) fn services(&self) -> &ReplicaServices {
        &self.inner.services
    }

    pub(crate) fn checkpoints(&self) -> &Checkpoints {
        &self.inner.checkpoints
    }

    /// The map of which shard owns which hash slots.
    pub(crate) fn map(&self) -> &ShardMap {
        &self.inner.map
    }

    /// The shard that owns a workflow ID.
    #[must_use]
    pub fn of(&self, namespace: NamespaceId, workflow_id: &str) -> ShardId {
        self.inner.map.of(namespace, workflow_id)
    }

    /// Applies the map from hash slots to shards, and the planned moves of slots, from the metadata Raft group.
    pub fn set_slots(&self, map: &SlotMap, moves: Vec<SlotMove>) {
        match self.is_frozen() {
            // A standby goes back if the timeline's next writer has skipped manifests.
            true => self.inner.map.replace(map),
            false => self.inner.map.set(map),
        }
        *self.inner.moves.write() = moves;
    }

    /// Opens this node's replica of a shard, unless it is open already. Returns true if this call opened it.
    pub(super) async fn ensure_replica(&self, id: ShardId) -> Result<bool> {
        let _alone = self.lock_opening().await;
        if self.addr(id).is_some() {
            return Ok(false);
        }
        self.open_replica(id).await.map(|_| true)
    }

    /// Returns to the cluster's initial map from hash slots to shards. A standby needs this if the primary continues
    /// from a point before the first shard split.
    pub fn set_initial_slots(&self) {
        self.set_slots(&self.inner.map.founded, Vec::new());
    }

    /// Records whether the cluster's role, such as standby, requires frozen (read-only) shards.
    pub fn set_frozen(&self, is_frozen: bool) {
        self.inner.is_frozen.store(is_frozen, Ordering::Release);
    }

    /// True if the cluster's role, such as standby, requires frozen (read-only) shards. Transfers of hash slots that
    /// are in progress then do not finish.
    pub(crate) fn is_frozen(&self) -> bool {
        self.inner.is_frozen.load(Ordering::Acquire)
    }

    /// Planned moves of slots between shards.
    pub(crate) fn moves(&self) -> Vec<SlotMove> {
        self.inner.moves.read().clone()
    }

    pub(crate) fn addr(&self, shard: ShardId) -> Option<Addr<ShardActor>> {
        self.inner.addrs.read().get(&shard).cloned()
    }

    pub(crate) fn put_addr(&self, shard: ShardId, addr: Addr<ShardActor>) {
        self.inner.addrs.write().insert(shard, addr);
    }

    pub(crate) fn take_addr(&self, shard: ShardId) -> Option<Addr<ShardActor>> {
        self.inner.meters.lock().remove(&shard);
        self.inner.addrs.write().remove(&shard)
    }

    pub(crate) fn routes(&self) -> &Routes {
        &self.inner.routes
    }

    pub(crate) fn log(&self) -> &Handle {
        &self.inner.services.log
    }

    /// A watch channel that is true while checkpoints fail on this node. Rows may be unreadable then, too.
    pub(crate) fn rows_fail(&self) -> watch::Receiver<bool> {
        self.inner.checkpoints.fail()
    }

    pub(crate) fn store(&self) -> Arc<dyn Store> {
        self.inner.services.store.clone()
    }

    /// Checks all pages of the node's database, so that rows hidden by a damaged page are reported as damaged. Each
    /// pause is `rest_factor` times as long as the step before it. Returns false if the check or a rebuild fails.
    pub async fn check_structure(&self, rest_factor: u32) -> bool {
        self.check_structure_from(None, rest_factor, |_| {}).await
    }

    /// Checks all pages of the node's database like [`Shards::check_structure`], but can be resumed. It passes its
    /// position to `record`, which may block, after each step. Pass such a value as `position` to continue there.
    pub async fn check_structure_from(
        &self,
        mut position: Option<usize>,
        rest_factor: u32,
        record: impl Fn(Option<usize>) + Clone + Send + 'static,
    ) -> bool {
        const PAUSE_MAX: Duration = Duration::from_secs(2);
        loop {
            let (store, began) = (self.store(), tokio::time::Instant::now());
            let record = record.clone();
            let step = move || store.check_structure(position).inspect(|next| record(*next));
            match tokio::task::spawn_blocking(step).await {
                Ok(Ok(None)) => return true,
                Ok(Ok(next)) => position = next,
                Ok(Err(error)) => {
                    tracing::warn!(%error, "the check of the database's pages failed");
                    return false;
                }
                Err(_) => return false,
            }
            tokio::time::sleep((began.elapsed() * rest_factor).min(PAUSE_MAX)).await;
        }
    }

    /// Makes the next reads use the disk. A cached page would hide damage there.
    ///
    /// # Errors
    /// `UNAVAILABLE` if the database cannot be written.
    pub async fn drop_cached_pages(&self) -> Result<()> {
        let store = self.store();
        match tokio::task::spawn_blocking(move || store.drop_caches()).await {
            Ok(done) => done.map_err(|error| Error::unavailable(error.to_string())),
            Err(_) => Err(Error::unavailable("the node is stopping")),
        }
    }

    pub(super) async fn lock_opening(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.inner.opening.lock().await
    }

    pub(crate) fn sent_members(&self) -> &Mutex<BTreeMap<ShardId, Vec<u64>>> {
        &self.inner.sent_members
    }

    pub(crate) fn leaving_replicas(&self) -> &LeavingReplicas {
        &self.inner.leaving
    }

    /// The tasks that this node's shards recently started for polls through brokers on other nodes.
    pub(crate) fn taken_tasks(&self) -> &Mutex<StartedTasks> {
        &self.inner.taken
    }

    pub(crate) fn task_responses(&self) -> &Mutex<TaskResponses> {
        &self.inner.task_responses
    }

    pub(crate) fn backups(&self) -> &Arc<()> {
        &self.inner.backups
    }

    pub(crate) fn hold_pace(&self) -> &Mutex<HoldPace> {
        &self.inner.hold_pace
    }

    /// The number of threads that run shards.
    pub(crate) fn threads(&self) -> usize {
        self.inner.services.arbiters.len()
    }

    pub(crate) fn meters(&self) -> &Mutex<BTreeMap<ShardId, Arc<LoadMeter>>> {
        &self.inner.meters
    }

    pub(crate) fn search_turns(&self) -> &SearchTurns {
        &self.inner.search_turns
    }

    pub(crate) fn worker_shares(&self) -> &Arc<WorkerShares> {
        &self.inner.worker_shares
    }

    pub(crate) fn turns(&self) -> &Turns {
        &self.inner.turns
    }

    /// The namespace that overloads this node, if any: its new work keeps being rejected, or its workers' calls wait for
    /// threads.
    #[must_use]
    pub fn overloading(&self) -> Option<NamespaceId> {
        let ShardsInner { turns, forwarding_turns, search_turns, .. } = &*self.inner;
        let saturated = self.worker_shares().overloading();
        let rejected = turns.overloading().or_else(|| forwarding_turns.overloading());
        rejected.or_else(|| search_turns.overloading()).or(saturated)
    }

    /// For how long the oldest due timer of the shards that this node leads has not fired.
    #[must_use]
    pub fn timer_delay(&self) -> Duration {
        let delays = self.meters().lock().values().map(|meter| meter.timer_delay(now())).max();
        // Skipped time makes timers due all at once.
        delays.filter(|_| !can_skip()).unwrap_or_default()
    }

    /// The heaviest users of this node in the last minute.
    #[must_use]
    pub fn traffic(&self) -> &Arc<Traffic> {
        &self.inner.traffic
    }

    pub(super) fn unsent_statistics(&self) -> &Arc<Mutex<UnsentStatistics>> {
        &self.inner.statistics
    }

    /// The replicas on this node.
    pub(crate) fn addrs(&self) -> Vec<(ShardId, Addr<ShardActor>)> {
        self.inner.addrs.read().iter().map(|(id, addr)| (*id, addr.clone())).collect()
    }

    /// Sends a request to this node's replica of a shard.
    pub(crate) async fn request_local<T: FromResponse>(
        &self,
        shard: ShardId,
        what: ShardRequest,
    ) -> Result<T> {
        self.answer_of(shard, what).await.and_then(T::from_response)
    }

    pub(crate) async fn answer_of(
        &self,
        shard: ShardId,
        what: ShardRequest,
    ) -> Result<ShardResponse> {
        let mut addr = self.addr(shard);
        if addr.is_none() && self.inner.routes.leads(shard) {
            // A new replica may lead before it has its address. After a refusal, the node would forget that it leads.
            drop(Box::pin(self.inner.opening.lock()).await);
            addr = self.addr(shard);
        }
        let addr = addr.ok_or_else(|| self.inner.routes.elsewhere(shard))?;
        let answer = match what {
            ShardRequest::Call(call)
                if self.turns().record_request(monotonic_time(), call.namespace)
                    || call.is_new_work() =>
            {
                // Boxed, so that the future of every other call stays small.
                Box::pin(call_in_turn(self.turns(), self.worker_shares(), &addr, call)).await
            }
            ShardRequest::Call(call)
                if self.worker_shares().needs_times(call.namespace)
                    && call.call.rpc().finishes_work() =>
            {
                Box::pin(call_timed(self.worker_shares(), &addr, call)).await
            }
            what => send_request(&addr, what).await.ok(),
        };
        answer.ok_or_else(|| no_replica(shard))?
    }

    /// Sends a call to the shard that owns its workflow. Follows the workflow when it moves to another shard, and the
    /// shard when its leader changes.
    ///
    /// # Errors
    /// The shard's error, or `UNAVAILABLE` if it has no leader.
    pub async fn call(&self, mut request: Request) -> Result<Reply> {
        self.send_call(&mut request).await
    }

    /// Like [`Self::call`], but the caller keeps the request.
    ///
    /// # Errors
    /// As for [`Self::call`].
    pub async fn send_call(&self, request: &mut Request) -> Result<Reply> {
        let until = instant(request.deadline);
        let peers = self.inner.routes.peers();
        if !peers.is_alone() || !request.call.is_answered_at_once() {
            request.identify(now(), Uuid::new_v4);
        }
        let mut search = SlotSearch::new(until);
        loop {
            let shard = self.of(request.namespace, &request.workflow_id);
            let attempt = Mutex::new(request.attempt);
            let answer = self.call_shard(shard, request, &attempt, until).await;
            request.attempt = attempt.into_inner();
            let Err(Error::Elsewhere { slots, shard: owner }) = &answer else {
                return answer;
            };
            let now = tokio::time::Instant::now();
            let pause = search.handle_redirect(now, &self.inner.map, shard, (*slots, *owner))?;
            if !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
        }
    }

    /// Sends a call to the leader of a shard. Each attempt is a copy of `request` that shares its payloads. The
    /// original is kept in case the leader is lost, or the run leaves the shard.
    async fn call_shard(
        &self,
        shard: ShardId,
        request: &Request,
        next_attempt: &Mutex<Option<CallAttempt>>,
        until: tokio::time::Instant,
    ) -> Result<Reply> {
        let routes = &self.inner.routes;
        let me = routes.peers().me();
        let send = |node, attempt| async move {
            if node == me {
                let answer = self.request_local(
                    shard,
                    ShardRequest::Call(Request { attempt, ..request.clone() }),
                );
                let answer = tokio::time::timeout_at(until, answer).await;
                return answer.unwrap_or_else(|_| Err(late()));
            }
            let wait = request.deadline.since(now());
            let sent = Box::new(ShardRequest::Call(Request { attempt, ..request.clone() }));
            Reply::from_response(
                routes.request(node, shard, &sent, wait).instrument(remote_span(node)).await?,
            )
        };
        let send_to = |node| async move {
            let attempt = *next_attempt.lock();
            let to = (node, request.namespace, request.connection().unwrap_or_default());
            let leaders = &self.inner.overloaded_leaders;
            let is_new_work = request.is_new_work() && attempt.is_none_or(|sent| sent.lost == 0);
            let time_left = is_new_work.then(|| time_left(request.deadline));
            if time_left.is_some_and(|left| leaders.lock().rejects(monotonic_time(), to, left)) {
                return Err(overload_error());
            }
            let answer = match is_new_work && node != me {
                // Boxed, so that the future of every other call stays small.
                true => {
                    let turns = &self.inner.forwarding_turns;
                    Box::pin(forward_in_turn(
                        turns,
                        self.worker_shares(),
                        request,
                        send(node, attempt),
                    ))
                    .await
                }
                false => send(node, attempt).await,
            };
            if let Some(left) = time_left
                && answer.as_ref().is_err_and(is_overload_error)
            {
                leaders.lock().record(monotonic_time(), to, left);
            }
            *next_attempt.lock() = attempt.map(|attempt| attempt.after(request, &answer));
            answer
        };
        routes.find(shard, until, request.is_repeatable(), send_to).await
    }

    /// Offers tasks again whenever nodes, and with them their brokers, join or leave. Never returns.
    pub async fn follow_nodes(self) {
        let mut views = self.inner.routes.peers().watch();
        while views.changed().await.is_ok() {
            // Gives brokers time to see the change first.
            tokio::time::sleep(PROPAGATION_DELAY).await;
            views.borrow_and_update();
            for (_, addr) in self.addrs() {
                addr.do_send(Input::NodesChanged);
            }
        }
    }

    /// Makes brokers read the tasks of `queues` again, and runs offer their in-memory tasks again. Call it when these
    /// task queues change their worker versions.
    pub fn reroute(&self, queues: &[QueueKey]) {
        for (id, addr) in self.addrs() {
            // The shard's leader does the same on its own node, since it may learn of the change
            // later.
            self.inner.services.brokers.refresh_rerouted(queues, id);
            addr.do_send(Input::NodesChanged);
        }
    }

    /// Refuses new calls and writes out all committed rows.
    pub async fn stop(&self) {
        let mut ends = Vec::new();
        for (_, addr) in self.addrs() {
            let (tx, rx) = oneshot::channel();
            addr.do_send(Input::Stop(Caller::Channel(tx)));
            ends.push(rx);
        }
        for end in ends {
            let _ = end.await;
        }
    }
}
