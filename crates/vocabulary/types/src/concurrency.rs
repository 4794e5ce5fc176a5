//! Limits on how many activities or workflows run at a time or start per period, and the gates that they must pass.
//!
//! The gates that an execution needs follow from the scopes of the limits alone, never from their permit counts. So a
//! key without a limit also passes its gate, which grants at once. A later limit on that key then counts what runs.

mod pause;
mod rate;

use std::{collections::BTreeMap, fmt, str::FromStr, sync::Arc, time::Duration};

use everspan_base::{NamespaceId, Time, amount};
use everspan_proto::common::Payload;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

pub use self::{
    pause::LimitPause,
    rate::{StartRate, StartRates},
};
use crate::error::{Error, Result};

/// Longest key of a gate, in bytes. Stored: never changes.
pub const GATE_KEY_MAX: usize = 255;
/// The reason of a *hold*: a limit by which an import keeps all gates of its namespace from granting. Stored: never changes.
pub const HOLD_REASON: &str = "no limit grants a permit until an import has brought all holders";
/// How long after its last change the server removes a hold.
pub const HOLD_LEASE: Duration = Duration::from_secs(30);

/// What a concurrency limit counts. A namespace has at most one limit for each scope.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ConcurrencyScope {
    /// All activities of a task queue.
    Activities { task_queue: String },
    /// The activities of a task queue, for each fairness key.
    ActivitiesByFairnessKey { task_queue: String },
    /// All workflows of a type.
    Workflows { workflow_type: String },
    /// The workflows of one type or of all, for each fairness key.
    WorkflowsByFairnessKey { workflow_type: Option<String> },
    /// The workflows of one type or of all, for each value of a search attribute.
    WorkflowsByAttribute { workflow_type: Option<String>, attribute: String },
    /// All activities of a type, on any task queue.
    ActivityType { activity_type: String },
    /// The activities of a type on any task queue, for each fairness key.
    ActivityTypeByFairnessKey { activity_type: String },
}

impl ConcurrencyScope {
    /// The scope that a user's choices name together.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if they name none.
    pub fn of(
        task_queue: Option<String>,
        activity_type: Option<String>,
        workflow_type: Option<String>,
        attribute: Option<String>,
        is_by_fairness_key: bool,
    ) -> Result<Self> {
        if attribute.is_some() && (task_queue.is_some() || activity_type.is_some()) {
            return Err(Error::invalid(
                "activities can be limited by fairness key, but not by search attribute",
            ));
        }
        if let Some(activity_type) = activity_type {
            return match (task_queue.or(workflow_type), is_by_fairness_key) {
                (None, false) => Ok(Self::ActivityType { activity_type }),
                (None, true) => Ok(Self::ActivityTypeByFairnessKey { activity_type }),
                (Some(_), _) => Err(Error::invalid(
                    "a limit on an activity type cannot also have a task queue or a workflow type",
                )),
            };
        }
        match (task_queue, workflow_type, attribute, is_by_fairness_key) {
            (Some(task_queue), None, _, false) => Ok(Self::Activities { task_queue }),
            (Some(task_queue), None, _, true) => Ok(Self::ActivitiesByFairnessKey { task_queue }),
            (None, Some(workflow_type), None, false) => Ok(Self::Workflows { workflow_type }),
            (None, workflow_type, None, true) => Ok(Self::WorkflowsByFairnessKey { workflow_type }),
            (None, workflow_type, Some(attribute), false) => {
                Ok(Self::WorkflowsByAttribute { workflow_type, attribute })
            }
            (Some(_), Some(_), ..) => Err(Error::invalid(
                "a limit counts the activities of a task queue or the workflows of a type, not both",
            )),
            (None, _, Some(_), true) => {
                Err(Error::invalid("a limit is by fairness key or by search attribute, not both"))
            }
            (None, None, None, false) => Err(Error::invalid(
                "a limit needs a task queue, an activity type, a workflow type or a key",
            )),
        }
    }

    /// True if each key has a gate of its own. Otherwise there is one gate, whose key is empty.
    #[must_use]
    pub fn is_by_key(&self) -> bool {
        !matches!(
            self,
            Self::Activities { .. } | Self::Workflows { .. } | Self::ActivityType { .. }
        )
    }

