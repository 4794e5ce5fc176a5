//! Limits on how many activities or workflows of a namespace run at a time, or start per period.
//!
//! Each limit has a row. Another row has the namespace's counters, and outlives the limits, so that no number is
//! used twice.

mod pause;

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use everspan_proto::{enums::IndexedValueType, workflowservice as api};
use everspan_storage::Batch;
use everspan_types::{
    EnvelopeError, Error, FAIRNESS_KEY_MAX, NamespaceId, OWN_NAMESPACE, RESERVED_QUEUE, Result,
    Time,
    concurrency::{
        ConcurrencyLimit, ConcurrencyLimits, ConcurrencyScope, ConcurrencyState, KnownLimits,
        LimitPause, PermitCount, StartRate, StartRates, gate_key,
    },
    decode, encode,
    wire::Tagged,
};
use serde::{Deserialize, Serialize};

pub use self::pause::PauseAction;
use super::{Meta, Snapshot, VERSION};
use crate::{namespace::Namespace, queue_config::QueueName};

/// Maximum number of concurrency limits of a namespace. Each new task is compared with all of them.
pub const CONCURRENCY_LIMITS_MAX: usize = 100;
/// Maximum number of per-key overrides in all concurrency limits of a namespace. Every node keeps them in memory.
pub const CONCURRENCY_OVERRIDES_MAX: usize = 2_000;
/// Maximum number of permits (activities or workflows that may run at once) of a concurrency limit or of one of its
/// keys. The API's field has only 31 bits.
const PERMITS_MAX: u32 = i32::MAX.unsigned_abs();
/// Maximum length in bytes of the texts in a concurrency limit: the reason, the identity, and the name of a task queue
/// or a type.
const TEXT_MAX: usize = 1_000;
/// Each new concurrency limit takes the next number in its namespace. This is an upper bound on how many such numbers a
/// recovery of the metadata Raft group from quorum loss can forget.
const LOST_NUMBERS_MAX: u64 = 1_000;
/// Prefix of the database keys under which each namespace's counters for its concurrency limits are stored.
pub(crate) const COUNTERS: &[u8] = b"zc";
/// Prefix of the database keys under which concurrency limits are stored.
pub(crate) const LIMIT: &[u8] = b"zl";
/// Format version of a stored concurrency limit that has a start rate, an activity type or debounce. Other limits
/// are stored as release 0.5.0 stores them.
const RATE_VERSION: u8 = 2;
/// Format version of a stored concurrency limit that has several start rates, or rates for individual keys.
const SEVERAL_RATES_VERSION: u8 = 3;
/// Format version of a stored concurrency limit that has [`LimitExtensions`].
const EXTENDED_VERSION: u8 = 4;

/// The part of a stored concurrency limit that may gain fields. Give a new field the next tag.
#[derive(Clone, PartialEq, prost::Message)]
struct LimitExtensions {
    #[prost(message, optional, tag = "1")]
    pause: Option<LimitPause>,
}

/// A user's operation that sets or removes a concurrency limit. It is idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConcurrencyAction {
    /// A part of `Change`. Only release 0.8.0 sends it.
    Set {
        /// How many activities or workflows may run at once, for each key without a number of its own in `overrides`.
        /// If absent, a new per-key limit is unlimited.
        permits: Option<PermitCount>,
        /// How many activities or workflows may run at once for individual keys. `None` returns a key to the limit's
        /// default.
        overrides: Vec<(String, Option<PermitCount>)>,
    },
    /// Removes the limit, if there is one. A paused limit loses only its settings.
    Remove,
    /// A larger part of `Change`. Only release 0.8.0 sends it.
    Configure {
        permits: Option<PermitCount>,
        overrides: Vec<(String, Option<PermitCount>)>,
        /// The new limit on starts per period. `Some(None)` removes that limit, and `None` keeps it.
        rate: Option<Option<StartRate>>,
        keeps_newest: Option<bool>,
    },
    /// Creates or changes the limit.
    Change(LimitSettings),
    /// Pauses or resumes the work that the limit counts.
    Pause(PauseAction, Tagged<()>),
}

