//! Requests that nodes send each other about shards. Each reply is a `Result`; its value is named
//! at the request.

use std::sync::Arc;

use bytes::Bytes;
use everspan_broker::BacklogRequest;
use everspan_execution::import::ImportedRun;
use everspan_types::{
    ControlledPoller, Error, NamespaceId, Offer, Poller, Principal, QueueKey, Result, Sdk, ShardId,
    Time, filter::ListOrder, notification::NotificationCall, wire,
};
use everspan_visibility as visibility;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    call::{
        Call, Request,
        attempt::CallAttempt,
        import::{ImportCall, ScheduleImportCall},
    },
    cluster_view::FreezeOrder,
    gates::{
        rates::RateQuery,
        reports::{BusiestQuery, GateQuery},
    },
    mail::outbox::Delivery,
    replica::{
        message::{Answer, ShardRequest},
        request_types::{CountCall, HoldStep, ListCall},
    },
    rows::letter::Letter,
    shard::{follow::FollowStep, restore::Fill},
    store::{archive::calls::ArchiveCall, obstacles::ObstaclesCall, requests::RequestQuery},
    usage::sums::SumsPosition,
};

/// A request to another node.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ShardQuestion {
    /// The bytes of a `Reply`.
    Call(SentCall),
    /// A `StartedTask`, or a `StartError` as the value.
    Start {
        offer: Offer,
        poller: Poller,
    },
    /// The task that a poll took through another node's broker: an `Option<Offer>`.
    Taken {
        poll: String,
    },
    StickyUnavailable {
        offer: Offer,
    },
    /// A `BacklogPage`.
    Backlog {
        shard: ShardId,
        ask: BacklogRequest,
    },
    /// `BacklogCounts`.
    CountBacklog {
        shard: ShardId,
        queue: QueueKey,
    },
    /// A `Receipt`.
    Deliver {
        shard: ShardId,
        delivery: SentDelivery,
    },
    /// A page of the replica's rows, as of log index `index` or later.
    Rows {
        shard: ShardId,
        index: u64,
        from: Bytes,
    },
    /// A `ListPage`.
    List {
        shard: ShardId,
        namespace: NamespaceId,
        query: visibility::Query,
        after: Option<visibility::Cursor>,
        limit: u64,
    },
    /// The state of the node's replicas: `ReplicaStatus`s.
    Standings,
    /// Writes a mark into the log and checksums rows from `from` on: a `RowSum`.
    Mark {
        shard: ShardId,
        from: Bytes,
    },
    /// This replica's checksum at a mark: a `RowSum`.
    Sum {
        shard: ShardId,
        index: u64,
    },
    /// The shard's slots.
    Slots {
        shard: ShardId,
    },
    /// Hands the leadership of a shard to another node. No value.
    HandOver {
        shard: ShardId,
        to: u64,
    },
    /// Entries committed since an index, for a copy of the rows: `Changes`.
    Changes {
        shard: ShardId,
        copy: Uuid,
        after: Option<u64>,
    },
    /// Cuts the shard. No value.
    Cut {
        shard: ShardId,
        number: u64,
    },
    /// Does a step of filling the shard with a backup. No value.
    Fill {
        shard: ShardId,
        step: Fill,
    },
    /// `Counts`.
    Count {
        shard: ShardId,
        namespace: NamespaceId,
        query: visibility::Query,
    },
    /// Usage of namespaces on the shards that the node leads, as changed since a position: a
    /// `SumsPage`. Since protocol 7: see [`wire::NAMESPACE_LIMITS`].
    Usage {
        place: SumsPosition,
    },
    /// Like `Start`, with the worker's SDK. Since [`wire::WORKER_SDKS`].
    StartBy {
        offer: Offer,
        poller: Poller,
        sdk: Sdk,
    },
    /// Does a step of taking a run over from another server: an `ImportProgress`. Since
    /// [`wire::IMPORTS`].
    Import {
        shard: ShardId,
        call: ImportCall,
    },
    /// The stuck runs of a namespace, or of all: a `StuckReport`. Since [`wire::STUCK_REPORTS`].
    Stuck {
        shard: ShardId,
        namespace: Option<NamespaceId>,
    },
    /// How much the shards that the node leads have to do: `ShardLoad`s. Since [`wire::SHARD_LOADS`].
    Loads,
    /// The queues of a namespace in which tasks wait: a list of `QueueBacklog`. Since [`wire::QUEUE_LISTS`].
    Backlogs {
        shard: ShardId,
        namespace: NamespaceId,
    },
    /// Whether another run has this run's ID: a `bool` with the shard's slots. Since [`wire::UNIQUE_RUN_IDS`].
    IsRunIdTaken {
        shard: ShardId,
        run: ImportedRun,
    },
    /// Like `Call`, for a call that the node repeats if the answer is lost. Since [`wire::ATTEMPTS`].
    Attempt(SentCall, CallAttempt),
    /// Like `Stuck`, with what bounds cut off: a `StuckSurvey`. Since [`wire::SURVEYS`].
    SurveyStuck {
        shard: ShardId,
        namespace: Option<NamespaceId>,
    },
    /// The waiting tasks of a namespace, or of all: a `BacklogSurvey`. Since [`wire::SURVEYS`].
    SurveyBacklogs {
        shard: ShardId,
        namespace: Option<NamespaceId>,
    },
    /// Does a step of taking a schedule over from another server: its `ScheduleSnapshot`, if any. Since
    /// [`wire::SCHEDULE_IMPORTS`].
    ImportSchedule {
        shard: ShardId,
        call: ScheduleImportCall,
    },
    /// Like `SurveyStuck`, with long attempts and schedules: `StuckFacts`. Since [`wire::VERDICTS`].
    StuckFacts {
        shard: ShardId,
        namespace: Option<NamespaceId>,
    },
    /// What holds up one run: an `Option<RunObstacles>`. Since [`wire::VERDICTS`].
    Obstacles {
        shard: ShardId,
        call: ObstaclesCall,
    },
    /// The node's cores, and the sizes of the shards that it leads: `NodeSizes`. Since [`wire::SHARD_SIZES`].
    Sizes,
    /// Like `StuckFacts`, with their overlaps: a `(StuckFacts, Option<RunOverlaps>)`. Since [`wire::STUCK_OVERLAPS`].
    StuckOverlaps {
        shard: ShardId,
        namespace: Option<NamespaceId>,
    },
    /// The usage on this node has changed since it last replied that nothing had. No value. Since
    /// [`wire::RESTING_PEERS`].
    UsageChanged {
        node: u64,
    },
    /// One page of several shards that the node leads: the `Slots` of each, and a `ListPage`. Since
    /// [`wire::MERGED_LISTS`].
    MergedList {
        shards: Vec<ShardId>,
        namespace: NamespaceId,
        query: visibility::Query,
        after: Option<visibility::Cursor>,
        limit: u64,
    },
    /// Frees the entries before these indices, and reports the node's logs: `NodeLogs`. Since
    /// [`wire::CONTINUOUS_BACKUPS`].
    SurveyLogs {
        kept: Vec<(ShardId, u64)>,
    },
    /// Does a step of a cut in shards that the node leads: a `HoldAnswer` for each. Since
    /// [`wire::CONTINUOUS_BACKUPS`].
    Hold {
        steps: Vec<(ShardId, HoldStep)>,
    },
    /// The first entries of `after + 1..=last`: `MergedRows`, or a `RangeError` as the value. Since
    /// [`wire::CONTINUOUS_BACKUPS`].
    LogRows {
        shard: ShardId,
        after: u64,
        last: u64,
    },
    /// Freezes or thaws the shard. No value. Since [`wire::CLUSTER_ROLES`].
    Freeze {
        shard: ShardId,
        order: FreezeOrder,
    },
    /// Does a step of following another cluster: a `ShardProgress`. Since [`wire::CLUSTER_ROLES`].
    Follow {
        shard: ShardId,
        follower: u64,
        step: FollowStep,
    },
    /// An `ArchiveAnswer`. Since [`wire::ARCHIVES`].
    Archive {
        shard: ShardId,
        call: ArchiveCall,
    },
    /// An `Option<GateReport>`. Since [`wire::CONCURRENCY_LIMITS`], like the next two.
    Gate {
        shard: ShardId,
        query: GateQuery,
    },
    /// `BusiestGates`, with the shard's slots.
    BusiestGates {
        shard: ShardId,
        query: BusiestQuery,
    },
    /// The number of the last limit for which the shard has counted its runs, with its slots.
    CountedLimits {
        shard: ShardId,
        namespace: NamespaceId,
    },
    /// Like `Call` or `Attempt`, with the authenticated caller. Since [`wire::PRINCIPALS`].
    CallAs(SentCall, Option<CallAttempt>, Principal),
    /// Like `StartBy`, with the authenticated worker. Since [`wire::PRINCIPALS`].
    StartAs {
        offer: Offer,
        poller: Poller,
        sdk: Sdk,
        principal: Box<Principal>,
    },
    /// Like `StartAs`, for a worker that takes commands. Since [`wire::WORKER_COMMANDS`].
    StartControlled {
        offer: Offer,
        poller: Box<ControlledPoller>,
    },
    /// What one workflow waits for: an `Option<RunDependency>`. Since [`wire::PROVISIONAL_PERMITS`].
    Dependency {
        shard: ShardId,
        call: ObstaclesCall,
    },
    /// Like `StuckOverlaps`, with the errors: `SentFacts`. Since [`wire::FAILURE_RECORDS`].
    StuckErrors {
        shard: ShardId,
        namespace: Option<NamespaceId>,
    },
    /// A `NotificationAnswer`. Since [`wire::NOTIFICATIONS`].
    Notifications {
        shard: ShardId,
        call: NotificationCall,
    },
    /// The run that took a request: an `Option<RunId>`. Since [`wire::REQUEST_INDEX`].
    FindRequest {
        shard: ShardId,
        query: RequestQuery,
    },
    /// Like `List`, with `ORDER BY`. Since [`wire::SORTED_LISTS`], like the next one.
    SortedList {
        shard: ShardId,
        list: SentSortedList,
    },
    /// Like `MergedList`, with `ORDER BY`.
    SortedMergedList {
        shards: Vec<ShardId>,
        list: SentSortedList,
    },
    /// An `Option<RateReport>`. Since [`wire::RATE_LIMITS`].
    GateRate {
        shard: ShardId,
        query: RateQuery,
    },
}

