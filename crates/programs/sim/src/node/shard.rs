//! A shard's replica on a simulated node: the server's own [`Replica`], on virtual time. The node's
//! mailboxes do here what the actors do in the server.

use std::{cell::RefCell, collections::BTreeMap, time::Duration};

use everspan_memory::{Fill, Pool};
use everspan_replication::{LogAction, LogEvent};
use everspan_shard::{
    Execution, Replica, ReplicaOptions, Shard, ShardMessage,
    call::Call,
    message::{
        Action, Driver, FromResponse, Input, ReplicaBug, ReplicaContext, RunInput, RunTimer,
        SelfMessage, ShardRequest, ShardResponse,
    },
};
use everspan_storage::Batch;
use everspan_types::{Error, NamespaceId, Offer, Poller, Result, SlotMove, Time, Usage};
use uuid::{Builder, Uuid};

use super::{
    LogMessage, MailboxMessage, Mailboxes, NodeContext, api_bugs,
    lost_offers::lost_offer,
    requests::{Purpose, reservations::PollReservations},
};
use crate::{
    message::{NodeReply, PeerMessage, ShardCaller},
    record::WaitingCalls,
    rng::Rng,
    sched::{Addr, BackupEvent, NodeEvent, SimEvent},
    setup::Mutation,
    violation::Check,
};

/// Page size for rows in bytes, small so that copies take many pages.
const PAGE_BYTES: usize = 2 << 10;
/// Number of messages in the log's mailbox at which a shard refuses calls.
const CONGESTED: usize = 200;

/// Gives the replica new IDs and the planted bugs, and collects internal errors that it reports.
#[derive(Debug)]
pub(crate) struct SimReplicaDriver {
    mutation: Option<Mutation>,
    waiting: WaitingCalls,
    now: Time,
    /// The number of the next proposal, if the seed records proposals.
    proposal: Option<u64>,
    reservations: Option<PollReservations>,
    dice: RefCell<Rng>,
    suspicions: RefCell<Vec<String>>,
}

impl Driver for SimReplicaDriver {
    type Caller = ShardCaller;

    fn is_gone(&self, caller: &ShardCaller) -> bool {
        let attempt = caller.peer_request_id.and_then(|peer_request_id| peer_request_id.attempt);
        attempt.is_some_and(|attempt| !self.waiting.has(attempt))
    }

    fn fresh_id(&self) -> Uuid {
        let mut random = [0; 10];
        random[..8].copy_from_slice(&self.dice.borrow_mut().next().to_be_bytes());
        Builder::from_unix_timestamp_millis(self.now.as_nanos() / 1_000_000, &random).into_uuid()
    }

    /// Memory is short in one of four seconds. Runs then leave it at any moment.
    fn fill(&self, pool: Pool) -> Fill {
        let is_short = pool == Pool::Runs && self.now.since(Time::ZERO).as_secs().is_multiple_of(4);
        if is_short { Fill::Full } else { Fill::Low }
    }

    fn reserve_poll(&self, offer: &Offer) -> Option<(Poller, ShardCaller)> {
        self.reservations.as_ref()?.reserve(offer)
    }

    fn traces(&self) -> bool {
        self.proposal.is_some()
    }

    fn on_submitted(&self, caller: &mut ShardCaller) {
        caller.proposal = self.proposal;
    }

    fn suspect(&self, error: &Error) {
        // Disk errors and damaged rows are no bugs of the server.
        if let Error::Internal(reason) = error {
            self.suspicions.borrow_mut().push(reason.clone());
        }
    }

