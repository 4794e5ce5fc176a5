//! Emits an event for each new entry in the report of `everspan stuck`.
//!
//! No change of a run makes it stuck for lack of workers, so this polls. The shard records a cause in the change that
//! queues its event: a failover neither loses nor repeats one.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use everspan_clock::now;
use everspan_types::{
    Result,
    notification::{Notification, NotificationCall, NotificationSubject, Subscription},
    stuck::{OTHER_ERRORS, StuckCause, StuckGroup, StuckListing},
};
use everspan_visibility::count_response;
use futures::future::BoxFuture;
use tokio::time::sleep;
use uuid::Uuid;

use crate::{
    filter,
    notifier::Notifier,
    queues::{JOURNAL_SHARD, SHARD_WAIT},
};

const INTERVAL: Duration = Duration::from_secs(2);
/// Rounds for which a cause must be gone before it counts as new again.
const ROUNDS_REMEMBERED: u64 = 30;
/// Longest wait for workers to reconnect. It ends before the causes of an earlier watch are forgotten.
const RECONNECT_WAIT_MAX: Duration =
    Duration::from_secs(INTERVAL.as_secs() * (ROUNDS_REMEMBERED - 5));
/// Most events of one round. The groups beyond them wait for the next.
const EVENTS_MAX: usize = 100;
/// A round is followed by a pause of at least so many times the length of its counts, since those read rows.
const REST_FACTOR: u32 = 4;

/// Returns the stuck executions of the namespace with a name.
pub type StuckSource =
    Arc<dyn Fn(String) -> BoxFuture<'static, Result<StuckListing>> + Send + Sync>;

/// What stays the same about a group from round to round.
fn identity(group: &StuckGroup) -> String {
    // That group's filter lists the step's largest errors, so it changes with their ranking.
    let name = if group.detail == OTHER_ERRORS || group.cause.is_quota() {
        &group.subject
    } else {
        &group.filter
    };
    format!("{} {name}", group.cause.name())
}

/// True if workers may only be reconnecting after the restart, failover or promotion that made this node send.
fn is_premature(cause: StuckCause, watch_age: Duration, unpolled_wait_max: Duration) -> bool {
    cause == StuckCause::NoWorker && watch_age < unpolled_wait_max.min(RECONNECT_WAIT_MAX)
}

pub(crate) struct StuckWatch {
    notifier: Notifier,
    subscription: Arc<Subscription>,
    /// Counts the rounds in which all shards had leaders.
    round: u64,
    /// The announced causes, with the last round that saw each.
    announced: BTreeMap<Uuid, u64>,
    /// The causes that may last unseen, with the last such round. The journal keeps those that it has.
    unjudged: BTreeMap<Uuid, u64>,
    /// For groups that the filter was applied to: their size then, the matching runs, and the round.
    counted: BTreeMap<Uuid, (u64, u64, u64)>,
    /// True after a failed call, which may have added causes to the journal all the same.
    is_journal_unknown: bool,
}

impl StuckWatch {
    pub(crate) fn new(notifier: Notifier, subscription: Arc<Subscription>) -> Self {
        Self {
            notifier,
            subscription,
            round: 0,
            announced: BTreeMap::new(),
            unjudged: BTreeMap::new(),
            counted: BTreeMap::new(),
            is_journal_unknown: false,
        }
    }

    pub(crate) async fn run(mut self, source: StuckSource, leads_since: Instant) {
        let wait_max = self.notifier.unpolled_task_wait_max;
        loop {
            let (mut pause, age) = (INTERVAL, leads_since.elapsed());
            if let Ok(mut listing) = source(self.notifier.namespace_name(&self.subscription)).await
            {
                listing.groups.retain(|group| !is_premature(group.cause, age, wait_max));
                // The next round repeats what has failed.
                if let Ok(counting) = self.announce(listing).await {
                    pause = pause.max(counting * REST_FACTOR);
                }
            }
            sleep(pause).await;
        }
    }