/// A [`ListCall`] with `ORDER BY` in its wire format. The encoding of a query has no order.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SentSortedList {
    namespace: NamespaceId,
    order: ListOrder,
    query: visibility::Query,
    after: Option<visibility::Cursor>,
    limit: u64,
}

impl SentSortedList {
    pub(crate) fn call(self) -> ListCall {
        let Self { namespace, order, query, after, limit } = self;
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        ListCall { namespace, query: Arc::new(query.with_order(order)), after, limit, part: None }
    }
}

impl ShardQuestion {
    /// Converts a `List` or `MergedList` to its sorted form if its query has `ORDER BY`.
    pub(crate) fn with_list_order(self) -> Self {
        let is_sorted = |query: &visibility::Query| query.order() != ListOrder::Default;
        match self {
            Self::List { shard, namespace, query, after, limit } if is_sorted(&query) => {
                let list = SentSortedList { namespace, order: query.order(), query, after, limit };
                Self::SortedList { shard, list }
            }
            Self::MergedList { shards, namespace, query, after, limit } if is_sorted(&query) => {
                let list = SentSortedList { namespace, order: query.order(), query, after, limit };
                Self::SortedMergedList { shards, list }
            }
            other => other,
        }
    }

    /// Sends one attempt of a call.
    pub(crate) fn call(
        shard: ShardId,
        request: &Request,
        attempt: Option<CallAttempt>,
        now: Time,
    ) -> Self {
        let call = SentCall::new(shard, request, now);
        match (request.principal.as_deref(), attempt) {
            (Some(principal), _) => Self::CallAs(call, attempt, principal.clone()),
            (None, Some(attempt)) => Self::Attempt(call, attempt),
            (None, None) => Self::Call(call),
        }
    }

