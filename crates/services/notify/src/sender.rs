//! Delivers the events of one subscription, so that a slow receiver delays only its own.
//!
//! A subscription pauses for 2 s if all concurrent requests fail and none returns 400, 409, 413 or 422. It honors
//! `Retry-After` for up to five minutes. Redirects count as failures. After a 410, it sends nothing until a test succeeds.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use everspan_clock::now;
use everspan_outbound::with_jitter;
use everspan_types::{
    Backoff, ShardId, Time,
    notification::{
        DeliveryRecord, Notification, NotificationFormat, NotificationVerdict, Subscription,
    },
};
use futures::future::join_all;
use tokio::{sync::watch, time::sleep};
use tracing::{info, warn};

use crate::{
    notifier::{Notifier, PostOutcome, is_disabled, is_gone},
    queues::{self, EventQueues, FetchedEvent, PAGE},
    slack::{self, LINES_MAX, LineKey},
};

const REQUESTS_AT_ONCE: usize = 16;
/// Shortest and longest delay of an event after a failure. Between them it is the event's age, so it doubles.
const RETRY_DELAYS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(300));
/// The age from which a failure drops an event.
const AGE_MAX: Duration = Duration::from_secs(7 * 24 * 3_600);
/// Pause after none of the simultaneous requests has found the receiver alive.
const FAILURE_PAUSE: Duration = Duration::from_secs(2);
/// How long a Slack message waits for more events.
const SLACK_BATCH_DELAY: Duration = Duration::from_secs(2);
/// Least time between two Slack lines with the same cause.
const LINE_INTERVAL: Duration = Duration::from_secs(60);
const SLACK_EVENTS_MAX: usize = 5_000;
const SLACK_RETRIES: Backoff = Backoff::from_millis(1_000, 60_000);

fn after_failure(event: &Notification, now: Time) -> NotificationVerdict {
    match now.since(event.time) {
        age if age >= AGE_MAX => NotificationVerdict::Expired,
        age => NotificationVerdict::Deferred(
            now + with_jitter(age.clamp(RETRY_DELAYS.0, RETRY_DELAYS.1)),
        ),
    }
}

/// Drops an event whose line a chat has rejected. A dropped gap would be queued again at once, so it backs off instead.
fn after_rejection(event: &Notification, now: Time) -> NotificationVerdict {
    match LineKey::of(event) {
        LineKey::Gap => after_failure(event, now),
        _ => NotificationVerdict::Expired,
    }
}

/// The result of one Slack message.
enum MessageOutcome {
    Accepted,
    /// The receiver will never accept this text.
    Rejected,
    Failed {
        pause: Duration,
    },
}

pub(crate) struct EventSender {
    notifier: Notifier,
    subscription: Arc<Subscription>,
    queues: EventQueues,
    /// Requests that the journal lacks.
    records: Vec<DeliveryRecord>,
    /// Rounds in a row that ended with a failure.
    failures: u32,
    /// The last known result of [`is_disabled`].
    is_disabled: bool,
    /// When Slack may get each recent line again.
    recent_lines: BTreeMap<LineKey, Time>,
}

impl EventSender {
    pub(crate) fn new(notifier: Notifier, subscription: Arc<Subscription>) -> Self {
        let queues = EventQueues::new(notifier.shards.clone(), subscription.id);
        Self {
            notifier,
            subscription,
            queues,
            records: Vec::new(),
            failures: 0,
            is_disabled: false,
            recent_lines: BTreeMap::new(),
        }
    }

    /// `due` has the shards in which the last report found due events.
    pub(crate) async fn run(mut self, mut due: watch::Receiver<BTreeSet<ShardId>>) {
        while due.changed().await.is_ok() {
            if due.borrow().is_empty() {
                continue;
            }
            let is_slack = self.subscription.format == NotificationFormat::Slack;
            if is_slack {
                sleep(SLACK_BATCH_DELAY).await;
            }
            // Any node may have recorded a test.
            if let Some(journal) =
                queues::journal(&self.notifier.shards, self.subscription.id).await
            {
                self.is_disabled = is_disabled(&journal);
            }
            if self.is_disabled {
                sleep(FAILURE_PAUSE).await;
                continue;
            }
            let shards = due.borrow_and_update().clone();
            self.queues.settle(&shards).await;
            let events =
                self.queues.fetch(&shards, if is_slack { SLACK_EVENTS_MAX } else { PAGE }).await;
            if events.len() >= REQUESTS_AT_ONCE {
                // More may wait.
                due.mark_changed();
            }
            let pause = if is_slack {
                self.send_summary(events).await
            } else {
                self.send_each(&events).await
            };
            // A 410 overrides the other responses of its round.
            self.records.sort_by_key(is_gone);
            self.is_disabled = is_disabled(&self.records);
            self.log_changes();
            let records = std::mem::take(&mut self.records);
            futures::join!(
                self.queues.settle(&shards),
                queues::record(&self.notifier.shards, self.subscription.id, records),
                sleep(with_jitter(pause.min(RETRY_DELAYS.1))),
            );
        }
    }

