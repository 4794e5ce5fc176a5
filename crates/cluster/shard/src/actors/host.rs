//! State that the actors of one shard share: its replica, and what they need to carry out its
//! actions.

use std::{cell::RefCell, rc::Rc, sync::Arc, time::Duration};

use actix::{Actor, Addr};
use bytes::Bytes;
use everspan_broker::Brokers;
use everspan_clock::{monotonic_time, now};
use everspan_memory::{Account, Pool, budget};
use everspan_replication::Handle;
use everspan_storage::{Checkpoint, Fetch, Page};
use everspan_types::{CancelCommand, NamespaceId, Result, ShardId, Time};
use foldhash::HashMap;
use futures::future::LocalBoxFuture;
use tokio::{sync::mpsc::Sender, task::JoinHandle};

use crate::{
    actors::{
        Caller, Server, execution::ExecutionActor, scans, shard::ShardActor, skipping::RunActivity,
    },
    messages::outbox::{Delivery, Receipt},
    replica::{
        Replica, ReplicaOptions,
        loaded_run::Execution,
        message::{Action, Input, ReplicaContext, RunInput, RunTimer, SelfMessage, ShardRequest},
    },
    routes::Routes,
    shard::Shard,
    task_responses::ResponseState,
    telemetry::{traffic::Traffic, unsent_statistics::UnsentStatistics},
    turns::{TASK_WAIT_MAX, Turns, WorkerShares},
    usage::{load::LoadMeter, tally::Tally},
};

/// Passes a checkpoint to the checkpoint thread.
pub(crate) type Checkpointer =
    Box<dyn Fn(Checkpoint, Box<dyn FnOnce(std::result::Result<(), String>, Duration) + Send>)>;

/// Called once, when the replica first becomes leader or fails to load the state that a leader needs.
pub(crate) type OnLeading = Box<dyn FnOnce(Result<()>) + Send>;

/// Gives a shard's actors access to other shards, and to its replicas on other nodes.
pub(crate) trait ClusterAccess {
    /// Delivers messages to their receiving shard.
    fn deliver(
        &self,
        to: ShardId,
        delivery: Delivery,
        done: Box<dyn FnOnce(Result<Receipt>) + Send>,
    );

    /// Asks a node what became of its responses to workers. `done` gets nothing if the node does not answer.
    fn ask_responses(
        &self,
        node: u64,
        numbers: Vec<u64>,
        done: Box<dyn FnOnce(Vec<ResponseState>) + Send>,
    );

    /// Reads a page of a shard's database rows from its replica on another node.
    fn rows(
        &self,
        node: u64,
        shard: ShardId,
        index: u64,
        from: Bytes,
    ) -> LocalBoxFuture<'static, Result<Page>>;

    /// Transfers the leadership of a shard to another node, if one can take it.
    fn lead_elsewhere(&self, shard: ShardId) -> LocalBoxFuture<'static, ()>;
}

/// What the actors of a shard need from their node.
pub(crate) struct Parts {
    pub(crate) options: ReplicaOptions,
    pub(crate) log: Handle,
    pub(crate) brokers: Brokers,
    pub(crate) worker_commands: Sender<CancelCommand>,
    pub(crate) routes: Routes,
    pub(crate) cluster: Box<dyn ClusterAccess>,
    /// The node's usage totals by namespace.
    pub(crate) tally: Tally,
    pub(crate) load: Arc<LoadMeter>,
    pub(crate) traffic: Arc<Traffic>,
    pub(crate) statistics: Arc<parking_lot::Mutex<UnsentStatistics>>,
    pub(crate) turns: Turns,
    pub(crate) shares: Arc<WorkerShares>,
    pub(crate) checkpointer: Checkpointer,
    pub(crate) on_leading: OnLeading,
}

pub(crate) type Shared = Rc<RefCell<Host>>;

pub(crate) struct Host {
    pub(super) replica: Replica<Server>,
    pub(super) server: Server,
    log: Handle,
    brokers: Brokers,
    worker_commands: Sender<CancelCommand>,
    routes: Routes,
    cluster: Box<dyn ClusterAccess>,
    tally: Tally,
    load: Arc<LoadMeter>,
    turns: Turns,
    checkpointer: Checkpointer,
    on_leading: Option<OnLeading>,
    own: Option<Addr<ShardActor>>,
    /// The actors of the loaded runs, by the number that the replica assigned to each loaded run.
    runs: HashMap<u64, Addr<ExecutionActor>>,
    /// The timer that fires when the shard's earliest wake-up (a run's next timer or timeout) is due.
    timer: Option<JoinHandle<()>>,
    /// Which of the shard's runs have work in progress. A test server checks this before it skips time.
    pub(super) activity: RunActivity,
    runs_memory: Account,
    table_memory: Account,
    feeds_memory: Account,
    is_over: bool,
}