    /// Returns how long its counts took; zero if they may have waited for an election.
    async fn announce(&mut self, listing: StuckListing) -> Result<Duration> {
        let mut groups = [listing.groups, listing.warnings].concat();
        let (all, began) = (groups.len(), Instant::now());
        groups.retain(|group| group.cause != StuckCause::NoLeader);
        let round = self.round + u64::from(groups.len() == all);
        self.counted.retain(|_, (_, _, at)| *at + ROUNDS_REMEMBERED / 2 > round);
        let (mut announced, mut causes) = (self.announced.clone(), Vec::new());
        for group in groups {
            let cause = self.cause_of(&group);
            if causes.len() == EVENTS_MAX && !announced.contains_key(&cause) {
                continue;
            }
            let count = self.matching_runs(cause, &group).await?;
            if count > 0 && announced.insert(cause, round).is_none() {
                causes.push((cause, self.event(group, count)));
            }
        }
        let counting = if round > self.round { began.elapsed() } else { Duration::ZERO };
        let mut unjudged = self.unjudged.clone();
        for filter in listing.unjudged_workers {
            let group =
                StuckGroup { cause: StuckCause::WorkerGone, filter, ..StuckGroup::default() };
            unjudged.insert(self.cause_of(&group), round);
        }
        for known in [&mut announced, &mut unjudged] {
            known.retain(|_, seen| *seen + ROUNDS_REMEMBERED > round);
        }
        // The causes of an earlier watch get as many rounds to show again.
        if !announced.keys().eq(self.announced.keys())
            || !unjudged.keys().eq(self.unjudged.keys())
            || round == ROUNDS_REMEMBERED
            || self.is_journal_unknown
        {
            let keep = (round >= ROUNDS_REMEMBERED)
                .then(|| announced.keys().chain(unjudged.keys()).copied().collect());
            let call =
                NotificationCall::Announce { subscription: self.subscription.id, causes, keep };
            let answer = self.notifier.shards.notifications(JOURNAL_SHARD, call, SHARD_WAIT).await;
            self.is_journal_unknown = answer.is_err();
            answer?;
        }
        (self.round, self.announced, self.unjudged) = (round, announced, unjudged);
        Ok(counting)
    }

    fn cause_of(&self, group: &StuckGroup) -> Uuid {
        Uuid::new_v5(&self.subscription.id, identity(group).as_bytes())
    }

    async fn matching_runs(&mut self, cause: Uuid, group: &StuckGroup) -> Result<u64> {
        let subscription = &self.subscription;
        if subscription.filter.is_empty() || group.cause.is_quota() {
            return Ok(group.count);
        }
        if let Some(&(size, matching, _)) = self.counted.get(&cause)
            && (size == group.count || matching > 0)
        {
            return Ok(matching);
        }
        // One event too many is better than a group that blocks all others.
        let Ok(query) = filter::parse(
            subscription,
            &filter::narrow_to_subscription(subscription, &group.filter),
        ) else {
            return Ok(group.count);
        };
        let counts = self.notifier.shards.count(subscription.namespace, Arc::new(query)).await?;
        let matching = count_response(counts).count.unsigned_abs();
        self.counted.insert(cause, (group.count, matching, self.round));
        Ok(matching)
    }

    fn event(&self, group: StuckGroup, count: u64) -> Notification {
        let subject = NotificationSubject::Stuck {
            cause: group.cause.name().to_owned(),
            message: group.sentence(now()),
            filter: filter::narrow_to_subscription(&self.subscription, &group.filter),
            subject: group.subject,
            count,
            since: group.since,
        };
        Notification { id: Uuid::new_v4(), time: now(), subject }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn catch_all_error_group_keeps_its_identity_when_its_filter_changes() {
        let of = |subject: &str, detail: &str, filter: &str| {
            let [subject, detail, filter] = [subject, detail, filter].map(String::from);
            identity(&StuckGroup { subject, detail, filter, ..StuckGroup::default() })
        };
        assert_eq!(of("mail", OTHER_ERRORS, "a"), of("mail", OTHER_ERRORS, "b"));
        assert_ne!(of("mail", OTHER_ERRORS, "a"), of("bank", OTHER_ERRORS, "a"));
        assert_ne!(of("mail", "refused", "a"), of("mail", "refused", "b"));
    }

    #[test]
    fn missing_worker_alerts_are_delayed_at_startup_so_workers_can_reconnect() {
        let waits = |cause, age, limit| {
            is_premature(cause, Duration::from_secs(age), Duration::from_secs(limit))
        };
        assert!(waits(StuckCause::NoWorker, 29, 30));
        assert!(!waits(StuckCause::NoWorker, 30, 30));
        assert!(!waits(StuckCause::NoWorker, 0, 0));
        assert!(!waits(StuckCause::ActivityFails, 0, 30));
        let forgets_at = INTERVAL.as_secs() * (ROUNDS_REMEMBERED - 1);
        assert!(!waits(StuckCause::NoWorker, forgets_at, 3_600));
    }
}