    /// Returns the pause before the next round. An event that fails goes to the back.
    async fn send_each(&mut self, events: &[FetchedEvent]) -> Duration {
        for wave in events.chunks(REQUESTS_AT_ONCE) {
            let mut requests = Vec::new();
            for fetched in wave {
                requests.push(self.notifier.post(&self.subscription, vec![&fetched.event]));
            }
            let outcomes = join_all(requests).await;
            let (mut is_any_alive, mut pause) = (false, Duration::ZERO);
            for (fetched, outcome) in wave.iter().zip(outcomes) {
                let Ok(PostOutcome { record, retry_after, is_alive, .. }) = outcome else {
                    continue;
                };
                is_any_alive |= is_alive;
                if record.is_accepted {
                    self.queues.decide(fetched, NotificationVerdict::Delivered);
                } else {
                    pause = pause.max(retry_after);
                    self.queues.decide(fetched, after_failure(&fetched.event, now()));
                }
                self.records.push(record);
            }
            if !is_any_alive || !pause.is_zero() || self.records.iter().any(is_gone) {
                return pause.max(FAILURE_PAUSE);
            }
        }
        Duration::ZERO
    }

    /// Returns the pause before the next round. After a failure the events stay due, so they stay together.
    async fn send_summary(&mut self, mut events: Vec<FetchedEvent>) -> Duration {
        let began = now();
        self.recent_lines.retain(|_, until| *until > began);
        events.retain(|fetched| match self.recent_lines.get(&LineKey::of(&fetched.event)) {
            // An event that has waited for its line once must not wait again, or a full message would leave it for ever.
            Some(until) if began.since(fetched.event.time) < LINE_INTERVAL => {
                self.queues.decide(fetched, NotificationVerdict::Deferred(*until));
                false
            }
            _ => true,
        });
        if events.is_empty() {
            return Duration::ZERO;
        }
        let lines = slack::group_by_line(&events, |fetched| &fetched.event);
        match self.send_message(&lines.concat()).await {
            MessageOutcome::Accepted => return Duration::ZERO,
            MessageOutcome::Failed { pause } => return pause,
            MessageOutcome::Rejected => {}
        }
        // Find the lines that the receiver rejects. Those beyond one message wait for the next round.
        for line in lines.iter().take(LINES_MAX) {
            match self.send_message(line).await {
                MessageOutcome::Accepted => {}
                MessageOutcome::Failed { pause } => return pause,
                MessageOutcome::Rejected => {
                    for fetched in line {
                        self.queues.decide(fetched, after_rejection(&fetched.event, now()));
                    }
                }
            }
        }
        Duration::ZERO
    }

    async fn send_message(&mut self, events: &[&FetchedEvent]) -> MessageOutcome {
        let began = now();
        let all = events.iter().map(|fetched| &fetched.event).collect();
        let Ok(PostOutcome { record, retry_after, is_rejected, .. }) =
            self.notifier.post(&self.subscription, all).await
        else {
            return MessageOutcome::Failed { pause: FAILURE_PAUSE };
        };
        let is_accepted = record.is_accepted;
        self.records.push(record);
        if is_rejected && retry_after.is_zero() {
            return MessageOutcome::Rejected;
        }
        for fetched in events {
            if is_accepted {
                self.recent_lines.insert(LineKey::of(&fetched.event), began + LINE_INTERVAL);
                self.queues.decide(fetched, NotificationVerdict::Delivered);
            } else if after_failure(&fetched.event, began) == NotificationVerdict::Expired {
                self.queues.decide(fetched, NotificationVerdict::Expired);
            }
        }
        let pause = retry_after.max(SLACK_RETRIES.nth(self.failures));
        if is_accepted { MessageOutcome::Accepted } else { MessageOutcome::Failed { pause } }
    }

    fn log_changes(&mut self) {
        let Some(DeliveryRecord { is_accepted, outcome, .. }) = self.records.last() else { return };
        let namespace = self.notifier.namespace_name(&self.subscription);
        let subscription = &self.subscription.name;
        match (is_accepted, self.failures) {
            (false, 0) => {
                warn!(%namespace, %subscription, reason = %outcome, "a receiver does not accept notifications")
            }
            (true, 1..) => {
                info!(%namespace, %subscription, "a receiver accepts notifications again")
            }
            _ => {}
        }
        self.failures = if *is_accepted { 0 } else { self.failures.saturating_add(1) };
    }
}
