//! Keeps the tasks of each subscription running, tells them where events wait, and deletes the rows of removed ones.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use everspan_types::{
    ShardId,
    notification::{NotificationCall, NotifyOn, Subscription},
};
use futures::future::join_all;
use tokio::{sync::watch, time::sleep};
use tokio_util::task::AbortOnDropHandle;
use uuid::Uuid;

use crate::{
    notifier::Notifier,
    queues::{self, SHARD_WAIT, SubscriptionQueueReport},
    sender::EventSender,
    stuck::{StuckSource, StuckWatch},
};

const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// Most queues of removed subscriptions that one round shortens.
const CLEARED_AT_ONCE: usize = 16;

/// They end when this is dropped.
struct SubscriptionTasks {
    due: watch::Sender<BTreeSet<ShardId>>,
    _tasks: Vec<AbortOnDropHandle<()>>,
}

impl Notifier {
    /// Starts to send on the current runtime, whenever this node leads the meta group of a primary.
    pub fn start(self, stuck: StuckSource) {
        tokio::spawn(self.dispatch(stuck));
    }

    async fn dispatch(self, stuck: StuckSource) {
        let mut running: BTreeMap<Uuid, SubscriptionTasks> = BTreeMap::new();
        let (mut known, mut may_have_orphans) = (BTreeMap::new(), true);
        let (mut has_led, mut leads_since) = (false, Instant::now());
        loop {
            // Subscribe before reading, so that no change is missed.
            let changed = self.meta.changed();
            let before = std::mem::replace(&mut known, self.subscriptions());
            may_have_orphans |= before.keys().any(|id| !known.contains_key(id));
            let leads = self.meta.leads_primary();
            if !std::mem::replace(&mut has_led, leads) {
                leads_since = Instant::now();
            }
            let mut stopped = std::mem::take(&mut running);
            for one in known.values().filter(|one| leads && self.pause_reason(one).is_none()) {
                // Workers may be away after a pause, as after an election.
                let since = if before.contains_key(&one.id) { Instant::now() } else { leads_since };
                running.insert(
                    one.id,
                    stopped.remove(&one.id).unwrap_or_else(|| self.spawn(one, &stuck, since)),
                );
            }
            drop(stopped);
            if known.is_empty() && !(leads && may_have_orphans) {
                changed.await;
                continue;
            }
            sleep(REPORT_INTERVAL).await;
            if leads {
                let mut report = queues::collect_report(&self.shards, may_have_orphans).await;
                for (id, tasks) in &running {
                    let backlogs = report.backlogs.remove(id).unwrap_or_default().into_iter();
                    let due =
                        backlogs.filter_map(|(shard, backlog)| backlog.is_due.then_some(shard));
                    tasks.due.send_replace(due.collect());
                }
                report.backlogs.retain(|id, _| !known.contains_key(id));
                // A silent shard keeps no cluster without subscriptions busy.
                let is_unsure = may_have_orphans && report.silent > 0 && !known.is_empty();
                may_have_orphans = is_unsure || !report.backlogs.is_empty();
                self.clear_orphans(report).await;
            }
        }
    }

    fn subscriptions(&self) -> BTreeMap<Uuid, Arc<Subscription>> {
        self.meta.snapshot().subscriptions.values().map(|one| (one.id, one.clone())).collect()
    }

    fn spawn(
        &self,
        subscription: &Arc<Subscription>,
        stuck: &StuckSource,
        leads_since: Instant,
    ) -> SubscriptionTasks {
        let (due, due_shards) = watch::channel(BTreeSet::new());
        let mut tasks = vec![tokio::spawn(
            EventSender::new(self.clone(), subscription.clone()).run(due_shards),
        )];
        if subscription.events.contains(&NotifyOn::Stuck) {
            tasks.push(tokio::spawn(
                StuckWatch::new(self.clone(), subscription.clone()).run(stuck.clone(), leads_since),
            ));
        }
        SubscriptionTasks { due, _tasks: tasks.into_iter().map(AbortOnDropHandle::new).collect() }
    }

    async fn clear_orphans(&self, report: SubscriptionQueueReport) {
        // A shard's node may know a new subscription before this one does.
        if report.backlogs.is_empty() || self.meta.catch_up().await.is_err() {
            return;
        }
        let (known, mut requests) = (self.subscriptions(), Vec::new());
        for (id, backlogs) in report.backlogs.into_iter().filter(|(id, _)| !known.contains_key(id))
        {
            for (shard, _) in backlogs.into_iter().take(CLEARED_AT_ONCE - requests.len()) {
                requests.push(self.shards.notifications(
                    shard,
                    NotificationCall::Clear(id),
                    SHARD_WAIT,
                ));
            }
        }
        join_all(requests).await;
    }
}