/// New settings of a concurrency limit. Absent ones keep their values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitSettings {
    pub permits: Option<PermitCount>,
    /// How many activities or workflows may run at once for individual keys. `None` returns a key to the limit's
    /// default.
    pub overrides: Vec<(String, Option<PermitCount>)>,
    /// If set, replaces all of the limit's start rates (maximum starts per period).
    pub rates: Option<StartRates>,
    /// Start rates for individual keys. `None` returns a key to the limit's default rates.
    pub rate_overrides: Vec<(String, Option<StartRates>)>,
    pub keeps_newest: Option<bool>,
}

impl ConcurrencyAction {
    /// The settings that this action changes. `None` for [`Self::Remove`] and [`Self::Pause`].
    #[must_use]
    pub fn into_settings(self) -> Option<LimitSettings> {
        let unchanged = LimitSettings::default();
        match self {
            Self::Set { permits, overrides } => {
                Some(LimitSettings { permits, overrides, ..unchanged })
            }
            Self::Configure { permits, overrides, rate, keeps_newest } => {
                let rates = rate.map(StartRates::from);
                Some(LimitSettings { permits, overrides, rates, keeps_newest, ..unchanged })
            }
            Self::Change(settings) => Some(settings),
            Self::Remove | Self::Pause(..) => None,
        }
    }

    /// An action that sets only how many activities or workflows may run at once, for each key that has no number of
    /// its own.
    #[must_use]
    pub fn set(permits: PermitCount) -> Self {
        Self::Change(LimitSettings { permits: Some(permits), ..LimitSettings::default() })
    }
}

/// A user's change of a concurrency limit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConcurrencyChange {
    pub scope: ConcurrencyScope,
    pub action: ConcurrencyAction,
    pub reason: String,
    pub identity: String,
    pub time: Time,
}

impl ConcurrencyChange {
    /// A change without a reason or an identity.
    #[must_use]
    pub fn new(time: Time, scope: ConcurrencyScope, action: ConcurrencyAction) -> Self {
        Self { scope, action, reason: String::new(), identity: String::new(), time }
    }
}

/// Extracts the change of the concurrency limit from an update of a task queue's configuration, if it has one.
pub(super) fn change_of_queue(
    snapshot: &Snapshot,
    time: Time,
    queue: &QueueName,
    r: &api::UpdateTaskQueueConfigRequest,
) -> Result<Option<ConcurrencyChange>> {
    let Some(update) = &r.update_queue_concurrency_limit else { return Ok(None) };
    let scope = queue.concurrency_scope();
    let old = scope.as_ref().and_then(|scope| snapshot.concurrency_limit(queue.namespace, scope));
    let action = match &update.concurrency_limit {
        Some(limit) => {
            let negative = |_| Error::invalid("ConcurrentTasks must be non-negative.");
            let permits = u32::try_from(limit.concurrent_tasks).map_err(negative)?;
            ConcurrencyAction::set(PermitCount::AtMost(permits))
        }
        // This API does not show the limit's rate, so it must not remove it.
        None if old.is_some_and(|old| !old.rates.is_empty()) => {
            ConcurrencyAction::set(PermitCount::Unlimited)
        }
        None => ConcurrencyAction::Remove,
    };
    let (reason, identity) = (update.reason.clone(), r.identity.clone());
    match scope {
        Some(scope) => Ok(Some(ConcurrencyChange { scope, action, reason, identity, time })),
        None if action == ConcurrencyAction::Remove => Ok(None),
        None => Err(Error::invalid(
            "Setting a concurrency limit is allowed only on activity task queues. To limit workflows, \
             use `everspan limits concurrency set`.",
        )),
    }
}