    /// Starts a task for a poll.
    pub(crate) fn start(offer: Offer, poller: Poller) -> Self {
        if !poller.control_queue.is_empty() {
            return Self::StartControlled { offer, poller: Box::new(poller.into()) };
        }
        let sdk = poller.sdk.clone();
        if let Some(principal) = poller.principal.as_deref().cloned().map(Box::new) {
            return Self::StartAs { offer, poller, sdk, principal };
        }
        if sdk == Sdk::default() {
            return Self::Start { offer, poller };
        }
        Self::StartBy { offer, poller, sdk }
    }

    /// Converts the question to a shard's request.
    ///
    /// # Errors
    /// If the bytes are invalid, or the request is not for a single shard.
    pub(crate) fn into_request(self, now: Time) -> Result<(ShardId, ShardRequest)> {
        Ok(match self {
            ShardQuestion::Call(sent) => (sent.shard, ShardRequest::Call(sent.request(now)?)),
            ShardQuestion::Attempt(sent, attempt) => (
                sent.shard,
                ShardRequest::Call(Request { attempt: Some(attempt), ..sent.request(now)? }),
            ),
            ShardQuestion::CallAs(sent, attempt, principal) => {
                let (shard, principal) = (sent.shard, Some(Arc::new(principal)));
                (shard, ShardRequest::Call(Request { attempt, principal, ..sent.request(now)? }))
            }
            ShardQuestion::StartAs { offer, poller, sdk, principal } => {
                let poller = Poller { sdk, principal: Some(principal.into()), ..poller };
                (offer.shard, ShardRequest::Start { offer, poller })
            }
            ShardQuestion::StartControlled { offer, poller } => {
                (offer.shard, ShardRequest::Start { offer, poller: (*poller).into() })
            }
            ShardQuestion::Start { offer, poller } => {
                (offer.shard, ShardRequest::Start { offer, poller })
            }
            ShardQuestion::StartBy { offer, poller, sdk } => {
                (offer.shard, ShardRequest::Start { offer, poller: Poller { sdk, ..poller } })
            }
            ShardQuestion::StickyUnavailable { offer } => {
                (offer.shard, ShardRequest::StickyUnavailable(offer))
            }
            ShardQuestion::Backlog { shard, ask } => (shard, ShardRequest::Backlog(ask)),
            ShardQuestion::CountBacklog { shard, queue } => {
                (shard, ShardRequest::CountBacklog(queue))
            }
            ShardQuestion::Deliver { shard, delivery } => {
                (shard, ShardRequest::Deliver(delivery.delivery()?))
            }
            ShardQuestion::Rows { shard, index, from } => {
                (shard, ShardRequest::Rows { index, from })
            }
            ShardQuestion::List { shard, namespace, query, after, limit } => {
                let limit = usize::try_from(limit).unwrap_or(usize::MAX);
                let query = Arc::new(query);
                (shard, ShardRequest::List(ListCall { namespace, query, after, limit, part: None }))
            }
            ShardQuestion::SortedList { shard, list } => (shard, ShardRequest::List(list.call())),
            ShardQuestion::Count { shard, namespace, query } => {
                let query = Arc::new(query);
                (shard, ShardRequest::Count(CountCall { namespace, query, part: None }))
            }
            ShardQuestion::Stuck { shard, namespace }
            | ShardQuestion::SurveyStuck { shard, namespace }
            | ShardQuestion::StuckErrors { shard, namespace }
            | ShardQuestion::StuckOverlaps { shard, namespace }
            | ShardQuestion::StuckFacts { shard, namespace } => {
                (shard, ShardRequest::Stuck(namespace))
            }
            ShardQuestion::Notifications { shard, call } => {
                (shard, ShardRequest::Notifications(call))
            }
            ShardQuestion::Archive { shard, call } => (shard, ShardRequest::Archive(call)),
            ShardQuestion::FindRequest { shard, query } => {
                (shard, ShardRequest::FindRequest(query))
            }
            ShardQuestion::Dependency { shard, call } => (shard, ShardRequest::Dependency(call)),
            ShardQuestion::Obstacles { shard, call } => (shard, ShardRequest::Obstacles(call)),
            ShardQuestion::Backlogs { shard, namespace } => {
                (shard, ShardRequest::Backlogs(Some(namespace)))
            }
            ShardQuestion::SurveyBacklogs { shard, namespace } => {
                (shard, ShardRequest::Backlogs(namespace))
            }
            ShardQuestion::Gate { shard, query } => (shard, ShardRequest::Gate(query)),
            ShardQuestion::GateRate { shard, query } => (shard, ShardRequest::GateRate(query)),
            ShardQuestion::BusiestGates { shard, query } => {
                (shard, ShardRequest::BusiestGates(query))
            }
            ShardQuestion::CountedLimits { shard, namespace } => {
                (shard, ShardRequest::CountedLimits(namespace))
            }
            ShardQuestion::Mark { shard, from } => (shard, ShardRequest::Mark { from }),
            ShardQuestion::Sum { shard, index } => (shard, ShardRequest::Sum { index }),
            ShardQuestion::Slots { shard } => (shard, ShardRequest::Slots),
            ShardQuestion::HandOver { shard, to } => (shard, ShardRequest::HandOver { to }),
            ShardQuestion::Changes { shard, copy, after } => {
                (shard, ShardRequest::Changes { copy, after })
            }
            ShardQuestion::Cut { shard, number } => (shard, ShardRequest::Cut { number }),
            ShardQuestion::Fill { shard, step } => (shard, ShardRequest::Fill(step)),
            ShardQuestion::Freeze { shard, order } => (shard, ShardRequest::Freeze(order)),
            ShardQuestion::Follow { shard, follower, step } => {
                (shard, ShardRequest::Follow { follower, step })
            }
            ShardQuestion::Import { shard, call } => (shard, ShardRequest::Import(call)),
            ShardQuestion::ImportSchedule { shard, call } => {
                (shard, ShardRequest::ImportSchedule(call))
            }
            ShardQuestion::IsRunIdTaken { shard, run } => (shard, ShardRequest::IsRunIdTaken(run)),
            ShardQuestion::Taken { .. }
            | ShardQuestion::Standings
            | ShardQuestion::Loads
            | ShardQuestion::Sizes
            | ShardQuestion::UsageChanged { .. }
            | ShardQuestion::MergedList { .. }
            | ShardQuestion::SortedMergedList { .. }
            | ShardQuestion::SurveyLogs { .. }
            | ShardQuestion::Hold { .. }
            | ShardQuestion::LogRows { .. }
            | ShardQuestion::Usage { .. } => {
                return Err(Error::internal("a request for a node was sent to a shard"));
            }
        })
    }
}

