//! Concurrency limits in the metadata Raft group's state, and the gates that follow from them.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;

use bytes::Bytes;
use everspan_meta::{
    CONCURRENCY_LIMITS_MAX, CONCURRENCY_OVERRIDES_MAX, ConcurrencyAction, ConcurrencyChange, Meta,
    PauseAction, rows_as_of_a_cut,
};
use everspan_proto::{common::Payload, enums::IndexedValueType, workflowservice as api};
use everspan_storage::Batch;
use everspan_types::{
    Error, NamespaceId, Result, ShardId, Time,
    concurrency::{
        ConcurrencyLimits, ConcurrencyScope as Scope, ConcurrencyState, GATE_KEY_MAX, KnownLimits,
        LimitStatus, PermitCount, StartRate, gate_key,
    },
    golden::{RecordKind, Rows},
    wire::Tagged,
};
use uuid::Uuid;

const NAMESPACE: NamespaceId = NamespaceId(Uuid::from_u128(2));
const NOW: Time = Time::from_millis(1_000);
const RATE: StartRate = StartRate { starts: 100, period_ms: 60_000 };

/// Metadata with one namespace, and the rows written for it.
#[derive(Default)]
struct Stored {
    meta: Meta,
    rows: BTreeMap<Bytes, Bytes>,
}

impl Stored {
    fn new() -> Self {
        let mut this = Self::default();
        let request = api::RegisterNamespaceRequest {
            namespace: "billing".into(),
            workflow_execution_retention_period: Some(prost_types::Duration {
                seconds: 86_400,
                nanos: 0,
            }),
            ..Default::default()
        };
        this.apply(|meta| meta.register(NAMESPACE, &request, 10)).unwrap();
        let attributes = [("Customer".to_owned(), IndexedValueType::Keyword as i32)].into();
        this.apply(|meta| meta.add_attributes("billing", &attributes, &|_| false)).unwrap();
        this
    }

    /// Makes a change, and checks that reloading the rows gives the same limits as those in memory.
    fn apply(&mut self, change: impl FnOnce(&mut Meta) -> Result<Batch>) -> Result<()> {
        let outcome = change(&mut self.meta).map(|batch| {
            for (key, value) in batch.ops {
                match value {
                    Some(value) => self.rows.insert(key, value),
                    None => self.rows.remove(&key),
                };
            }
        });
        let read = Meta::load(&self.rows()).unwrap();
        assert_eq!(read.snapshot().concurrency, self.meta.snapshot().concurrency);
        outcome
    }

    fn change(&mut self, scope: Scope, action: ConcurrencyAction) -> Result<()> {
        let change = ConcurrencyChange::new(NOW, scope, action);
        self.apply(|meta| meta.change_concurrency(NAMESPACE, &change))
    }

    fn set(&mut self, scope: Scope, permits: u32) -> Result<()> {
        self.change(scope, ConcurrencyAction::set(PermitCount::AtMost(permits)))
    }

    fn activate(&mut self, number: u64) {
        self.apply(|meta| Ok(meta.activate_concurrency_limit(NAMESPACE, number))).unwrap();
    }

    fn rows(&self) -> Vec<(Bytes, Bytes)> {
        self.rows.clone().into_iter().collect()
    }

    fn limits(&self) -> &ConcurrencyLimits {
        &self.meta.snapshot().concurrency[&NAMESPACE]
    }

    /// Creates one limit of each kind, starting with those that have no keys.
    fn with_all_kinds() -> Self {
        let mut this = Self::new();
        for scope in [
            queue("mail"),
            Scope::Workflows { workflow_type: "Order".into() },
            by_key(),
            Scope::WorkflowsByFairnessKey { workflow_type: Some("Order".into()) },
            by_customer(),
        ] {
            this.set(scope, 3).unwrap();
        }
        this
    }
}

fn queue(name: &str) -> Scope {
    Scope::Activities { task_queue: name.into() }
}

fn by_key() -> Scope {
    Scope::ActivitiesByFairnessKey { task_queue: "mail".into() }
}

