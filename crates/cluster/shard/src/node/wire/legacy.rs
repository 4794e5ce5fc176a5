//! The encodings from before [`TAGGED_OPTIONS`], and their conversions. Never change them, and add nothing here.

mod requests;
pub(crate) mod responses;

use everspan_types::{
    Error, Offer, Poller, Result, Sdk, ShardId, Time,
    filter::ListOrder,
    wire::{
        FAILURE_RECORDS, NOTIFICATIONS, QUEUE_REPORTS, STUCK_OVERLAPS, TAGGED_OPTIONS, VERDICTS,
    },
};

use self::requests::LegacyRequest as Old;
pub(crate) use self::{requests::LegacyRequest, responses::LegacyResponse};
use super::{
    ReceivedRequest,
    forms::{SentCall, SentList},
    node_requests::NodeRequest as Node,
};
use crate::{
    call::{
        Request,
        attempt::CallAttempt,
        import::{ImportCall, ImportStep},
    },
    replica::{
        message::{ShardRead, ShardRequest as New},
        request_types::CountCall,
    },
};

/// Converts a request to a shard into its legacy form. `None` if the protocol uses the current form.
pub(crate) fn for_shard(
    shard: ShardId,
    request: &New,
    now: Time,
    protocol: u8,
) -> Result<Option<Old>> {
    if protocol >= TAGGED_OPTIONS {
        return Ok(None);
    }
    let unknown = || {
        Err(Error::FailedPrecondition(
            "some nodes run an earlier release, which lacks this request".into(),
        ))
    };
    Ok(Some(match request.clone() {
        New::Read(read) if protocol < read.since().0 => return unknown(),
        New::Notifications(_) if protocol < NOTIFICATIONS => return unknown(),
        New::Call(call) => Old::call(shard, &call, call.attempt, now),
        New::Start { offer, poller } => Old::start(offer, poller),
        New::StickyUnavailable(offer) => Old::StickyUnavailable { offer },
        New::ExportStandalone(run) => {
            Old::Import { shard, call: ImportCall { run, step: ImportStep::ExportStandalone } }
        }
        New::List(call) => {
            let SentList { namespace, query, after, limit, .. } = SentList::from(&call);
            Old::List { shard, namespace, query, after, limit }.with_list_order()
        }
        New::Count(call) => {
            Old::Count { shard, namespace: call.namespace, query: (*call.query).clone() }
        }
        New::Stuck(namespace) => match protocol {
            FAILURE_RECORDS.. => Old::StuckErrors { shard, namespace },
            STUCK_OVERLAPS.. => Old::StuckOverlaps { shard, namespace },
            VERDICTS => Old::StuckFacts { shard, namespace },
            QUEUE_REPORTS.. => Old::ReportStuck { shard, namespace },
            _ => Old::Stuck { shard, namespace },
        },
        New::Backlogs(Some(namespace)) if protocol < QUEUE_REPORTS => {
            Old::Backlogs { shard, namespace }
        }
        New::Backlog(ask) => Old::Backlog { shard, ask },
        New::CountBacklog(queue) => Old::CountBacklog { shard, queue },
        New::Deliver(delivery) => Old::Deliver { shard, delivery },
        New::Import(call) => Old::Import { shard, call },
        New::ImportSchedule(call) => Old::ImportSchedule { shard, call },
        New::IsRunIdTaken(run) => Old::IsRunIdTaken { shard, run },
        New::Fill(step) => Old::Fill { shard, step },
        New::Freeze(order) => Old::Freeze { shard, order },
        New::Archive(call) => Old::Archive { shard, call },
        New::Notifications(call) => Old::Notifications { shard, call },
        New::Read(ShardRead::RecentStarts(_) | ShardRead::ReplaceableRuns(_)) => return unknown(),
        New::Read(ShardRead::Blockers(call)) => Old::Blockers { shard, call },
        New::Read(ShardRead::Dependency(call)) => Old::Dependency { shard, call },
        New::Read(ShardRead::FindRequest(query)) => Old::FindRequest { shard, query },
        New::Read(ShardRead::Gate(query)) => Old::Gate { shard, query },
        New::Read(ShardRead::GateRate(query)) => Old::GateRate { shard, query },
        New::Read(ShardRead::BusiestGates(query)) => Old::BusiestGates { shard, query },
        New::Read(ShardRead::CountedLimits(namespace)) => Old::CountedLimits { shard, namespace },
        New::Rows { index, from } => Old::Rows { shard, index, from },
        New::Mark { from } => Old::Mark { shard, from },
        New::Sum { index } => Old::Sum { shard, index },
        New::Changes { copy, after } => Old::Changes { shard, copy, after },
        New::Cut { number } => Old::Cut { shard, number },
        New::Follow { follower, step } => Old::Follow { shard, follower, step },
        New::Slots => Old::Slots { shard },
        New::Backlogs(namespace) => Old::ReportBacklogs { shard, namespace },
        _ => return unknown(),
    }))
}

