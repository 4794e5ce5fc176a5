//! The configuration of single task queues.

use std::collections::BTreeMap;

use everspan_proto::{enums::TaskQueueType, taskqueue, workflowservice as api};
use everspan_types::{
    Error, FAIRNESS_KEY_MAX, NamespaceId, Result, Time,
    concurrency::{ConcurrencyLimit, ConcurrencyScope},
};
use serde::{Deserialize, Serialize};

/// Maximum number of fairness weight overrides of a task queue. As in the Temporal server.
const WEIGHTS_MAX: usize = 1_000;
/// Maximum length of the reason for a rate limit, in bytes. As in the Temporal server.
const REASON_MAX: usize = 1_000;

/// Identifies a task queue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct QueueName {
    pub namespace: NamespaceId,
    /// The `TaskQueueType`.
    pub kind: i32,
    pub name: String,
}

impl QueueName {
    /// The activity queue with this name.
    #[must_use]
    pub fn of_activities(namespace: NamespaceId, name: &str) -> Self {
        Self { namespace, kind: TaskQueueType::Activity as i32, name: name.to_owned() }
    }

    /// The scope of the concurrency limit that covers this whole task queue. `None` unless it is an activity queue.
    pub(crate) fn concurrency_scope(&self) -> Option<ConcurrencyScope> {
        let scope = || ConcurrencyScope::Activities { task_queue: self.name.clone() };
        (self.kind == TaskQueueType::Activity as i32).then(scope)
    }
}

/// Converts the concurrency limit of a whole task queue to the API's message.
pub(crate) fn concurrency_to_proto(limit: &ConcurrencyLimit) -> taskqueue::ConcurrencyLimitConfig {
    let tasks = limit.permits.count().and_then(|permits| i32::try_from(permits).ok());
    taskqueue::ConcurrencyLimitConfig {
        concurrency_limit: tasks
            .map(|concurrent_tasks| taskqueue::ConcurrencyLimit { concurrent_tasks }),
        metadata: Some(taskqueue::ConfigMetadata {
            reason: limit.reason.clone(),
            update_identity: limit.identity.clone(),
            update_time: Some(limit.time.to_proto()),
        }),
    }
}

/// A task queue's rate limit, or the removal of that limit, together with who made the change.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RateLimit {
    /// Maximum number of tasks per second. `None` if there is no limit.
    pub per_second: Option<f32>,
    pub reason: String,
    pub identity: String,
    pub time: Time,
}

impl RateLimit {
    fn to_proto(&self) -> taskqueue::RateLimitConfig {
        taskqueue::RateLimitConfig {
            rate_limit: self
                .per_second
                .map(|requests_per_second| taskqueue::RateLimit { requests_per_second }),
            metadata: Some(taskqueue::ConfigMetadata {
                reason: self.reason.clone(),
                update_identity: self.identity.clone(),
                update_time: Some(self.time.to_proto()),
            }),
        }
    }
}

/// The configuration of a task queue.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct QueueConfig {
    /// The rate limit of the whole queue.
    pub rate_limit: Option<RateLimit>,
    /// The default rate limit of each fairness key.
    pub fairness_keys_rate_limit: Option<RateLimit>,
    pub weights: BTreeMap<String, f32>,
    /// The meta group stores these next to the other fields.
    #[serde(skip)]
    pub options: QueueOptions,
}

/// The settings of a task queue that Temporal's API lacks. They are stored. Give a new field the next tag.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct QueueOptions {
    /// True if the server retries the activity attempts of lost workers without waiting for their timeout.
    #[prost(bool, tag = "1")]
    pub retries_lost_activities: bool,
}

impl QueueConfig {
    /// True if it has no effect, and at most records who removed a limit.
    pub(crate) fn is_cleared(&self) -> bool {
        let mut limits = self.rate_limit.iter().chain(&self.fairness_keys_rate_limit);
        self.weights.is_empty()
            && self.options == QueueOptions::default()
            && limits.all(|limit| limit.per_second.is_none())
    }