fn by_customer() -> Scope {
    Scope::WorkflowsByAttribute { workflow_type: None, attribute: "Customer".into() }
}

fn override_action(
    keys: impl IntoIterator<Item = String>,
    permits: PermitCount,
) -> ConcurrencyAction {
    let overrides = keys.into_iter().map(|key| (key, Some(permits))).collect();
    ConcurrencyAction::Set { permits: None, overrides }
}

#[test]
fn concurrency_limits_are_renumbered_and_recounted_after_data_loss() {
    let mut stored = Stored::new();
    stored.set(queue("mail"), 3).unwrap();
    let overrides = vec![("a".into(), Some(PermitCount::AtMost(9)))];
    stored.change(by_key(), ConcurrencyAction::Set { permits: None, overrides }).unwrap();
    stored.activate(2);
    stored.apply(|meta| meta.renew(NOW, 4, ShardId(1), &[1, 2, 3], &[4])).unwrap();
    let all = stored.limits();
    assert_eq!(
        (all.status(2), all.limits[&3].permits),
        (LimitStatus::Removed, PermitCount::AtMost(3))
    );
    let limit = &all.limits[&4];
    assert_eq!(
        (limit.state, limit.permits_of("a")),
        (ConcurrencyState::Counting, PermitCount::AtMost(9))
    );

    // Shards may know limits that the metadata Raft group has lost.
    let mut stored = Stored::new();
    stored.apply(|meta| Ok(meta.recount_concurrency(None))).unwrap();
    assert_eq!(stored.meta.snapshot().known_limits(NAMESPACE), KnownLimits::None);
    stored.apply(|meta| Ok(meta.recount_concurrency(Some(NOW)))).unwrap();
    assert_eq!(stored.limits().status(7), LimitStatus::Removed);
    assert!(stored.limits().revision > 1_000_000);
}

#[test]
fn golden_concurrency_limit_encoding_is_unchanged() {
    let mut stored = Stored::with_all_kinds();
    let action = override_action(["gold".to_owned()], PermitCount::Unlimited);
    let change = ConcurrencyChange {
        reason: "why".into(),
        identity: "cli".into(),
        ..ConcurrencyChange::new(NOW, by_key(), action)
    };
    stored.apply(|meta| meta.change_concurrency(NAMESPACE, &change)).unwrap();
    stored.activate(3);
    check_golden(&stored, "meta-concurrency");
}

fn configure_action(rate: Option<StartRate>, keeps_newest: bool) -> ConcurrencyAction {
    ConcurrencyAction::Change(everspan_meta::LimitSettings {
        rates: Some(rate.into()),
        keeps_newest: Some(keeps_newest),
        ..Default::default()
    })
}

#[test]
fn golden_rate_limit_encoding_is_unchanged() {
    let mut stored = Stored::new();
    let whole = Scope::ActivityType { activity_type: "Send".into() };
    stored.change(whole, configure_action(Some(RATE), false)).unwrap();
    stored.set(Scope::ActivityTypeByFairnessKey { activity_type: "Send".into() }, 3).unwrap();
    stored.change(by_customer(), configure_action(None, true)).unwrap();
    check_golden(&stored, "meta-rate-limits");
}

#[test]
fn golden_limit_with_several_rates_encoding_is_unchanged() {
    let mut stored = Stored::new();
    let settings = everspan_meta::LimitSettings {
        rates: Some("500/1m + 100000/1d".parse().unwrap()),
        rate_overrides: vec![("gold".into(), Some("2000/1m".parse().unwrap()))],
        ..Default::default()
    };
    stored.change(by_customer(), ConcurrencyAction::Change(settings)).unwrap();
    check_golden(&stored, "meta-several-rates");
}