/// Encodes a shard's answer for another node.
pub(crate) fn answer_bytes(answer: Result<Answer>) -> Bytes {
    fn bytes<T: Serialize>(answer: T) -> Bytes {
        wire::to_bytes(&Ok::<T, Error>(answer))
    }
    match answer {
        Ok(Answer::Reply(reply)) => bytes(reply.to_bytes()),
        Ok(Answer::Started(started)) => bytes(started),
        Ok(Answer::Backlog(page)) => bytes(page),
        Ok(Answer::BacklogCounts(counts)) => bytes(counts),
        Ok(Answer::Imported(progress)) => bytes(progress),
        Ok(Answer::Standalone(rows)) => bytes(rows),
        Ok(Answer::Schedule(found)) => bytes(found),
        Ok(Answer::RunIdTaken(taken)) => bytes(taken),
        Ok(Answer::Taken(receipt)) => bytes(receipt),
        Ok(Answer::Listed(page)) => bytes(page),
        Ok(Answer::Counted(counts)) => bytes(counts),
        Ok(Answer::Stuck(report)) => bytes(report),
        Ok(Answer::RequestRun(found)) => bytes(found),
        Ok(Answer::Dependency(found)) => bytes(found),
        Ok(Answer::Obstacles(found)) => bytes(found),
        Ok(Answer::Backlogs(backlogs)) => bytes(backlogs),
        Ok(Answer::Gate(report)) => bytes(report),
        Ok(Answer::GateRate(report)) => bytes(report),
        Ok(Answer::BusiestGates(gates)) => bytes(gates),
        Ok(Answer::CountedLimits(counted)) => bytes(counted),
        Ok(Answer::Rows(page)) => bytes(page),
        Ok(Answer::Sum(sum)) => bytes(sum),
        Ok(Answer::Slots(slots)) => bytes(slots),
        Ok(Answer::Changes(changes)) => bytes(changes),
        Ok(Answer::Held(held)) => bytes(held),
        Ok(Answer::Followed(progress)) => bytes(progress),
        Ok(Answer::Archive(answer)) => bytes(answer),
        Ok(Answer::Notifications(answer)) => bytes(answer),
        Ok(Answer::Done(())) => bytes(()),
        Err(error) => wire::to_bytes(&Err::<(), Error>(error)),
    }
}