/// Evaluates to the host's replica and a [`ReplicaContext`] with the node's current state.
macro_rules! now_of {
    ($host:ident, $is_shared:expr) => {{
        let id = $host.replica.shard.id;
        $host.server.is_shared = $is_shared;
        let context = ReplicaContext {
            now: now(),
            counted: monotonic_time(),
            stalled: $host.log.stall_reason(),
            is_congested: $host.log.is_congested(),
            leader: $host.routes.leader(id),
            driver: &$host.server,
        };
        (&mut $host.replica, context)
    }};
}

/// Queues a step of a scan for the replica. Namespaces share the thread's time for scans fairly.
fn schedule_scan(shared: &Shared, namespace: Option<NamespaceId>, input: Input<Caller>) {
    let shared = Rc::downgrade(shared);
    let step = move || {
        let Some(shared) = shared.upgrade() else { return false };
        let mut host = shared.borrow_mut();
        let is_shared = host.turns.is_shared(monotonic_time());
        if !host.is_over {
            host.apply(&shared, input, is_shared);
        }
        is_shared
    };
    scans::schedule(namespace, Box::new(step));
}

impl Host {
    pub(super) fn new(shard: Shard, parts: Parts) -> Self {
        let Parts {
            options,
            log,
            brokers,
            worker_commands,
            routes,
            cluster,
            tally,
            load,
            traffic,
            statistics,
            turns,
            shares,
            checkpointer,
            on_leading,
        } = parts;
        Self {
            replica: Replica::new(shard, options, monotonic_time()),
            server: Server {
                is_shared: false,
                shares,
                brokers: brokers.clone(),
                load: load.clone(),
                traffic,
                statistics,
            },
            log,
            brokers,
            worker_commands,
            routes,
            cluster,
            tally,
            load,
            turns,
            checkpointer,
            on_leading: Some(on_leading),
            own: None,
            runs: HashMap::default(),
            timer: None,
            activity: RunActivity::default(),
            runs_memory: budget().account(Pool::Runs),
            table_memory: budget().account(Pool::Tables),
            feeds_memory: budget().account(Pool::Backup),
            is_over: false,
        }
    }

    /// Stores the address of the shard's actor. Called when the actor starts.
    pub(super) fn begin(&mut self, own: Addr<ShardActor>) {
        self.own = Some(own);
    }

    /// Passes an input to the replica. Returns true if the replica is finished.
    pub(super) fn handle(&mut self, shared: &Shared, input: Input<Caller>) -> bool {
        let scanned = match &input {
            Input::Request(ShardRequest::List(list), _) => Some(list.namespace),
            Input::Request(ShardRequest::Count(count), _) => Some(count.namespace),
            _ => None,
        };
        if scanned.is_some_and(|namespace| self.turns.record_request(monotonic_time(), namespace)) {
            schedule_scan(shared, scanned, input);
            return self.is_over;
        }
        let wakes = matches!(input, Input::FromSelf(SelfMessage::Wake));
        self.apply(shared, input, wakes && self.turns.is_shared(monotonic_time()));
        self.is_over
    }

    fn apply(&mut self, shared: &Shared, mut input: Input<Caller>, is_shared: bool) {
        let (replica, at) = now_of!(self, is_shared);
        if let Input::Request(ShardRequest::Call(_) | ShardRequest::Start { .. }, caller) =
            &mut input
        {
            self.load.record_call(at.counted);
            caller.on_received(at.counted);
        }
        if let Input::Request(ShardRequest::Start { offer, .. }, _) = &input
            && offer.sequence > 0
            && at.now.since(Time::from_nanos(offer.sequence)) > TASK_WAIT_MAX
        {
            self.server.shares.record_backlog(at.counted, offer.namespace());
        }
        let actions = replica.handle(&at, input);
        self.load.record_first_timer(replica.first_timer());
        self.load.record_open(replica.shard.summaries.open_runs());
        self.runs_memory.set(replica.runs_bytes());
        self.table_memory.set(replica.shard.store.table.memory_bytes());
        self.feeds_memory.set(replica.feeds_bytes());
        self.load.record_copy(at.counted, replica.copied_bytes());
        self.act(shared, actions);
    }