#[test]
fn rate_and_debounce_settings_survive_other_changes_until_removed() {
    let mut stored = Stored::new();
    stored.change(by_customer(), configure_action(Some(RATE), true)).unwrap();
    stored.set(by_customer(), 2).unwrap();
    stored
        .change(by_customer(), override_action(["a".to_owned()], PermitCount::Unlimited))
        .unwrap();
    stored.apply(|meta| meta.renew(NOW, 4, ShardId(1), &[1, 2, 3], &[4])).unwrap();
    stored.apply(|meta| Ok(meta.recount_concurrency(Some(NOW)))).unwrap();
    let older = stored.rows();
    let number = stored.limits().last_number;
    stored.activate(number);
    let restored = Meta::load(&rows_as_of_a_cut(older, stored.rows())).unwrap();
    let limit = restored.snapshot().concurrency_limit(NAMESPACE, &by_customer()).unwrap();
    assert_eq!((&*limit.rates, limit.keeps_newest), (&[RATE][..], true));
    assert_eq!(limit.state, ConcurrencyState::Counting);

    stored.change(by_customer(), configure_action(None, false)).unwrap();
    let (_, row) = stored.rows.iter().find(|(key, _)| key.starts_with(b"zl")).unwrap();
    assert_eq!(row[0], 1, "the row has the version of release 0.5.0 again");
}

fn check_golden(stored: &Stored, name: &str) {
    let own = stored.rows.iter().filter(|(key, _)| key.starts_with(b"z"));
    let rows: Rows = own.map(|(key, value)| (key.to_vec(), value.to_vec())).collect();
    let sample = format!("{:?}", stored.meta.snapshot().concurrency);
    let (manifest_dir, version) = (env!("CARGO_MANIFEST_DIR"), rows.last().unwrap().1[0]);
    RecordKind { manifest_dir, name, version }.check(&sample, &rows, |rows| {
        let rows: Vec<_> = rows.iter().map(|(k, v)| (k.clone().into(), v.clone().into())).collect();
        Meta::load(&rows).map(|meta| format!("{:?}", meta.snapshot().concurrency))
    });
}

#[test]
fn per_key_limits_are_ordered_before_limits_without_keys() {
    let stored = Stored::with_all_kinds();
    let limits = stored.limits();
    let names = |gates: Vec<everspan_types::concurrency::GateName>| -> Vec<String> {
        gates.iter().map(|gate| format!("{}/{}", gate.limit, gate.key)).collect()
    };
    assert_eq!(names(limits.activity_gates("mail", "Send", "a")), ["3/a", "1/"]);
    assert_eq!(names(limits.activity_gates("mail", "Send", "")), ["1/"]);
    assert!(limits.activity_gates("Order", "Send", "a").is_empty());
    let workflow = |workflow_type, fairness_key, json: &'static str| {
        let payload = Payload { data: json.into(), ..Payload::default() };
        let attribute = |name: &str| (name == "Customer").then_some(&payload);
        names(limits.workflow_gates(workflow_type, fairness_key, attribute))
    };
    assert_eq!(workflow("Order", "a", "\"c\""), ["4/a", "5/c", "2/"]);
    assert_eq!(workflow("Other", "a", "[\"c\", \"d\"]"), ["5/c"]);
    assert_eq!(workflow("Other", "", "42"), ["5/42"]);
    for nothing in ["null", "\"\"", "[]", "{"] {
        assert!(workflow("Other", "a", nothing).is_empty(), "{nothing}");
    }
}

#[test]
fn long_limit_keys_are_truncated_and_stay_distinct() {
    let [a, b] = ["a", "b"].map(|end| gate_key(&("ä".repeat(500) + end)).unwrap());
    assert!(a != b && a.len() <= GATE_KEY_MAX);
    assert_eq!(gate_key(&a).unwrap(), a, "a key that a list shows names its gate");
}

