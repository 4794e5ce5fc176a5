//! A shard's queues of notification events, one for each subscription.
//!
//! An event contains everything that its receiver gets, so it needs neither its run nor its slot. It stays in its shard
//! through splits and merges, since a shard continues to exist without slots.

use std::collections::BTreeMap;

use bytes::Bytes;
use everspan_execution::{State, exceeded_limit_record, failure_record, will_retry};
use everspan_proto::{enums::WorkflowExecutionStatus as Status, history::HistoryEvent};
use everspan_storage::Batch;
use everspan_types::{
    Error, Result, Time,
    notification::{
        DELIVERIES_KEPT, Notification, NotificationBacklog, NotificationCall, NotificationGap,
        NotificationPosition, NotificationResponse, NotificationSubject, NotificationVerdict,
        NotifyOn, WorkflowClose,
    },
};
use everspan_visibility::Record;
use serde::de::DeserializeOwned;
use uuid::Uuid;

use crate::{
    rows::{
        ReadRows, is_lasting, keys,
        notification::{self as rows, EVENTS, HEADS, JOURNALS, QueueHead, SubscriptionJournal},
        unreadable,
    },
    store::ShardStore,
};

/// Most events of a removed subscription that one call deletes.
const CLEARED_AT_ONCE: usize = 512;

/// Returns `substitute()` if `read` failed permanently, so that one unreadable row does not block a queue.
fn or_if_lost<T>(read: Result<T>, is_alone: bool, substitute: impl FnOnce() -> T) -> Result<T> {
    match read {
        Err(error) if is_lasting(&error, is_alone) => Ok(substitute()),
        read => read,
    }
}

impl QueueHead {
    fn push(&mut self, subscription: Uuid, due: Time, event: &Notification, batch: &mut Batch) {
        let position = NotificationPosition { due, id: event.id };
        batch.put(rows::event_key(subscription, position), rows::to_bytes(event));
        self.waiting += 1;
    }

    fn record_drop(&mut self, event: &Notification) {
        let new = match event.subject {
            NotificationSubject::Gap(gap) => gap,
            _ => NotificationGap { count: 1, from: event.time, until: event.time },
        };
        self.record_gap(new);
    }

    fn record_gap(&mut self, new: NotificationGap) {
        self.gap = Some(self.gap.map_or(new, |old| NotificationGap {
            count: old.count + new.count,
            from: old.from.min(new.from),
            until: old.until.max(new.until),
        }));
    }
}

impl ShardStore {
    /// Queues a notification about a run that has just closed, for each subscription that matches it.
    pub(crate) fn notify_of_close(
        &self,
        state: &State,
        record: &Record,
        events: &[HistoryEvent],
        batch: &mut Batch,
    ) {
        let exceeded_limit = exceeded_limit_record(state, events);
        let kind = match Status::try_from(record.status) {
            Ok(Status::Failed) => NotifyOn::Failed,
            Ok(Status::Terminated) if exceeded_limit.is_some() => NotifyOn::Failed,
            Ok(Status::TimedOut) => NotifyOn::TimedOut,
            Ok(Status::Completed) => NotifyOn::Completed,
            _ => return,
        };
        if state.schedule.is_some() || state.is_standalone() || !state.mode().rules().advances {
            return;
        }
        let will_retry = will_retry(events);
        for subscription in self.view.subscriptions(kind, will_retry, record) {
            let run = WorkflowClose {
                kind,
                workflow_id: record.workflow_id.clone(),
                run_id: record.run_id,
                workflow_type: record.workflow_type.clone(),
                task_queue: record.task_queue.clone(),
                start_time: record.start_time,
                close_time: record.close_time.unwrap_or_default(),
                failure: exceeded_limit.clone().or_else(|| failure_record(state, events)),
            };
            let time = state.retained_since().unwrap_or_default();
            let event = Notification::of_close(subscription, time, run, will_retry);
            self.enqueue(subscription, &event, batch);
        }
    }

    fn enqueue(&self, subscription: Uuid, event: &Notification, batch: &mut Batch) {
        let key = rows::key(HEADS, subscription);
        let staged = batch.ops.iter().position(|(written, _)| *written == key);
        let raw = match staged {
            Some(at) => batch.ops.remove(at).1,
            // An unreadable count must cost neither the close nor its event.
            None => self.get(&key).ok().flatten(),
        };
        let mut head: QueueHead =
            raw.and_then(|raw| rows::from_bytes(&raw).ok()).unwrap_or_default();
        if head.waiting < self.view.notifications_max() {
            head.push(subscription, event.time, event, batch);
        } else {
            head.record_drop(event);
        }
        batch.put(key, rows::to_bytes(&head));
    }