    fn has(&self, bug: ReplicaBug) -> bool {
        let mutation = match bug {
            ReplicaBug::EffectsBeforeCommit => Mutation::EffectsBeforeCommit,
            ReplicaBug::CheckpointBeforeSync => Mutation::CheckpointBeforeSync,
            ReplicaBug::ReadsOvertakeOwnRun => Mutation::ReadsOvertakeOwnRun,
            ReplicaBug::ReadsBeforeCommit => Mutation::ReadsBeforeCommit,
            ReplicaBug::KeepStaged => Mutation::KeepStaged,
            ReplicaBug::KeepWakes => Mutation::KeepWakes,
            ReplicaBug::KeepRuns => Mutation::KeepRuns,
            ReplicaBug::MiscountBuffer => Mutation::MiscountBuffer,
            ReplicaBug::ForgetStart => Mutation::ForgetStarts,
            ReplicaBug::TrustOfferedStamps => Mutation::TrustOfferedStamps,
            ReplicaBug::TrustOfferedQueues => Mutation::TrustOfferedQueues,
            ReplicaBug::ForgetMessages => Mutation::ForgetMessages,
            ReplicaBug::ForgetReceipts => Mutation::ForgetReceipts,
            ReplicaBug::StaleReads => Mutation::StaleReads,
            ReplicaBug::ForgetTimers => Mutation::ForgetTimers,
            ReplicaBug::KeepUsage => Mutation::KeepUsage,
            ReplicaBug::ForgetWorkflowIds => Mutation::ForgetWorkflowIds,
            ReplicaBug::FindByRunId => Mutation::FindByRunId,
            ReplicaBug::RepeatOnLatestRun => Mutation::RepeatOnLatestRun,
            ReplicaBug::AnyTermination => Mutation::AnyTermination,
            ReplicaBug::TrustCaches => Mutation::TrustCaches,
            ReplicaBug::ReplyWhileHeld => Mutation::ReplyWhileHeld,
            ReplicaBug::ReleaseWithoutLease => Mutation::ReleaseWithoutLease,
            ReplicaBug::TrustBrokenHolds => Mutation::TrustBrokenHolds,
            ReplicaBug::IgnoreChangedLimits => Mutation::IgnoreChangedLimits,
            ReplicaBug::ForgetGates => Mutation::ForgetGates,
            ReplicaBug::IgnoreClaims => Mutation::IgnoreClaims,
            ReplicaBug::IgnoreReleases => Mutation::IgnoreReleases,
            ReplicaBug::LendToAll => Mutation::LendToAll,
            ReplicaBug::LendToNone => Mutation::LendToNone,
            ReplicaBug::ReleaseAtClose => Mutation::ReleaseAtClose,
        };
        // One case in five is enough for the checker to notice.
        let is_rare = matches!(
            bug,
            ReplicaBug::MiscountBuffer | ReplicaBug::ForgetStart | ReplicaBug::IgnoreReleases
        );
        let is_now = !is_rare || self.dice.borrow_mut().chance(20);
        self.mutation == Some(mutation) && is_now
    }
}

/// A loaded run, and the number of its latest timer.
#[derive(Debug)]
struct LoadedRun {
    execution: Execution,
    timer: u64,
}

/// A replica and the mailboxes of its runs.
#[derive(Debug)]
pub(crate) struct ShardShell {
    pub(crate) id: u32,
    pub(crate) replica: Replica<SimReplicaDriver>,
    runs: BTreeMap<u64, LoadedRun>,
    timers: u64,
    /// Number of the latest wake-up timer; earlier ones are ignored.
    wake: u64,
    last_now: Time,
    /// Usage of each namespace, as the replica reported it.
    pub(crate) reported: BTreeMap<NamespaceId, Usage>,
}

impl ShardShell {
    pub(crate) fn new(id: u32, shard: Shard, cx: &NodeContext<'_>, is_alone: bool) -> Self {
        let options = ReplicaOptions {
            me: cx.at.node,
            is_alone,
            checkpoint_every: cx.setup.checkpoint_every,
            checkpoint_bytes: cx.setup.checkpoint_bytes,
            table_bytes_max: cx.setup.table_bytes_max,
            idle_ticks: cx.setup.idle_ticks,
            page_bytes: PAGE_BYTES,
            records_at_once: cx.setup.records_at_once,
            rows_at_once: cx.setup.records_at_once,
        };
        Self {
            id,
            replica: Replica::new(shard, options, cx.sched.monotonic_time()),
            runs: BTreeMap::new(),
            timers: 0,
            wake: 0,
            last_now: Time::ZERO,
            reported: BTreeMap::new(),
        }
    }

    /// The driver for the next input. If `is_early` and the bug is planted, its clock is ahead.
    fn player(
        &mut self,
        post: &Mailboxes,
        cx: &mut NodeContext<'_>,
        is_early: bool,
    ) -> SimReplicaDriver {
        // Wall time, but never backwards.
        self.last_now = self.last_now.max(cx.now());
        let is_ahead = is_early && cx.has_mutation(Mutation::EarlyTimers);
        SimReplicaDriver {
            mutation: cx.setup.mutation,
            waiting: cx.record.waiting.clone(),
            now: self.last_now + if is_ahead { EARLY_WAKE_OFFSET } else { Duration::ZERO },
            proposal: cx.setup.has_backup().then(|| cx.record.ledger.next_proposal()),
            reservations: PollReservations::begin(post, cx),
            dice: RefCell::new(Rng::new(cx.sched.rng.next())),
            suspicions: RefCell::default(),
        }
    }