    /// True if some work may count under both scopes.
    #[must_use]
    pub fn may_overlap(&self, other: &Self) -> bool {
        let differ = |name: fn(&Self) -> Option<&str>| {
            name(self).zip(name(other)).is_some_and(|(a, b)| a != b)
        };
        self.counts_activities() == other.counts_activities()
            && ![Self::task_queue, Self::activity_type, Self::workflow_type].into_iter().any(differ)
    }

    /// The flag of `everspan pause` and `resume` that names this scope, with its value. None if it has keys.
    #[must_use]
    pub fn pause_flag(&self) -> Option<(&'static str, &str)> {
        match self {
            Self::Activities { task_queue } => Some(("--task-queue", task_queue)),
            Self::ActivityType { activity_type } => Some(("--activity-type", activity_type)),
            Self::Workflows { workflow_type } => Some(("--workflow-type", workflow_type)),
            _ => None,
        }
    }

    /// True if the limit counts activities. Otherwise it counts workflows.
    #[must_use]
    pub fn counts_activities(&self) -> bool {
        self.task_queue().is_some() || self.activity_type().is_some()
    }

    /// The activity type, if the limit counts the activities of one.
    #[must_use]
    pub fn activity_type(&self) -> Option<&str> {
        match self {
            Self::ActivityType { activity_type }
            | Self::ActivityTypeByFairnessKey { activity_type } => Some(activity_type),
            _ => None,
        }
    }

    /// Checks that a limit with this scope may keep only the newest run.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if it counts activities.
    pub fn check_keeps_newest(&self) -> Result<()> {
        if self.counts_activities() {
            return Err(Error::invalid(
                "only a limit on workflows can keep the newest run; activities are never replaced",
            ));
        }
        Ok(())
    }

    /// The task queue, if the limit counts the activities of one.
    #[must_use]
    pub fn task_queue(&self) -> Option<&str> {
        match self {
            Self::Activities { task_queue } | Self::ActivitiesByFairnessKey { task_queue } => {
                Some(task_queue)
            }
            _ => None,
        }
    }

    /// The workflow type, if the limit counts workflows of only one.
    #[must_use]
    pub fn workflow_type(&self) -> Option<&str> {
        match self {
            Self::Workflows { workflow_type } => Some(workflow_type),
            Self::WorkflowsByFairnessKey { workflow_type }
            | Self::WorkflowsByAttribute { workflow_type, .. } => workflow_type.as_deref(),
            _ => None,
        }
    }

    /// The key of an activity's gate, if the limit counts it.
    #[must_use]
    pub fn activity_key(
        &self,
        task_queue: &str,
        activity_type: &str,
        fairness_key: &str,
    ) -> Option<String> {
        if self.task_queue() != Some(task_queue) && self.activity_type() != Some(activity_type) {
            return None;
        }
        if self.is_by_key() { gate_key(fairness_key) } else { Some(String::new()) }
    }

    /// The key of a workflow's gate, if the limit counts it. `attribute` looks up its search attributes.
    #[must_use]
    pub fn workflow_key<'a>(
        &self,
        workflow_type: &str,
        fairness_key: &str,
        attribute: impl Fn(&str) -> Option<&'a Payload>,
    ) -> Option<String> {
        let is_other_type = self.workflow_type().is_some_and(|name| name != workflow_type);
        if self.counts_activities() || is_other_type {
            return None;
        }
        match self.attribute() {
            Some(name) => attribute_key(attribute(name)?),
            None if self.is_by_key() => gate_key(fairness_key),
            None => Some(String::new()),
        }
    }

    /// The search attribute whose values are the keys, if any.
    #[must_use]
    pub fn attribute(&self) -> Option<&str> {
        match self {
            Self::WorkflowsByAttribute { attribute, .. } => Some(attribute),
            _ => None,
        }
    }
}

/// As in "activities of task queue mail, for each fairness key". Names are not escaped.
impl fmt::Display for ConcurrencyScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.task_queue(), self.activity_type(), self.workflow_type()) {
            (Some(queue), ..) => write!(f, "activities of task queue {queue}")?,
            (None, Some(name), _) => write!(f, "activities of type {name}")?,
            (None, None, Some(name)) => write!(f, "workflows of type {name}")?,
            (None, None, None) => f.write_str("workflows of all types")?,
        }
        match self.attribute() {
            Some(attribute) => write!(f, ", for each {attribute}"),
            None if self.is_by_key() => f.write_str(", for each fairness key"),
            None => Ok(()),
        }
    }
}