fn counters_row(namespace: NamespaceId) -> Vec<u8> {
    [COUNTERS, namespace.0.as_bytes()].concat()
}

fn limit_row(namespace: NamespaceId, number: u64) -> Vec<u8> {
    [LIMIT, namespace.0.as_bytes(), &number.to_be_bytes()].concat()
}

fn encode_limit(namespace: NamespaceId, limit: &ConcurrencyLimit) -> Vec<u8> {
    let ConcurrencyLimit { rates, rate_overrides, keeps_newest, pause, .. } = limit;
    if pause.is_some() {
        let extensions = Tagged(LimitExtensions { pause: pause.clone() });
        encode(
            EXTENDED_VERSION,
            &(namespace, limit, rates, rate_overrides, keeps_newest, extensions),
        )
    } else if rates.len() > 1 || !rate_overrides.is_empty() {
        encode(SEVERAL_RATES_VERSION, &(namespace, limit, rates, rate_overrides, keeps_newest))
    } else if !rates.is_empty() || *keeps_newest || limit.scope.activity_type().is_some() {
        encode(RATE_VERSION, &(namespace, limit, rates.first(), keeps_newest))
    } else {
        encode(VERSION, &(namespace, limit))
    }
}

fn decode_limit(value: &[u8]) -> Result<(NamespaceId, ConcurrencyLimit), EnvelopeError> {
    if value.first() == Some(&VERSION) {
        return decode(VERSION, value);
    }
    if value.first() == Some(&RATE_VERSION) {
        let (namespace, limit, rate, keeps_newest): (_, _, Option<StartRate>, _) =
            decode(RATE_VERSION, value)?;
        return Ok((namespace, ConcurrencyLimit { rates: rate.into(), keeps_newest, ..limit }));
    }
    if value.first() == Some(&EXTENDED_VERSION) {
        let (namespace, limit, rates, rate_overrides, keeps_newest, extensions) =
            decode(EXTENDED_VERSION, value)?;
        let Tagged(LimitExtensions { pause }) = extensions;
        let limit = ConcurrencyLimit { rates, rate_overrides, keeps_newest, pause, ..limit };
        return Ok((namespace, limit));
    }
    let (namespace, limit, rates, rate_overrides, keeps_newest) =
        decode(SEVERAL_RATES_VERSION, value)?;
    Ok((namespace, ConcurrencyLimit { rates, rate_overrides, keeps_newest, ..limit }))
}

/// Marks the concurrency limits in a backup's `rows` as having to count their running work again, unless they were
/// already active in `older`, the metadata from before the restore point. The backed-up shards may not have counted
/// their running work for those limits.
pub(super) fn recount_newer(older: &[(Bytes, Bytes)], rows: &mut BTreeMap<Bytes, Bytes>) {
    let read = |value: &[u8]| decode_limit(value).ok();
    let older: BTreeMap<&Bytes, &Bytes> =
        older.iter().filter(|(key, _)| key.starts_with(LIMIT)).map(|(k, v)| (k, v)).collect();
    for (key, value) in rows.iter_mut().filter(|(key, _)| key.starts_with(LIMIT)) {
        let before = older.get(key).and_then(|value| read(value));
        if before.is_none_or(|(_, limit)| limit.state == ConcurrencyState::Counting)
            && let Some((namespace, limit)) = read(value)
        {
            let limit = ConcurrencyLimit { state: ConcurrencyState::Counting, ..limit };
            *value = encode_limit(namespace, &limit).into();
        }
    }
}

impl Snapshot {
    /// The concurrency limits of a namespace, or whether it has none or is unknown in this snapshot.
    #[must_use]
    pub fn known_limits(&self, namespace: NamespaceId) -> KnownLimits {
        if let Some(limits) = self.concurrency.get(&namespace) {
            KnownLimits::Some(limits.clone())
        } else if self.by_id.contains_key(&namespace) || namespace == OWN_NAMESPACE {
            KnownLimits::None
        } else if self.purged.contains_key(&namespace) {
            KnownLimits::Some(Arc::new(ConcurrencyLimits::purged(namespace)))
        } else {
            KnownLimits::Unknown
        }
    }

