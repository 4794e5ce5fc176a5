//! Reads and changes the queues in the shards.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use everspan_shard::Shards;
use everspan_types::{
    ShardId,
    notification::{
        DELIVERIES_KEPT, DeliveryRecord, Notification, NotificationBacklog, NotificationCall,
        NotificationPosition, NotificationResponse, NotificationVerdict,
    },
};
use futures::future::join_all;
use uuid::Uuid;

/// The shard with the journals, and with the events about stuck executions. Every cluster has it.
pub(crate) const JOURNAL_SHARD: ShardId = ShardId(1);
/// How long one shard may hold up the events of the others.
pub(crate) const SHARD_WAIT: Duration = Duration::from_secs(2);
/// Most events in one call. The shard does nothing else meanwhile.
pub(crate) const PAGE: usize = 256;

/// What the shards have, by subscription.
#[derive(Default)]
pub(crate) struct SubscriptionQueueReport {
    pub(crate) backlogs: BTreeMap<Uuid, Vec<(ShardId, NotificationBacklog)>>,
    pub(crate) silent: u32,
}

pub(crate) async fn collect_report(shards: &Shards, with_idle: bool) -> SubscriptionQueueReport {
    let requests = shards.layout().0.into_iter().map(|shard| async move {
        (
            shard,
            shards.notifications(shard, NotificationCall::Report { with_idle }, SHARD_WAIT).await,
        )
    });
    let mut report = SubscriptionQueueReport::default();
    for (shard, answer) in join_all(requests).await {
        let Ok(NotificationResponse::Backlogs(found)) = answer else {
            report.silent += 1;
            continue;
        };
        for (id, backlog) in found {
            report.backlogs.entry(id).or_default().push((shard, backlog));
        }
    }
    report
}

/// Adds requests to a journal. It may fail: the receiver repeats a lost 410 on the next request.
pub(crate) async fn record(shards: &Shards, subscription: Uuid, mut records: Vec<DeliveryRecord>) {
    records.drain(..records.len().saturating_sub(DELIVERIES_KEPT));
    if !records.is_empty() {
        let call = NotificationCall::Record(subscription, records);
        let _ = shards.notifications(JOURNAL_SHARD, call, SHARD_WAIT).await;
    }
}

/// The requests in a journal, oldest first. `None` if its shard does not respond.
pub(crate) async fn journal(shards: &Shards, subscription: Uuid) -> Option<Vec<DeliveryRecord>> {
    let call = NotificationCall::Deliveries(subscription);
    match shards.notifications(JOURNAL_SHARD, call, SHARD_WAIT).await {
        Ok(NotificationResponse::Deliveries(all)) => Some(all),
        _ => None,
    }
}

pub(crate) struct FetchedEvent {
    shard: ShardId,
    position: NotificationPosition,
    pub(crate) event: Notification,
}

/// The queues of one subscription in all shards.
pub(crate) struct EventQueues {
    shards: Shards,
    subscription: Uuid,
    /// Verdicts that their shards have not confirmed. A fetch there would return the same events again.
    unsettled: BTreeMap<ShardId, Vec<(NotificationPosition, NotificationVerdict)>>,
}

impl EventQueues {
    pub(crate) fn new(shards: Shards, subscription: Uuid) -> Self {
        Self { shards, subscription, unsettled: BTreeMap::new() }
    }

    /// About `limit` due events, first attempts before repetitions. Each shard has an equal share.
    pub(crate) async fn fetch(&self, from: &BTreeSet<ShardId>, limit: usize) -> Vec<FetchedEvent> {
        let mut requests = Vec::new();
        for shard in from.iter().filter(|shard| !self.unsettled.contains_key(shard)) {
            requests.push(self.fetch_from(*shard, limit.div_ceil(from.len())));
        }
        let mut all: Vec<_> = join_all(requests).await.into_iter().flatten().collect();
        all.sort_by_key(|one| (one.position.due != one.event.time, one.position));
        all
    }

    async fn fetch_from(&self, shard: ShardId, share: usize) -> Vec<FetchedEvent> {
        let (subscription, mut all) = (self.subscription, Vec::<FetchedEvent>::new());
        while all.len() < share {
            let (after, size) = (all.last().map(|last| last.position), PAGE.min(share - all.len()));
            let call = NotificationCall::Fetch { subscription, after, limit: size as u32 };
            let answer = self.shards.notifications(shard, call, SHARD_WAIT).await;
            let Ok(NotificationResponse::Events(page)) = answer else { break };
            let is_last = page.len() < size;
            all.extend(page.into_iter().map(|(position, event)| FetchedEvent {
                shard,
                position,
                event,
            }));
            if is_last {
                break;
            }
        }
        all
    }

    pub(crate) fn decide(&mut self, fetched: &FetchedEvent, verdict: NotificationVerdict) {
        self.unsettled.entry(fetched.shard).or_default().push((fetched.position, verdict));
    }

    /// Sends the verdicts to those of their shards that are among `to`.
    pub(crate) async fn settle(&mut self, to: &BTreeSet<ShardId>) {
        let (shards, subscription, mut requests) = (&self.shards, self.subscription, Vec::new());
        for (shard, verdicts) in self.unsettled.iter_mut().filter(|(shard, _)| to.contains(shard)) {
            requests.push(async move {
                while !verdicts.is_empty() {
                    let rest = verdicts.len().saturating_sub(PAGE);
                    let call = NotificationCall::Settle(subscription, verdicts[rest..].to_vec());
                    if shards.notifications(*shard, call, SHARD_WAIT).await.is_err() {
                        return;
                    }
                    verdicts.truncate(rest);
                }
            });
        }
        join_all(requests).await;
        self.unsettled.retain(|_, verdicts| !verdicts.is_empty());
    }
}