/// How many holders a gate admits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum PermitCount {
    /// 0 admits nothing.
    AtMost(u32),
    Unlimited,
}

impl PermitCount {
    /// True if a gate with this many holders admits one more.
    #[must_use]
    pub fn admits(self, holders: u64) -> bool {
        self.count().is_none_or(|permits| holders < u64::from(permits))
    }

    /// None if unlimited.
    #[must_use]
    pub fn count(self) -> Option<u32> {
        match self {
            Self::AtMost(permits) => Some(permits),
            Self::Unlimited => None,
        }
    }
}

impl From<Option<u32>> for PermitCount {
    fn from(count: Option<u32>) -> Self {
        count.map_or(Self::Unlimited, Self::AtMost)
    }
}

impl fmt::Display for PermitCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AtMost(permits) => permits.fmt(f),
            Self::Unlimited => f.write_str("unlimited"),
        }
    }
}

/// Parses a whole number, or a word for "no limit".
impl FromStr for PermitCount {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        if amount::is_unlimited(text) {
            return Ok(Self::Unlimited);
        }
        let count = amount::count(text).and_then(|count| count.try_into().ok());
        let invalid =
            || Error::invalid(format!("{text:?} is neither a whole number nor \"unlimited\""));
        count.map(Self::AtMost).ok_or_else(invalid)
    }
}

/// The stage of a concurrency limit. It moves from the first to the second once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConcurrencyState {
    /// The shards count what ran before the limit. Its gates queue requests and grant nothing.
    Counting,
    Active,
}

/// A limit on how many activities or workflows run at a time, or start per period.
///
/// Its encoding is that of release 0.5.0. The meta group stores the skipped fields next to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConcurrencyLimit {
    /// Counts from 1 within the namespace, and is never used again.
    pub number: u64,
    /// Never changes.
    pub scope: ConcurrencyScope,
    /// The permits of each gate without an override.
    pub permits: PermitCount,
    /// The permits of single keys. Empty unless the limit is by key.
    pub overrides: BTreeMap<String, PermitCount>,
    pub state: ConcurrencyState,
    /// The namespace's [`ConcurrencyLimits::revision`] after the last change of this limit.
    pub revision: u64,
    /// Why a user last changed it.
    pub reason: String,
    /// Who last changed it.
    pub identity: String,
    /// When a user last changed it.
    pub time: Time,
    /// The rates of each gate that has none in `rate_overrides`.
    #[serde(skip)]
    pub rates: StartRates,
    /// The rates of single keys. Empty unless the limit is by key.
    #[serde(skip)]
    pub rate_overrides: BTreeMap<String, StartRates>,
    /// True if a new run replaces the runs of its key that have not begun. Only for limits on workflows.
    #[serde(skip)]
    pub keeps_newest: bool,
    /// Only for limits without keys. A limit may exist for its pause alone: see [`Self::has_settings`].
    #[serde(skip)]
    pub pause: Option<LimitPause>,
}

impl ConcurrencyLimit {
    /// A new limit without a rate, overrides, reason or identity.
    #[must_use]
    pub fn new(number: u64, scope: ConcurrencyScope, permits: PermitCount) -> Self {
        Self {
            number,
            scope,
            permits,
            overrides: BTreeMap::new(),
            state: ConcurrencyState::Counting,
            revision: 0,
            reason: String::new(),
            identity: String::new(),
            time: Time::ZERO,
            rates: StartRates::default(),
            rate_overrides: BTreeMap::new(),
            keeps_newest: false,
            pause: None,
        }
    }

    /// See [`HOLD_REASON`].
    #[must_use]
    pub fn is_hold(&self) -> bool {
        self.reason == HOLD_REASON
    }

    /// True if the limit restricts anything, apart from its pause.
    #[must_use]
    pub fn has_settings(&self) -> bool {
        self.permits != PermitCount::Unlimited
            || self.override_count() > 0
            || !self.rates.is_empty()
            || self.keeps_newest
    }