    /// The concurrency limit on a scope, such as a task queue or a type, if the namespace has one.
    #[must_use]
    pub fn concurrency_limit(
        &self,
        namespace: NamespaceId,
        scope: &ConcurrencyScope,
    ) -> Option<&Arc<ConcurrencyLimit>> {
        self.concurrency.get(&namespace)?.find(scope)
    }

    /// The concurrency limits of a namespace, ordered by their ID numbers.
    pub fn concurrency_limits_of(
        &self,
        namespace: NamespaceId,
    ) -> impl Iterator<Item = &Arc<ConcurrencyLimit>> {
        self.concurrency.get(&namespace).into_iter().flat_map(|all| all.limits.values())
    }

    /// True if any concurrency limit differs from those of an earlier state.
    #[must_use]
    pub fn has_other_concurrency_limits(&self, before: &Snapshot) -> bool {
        let revision = |limits: &Arc<ConcurrencyLimits>| (limits.namespace, limits.revision);
        !self.concurrency.values().map(revision).eq(before.concurrency.values().map(revision))
    }

    /// Checks that a namespace can get a new concurrency limit with this scope.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`, or `FAILED_PRECONDITION` over [`CONCURRENCY_LIMITS_MAX`].
    pub fn check_new_limit(&self, namespace: &Namespace, scope: &ConcurrencyScope) -> Result<()> {
        check_scope(namespace, scope)?;
        if self.concurrency_limits_of(namespace.id).count() >= CONCURRENCY_LIMITS_MAX {
            return Err(Error::FailedPrecondition(format!(
                "a namespace can have at most {CONCURRENCY_LIMITS_MAX} concurrency limits"
            )));
        }
        Ok(())
    }

    /// Fails if a concurrency limit uses this search attribute as its key, so that the attribute must not be removed.
    pub(crate) fn check_unused_by_limits(&self, namespace: NamespaceId, name: &str) -> Result<()> {
        let mut limits = self.concurrency_limits_of(namespace);
        match limits.find(|limit| limit.scope.attribute() == Some(name)) {
            Some(limit) => Err(Error::FailedPrecondition(format!(
                "search attribute {name} is in use: first remove the concurrency limit on {}",
                limit.scope
            ))),
            None => Ok(()),
        }
    }
}

impl Meta {
    fn update_concurrency(&mut self, id: NamespaceId, update: impl FnOnce(&mut ConcurrencyLimits)) {
        let known = self.snapshot.concurrency.get(&id);
        let mut all = known.map_or_else(|| ConcurrencyLimits::new(id), |all| (**all).clone());
        update(&mut all);
        self.snapshot.concurrency.insert(id, Arc::new(all));
    }

    pub(crate) fn load_concurrency_counters(&mut self, value: &[u8]) -> Result<(), EnvelopeError> {
        let (namespace, last_number, revision) = decode(VERSION, value)?;
        self.update_concurrency(namespace, |all| {
            (all.last_number, all.revision) = (last_number, revision);
        });
        Ok(())
    }

    pub(crate) fn load_concurrency_limit(&mut self, value: &[u8]) -> Result<(), EnvelopeError> {
        let (namespace, limit) = decode_limit(value)?;
        self.update_concurrency(namespace, |all| {
            all.limits.insert(limit.number, Arc::new(limit));
        });
        Ok(())
    }