    fn notification_row<T: DeserializeOwned>(&self, key: &[u8]) -> Result<Option<T>> {
        self.get(key)?.map(|raw| rows::from_bytes(&raw)).transpose()
    }

    fn subscription_row<T: DeserializeOwned + Default>(
        &self,
        prefix: &[u8],
        id: Uuid,
        is_alone: bool,
    ) -> Result<T> {
        let read = self.notification_row(&rows::key(prefix, id));
        Ok(or_if_lost(read, is_alone, || None)?.unwrap_or_default())
    }

    /// Reads a queued notification. One that is permanently unreadable is returned as a notice that one notification
    /// was lost.
    fn queued_event(
        &self,
        id: Uuid,
        at: NotificationPosition,
        is_alone: bool,
    ) -> Result<Option<Notification>> {
        or_if_lost(self.notification_row(&rows::event_key(id, at)), is_alone, || {
            let gap = NotificationGap { count: 1, from: at.due, until: at.due };
            Some(Notification { id: at.id, time: at.due, subject: NotificationSubject::Gap(gap) })
        })
    }

    /// The keys from `start` up to `end`. Unlike a scan, this does not fail on damaged values.
    fn keys_between(&self, mut start: Vec<u8>, end: &[u8], limit: usize) -> Result<Vec<Bytes>> {
        let mut found = Vec::new();
        while found.len() < limit && start.as_slice() < end {
            let Some(key) = self.table.next_key(&start, end)? else { break };
            start = keys::past(&key);
            found.push(key);
        }
        Ok(found)
    }

    fn keys_under(&self, prefix: &[u8], limit: usize) -> Result<Vec<Bytes>> {
        self.keys_between(prefix.to_vec(), &keys::past(prefix), limit)
    }

    /// Handles a request about notifications. Send the answer once the rows are committed.
    ///
    /// # Errors
    /// If keys cannot be read, or if rows cannot be read now but a retry or another replica may succeed.
    pub fn notifications(
        &self,
        now: Time,
        call: &NotificationCall,
        is_alone: bool,
    ) -> Result<(NotificationResponse, Batch)> {
        match self.answer_about_notifications(now, call, is_alone) {
            Err(Error::Damaged(_)) if is_alone && !self.is_refillable() => {
                self.table.drop_damaged_keys(EVENTS, &keys::past(JOURNALS)).map_err(unreadable)?;
                self.table.accept_loss(EVENTS, &keys::past(JOURNALS)).map_err(unreadable)?;
                self.answer_about_notifications(now, call, is_alone)
            }
            answer => answer,
        }
    }

    fn answer_about_notifications(
        &self,
        now: Time,
        call: &NotificationCall,
        is_alone: bool,
    ) -> Result<(NotificationResponse, Batch)> {
        let (mut answer, mut batch) = (NotificationResponse::Done, Batch::default());
        match call {
            NotificationCall::Report { with_idle } => {
                answer = self.report_notifications(now, *with_idle, is_alone)?;
            }
            NotificationCall::Fetch { subscription, after, limit } => {
                answer = self.due_notifications(now, *subscription, *after, *limit, is_alone)?;
            }
            NotificationCall::Settle(id, verdicts) => {
                self.settle_notifications(now, *id, verdicts, is_alone, &mut batch)?;
            }
            NotificationCall::Announce { subscription, causes, keep } => {
                self.change_journal(*subscription, is_alone, &mut batch, |journal, batch| {
                    journal
                        .causes
                        .retain(|cause| keep.as_ref().is_none_or(|all| all.contains(cause)));
                    for (cause, event) in causes {
                        if journal.causes.insert(*cause) {
                            self.enqueue(*subscription, event, batch);
                        }
                    }
                })?;
            }
            NotificationCall::Record(id, new) => {
                self.change_journal(
                    *id,
                    is_alone,
                    &mut batch,
                    |SubscriptionJournal { deliveries, .. }, _| {
                        deliveries.retain(|old| !new.contains(old));
                        deliveries.extend_from_slice(new);
                        deliveries.drain(..deliveries.len().saturating_sub(DELIVERIES_KEPT));
                    },
                )?;
            }
            NotificationCall::Deliveries(id) => {
                let journal: SubscriptionJournal =
                    self.subscription_row(JOURNALS, *id, is_alone)?;
                answer = NotificationResponse::Deliveries(journal.deliveries);
            }
            NotificationCall::Clear(id) => {
                let events = self.keys_under(&rows::key(EVENTS, *id), CLEARED_AT_ONCE)?;
                if events.len() < CLEARED_AT_ONCE {
                    batch.delete(rows::key(HEADS, *id));
                    batch.delete(rows::key(JOURNALS, *id));
                }
                events.into_iter().for_each(|key| batch.delete(key));
            }
        }
        Ok((answer, batch))
    }