    fn replica_context<'a>(
        &self,
        post: &Mailboxes,
        cx: &NodeContext<'_>,
        driver: &'a SimReplicaDriver,
    ) -> ReplicaContext<'a, SimReplicaDriver> {
        ReplicaContext {
            now: driver.now,
            counted: cx.sched.monotonic_time(),
            stalled: post.stalled.clone(),
            is_congested: post.pending_count(Addr::Log) >= CONGESTED,
            leader: post.routes.leader(self.replica.shard.id),
            driver,
        }
    }

    /// Gives the replica an input, and carries out its actions.
    pub(crate) fn handle(
        &mut self,
        post: &mut Mailboxes,
        cx: &mut NodeContext<'_>,
        input: Input<ShardCaller>,
    ) {
        if matches!(input, Input::Fetched { page: Ok(_), .. }) && self.replica.is_copying() {
            let latest = cx.record.mirrors.applied(self.id);
            cx.record.copied.insert((cx.at.node, self.id), latest);
            cx.record.copied_up_to.insert((cx.at.node, self.id), latest);
        }
        if let Input::LogEvents(events) = &input {
            for event in events {
                if let LogEvent::Committed { index, .. } = event
                    && *index > cx.record.mirrors.applied(self.id)
                    && let Some(batch) = change_of(event)
                {
                    cx.record.mirror(cx.setup, cx.sched.now, (self.id, *index), batch);
                }
            }
            for event in events.iter().filter(|_| cx.setup.has_concurrency_limits) {
                if let (LogEvent::Committed { index, .. }, Some(batch)) = (event, change_of(event))
                {
                    let faults =
                        cx.record.permits.record_commit(cx.sched.now, self.id, *index, &batch);
                    faults.into_iter().for_each(|fault| cx.record.fail(Check::Concurrency, fault));
                    for fault in cx.record.permits.rates.check(cx.setup.skew) {
                        cx.record.fail(Check::Rates, fault);
                    }
                }
            }
            for event in events.iter().filter(|_| cx.setup.has_backup()) {
                if let LogEvent::Committed { index, term, data, .. } = event {
                    cx.record.ledger.record_commit(self.id, *index, *term, data);
                }
            }
        }
        if let Input::Request(ShardRequest::Call(request), _) = &input {
            cx.record.permits.attempts.record_call(cx.sched.now, request);
        }
        let player = self.player(post, cx, false);
        cx.record.permits.attempts.record_clock(player.now);
        let at = self.replica_context(post, cx, &player);
        let actions = self.replica.handle(&at, input);
        self.act(post, cx, &player, actions);
        if cx.setup.has_backup() && self.replica.term().is_some() {
            cx.record.ledger.record_visible(self.id, self.replica.shard.store.table.applied());
        }
    }

    /// Gives a loaded run an input, and carries out the actions.
    pub(crate) fn handle_run(
        &mut self,
        post: &mut Mailboxes,
        cx: &mut NodeContext<'_>,
        number: u64,
        mut input: RunInput,
    ) {
        let Some(mut loaded) = self.runs.remove(&number) else { return };
        if let (Some(bug), RunInput::Receive { message, .. }) = (cx.setup.mutation, &mut input) {
            api_bugs::on_message(bug, &self.replica.shard, message);
        }
        if let RunInput::Call(_, request) = &mut input {
            match &mut request.call {
                Call::SignalWorkflowExecution(r) if cx.has_mutation(Mutation::ForgetDedupe) => {
                    r.request_id.clear();
                }
                Call::PatchSchedule(r) if cx.has_mutation(Mutation::RepeatPatches) => {
                    r.request_id.clear();
                }
                _ => {}
            }
        }
        let player = self.player(post, cx, matches!(input, RunInput::Wake | RunInput::Timer));
        cx.record.permits.attempts.record_clock(player.now);
        let at = self.replica_context(post, cx, &player);
        let output = self.replica.handle_run(&at, &mut loaded.execution, input);
        if !output.is_over {
            self.arm(cx, &mut loaded, output.timer);
            self.runs.insert(number, loaded);
        }
        self.act(post, cx, &player, output.actions);
    }

    fn arm(&mut self, cx: &mut NodeContext<'_>, loaded: &mut LoadedRun, timer: RunTimer) {
        if timer == RunTimer::Keep {
            return;
        }
        self.timers += 1;
        loaded.timer = self.timers;
        if let RunTimer::Set(wait) = timer {
            let over = NodeEvent::RunTimer(self.id, loaded.execution.number(), loaded.timer);
            cx.after(wait.max(Duration::from_micros(1)), over);
        }
    }

    /// Handles the timer of a loaded run, if it is the run's latest one.
    pub(crate) fn run_timer(
        &mut self,
        post: &mut Mailboxes,
        cx: &mut NodeContext<'_>,
        number: u64,
        timer: u64,
    ) {
        if self.runs.get(&number).is_some_and(|loaded| loaded.timer == timer) {
            self.handle_run(post, cx, number, RunInput::Timer);
        }
    }

    /// Handles the wake-up timer, if it is the latest one.
    pub(crate) fn wake(&mut self, post: &mut Mailboxes, cx: &mut NodeContext<'_>, timer: u64) {
        if timer == self.wake {
            self.handle(post, cx, Input::FromSelf(SelfMessage::Wake));
        }
    }

    fn act(
        &mut self,
        post: &mut Mailboxes,
        cx: &mut NodeContext<'_>,
        player: &SimReplicaDriver,
        actions: Vec<Action<ShardCaller>>,
    ) {
        if let Some(reservations) = &player.reservations {
            reservations.open(post, cx);
        }
        if let Some(broken) = self.replica.shard.alarm.take() {
            cx.record.fail(Check::ChangeInvariants, broken);
        }
        for reason in player.suspicions.take() {
            // A deposed leader that does not know it yet may miss slots that have moved since.
            let committed =
                cx.record.mirrors.shard(self.id).map(|shard| shard.store.slot_record().slots);
            let is_outdated = cx.record.terms.get(&self.id) != self.replica.term().as_ref()
                && committed != Some(self.replica.shard.store.slot_record().slots);
            if !(is_outdated && reason.contains(" has slots ")) {
                cx.record.fail(Check::NodeFailures, format!("shard {}: {reason}", self.id));
            }
        }
        let (id, shard, me) = (self.id, self.replica.shard.id, cx.at.node);
        for action in actions {
            match action {
                Action::Answer(waiter, answer) => self.answer(post, cx, waiter, answer),
                Action::Log(action) => self.send_to_log(post, cx, action),
                // Simulated workers have no control queues.
                Action::CancelAttempt(_) => {}
                Action::Offer(offers) => {
                    for offer in offers {
                        let lost = lost_offer(cx, &offer);
                        for offer in std::iter::once(offer).chain(lost) {
                            post.send_to_broker(cx, post.owners.offer(offer));
                        }
                    }
                }
                Action::Refresh { is_adopted } => {
                    let bug =
                        if is_adopted { Mutation::ForgetAdopted } else { Mutation::ForgetOffers };
                    if !cx.has_mutation(bug) {
                        post.send_each(cx, post.owners.refresh(shard));
                    }
                }
                Action::Deliver { to, mut delivery, term } => {
                    cx.tamper_with_requests(&mut delivery);
                    cx.sched.log(|| {
                        let name =
                            |(n, message): &(u64, ShardMessage)| format!(" {n}:{}", message.name());
                        let all: String = delivery.messages.iter().map(name).collect();
                        format!("shard {shard} to shard {to}:{all}")
                    });
                    post.request_shard(
                        cx,
                        to,
                        ShardRequest::Deliver(delivery),
                        Purpose::Delivery(shard, term),
                    );
                }
                Action::AskResponses { node, numbers, term } => {
                    post.ask_responses(cx, (shard, term), node, numbers);
                }
                Action::Fetch(fetch) => post.request_rows(cx, shard, fetch),
                // The simulation does it: see `Simulation::lead_elsewhere`.
                Action::LeadElsewhere => {}
                Action::Checkpoint(checkpoint) => {
                    post.send(cx, Addr::Checkpoint, MailboxMessage::Checkpoint(id, checkpoint));
                }
                Action::SetLeader(leader) => {
                    if leader == 0 {
                        cx.sched
                            .log(|| format!("shard {id} is led by nobody that node {me} knows"));
                    }
                    if let Some(term) = self.replica.term().filter(|_| leader == me) {
                        let latest = cx.record.terms.entry(id).or_default();
                        *latest = term.max(*latest);
                        cx.sched.log(|| format!("shard {id} leads in term {term} on node {me}"));
                    }
                    post.routes.learn(shard, leader);
                }
                Action::Usage(namespace, change) => {
                    *self.reported.entry(namespace).or_default() += change;
                }
                Action::Load(execution) => {
                    let mut loaded = LoadedRun { execution: *execution, timer: 0 };
                    let timer = loaded.execution.arm(player.now);
                    self.arm(cx, &mut loaded, timer);
                    self.runs.insert(loaded.execution.number(), loaded);
                }
                Action::SendToRun { number, input, .. } => {
                    let is_forgotten = matches!(input, RunInput::Wake)
                        && cx.has_mutation(Mutation::ForgetWakes)
                        && cx.sched.rng.chance(10);
                    let input = if is_forgotten { RunInput::Refresh } else { input };
                    post.send(cx, Addr::Run(id, number), MailboxMessage::Run(input));
                }
                Action::SendToSelf(own) => {
                    post.send(cx, Addr::Shard(id), MailboxMessage::Shard(Input::FromSelf(own)));
                }
                Action::After(wait, own) => {
                    let wait = wait.max(Duration::from_micros(1));
                    cx.after(wait, NodeEvent::FromSelf(id, Box::new(own)));
                }
                Action::WakeAfter(wait) => {
                    self.wake += 1;
                    if let Some(wait) = wait {
                        let wait = wait.max(Duration::from_micros(1));
                        cx.after(wait, NodeEvent::Wake(id, self.wake));
                    }
                }
                Action::Leads(Ok(())) | Action::End => {}
                Action::Leads(Err(error)) => {
                    // The server would not start, so an operator restarts it.
                    cx.sched.log(|| format!("shard {id} cannot lead on node {me}: {error}"));
                    let (at, wait) = (cx.at, cx.sched.rng.millis(100, 5_000));
                    cx.sched.after(wait, SimEvent::PowerOff(at));
                }
                // The server would panic here.
                Action::Fail(reason) => {
                    cx.record.fail(Check::NodeFailures, format!("node {me} panics: {reason}"))
                }
            }
        }
    }

    fn answer(
        &self,
        post: &mut Mailboxes,
        cx: &mut NodeContext<'_>,
        waiter: ShardCaller,
        answer: Result<ShardResponse>,
    ) {
        if let Some(proposal) = waiter.proposal.filter(|_| answer.is_ok()) {
            cx.record.ledger.record_reply(self.id, proposal);
        }
        if let Some(step) = waiter.hold_step {
            let (shard, held) = (self.id, answer.and_then(FromResponse::from_response));
            let wait = cx.sched.rng.micros(50, 2_000);
            let event = BackupEvent::ShardResponse { step, shard, held };
            return cx.sched.after(wait, SimEvent::Backup(event));
        }
        let Some(peer_request_id) = waiter.peer_request_id else { return };
        let answer = if waiter.is_start {
            let started = answer.and_then(FromResponse::from_response);
            post.routes.start_response(self.replica.shard.id, started).map(ShardResponse::Started)
        } else {
            answer
        };
        post.answer(cx, peer_request_id, answer.map(|answer| NodeReply::Shard(Box::new(answer))));
    }

    fn send_to_log(&self, post: &mut Mailboxes, cx: &mut NodeContext<'_>, mut action: LogAction) {
        if let LogAction::Propose { data, .. } = &mut action {
            cx.tamper(self.id, data);
        }
        if let LogAction::Propose { term, data, .. } = &action
            && cx.setup.has_backup()
        {
            cx.record.ledger.record_proposal(self.id, *term, data);
        }
        if let LogAction::Fetching(from) = action {
            let leader = post.routes.leader(self.replica.shard.id);
            let to = if [0, cx.at.node].contains(&leader) { from } else { leader };
            return cx.send(to, PeerMessage::Fetching(u64::from(self.id)));
        }
        if !matches!(
            action,
            LogAction::Propose { .. }
                | LogAction::Annotate { .. }
                | LogAction::Confirm { .. }
                | LogAction::Compact(_)
        ) {
            let (id, node) = (self.id, cx.at.node);
            cx.sched.log(|| format!("shard {id} on node {node}: {action:?}"));
        }
        post.send(cx, Addr::Log, MailboxMessage::Log(LogMessage::Of(self.id, action)));
    }

    /// Asks the replica to hand its leadership to another node.
    pub(crate) fn hand_over(&mut self, post: &mut Mailboxes, cx: &mut NodeContext<'_>, to: u64) {
        self.handle(post, cx, Input::Request(ShardRequest::HandOver { to }, ShardCaller::NOBODY));
    }

    /// Asks the replica to give slots to another shard.
    pub(crate) fn give(&mut self, post: &mut Mailboxes, cx: &mut NodeContext<'_>, order: SlotMove) {
        self.handle(post, cx, Input::Give { slots: order.slots, to: order.to });
    }
}

/// The changes in a committed log entry.
fn change_of(event: &LogEvent) -> Option<Batch> {
    match event {
        LogEvent::Committed { data, .. } if !data.is_empty() => Batch::decode(data).ok(),
        _ => None,
    }
}

/// How much too early runs wake up if that bug is planted.
const EARLY_WAKE_OFFSET: Duration = Duration::from_secs(5);