    /// True while a pause holds all work.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.pause.as_ref().is_some_and(|pause| pause.resume_rate().is_none())
    }

    /// The permits of the gate with this key, whether the limit is counting or active. Zero while it is paused.
    #[must_use]
    pub fn permits_of(&self, key: &str) -> PermitCount {
        if self.is_paused() {
            return PermitCount::AtMost(0);
        }
        self.overrides.get(key).copied().unwrap_or(self.permits)
    }

    /// The rates of the gate with this key, including the one at which paused work resumes.
    #[must_use]
    pub fn rates_of(&self, key: &str) -> StartRates {
        let own = self.rate_overrides.get(key).unwrap_or(&self.rates).clone();
        match self.pause.as_ref().and_then(LimitPause::resume_rate) {
            Some(rate) => own.and(rate),
            None => own,
        }
    }

    /// The number of keys that have their own permits or rates.
    #[must_use]
    pub fn override_count(&self) -> usize {
        let only_rates =
            self.rate_overrides.keys().filter(|key| !self.overrides.contains_key(*key));
        self.overrides.len() + only_rates.count()
    }

    /// True if the gate with this key and this many holders has a free permit. Ignores the rate.
    #[must_use]
    pub fn admits(&self, key: &str, holders: u64) -> bool {
        self.state == ConcurrencyState::Active && self.permits_of(key).admits(holders)
    }
}

/// Identifies a gate: the holders and waiters of one limit for one key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct GateName {
    pub namespace: NamespaceId,
    /// The limit's number.
    pub limit: u64,
    /// At most [`GATE_KEY_MAX`] bytes. Empty if and only if the limit is not by key.
    pub key: String,
}

impl GateName {
    /// An execution acquires its gates in ascending order of this, so that no two wait for each other.
    #[must_use]
    pub fn rank(&self) -> (bool, u64) {
        (self.key.is_empty(), self.limit)
    }
}

/// What a node knows of a limit's number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LimitStatus<'a> {
    Exists(&'a ConcurrencyLimit),
    /// The limit is gone for good.
    Removed,
    /// The limit is newer than this node's copy of the meta group's state.
    NotYetKnown,
}

/// The concurrency limits of a namespace that has or had some.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConcurrencyLimits {
    pub namespace: NamespaceId,
    /// The highest number that a limit ever had.
    pub last_number: u64,
    /// Rises with each change of a limit, including its activation and its removal.
    pub revision: u64,
    /// By number.
    pub limits: BTreeMap<u64, Arc<ConcurrencyLimit>>,
}

impl ConcurrencyLimits {
    /// The state before the first limit.
    #[must_use]
    pub fn new(namespace: NamespaceId) -> Self {
        Self { namespace, last_number: 0, revision: 0, limits: BTreeMap::new() }
    }

    /// The state of a namespace that is gone for good: all limits are removed.
    #[must_use]
    pub fn purged(namespace: NamespaceId) -> Self {
        Self { last_number: u64::MAX, revision: u64::MAX, ..Self::new(namespace) }
    }

    /// What is known of the limit with this number.
    #[must_use]
    pub fn status(&self, number: u64) -> LimitStatus<'_> {
        match self.limits.get(&number) {
            Some(limit) => LimitStatus::Exists(limit),
            None if number <= self.last_number => LimitStatus::Removed,
            None => LimitStatus::NotYetKnown,
        }
    }

    /// True while an import keeps the gates from granting.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.limits.values().any(|limit| limit.is_hold())
    }

    /// The limit with this scope.
    #[must_use]
    pub fn find(&self, scope: &ConcurrencyScope) -> Option<&Arc<ConcurrencyLimit>> {
        self.limits.values().find(|limit| limit.scope == *scope)
    }

    /// The permits of a gate. None unless its limit exists.
    #[must_use]
    pub fn permits_of(&self, gate: &GateName) -> Option<PermitCount> {
        Some(self.limits.get(&gate.limit)?.permits_of(&gate.key))
    }

    /// The gates that an attempt of an activity needs, in the order of acquisition. `task_queue` is the name that
    /// users know.
    #[must_use]
    pub fn activity_gates(
        &self,
        task_queue: &str,
        activity_type: &str,
        fairness_key: &str,
    ) -> Vec<GateName> {
        self.gates(|scope| scope.activity_key(task_queue, activity_type, fairness_key))
    }

    /// The gates that a workflow needs, in the order of acquisition. `attribute` looks up its search attributes.
    #[must_use]
    pub fn workflow_gates<'a>(
        &self,
        workflow_type: &str,
        fairness_key: &str,
        attribute: impl Fn(&str) -> Option<&'a Payload>,
    ) -> Vec<GateName> {
        self.gates(|scope| scope.workflow_key(workflow_type, fairness_key, &attribute))
    }

    fn gates(&self, key_in: impl Fn(&ConcurrencyScope) -> Option<String>) -> Vec<GateName> {
        let gate = |limit: &Arc<ConcurrencyLimit>| {
            let key = key_in(&limit.scope)?;
            Some(GateName { namespace: self.namespace, limit: limit.number, key })
        };
        let mut gates: Vec<GateName> = self.limits.values().filter_map(gate).collect();
        gates.sort_by_key(GateName::rank);
        gates
    }
}