#[test]
fn recreated_concurrency_limit_does_not_reuse_its_old_id_number() {
    let mut stored = Stored::new();
    assert_eq!(stored.meta.snapshot().known_limits(NAMESPACE), KnownLimits::None);
    stored.set(queue("mail"), 1).unwrap();
    stored.activate(1);
    stored.set(queue("mail"), 2).unwrap();
    assert_eq!(stored.limits().limits[&1].state, ConcurrencyState::Active);
    let revision = stored.limits().revision;
    stored.set(queue("mail"), 2).unwrap();
    assert_eq!(stored.limits().revision, revision, "a repetition changes nothing");
    stored.change(queue("mail"), ConcurrencyAction::Remove).unwrap();
    assert_eq!(stored.limits().status(2), LimitStatus::NotYetKnown);
    stored.set(queue("mail"), 1).unwrap();
    stored.activate(1);
    assert_eq!(stored.limits().status(1), LimitStatus::Removed);
    assert_eq!(stored.limits().limits[&2].state, ConcurrencyState::Counting);
}

#[test]
fn number_of_concurrency_limits_and_overrides_is_bounded() {
    let mut stored = Stored::new();
    let keys = (0..CONCURRENCY_OVERRIDES_MAX).map(|n| n.to_string());
    for n in 2..CONCURRENCY_LIMITS_MAX {
        stored.set(queue(&n.to_string()), 1).unwrap();
    }
    stored.change(by_key(), override_action(keys, PermitCount::AtMost(1))).unwrap();
    let one_more =
        stored.change(by_customer(), override_action(["a".to_owned()], PermitCount::AtMost(1)));
    assert!(matches!(one_more, Err(Error::FailedPrecondition(_))));
    stored.set(by_customer(), 1).unwrap();
    assert!(matches!(stored.set(queue("more"), 1), Err(Error::FailedPrecondition(_))));
    stored.set(by_customer(), 2).unwrap();
}

#[test]
fn purging_a_namespace_removes_its_concurrency_limits() {
    let mut stored = Stored::with_all_kinds();
    let other = NamespaceId(Uuid::from_u128(3));
    assert_eq!(stored.meta.snapshot().known_limits(other), KnownLimits::Unknown);
    stored.apply(|meta| meta.delete(NAMESPACE, NOW)).unwrap();
    assert!(matches!(stored.set(queue("new"), 1), Err(Error::NamespaceNotFound(_))));
    stored.apply(|meta| meta.purge(NAMESPACE, NOW)).unwrap();
    assert!(stored.meta.snapshot().concurrency.is_empty());
    let gone = KnownLimits::Some(ConcurrencyLimits::purged(NAMESPACE).into());
    assert_eq!(stored.meta.snapshot().known_limits(NAMESPACE), gone);
}

/// The backup may have the shards' state from before they counted their running work for the limit.
#[test]
fn limit_activated_during_a_backup_recounts_running_work_after_restore() {
    let mut stored = Stored::new();
    stored.set(queue("a"), 1).unwrap();
    stored.activate(1);
    stored.set(queue("b"), 1).unwrap();
    let older = stored.rows();
    stored.set(queue("c"), 1).unwrap();
    stored.activate(2);
    stored.activate(3);
    let restored = Meta::load(&rows_as_of_a_cut(older, stored.rows())).unwrap();
    let limits = restored.snapshot().concurrency_limits_of(NAMESPACE);
    let active: Vec<bool> = limits.map(|limit| limit.state == ConcurrencyState::Active).collect();
    assert_eq!(active, [true, false, false]);
}

fn mail() -> Scope {
    Scope::Activities { task_queue: "mail".into() }
}

impl Stored {
    fn pause_action(&mut self, action: PauseAction) {
        self.change(mail(), ConcurrencyAction::Pause(action, Tagged(()))).unwrap();
    }

    /// The permits and rates that hold for the queue's activities. None without a limit.
    fn in_force(&self) -> Option<String> {
        let limit = self.meta.snapshot().concurrency_limit(NAMESPACE, &mail())?;
        Some(format!("{}, {}", limit.permits_of(""), limit.rates_of("")))
    }
}