    /// Stores the concurrency limit with this number, or removes it if `limit` is `None`. Increments the namespace's
    /// revision.
    fn put_concurrency_limit(
        &mut self,
        namespace: NamespaceId,
        number: u64,
        limit: Option<ConcurrencyLimit>,
    ) -> Batch {
        let mut batch = Batch::default();
        self.update_concurrency(namespace, |all| {
            all.revision += 1;
            all.last_number = all.last_number.max(number);
            let counters = (namespace, all.last_number, all.revision);
            batch.put(counters_row(namespace), encode(VERSION, &counters));
            if let Some(limit) = limit {
                let limit = ConcurrencyLimit { revision: all.revision, ..limit };
                batch.put(limit_row(namespace, number), encode_limit(namespace, &limit));
                all.limits.insert(number, Arc::new(limit));
            } else {
                batch.delete(limit_row(namespace, number));
                all.limits.remove(&number);
            }
        });
        batch
    }

    /// Creates, changes or removes a concurrency limit. A new limit starts in the counting state, in which shards count
    /// the work that is already running.
    ///
    /// # Errors
    /// `NOT_FOUND` for the namespace, `INVALID_ARGUMENT`, or `FAILED_PRECONDITION` over [`CONCURRENCY_LIMITS_MAX`]
    /// or [`CONCURRENCY_OVERRIDES_MAX`].
    pub fn change_concurrency(
        &mut self,
        id: NamespaceId,
        change: &ConcurrencyChange,
    ) -> Result<Batch> {
        let namespace = self.snapshot.by_id.get(&id);
        let namespace = namespace.filter(|_| self.snapshot.mode_of(id).rules().exists);
        let namespace = namespace.ok_or_else(|| Error::NamespaceNotFound(id.to_string()))?;
        let old = self.snapshot.concurrency_limit(id, &change.scope).cloned();
        if let ConcurrencyAction::Pause(action, _) = change.action {
            let limit = match (old, action) {
                (Some(old), _) => (*old).clone(),
                (None, PauseAction::Pause) => {
                    self.new_concurrency_limit(namespace, &change.scope)?
                }
                (None, _) => return Ok(Batch::default()),
            };
            return self.change_pause(id, limit, action, change);
        }
        let Some(settings) = change.action.clone().into_settings() else {
            let removed =
                old.map(|old| self.put_concurrency_limit(id, old.number, pause::only_pause(&old)));
            return Ok(removed.unwrap_or_default());
        };
        let LimitSettings { permits, overrides, rates, rate_overrides, keeps_newest } = settings;
        check_length("the reason", &change.reason)?;
        check_length("the identity", &change.identity)?;
        let mut new = match &old {
            Some(old) => (**old).clone(),
            None => self.new_concurrency_limit(namespace, &change.scope)?,
        };
        new.permits = permits.map_or(Ok(new.permits), checked_permits)?;
        if let Some(rates) = &rates {
            new.rates = checked_rates(rates)?;
        }
        new.keeps_newest = keeps_newest.unwrap_or(new.keeps_newest);
        if new.keeps_newest {
            new.scope.check_keeps_newest()?;
        }
        check_int_keys(namespace, &new.scope, &overrides)?;
        check_int_keys(namespace, &new.scope, &rate_overrides)?;
        set_overrides(&new.scope, &mut new.overrides, &overrides, |permits| {
            checked_permits(*permits)
        })?;
        set_overrides(&new.scope, &mut new.rate_overrides, &rate_overrides, checked_rates)?;
        let has_effect = new.has_settings();
        if old.is_none() && permits.is_none() && !has_effect {
            return Err(Error::not_found(format!(
                "there is no concurrency limit on {}",
                new.scope
            )));
        }
        if !new.scope.is_by_key() && !has_effect {
            return Err(Error::invalid(format!(
                "the limit on {} needs a number of permits or a rate; to disable the limit, remove it",
                new.scope
            )));
        }
        let others = self.snapshot.concurrency_limits_of(id).filter(|l| l.number != new.number);
        let count =
            others.map(|other| other.override_count()).sum::<usize>() + new.override_count();
        if count > CONCURRENCY_OVERRIDES_MAX {
            return Err(Error::FailedPrecondition(format!(
                "a namespace's concurrency limits can have at most {CONCURRENCY_OVERRIDES_MAX} overrides"
            )));
        }
        // An override leaves the reason for the limit, unless it gives another.
        if permits.is_some()
            || rates.is_some()
            || keeps_newest.is_some()
            || !change.reason.is_empty()
        {
            new.reason.clone_from(&change.reason);
        }
        new.identity.clone_from(&change.identity);
        if old.as_deref() == Some(&new) {
            return Ok(Batch::default());
        }
        if new.keeps_newest && old.is_some_and(|old| !old.keeps_newest) {
            // A new number makes the shards review their runs, so that those already queued can be replaced.
            self.update_concurrency(id, |all| all.last_number += 1);
        }
        new.time = change.time;
        Ok(self.put_concurrency_limit(id, new.number, Some(new)))
    }

