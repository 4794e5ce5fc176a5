//! Tests that pending work survives rows that are unreadable for a while, as on a full disk.

#![allow(clippy::unwrap_used)]

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use everspan_proto::{common::RetryPolicy, workflowservice as api};
use everspan_shard::{
    RunKey, Shard,
    call::{Call, ShardCall},
    mark_taken, start_run,
};
use everspan_storage::{Batch, Error, MemStore, Ops, Result, Store, Table};
use everspan_types::{
    ShardId,
    notification::{Notification, NotificationCall, NotificationSubject},
};
use uuid::Uuid;

use crate::common::{NAMESPACE, NOW, RUN, commit, shard_on, stage, start_params, workflow};

/// A store whose reads fail while a flag is set.
#[derive(Debug, Default)]
struct Unreadable {
    store: MemStore,
    is_broken: AtomicBool,
    is_damaged: AtomicBool,
    has_readable_keys: AtomicBool,
}

impl Unreadable {
    fn check(&self) -> Result<()> {
        if self.is_damaged.load(Ordering::Relaxed) {
            return Err(Error::Corrupt("a row".into()));
        }
        match self.is_broken.load(Ordering::Relaxed) {
            true => Err(Error::Io("closed after a failed write".into())),
            false => Ok(()),
        }
    }
}

impl Store for Unreadable {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.check().and_then(|()| self.store.get(key))
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        limit: usize,
        reverse: bool,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        self.check().and_then(|()| self.store.scan(start, end, limit, reverse))
    }

    fn keys(&self, start: &[u8], end: &[u8], limit: usize, reverse: bool) -> Result<Vec<Bytes>> {
        if !self.has_readable_keys.load(Ordering::Relaxed) {
            self.check()?;
        }
        self.store.keys(start, end, limit, reverse)
    }

    fn write(&self, ops: Ops<'_>) -> Result<()> {
        self.store.write(ops)
    }

    fn flush(&self) -> Result<()> {
        self.store.flush()
    }

    fn size_on_disk(&self) -> u64 {
        self.store.size_on_disk()
    }
}

/// A leading shard with one committed run, which times out after ten seconds and would be retried.
fn shard() -> (Arc<Unreadable>, Shard) {
    let store = Arc::<Unreadable>::default();
    let mut shard = shard_on(store.clone());
    shard.load_totals();
    shard.wakes.load(&shard.store.table, NOW).unwrap();
    let call: Call = api::StartWorkflowExecutionRequest {
        workflow_run_timeout: Some(prost_types::Duration { seconds: 10, nanos: 0 }),
        retry_policy: Some(RetryPolicy { maximum_attempts: 3, ..RetryPolicy::default() }),
        ..workflow("w")
    }
    .into_call();
    let (_, out) = start_run(&mut shard, start_params(RUN), &call).unwrap();
    commit(&mut shard, out.batch);
    (store, shard)
}

#[test]
fn loaded_timers_fire_during_read_errors_and_failed_ones_are_retried() {
    let (store, mut shard) = shard();
    store.is_broken.store(true, Ordering::Relaxed);
    let now = NOW + Duration::from_secs(100);
    assert_eq!(shard.wakes.take_due(&shard.store, now, 9), Ok(vec![RUN]), "it was known before");
    assert!(shard.wakes.next_wake() > now, "no spinning");
    // The run itself was unreadable, so it is woken again.
    shard.wakes.wake_later(RUN, now);
    assert_eq!(shard.wakes.take_due(&shard.store, now, 9), Ok(vec![]));
    let later = shard.wakes.next_wake();
    store.is_broken.store(false, Ordering::Relaxed);
    assert!(shard.wakes.take_due(&shard.store, later, 9).unwrap().contains(&RUN));
}

#[test]
fn timer_that_fails_on_read_error_fires_again_later() {
    let (store, mut shard) = shard();
    let mut run =
        shard.store.load(RunKey { namespace: NAMESPACE, workflow_id: "w", run_id: RUN }).unwrap();
    let now = NOW + Duration::from_secs(11);
    assert_eq!(shard.wakes.take_due(&shard.store, now, 9), Ok(vec![RUN]));
    store.is_broken.store(true, Ordering::Relaxed);
    let out = run.wake(&mut shard, now);
    assert!(out.batch.is_empty(), "its retry needs the first event");
    let later = shard.wakes.next_wake();
    store.is_broken.store(false, Ordering::Relaxed);
    assert_eq!(shard.wakes.take_due(&shard.store, later, 9), Ok(vec![RUN]));
    let out = run.wake(&mut shard, later);
    assert_eq!(out.runs.len(), 1, "it timed out, and runs again");
}

#[test]
fn corruption_is_reported_as_damaged_and_io_error_as_unavailable() {
    let (store, mut shard) = shard();
    let call: Call = api::DescribeWorkflowExecutionRequest::default().into_call();
    store.is_broken.store(true, Ordering::Relaxed);
    let error = shard.store.route(NAMESPACE, "other", &call).unwrap_err();
    assert!(matches!(error, everspan_types::Error::Unavailable(_)), "{error:?}");
    assert_eq!(shard.store.table.take_damage(), None);
    store.is_damaged.store(true, Ordering::Relaxed);
    let error = shard.store.route(NAMESPACE, "other", &call).unwrap_err();
    assert!(matches!(error, everspan_types::Error::Damaged(_)), "{error:?}");
    assert_eq!(shard.store.table.take_damage().as_deref(), Some("a row"));
}

#[test]
fn message_counts_as_applied_once_its_write_is_staged_unless_that_is_discarded() {
    let (_, mut shard) = shard();
    let from = ShardId(7);
    assert_eq!(shard.messages.is_taken(&shard.store, from, 1), Ok(false));
    let mut batch = Batch::default();
    mark_taken(from, 3, &mut batch);
    stage(&mut shard, batch);
    assert_eq!(
        (
            shard.messages.is_taken(&shard.store, from, 3),
            shard.messages.is_taken(&shard.store, from, 4)
        ),
        (Ok(true), Ok(false))
    );
    shard.store.table.discard_staged();
    assert_eq!(
        shard.messages.is_taken(&shard.store, from, 3),
        Ok(false),
        "its change came to nothing"
    );
}

#[test]
fn damaged_notifications_are_dropped_only_without_other_replicas() {
    let ((store, mut shard), id) = (shard(), Uuid::from_u128(7));
    let causes = vec![(id, Notification { id, time: NOW, subject: NotificationSubject::Test })];
    let announce = NotificationCall::Announce { subscription: id, causes, keep: None };
    let (_, batch) = shard.store.notifications(NOW, &announce, true).unwrap();
    commit(&mut shard, batch);
    shard.store.table.begin_checkpoint().unwrap().write(&*store, usize::MAX).unwrap();
    shard.store.table = Table::open(shard.id, store.clone()).unwrap();
    store.is_damaged.store(true, Ordering::Relaxed);
    store.has_readable_keys.store(true, Ordering::Relaxed);
    for call in [
        NotificationCall::Report { with_idle: true },
        NotificationCall::Fetch { subscription: id, after: None, limit: 9 },
        NotificationCall::Deliveries(id),
    ] {
        let answers =
            [false, true].map(|is_alone| shard.store.notifications(NOW, &call, is_alone).is_ok());
        assert_eq!(answers, [false, true], "{call:?}");
    }
    let (_, batch) = shard.store.notifications(NOW, &NotificationCall::Clear(id), true).unwrap();
    assert_eq!(batch.ops.len(), 3, "the event, the head and the journal");
}