/// The bytes of a call or of a task's start on their way to another node, for the simulator. None for other requests.
#[must_use]
pub fn request_len(shard: ShardId, request: &ShardRequest) -> Option<usize> {
    let question = match request {
        ShardRequest::Call(request) => {
            ShardQuestion::call(shard, request, request.attempt, Time::ZERO)
        }
        ShardRequest::Start { offer, poller } => {
            ShardQuestion::start(offer.clone(), poller.clone())
        }
        _ => return None,
    };
    Some(wire::to_bytes(&question).len())
}

/// The same for their answers.
#[must_use]
pub fn answer_len(answer: &Answer) -> Option<usize> {
    match answer {
        Answer::Reply(reply) => Some(wire::to_bytes(&Ok::<_, Error>(reply.to_bytes())).len()),
        Answer::Started(started) => Some(wire::to_bytes(&Ok::<_, Error>(started)).len()),
        _ => None,
    }
}

/// A [`Request`] in its wire format.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SentCall {
    pub(crate) shard: ShardId,
    namespace: NamespaceId,
    workflow_id: String,
    name: String,
    body: Bytes,
    /// Nanoseconds until the caller stops waiting. A duration, since clocks differ between nodes.
    wait: u64,
}

impl SentCall {
    pub(crate) fn new(shard: ShardId, request: &Request, now: Time) -> Self {
        let wait = request.deadline.since(now).as_nanos();
        Self {
            shard,
            namespace: request.namespace,
            workflow_id: request.workflow_id.clone(),
            name: request.call.name().into(),
            body: request.call.to_bytes(),
            wait: u64::try_from(wait).unwrap_or(u64::MAX),
        }
    }