    fn new_concurrency_limit(
        &self,
        namespace: &Namespace,
        scope: &ConcurrencyScope,
    ) -> Result<ConcurrencyLimit> {
        self.snapshot.check_new_limit(namespace, scope)?;
        let last = self.snapshot.concurrency.get(&namespace.id).map_or(0, |all| all.last_number);
        Ok(ConcurrencyLimit::new(last + 1, scope.clone(), PermitCount::Unlimited))
    }

    /// Records that all shards have counted the work that was already running under a concurrency limit, so that the
    /// limit may let new work start. Does nothing if the limit is already active, or was removed.
    pub fn activate_concurrency_limit(&mut self, namespace: NamespaceId, number: u64) -> Batch {
        let limit =
            self.snapshot.concurrency.get(&namespace).and_then(|all| all.limits.get(&number));
        let Some(limit) = limit.filter(|limit| limit.state == ConcurrencyState::Counting) else {
            return Batch::default();
        };
        let active = ConcurrencyLimit { state: ConcurrencyState::Active, ..(**limit).clone() };
        self.put_concurrency_limit(namespace, number, Some(active))
    }

    /// Gives each concurrency limit a new number after shards have lost changes. That resets its counts, so all runs
    /// must claim or request their right to run again. `recovered_at` is set if the metadata Raft group has lost
    /// changes too: shards may then know higher limit numbers and revisions, in any namespace.
    pub fn recount_concurrency(&mut self, recovered_at: Option<Time>) -> Batch {
        let mut batch = Batch::default();
        let namespaces: Vec<NamespaceId> = match recovered_at {
            Some(_) => self.snapshot.by_id.values().map(|namespace| namespace.id).collect(),
            None => self.snapshot.concurrency.values().map(|all| all.namespace).collect(),
        };
        for id in namespaces {
            let mut last = 0;
            self.update_concurrency(id, |all| {
                if let Some(now) = recovered_at {
                    all.last_number += LOST_NUMBERS_MAX;
                    all.revision = all.revision.max(now.as_nanos() / 1_000);
                }
                last = all.last_number;
            });
            let limits: Vec<_> = self.snapshot.concurrency_limits_of(id).cloned().collect();
            if limits.is_empty() {
                // A new number makes the shards review their runs, which frees the waiters of removed limits.
                batch.merge(self.put_concurrency_limit(id, last + 1, None));
            }
            for (number, old) in (last + 1..).zip(limits) {
                let state = ConcurrencyState::Counting;
                let new = ConcurrencyLimit { number, state, ..(*old).clone() };
                batch.merge(self.put_concurrency_limit(id, old.number, None));
                batch.merge(self.put_concurrency_limit(id, number, Some(new)));
            }
        }
        batch
    }

    /// Removes the concurrency limits of a removed namespace.
    pub(crate) fn forget_concurrency(&mut self, namespace: NamespaceId, batch: &mut Batch) {
        let Some(all) = self.snapshot.concurrency.remove(&namespace) else { return };
        batch.delete(counters_row(namespace));
        for number in all.limits.keys() {
            batch.delete(limit_row(namespace, *number));
        }
    }
}