    fn change_journal(
        &self,
        id: Uuid,
        is_alone: bool,
        batch: &mut Batch,
        change: impl FnOnce(&mut SubscriptionJournal, &mut Batch),
    ) -> Result<()> {
        let old: SubscriptionJournal = self.subscription_row(JOURNALS, id, is_alone)?;
        let mut new = old.clone();
        change(&mut new, batch);
        if new != old {
            batch.put(rows::key(JOURNALS, id), rows::to_bytes(&new));
        }
        Ok(())
    }

    fn report_notifications(
        &self,
        now: Time,
        with_idle: bool,
        is_alone: bool,
    ) -> Result<NotificationResponse> {
        let mut backlogs = BTreeMap::new();
        if with_idle {
            let journals = self.keys_under(JOURNALS, usize::MAX)?;
            let ids = journals.iter().filter_map(|key| rows::parse_subscription(key));
            backlogs.extend(ids.map(|id| (id, NotificationBacklog::default())));
        }
        for key in self.keys_under(HEADS, usize::MAX)? {
            let Some(id) = rows::parse_subscription(&key) else { continue };
            let QueueHead { waiting, gap } = self.subscription_row(HEADS, id, is_alone)?;
            let first = self.table.next_key(&rows::key(EVENTS, id), &rows::end_of_due(id, now))?;
            let dropped = gap.map_or(0, |gap| gap.count);
            backlogs.insert(id, NotificationBacklog { waiting, dropped, is_due: first.is_some() });
        }
        Ok(NotificationResponse::Backlogs(backlogs))
    }

    fn due_notifications(
        &self,
        now: Time,
        id: Uuid,
        after: Option<NotificationPosition>,
        limit: u32,
        is_alone: bool,
    ) -> Result<NotificationResponse> {
        let start = after.map_or(rows::key(EVENTS, id), |at| keys::past(&rows::event_key(id, at)));
        let (end, mut events) = (rows::end_of_due(id, now), Vec::new());
        for key in self.keys_between(start, &end, limit as usize)? {
            let Some(at) = rows::parse_position(&key) else { continue };
            events.extend(self.queued_event(id, at, is_alone)?.map(|event| (at, event)));
        }
        Ok(NotificationResponse::Events(events))
    }

    fn settle_notifications(
        &self,
        now: Time,
        id: Uuid,
        verdicts: &[(NotificationPosition, NotificationVerdict)],
        is_alone: bool,
        batch: &mut Batch,
    ) -> Result<()> {
        let mut head: QueueHead = self.subscription_row(HEADS, id, is_alone)?;
        let (mut gone, mut is_accepting) = (0, false);
        for (position, verdict) in verdicts {
            let Some(event) = self.queued_event(id, *position, is_alone)? else { continue };
            batch.delete(rows::event_key(id, *position));
            match *verdict {
                NotificationVerdict::Delivered => is_accepting = true,
                NotificationVerdict::Expired => head.record_drop(&event),
                NotificationVerdict::Deferred(due) => {
                    let key = rows::event_key(id, NotificationPosition { due, ..*position });
                    batch.put(key, rows::to_bytes(&event));
                    continue;
                }
            }
            gone += 1;
        }
        if gone == 0 {
            return Ok(());
        }
        // The rows decide whether the queue is empty: a wrong count must hide no event from reports.
        let is_empty = self.keys_under(&rows::key(EVENTS, id), gone + 1)?.len() <= gone;
        if is_empty && head.waiting > gone as u64 {
            // Their keys were damaged, and their times are unknown.
            head.record_gap(NotificationGap {
                count: head.waiting - gone as u64,
                from: Time::ZERO,
                until: now,
            });
        }
        head.waiting = if is_empty { 0 } else { head.waiting.saturating_sub(gone as u64).max(1) };
        if let Some(gap) = head.gap.take_if(|_| is_accepting || is_empty) {
            let event = Notification {
                id: Uuid::new_v5(&id, &rows::to_bytes(&(self.id, gap))),
                time: now,
                subject: NotificationSubject::Gap(gap),
            };
            head.push(id, now, &event, batch);
        }
        batch.set(rows::key(HEADS, id), (head.waiting > 0).then(|| rows::to_bytes(&head).into()));
        Ok(())
    }
}