    pub(crate) fn request(self, now: Time) -> Result<Request> {
        let Self { namespace, workflow_id, name, body, wait, .. } = self;
        let call = Call::from_bytes(&name, body)?;
        let deadline = Time::from_nanos(now.as_nanos().saturating_add(wait));
        Ok(Request { namespace, workflow_id, call, deadline, attempt: None, principal: None })
    }
}

/// A [`Delivery`] in its wire format.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SentDelivery {
    from: ShardId,
    messages: Vec<(u64, Bytes)>,
    cut: u64,
}

impl SentDelivery {
    pub(crate) fn new(delivery: &Delivery) -> Self {
        let messages = delivery.messages.iter();
        let messages = messages.map(|(n, message)| (*n, Bytes::from(message.to_bytes()))).collect();
        Self { from: delivery.from, messages, cut: delivery.cut }
    }

    pub(crate) fn delivery(self) -> Result<Delivery> {
        let bad = |e| Error::internal(format!("cannot decode a message: {e}"));
        let message = |(n, raw): (u64, Bytes)| Ok((n, Letter::from_bytes(&raw).map_err(bad)?));
        let messages = self.messages.into_iter().map(message).collect::<Result<_>>()?;
        Ok(Delivery { from: self.from, messages, cut: self.cut })
    }
}