/// The key of the gate for a fairness key or an attribute's value. None for an empty one. A value that is too long
/// ends with a checksum of the whole.
#[must_use]
pub fn gate_key(value: &str) -> Option<String> {
    if value.len() <= GATE_KEY_MAX {
        return (!value.is_empty()).then(|| value.to_owned());
    }
    let checksum = format!("…{:08x}", crc32fast::hash(value.as_bytes()));
    let mut starts = (0..=GATE_KEY_MAX - checksum.len()).rev().filter_map(|end| value.get(..end));
    Some(starts.next().unwrap_or_default().to_owned() + &checksum)
}

/// The key of the gate for a search attribute's value. A list counts as its first element.
fn attribute_key(payload: &Payload) -> Option<String> {
    let value = match serde_json::from_slice(&payload.data).ok()? {
        Json::Array(all) => all.into_iter().next()?,
        value => value,
    };
    match value {
        Json::String(text) => gate_key(&text),
        Json::Number(_) | Json::Bool(_) => gate_key(&value.to_string()),
        _ => None,
    }
}

/// What a node knows of a namespace's concurrency limits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KnownLimits {
    /// The node's copy of the meta group's state lacks the namespace. No task may start.
    Unknown,
    /// The namespace never had a limit.
    None,
    /// It has or had some.
    Some(Arc<ConcurrencyLimits>),
}

/// A node's copy of the concurrency limits of all namespaces. It may lag behind the meta group.
pub trait ConcurrencySource: Send + Sync {
    /// The limits of a namespace.
    fn of(&self, namespace: NamespaceId) -> KnownLimits;
    /// The limits of all namespaces that have or had some, except purged ones.
    fn all(&self) -> Vec<Arc<ConcurrencyLimits>>;
    /// The weight in thousandths that a queue of activities gives a fairness key, if it overrides that of the tasks.
    fn fairness_weight(&self, _: NamespaceId, _task_queue: &str, _key: &str) -> Option<u32> {
        None
    }
}

/// How a shard looks up concurrency limits. By default, there are none.
#[derive(Clone, Default)]
pub struct ConcurrencyLookup(Option<Arc<dyn ConcurrencySource>>);

impl ConcurrencyLookup {
    /// Uses `source` for each lookup.
    #[must_use]
    pub fn new(source: Arc<dyn ConcurrencySource>) -> Self {
        Self(Some(source))
    }

    /// See [`ConcurrencySource::of`].
    #[must_use]
    pub fn of(&self, namespace: NamespaceId) -> KnownLimits {
        self.0.as_ref().map_or(KnownLimits::None, |source| source.of(namespace))
    }

    /// See [`ConcurrencySource::all`].
    #[must_use]
    pub fn all(&self) -> Vec<Arc<ConcurrencyLimits>> {
        self.0.as_ref().map(|source| source.all()).unwrap_or_default()
    }

    /// See [`ConcurrencySource::fairness_weight`].
    #[must_use]
    pub fn fairness_weight(
        &self,
        namespace: NamespaceId,
        task_queue: &str,
        key: &str,
    ) -> Option<u32> {
        self.0.as_ref()?.fairness_weight(namespace, task_queue, key)
    }
}

impl fmt::Debug for ConcurrencyLookup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ConcurrencyLookup")
    }
}

/// Limits that never change, for tests.
impl ConcurrencySource for ConcurrencyLimits {
    fn of(&self, namespace: NamespaceId) -> KnownLimits {
        if namespace == self.namespace {
            KnownLimits::Some(Arc::new(self.clone()))
        } else {
            KnownLimits::None
        }
    }

    fn all(&self) -> Vec<Arc<ConcurrencyLimits>> {
        vec![Arc::new(self.clone())]
    }
}