#[test]
fn pause_keeps_the_settings_of_its_limit_and_survives_their_changes() {
    let mut stored = Stored::new();
    stored.change(mail(), configure_action(Some(RATE), false)).unwrap();
    stored.pause_action(PauseAction::Pause);
    stored.set(mail(), 7).unwrap();
    assert_eq!(stored.in_force().unwrap(), "0, 100/1m");
    stored.pause_action(PauseAction::Resume(Some("5/s".parse().unwrap())));
    assert_eq!(stored.in_force().unwrap(), "7, 5/1s + 100/1m");
    stored.pause_action(PauseAction::Resume(Some("500/m".parse().unwrap())));
    assert_eq!(stored.in_force().unwrap(), "7, 100/1m");
    stored.pause_action(PauseAction::FinishResume);
    let (_, row) = stored.rows.iter().find(|(key, _)| key.starts_with(b"zl")).unwrap();
    assert_eq!(row[0], 2, "the row has the version of release 0.6.0 again");
}

#[test]
fn removing_a_paused_limit_keeps_its_pause_until_the_resume() {
    let mut stored = Stored::new();
    stored.set(mail(), 7).unwrap();
    stored.pause_action(PauseAction::Pause);
    stored.change(mail(), ConcurrencyAction::Remove).unwrap();
    assert_eq!(stored.in_force().unwrap(), "0, unlimited");
    stored.pause_action(PauseAction::Resume(None));
    assert_eq!(stored.in_force(), None);
}

#[test]
fn late_end_of_a_resume_does_not_end_a_new_pause() {
    let mut stored = Stored::new();
    stored.pause_action(PauseAction::Resume(Some(RATE)));
    assert_eq!(stored.in_force(), None);
    for action in [PauseAction::Pause, PauseAction::Resume(Some(RATE)), PauseAction::Pause] {
        stored.pause_action(action);
    }
    stored.pause_action(PauseAction::FinishResume);
    assert_eq!(stored.in_force().unwrap(), "0, unlimited");
}

#[test]
fn golden_paused_limit_encoding_is_unchanged() {
    let mut stored = Stored::new();
    stored.set(mail(), 7).unwrap();
    let action = ConcurrencyAction::Pause(PauseAction::Pause, Tagged(()));
    let (reason, identity) = ("outage".into(), "cli".into());
    let change = ConcurrencyChange { scope: mail(), action, reason, identity, time: NOW };
    stored.apply(|meta| meta.change_concurrency(NAMESPACE, &change)).unwrap();
    stored.pause_action(PauseAction::Resume(Some(RATE)));
    check_golden(&stored, "meta-paused-limit");
}

#[test]
fn golden_queue_options_and_batch_updates_encoding_is_unchanged() {
    use everspan_meta::{BatchName, BatchOrder, BatchUpdates, QueueName, QueueOptions};
    let (mut stored, id) = (Stored::new(), Uuid::from_u128(3));
    let (queue, job) = (
        QueueName::of_activities(NAMESPACE, "render"),
        BatchName { namespace: NAMESPACE, job_id: "job".into() },
    );
    let order = BatchOrder { id, start_time: NOW, request: Box::default() };
    let updates = BatchUpdates { per_second: Some(2.5), already_closed: 3 };
    let options = QueueOptions { retries_lost_activities: true };
    stored.apply(|meta| meta.set_queue_options(queue, options)).unwrap();
    stored.apply(|meta| meta.start_batch(job.clone(), order, 1)).unwrap();
    stored.apply(|meta| meta.update_batch(&job, id, &updates)).unwrap();
    let own = stored.rows.iter().filter(|(key, _)| b"oqz".contains(&key[0]));
    let rows: Rows = own.map(|(key, value)| (key.to_vec(), value.to_vec())).collect();
    let kind =
        RecordKind { manifest_dir: env!("CARGO_MANIFEST_DIR"), name: "meta-options", version: 2 };
    kind.check(&(true, updates), &rows, |rows| {
        let rows: Vec<_> = rows.iter().map(|(k, v)| (k.clone().into(), v.clone().into())).collect();
        let meta = Meta::load(&rows)?;
        let snapshot = meta.snapshot();
        let retries = snapshot.retries_lost_activities(NAMESPACE, "render");
        Ok::<_, everspan_types::EnvelopeError>((retries, snapshot.batches[&job].updates))
    });
}