/// Refuses per-key settings whose keys are not integers, if the concurrency limit is keyed by a search attribute of
/// type Int.
fn check_int_keys<T>(
    namespace: &Namespace,
    scope: &ConcurrencyScope,
    changes: &[(String, Option<T>)],
) -> Result<()> {
    let is_int =
        |name: &&str| namespace.attributes.get(*name) == Some(&(IndexedValueType::Int as i32));
    let Some(name) = scope.attribute().filter(is_int) else { return Ok(()) };
    let is_number = |key: &str| key.parse::<i64>().is_ok_and(|number| number.to_string() == key);
    match changes.iter().find(|(key, new)| new.is_some() && !is_number(key)) {
        Some((key, _)) => Err(Error::invalid(format!(
            "search attribute {name} has the type Int, so a key is a whole number such as 7 or -7, not \"{key:.300}\""
        ))),
        None => Ok(()),
    }
}

fn set_overrides<T>(
    scope: &ConcurrencyScope,
    overrides: &mut BTreeMap<String, T>,
    changes: &[(String, Option<T>)],
    check: impl Fn(&T) -> Result<T>,
) -> Result<()> {
    for (value, new) in changes {
        if !scope.is_by_key() {
            return Err(Error::invalid(format!("the limit on {scope} has no keys to override")));
        }
        if scope.attribute().is_none() && value.len() > FAIRNESS_KEY_MAX {
            return Err(Error::invalid(format!(
                "a fairness key can have at most {FAIRNESS_KEY_MAX} bytes"
            )));
        }
        let key =
            gate_key(value).ok_or_else(|| Error::invalid("the key of an override is empty"))?;
        match new {
            Some(new) => overrides.insert(key, check(new)?),
            None => overrides.remove(&key),
        };
    }
    Ok(())
}

fn checked_rates(rates: &StartRates) -> Result<StartRates> {
    StartRates::new(rates.iter().copied())
}

fn checked_permits(permits: PermitCount) -> Result<PermitCount> {
    if permits.count().is_some_and(|count| count > PERMITS_MAX) {
        return Err(Error::invalid(format!("a limit can have at most {PERMITS_MAX} permits")));
    }
    Ok(permits)
}

fn check_length(what: &str, text: &str) -> Result<()> {
    if text.len() > TEXT_MAX {
        return Err(Error::invalid(format!("{what} is longer than {TEXT_MAX} bytes")));
    }
    Ok(())
}

fn check_scope(namespace: &Namespace, scope: &ConcurrencyScope) -> Result<()> {
    for (what, name) in [
        ("the task queue", scope.task_queue()),
        ("the activity type", scope.activity_type()),
        ("the workflow type", scope.workflow_type()),
    ] {
        if name == Some("") {
            return Err(Error::invalid(format!("{what} of a concurrency limit is empty")));
        }
        check_length(what, name.unwrap_or_default())?;
    }
    if scope.task_queue().is_some_and(|queue| queue.starts_with(RESERVED_QUEUE)) {
        return Err(Error::invalid(format!(
            "task queues that begin with {RESERVED_QUEUE} are reserved"
        )));
    }
    let Some(name) = scope.attribute() else { return Ok(()) };
    check_length("the search attribute", name)?;
    match namespace.attributes.get(name).map(|kind| IndexedValueType::try_from(*kind)) {
        Some(Ok(IndexedValueType::Keyword | IndexedValueType::Int)) => Ok(()),
        Some(_) => Err(Error::invalid(format!(
            "search attribute {name} must have the type Keyword or Int to be the key of a limit"
        ))),
        None => Err(Error::invalid(format!(
            "namespace {} has no custom search attribute {name}",
            namespace.name
        ))),
    }
}