    /// The configuration in the API's form, without the concurrency limit: see [`crate::Snapshot::queue_config`].
    pub(crate) fn to_proto(&self) -> taskqueue::TaskQueueConfig {
        taskqueue::TaskQueueConfig {
            queue_rate_limit: self.rate_limit.as_ref().map(RateLimit::to_proto),
            fairness_keys_rate_limit_default: self
                .fairness_keys_rate_limit
                .as_ref()
                .map(RateLimit::to_proto),
            fairness_weight_overrides: self.weights.clone().into_iter().collect(),
            queue_concurrency_limit: None,
        }
    }

    /// Returns this configuration with an UpdateTaskQueueConfig request applied.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`, with the messages of the Temporal server.
    pub(crate) fn with_update(
        &self,
        now: Time,
        r: &api::UpdateTaskQueueConfigRequest,
    ) -> Result<QueueConfig> {
        let mut new = self.clone();
        let limit = |update: &api::update_task_queue_config_request::RateLimitUpdate| RateLimit {
            per_second: update.rate_limit.as_ref().map(|l| l.requests_per_second),
            reason: update.reason.clone(),
            identity: r.identity.clone(),
            time: now,
        };
        if let Some(update) = &r.update_queue_rate_limit {
            new.rate_limit = Some(limit(update));
        }
        if let Some(update) = &r.update_fairness_key_rate_limit_default {
            new.fairness_keys_rate_limit = Some(limit(update));
        }
        for key in &r.unset_fairness_weight_overrides {
            new.weights.remove(key);
        }
        new.weights.extend(r.set_fairness_weight_overrides.clone());
        if new.weights.len() > WEIGHTS_MAX {
            return Err(Error::invalid(
                "fairness weight overrides update rejected: exceeding maximum key size",
            ));
        }
        Ok(new)
    }
}

/// Validates those parts of an update that do not depend on the queue's current configuration.
pub(crate) fn check(r: &api::UpdateTaskQueueConfigRequest, id_length_max: usize) -> Result<()> {
    let limits = [
        (&r.update_queue_rate_limit, "UpdateQueueRateLimit", "rate limit"),
        (
            &r.update_fairness_key_rate_limit_default,
            "UpdateFairnessKeyRateLimitDefault",
            "fairness key rate limit",
        ),
    ];
    for (update, label, what) in limits {
        let Some((update, limit)) = update.as_ref().and_then(|u| Some((u, u.rate_limit.as_ref()?)))
        else {
            continue;
        };
        if r.task_queue_type() == TaskQueueType::Workflow {
            return Err(Error::invalid(format!(
                "Setting {what} on workflow task queues is not allowed."
            )));
        }
        if limit.requests_per_second < 0.0 {
            return Err(Error::invalid(format!(
                "RequestsPerSecond for {label} rate limit must be non-negative."
            )));
        }
        length(&format!("{label}.Reason"), &update.reason, REASON_MAX)?;
    }
    length("Identity", &r.identity, id_length_max)?;
    weights(r)
}

fn length(field: &str, value: &str, max: usize) -> Result<()> {
    if value.len() > max {
        return Err(Error::invalid(format!("{field} field too long (max {max} characters).")));
    }
    Ok(())
}

fn weights(r: &api::UpdateTaskQueueConfigRequest) -> Result<()> {
    let (set, unset) = (&r.set_fairness_weight_overrides, &r.unset_fairness_weight_overrides);
    let total = set.len() + unset.len();
    if total > WEIGHTS_MAX {
        return Err(Error::invalid(format!(
            "too many fairness weight overrides in request: got {total}, maximum {WEIGHTS_MAX}"
        )));
    }
    let key = |key: &str| {
        if key.is_empty() {
            return Err(Error::invalid("fairness weight override key must not be empty"));
        }
        if key.len() > FAIRNESS_KEY_MAX {
            return Err(Error::invalid("fairness key length exceeds limit"));
        }
        Ok(())
    };
    for (name, weight) in set {
        key(name)?;
        // NaN is not a valid weight.
        if weight.is_nan() || *weight <= 0.0 {
            return Err(Error::invalid(format!(
                "invalid fairness weight weight for key \"{name}\": must be greater than zero"
            )));
        }
    }
    for name in unset {
        key(name)?;
    }
    match unset.iter().find(|name| set.contains_key(*name)) {
        Some(name) => Err(Error::invalid(format!(
            "fairness weight override key \"{name}\" present in both set and unset lists"
        ))),
        None => Ok(()),
    }
}