    /// Passes an input to a loaded run. Returns how to change the run's timer, and whether the run was unloaded from
    /// memory.
    pub(super) fn handle_run(
        &mut self,
        shared: &Shared,
        execution: &mut Execution,
        input: RunInput,
    ) -> (RunTimer, bool) {
        let (replica, at) = now_of!(self, false);
        let output = replica.handle_run(&at, execution, input);
        self.load.record_open(replica.shard.summaries.open_runs());
        self.activity.update(execution.run());
        self.act(shared, output.actions);
        if output.is_over {
            self.runs.remove(&execution.number());
            self.runs_memory.set(self.replica.runs_bytes());
        }
        (output.timer, output.is_over)
    }

    fn act(&mut self, shared: &Shared, actions: Vec<Action<Caller>>) {
        super::progress::ThreadProgress::record();
        for action in actions {
            match action {
                Action::Answer(caller, answer) => caller.answer(answer),
                Action::Log(action) => self.log.act(u64::from(self.id().0), action),
                Action::Offer(offers) => self.brokers.offer(offers),
                Action::CancelAttempt(command) => drop(self.worker_commands.try_send(command)),
                Action::Refresh { .. } => self.brokers.refresh(self.id()),
                Action::Deliver { to, delivery, term } => {
                    let Some(own) = self.own.clone() else { continue };
                    let done = move |taken| own.do_send(Input::Delivered { to, term, taken });
                    self.cluster.deliver(to, delivery, Box::new(done));
                }
                Action::AskResponses { node, numbers, term } => {
                    let Some(own) = self.own.clone() else { continue };
                    let done = move |states| own.do_send(Input::Responses { node, term, states });
                    self.cluster.ask_responses(node, numbers, Box::new(done));
                }
                Action::Fetch(Fetch { node, index, from, number }) => {
                    let (own, shard, routes) = (self.own.clone(), self.id(), self.routes.clone());
                    let page = self.cluster.rows(node, shard, index, from);
                    actix::spawn(async move {
                        let _memory = super::copy_memory::reserve_page().await;
                        let page = page.await;
                        let mut others = routes.replicas(shard);
                        others.retain(|other| *other != routes.peers().me());
                        if let Some(own) = own {
                            own.do_send(Input::Fetched { number, page, others });
                        }
                    });
                }
                Action::LeadElsewhere => {
                    actix::spawn(self.cluster.lead_elsewhere(self.id()));
                }
                Action::Checkpoint(checkpoint) => {
                    let Some(own) = self.own.clone() else { continue };
                    let done = move |outcome, took| {
                        own.do_send(Input::CheckpointDone { outcome, took });
                    };
                    (self.checkpointer)(checkpoint, Box::new(done));
                }
                Action::SetLeader(leader) => {
                    self.tally.on_leader_change();
                    self.routes.learn(self.id(), leader);
                }
                Action::Usage(namespace, change) => {
                    self.load.record_bytes(change.bytes);
                    self.tally.add(namespace, change);
                }
                Action::Load(execution) => {
                    let number = execution.number();
                    self.activity.update(execution.run());
                    let actor = ExecutionActor::new(shared.clone(), execution);
                    self.runs.insert(number, actor.start());
                }
                Action::SendToRun { number, input, .. } => {
                    if let Some(run) = self.runs.get(&number) {
                        run.do_send(input);
                    }
                }
                Action::SendToSelf(own) => self.send_to_self(shared, own),
                Action::After(wait, own) => drop(self.send_to_self_after(wait, own)),
                Action::WakeAfter(wait) => {
                    let timer =
                        wait.and_then(|wait| self.send_to_self_after(wait, SelfMessage::Wake));
                    if let Some(old) = std::mem::replace(&mut self.timer, timer) {
                        old.abort();
                    }
                }
                Action::Leads(outcome) => {
                    if let Some(notify) = self.on_leading.take() {
                        notify(outcome);
                    }
                }
                Action::Fail(reason) => panic!("{reason}"),
                Action::End => self.is_over = true,
            }
        }
    }

    fn id(&self) -> ShardId {
        self.replica.shard.id
    }

    fn send_to_self(&self, shared: &Shared, own: SelfMessage<Caller>) {
        if own.continues_read() {
            schedule_scan(shared, own.read_namespace(), Input::FromSelf(own));
        } else if let Some(addr) = &self.own {
            addr.do_send(Input::FromSelf(own));
        }
    }

    fn send_to_self_after(
        &self,
        wait: Duration,
        own: SelfMessage<Caller>,
    ) -> Option<JoinHandle<()>> {
        let addr = self.own.clone()?;
        Some(actix::spawn(async move {
            tokio::time::sleep(wait).await;
            addr.do_send(Input::FromSelf(own));
        }))
    }
}