/// Converts a request to a node into its legacy form. `None` if it is sent in the current form.
pub(crate) fn for_node(request: &Node, protocol: u8) -> Option<Old> {
    if protocol >= TAGGED_OPTIONS {
        return None;
    }
    Some(match request.clone() {
        Node::MergedList { shards, list } => {
            let SentList { namespace, query, after, limit, .. } = SentList::from(&list);
            Old::MergedList { shards, namespace, query, after, limit }.with_list_order()
        }
        Node::Taken { poll } => Old::Taken { poll },
        Node::HandOver { shard, to } => Old::HandOver { shard, to },
        Node::UsageChanged { node } => Old::UsageChanged { node },
        Node::ReportLogs { kept } => Old::ReportLogs { kept },
        Node::Hold { steps } => Old::Hold { steps },
        Node::LogRows { shard, after, last } => Old::LogRows { shard, after, last },
        Node::Statuses {} => Old::Standings,
        Node::Loads {} => Old::Loads,
        Node::Sizes {} => Old::Sizes,
        Node::Usage { position } => Old::Usage { position },
        // The sender of a later request checks the protocol.
        Node::DetailedStatuses {} | Node::Traffic { .. } | Node::Responses { .. } => return None,
    })
}

/// Converts a legacy request into its current form.
pub(crate) fn upgrade(request: Old, now: Time) -> Result<ReceivedRequest> {
    use ReceivedRequest::{Node as ToNode, Shard as ToShard};
    let call = |sent: SentCall, attempt, principal| -> Result<_> {
        Ok(ToShard(sent.shard, New::Call(Request { attempt, principal, ..sent.request(now)? })))
    };
    let start = |offer: Offer, poller| ToShard(offer.shard, New::Start { offer, poller });
    let order = ListOrder::Default;
    Ok(match request {
        Old::Call(sent) => call(sent, None, None)?,
        Old::Attempt(sent, attempt) => call(sent, Some(attempt), None)?,
        Old::CallAs(sent, attempt, principal) => call(sent, attempt, Some(principal.into()))?,
        Old::Start { offer, poller } => start(offer, poller),
        Old::StartBy { offer, poller, sdk } => start(offer, Poller { sdk, ..poller }),
        Old::StartAs { offer, poller, sdk, principal } => {
            start(offer, Poller { sdk, principal: Some(principal.into()), ..poller })
        }
        Old::StartControlled { offer, poller } => start(offer, (*poller).into()),
        Old::StickyUnavailable { offer } => ToShard(offer.shard, New::StickyUnavailable(offer)),
        Old::List { shard, namespace, query, after, limit } => {
            ToShard(shard, New::List(SentList { namespace, order, query, after, limit }.into()))
        }
        Old::SortedList { shard, list } => ToShard(shard, New::List(list.into())),
        Old::Count { shard, namespace, query } => {
            ToShard(shard, New::Count(CountCall { namespace, query: query.into(), part: None }))
        }
        Old::Stuck { shard, namespace }
        | Old::ReportStuck { shard, namespace }
        | Old::StuckFacts { shard, namespace }
        | Old::StuckOverlaps { shard, namespace }
        | Old::StuckErrors { shard, namespace } => ToShard(shard, New::Stuck(namespace)),
        Old::Backlogs { shard, namespace } => ToShard(shard, New::Backlogs(Some(namespace))),
        Old::Backlog { shard, ask } => ToShard(shard, New::Backlog(ask)),
        Old::CountBacklog { shard, queue } => ToShard(shard, New::CountBacklog(queue)),
        Old::Deliver { shard, delivery } => ToShard(shard, New::Deliver(delivery)),
        Old::Import { shard, call } => ToShard(shard, New::Import(call)),
        Old::ImportSchedule { shard, call } => ToShard(shard, New::ImportSchedule(call)),
        Old::IsRunIdTaken { shard, run } => ToShard(shard, New::IsRunIdTaken(run)),
        Old::Fill { shard, step } => ToShard(shard, New::Fill(step)),
        Old::Freeze { shard, order } => ToShard(shard, New::Freeze(order)),
        Old::Archive { shard, call } => ToShard(shard, New::Archive(call)),
        Old::Notifications { shard, call } => ToShard(shard, New::Notifications(call)),
        Old::Blockers { shard, call } => ToShard(shard, New::Read(ShardRead::Blockers(call))),
        Old::Dependency { shard, call } => ToShard(shard, New::Read(ShardRead::Dependency(call))),
        Old::FindRequest { shard, query } => {
            ToShard(shard, New::Read(ShardRead::FindRequest(query)))
        }
        Old::Gate { shard, query } => ToShard(shard, New::Read(ShardRead::Gate(query))),
        Old::GateRate { shard, query } => ToShard(shard, New::Read(ShardRead::GateRate(query))),
        Old::BusiestGates { shard, query } => {
            ToShard(shard, New::Read(ShardRead::BusiestGates(query)))
        }
        Old::CountedLimits { shard, namespace } => {
            ToShard(shard, New::Read(ShardRead::CountedLimits(namespace)))
        }
        Old::Rows { shard, index, from } => ToShard(shard, New::Rows { index, from }),
        Old::Mark { shard, from } => ToShard(shard, New::Mark { from }),
        Old::Sum { shard, index } => ToShard(shard, New::Sum { index }),
        Old::Changes { shard, copy, after } => ToShard(shard, New::Changes { copy, after }),
        Old::Cut { shard, number } => ToShard(shard, New::Cut { number }),
        Old::Follow { shard, follower, step } => ToShard(shard, New::Follow { follower, step }),
        Old::Slots { shard } => ToShard(shard, New::Slots),
        Old::ReportBacklogs { shard, namespace } => ToShard(shard, New::Backlogs(namespace)),
        Old::MergedList { shards, namespace, query, after, limit } => {
            let list = SentList { namespace, order, query, after, limit }.into();
            ToNode(Node::MergedList { shards, list })
        }
        Old::SortedMergedList { shards, list } => {
            ToNode(Node::MergedList { shards, list: list.into() })
        }
        Old::Taken { poll } => ToNode(Node::Taken { poll }),
        Old::HandOver { shard, to } => ToNode(Node::HandOver { shard, to }),
        Old::UsageChanged { node } => ToNode(Node::UsageChanged { node }),
        Old::ReportLogs { kept } => ToNode(Node::ReportLogs { kept }),
        Old::Hold { steps } => ToNode(Node::Hold { steps }),
        Old::LogRows { shard, after, last } => ToNode(Node::LogRows { shard, after, last }),
        Old::Standings => ToNode(Node::Statuses {}),
        Old::Loads => ToNode(Node::Loads {}),
        Old::Sizes => ToNode(Node::Sizes {}),
        Old::Usage { position } => ToNode(Node::Usage { position }),
    })
}

impl LegacyRequest {
    /// Converts a `List` or `MergedList` to its sorted form if its query has `ORDER BY`.
    pub(crate) fn with_list_order(self) -> Self {
        let is_sorted = |query: &everspan_visibility::Query| query.order() != ListOrder::Default;
        match self {
            Self::List { shard, namespace, query, after, limit } if is_sorted(&query) => {
                let list = SentList { namespace, order: query.order(), query, after, limit };
                Self::SortedList { shard, list }
            }
            Self::MergedList { shards, namespace, query, after, limit } if is_sorted(&query) => {
                let list = SentList { namespace, order: query.order(), query, after, limit };
                Self::SortedMergedList { shards, list }
            }
            other => other,
        }
    }

    /// The legacy request for one attempt of a call.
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

    /// The legacy request that starts a task for a poll.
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
}
