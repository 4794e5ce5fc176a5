//! The configurations of task queues.

use std::sync::Arc;

use everspan_proto::{taskqueue, workflowservice as api};
use everspan_storage::Batch;
use everspan_types::{
    EnvelopeError, Error, NamespaceId, Result, Time, decode, encode, wire::Tagged,
};

use super::{Meta, Snapshot, VERSION, concurrency};
use crate::queue_config::{self, QueueConfig, QueueName, QueueOptions};

/// Maximum number of task queues with a configuration of their own.
const QUEUE_CONFIGS_MAX: usize = 10_000;
/// Format version of a stored configuration that has [`QueueOptions`]. Others are stored as release 0.7.0 stores them.
const OPTIONS_VERSION: u8 = 2;

pub(crate) fn queue_row(queue: &QueueName) -> Vec<u8> {
    let mut key = vec![b'q'];
    key.extend(queue.namespace.0.as_bytes());
    key.extend(queue.kind.to_be_bytes());
    key.extend(queue.name.as_bytes());
    key
}

impl Snapshot {
    /// True if the activity queue with this name retries the attempts of lost workers.
    #[must_use]
    pub fn retries_lost_activities(&self, namespace: NamespaceId, queue: &str) -> bool {
        let config = self.queue_configs.get(&QueueName::of_activities(namespace, queue));
        config.is_some_and(|config| config.options.retries_lost_activities)
    }

    /// The task queues of all namespaces that retry the attempts of lost workers.
    pub fn retrying_queues(&self) -> impl Iterator<Item = &QueueName> {
        let all = self.queue_configs.iter();
        all.filter(|(_, config)| config.options.retries_lost_activities).map(|(queue, _)| queue)
    }

    /// The configuration of a task queue in the API's form. None if it has none.
    #[must_use]
    pub fn queue_config(&self, queue: &QueueName) -> Option<taskqueue::TaskQueueConfig> {
        let scope = queue.concurrency_scope();
        let limit = scope.and_then(|scope| self.concurrency_limit(queue.namespace, &scope));
        let config = self.queue_configs.get(queue).map(|config| config.to_proto());
        let Some(limit) = limit.filter(|limit| limit.permits.count().is_some()) else {
            return config;
        };
        let queue_concurrency_limit = Some(queue_config::concurrency_to_proto(limit));
        Some(taskqueue::TaskQueueConfig { queue_concurrency_limit, ..config.unwrap_or_default() })
    }
}

impl Meta {
    /// Changes the configuration of a task queue.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`, or `FAILED_PRECONDITION` if too many task queues have a configuration.
    pub fn configure_queue(
        &mut self,
        now: Time,
        queue: QueueName,
        r: &api::UpdateTaskQueueConfigRequest,
        id_length_max: usize,
    ) -> Result<Batch> {
        queue_config::check(r, id_length_max)?;
        let replaced = self.config_to_replace(&queue)?;
        let new = self.config_of(&queue).with_update(now, r)?;
        let mut batch = match concurrency::change_of_queue(&self.snapshot, now, &queue, r)? {
            Some(change) => self.change_concurrency(queue.namespace, &change)?,
            None => Batch::default(),
        };
        batch.merge(self.put_queue_config(queue, new, replaced));
        Ok(batch)
    }

    /// Replaces the options of a task queue that Temporal's API lacks.
    ///
    /// # Errors
    /// `NOT_FOUND` for the namespace, or `FAILED_PRECONDITION` if too many task queues have a configuration.
    pub fn set_queue_options(&mut self, queue: QueueName, options: QueueOptions) -> Result<Batch> {
        if !self.snapshot.by_id.contains_key(&queue.namespace) {
            return Err(Error::NamespaceNotFound(queue.namespace.to_string()));
        }
        let old = self.config_of(&queue);
        if old.options == options {
            return Ok(Batch::default());
        }
        let replaced = self.config_to_replace(&queue)?;
        Ok(self.put_queue_config(queue, QueueConfig { options, ..old }, replaced))
    }

    fn config_of(&self, queue: &QueueName) -> QueueConfig {
        self.snapshot.queue_configs.get(queue).map(|old| (**old).clone()).unwrap_or_default()
    }

    /// The cleared configuration that must be removed so that this queue can have one, if any.
    fn config_to_replace(&self, queue: &QueueName) -> Result<Option<QueueName>> {
        let configs = &self.snapshot.queue_configs;
        if configs.len() < QUEUE_CONFIGS_MAX || configs.contains_key(queue) {
            return Ok(None);
        }
        match configs.iter().find(|(_, config)| config.is_cleared()) {
            Some((cleared, _)) => Ok(Some(cleared.clone())),
            None => Err(Error::FailedPrecondition(format!(
                "the limit of {QUEUE_CONFIGS_MAX} configured task queues is reached"
            ))),
        }
    }

    fn put_queue_config(
        &mut self,
        queue: QueueName,
        new: QueueConfig,
        replaced: Option<QueueName>,
    ) -> Batch {
        let mut batch = Batch::default();
        if let Some(cleared) = replaced {
            batch.set(queue_row(&cleared), None);
            self.snapshot.queue_configs.remove(&cleared);
        }
        let value = if new.options == QueueOptions::default() {
            encode(VERSION, &(&queue, &new))
        } else {
            encode(OPTIONS_VERSION, &(&queue, &new, Tagged(new.options)))
        };
        batch.put(queue_row(&queue), value);
        self.snapshot.queue_configs.insert(queue, Arc::new(new));
        batch
    }

    pub(super) fn load_queue_config(&mut self, value: &[u8]) -> Result<(), EnvelopeError> {
        let (queue, config) = if value.first() == Some(&OPTIONS_VERSION) {
            let (queue, config, Tagged(options)) = decode(OPTIONS_VERSION, value)?;
            (queue, QueueConfig { options, ..config })
        } else {
            decode(VERSION, value)?
        };
        self.snapshot.queue_configs.insert(queue, Arc::new(config));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use everspan_proto::{
        enums::TaskQueueType, workflowservice::update_task_queue_config_request::RateLimitUpdate,
    };
    use uuid::Uuid;

    use super::*;

    fn queue() -> QueueName {
        let (namespace, kind) = (NamespaceId(Uuid::nil()), TaskQueueType::Activity as i32);
        QueueName { namespace, kind, name: "queue".into() }
    }

    fn update() -> api::UpdateTaskQueueConfigRequest {
        api::UpdateTaskQueueConfigRequest {
            identity: "me".into(),
            task_queue_type: TaskQueueType::Activity as i32,
            ..Default::default()
        }
    }

    fn limit(per_second: Option<f32>) -> Option<RateLimitUpdate> {
        Some(RateLimitUpdate {
            rate_limit: per_second
                .map(|requests_per_second| taskqueue::RateLimit { requests_per_second }),
            reason: "why".into(),
        })
    }

    #[test]
    fn cleared_queue_config_makes_room_once_the_limit_is_reached() {
        let mut meta = Meta::default();
        let mut configure = |number: usize, per_second| {
            let update_queue_rate_limit = limit(per_second);
            let r = api::UpdateTaskQueueConfigRequest { update_queue_rate_limit, ..update() };
            let queue = QueueName { name: number.to_string(), ..queue() };
            meta.configure_queue(Time::ZERO, queue, &r, 1_000)
        };
        (0..QUEUE_CONFIGS_MAX).for_each(|number| drop(configure(number, Some(1.0)).unwrap()));
        assert!(configure(QUEUE_CONFIGS_MAX, Some(1.0)).is_err());
        configure(7, None).unwrap();
        let batch = configure(QUEUE_CONFIGS_MAX, Some(1.0)).unwrap();
        let cleared = queue_row(&QueueName { name: "7".into(), ..queue() });
        assert!(batch.ops.contains(&(cleared.into(), None)));
        assert!(configure(QUEUE_CONFIGS_MAX + 1, Some(1.0)).is_err());
    }

    #[test]
    fn queue_config_update_keeps_omitted_fields() {
        let mut meta = Meta::default();
        let mut change = |r: &api::UpdateTaskQueueConfigRequest, at| {
            let batch = meta.configure_queue(Time::from_millis(at), queue(), r, 1_000).unwrap();
            // The state read back from the rows must equal the one in memory.
            let rows: Vec<(Bytes, Bytes)> =
                batch.ops.into_iter().filter_map(|(k, v)| Some((k, v?))).collect();
            let read = Meta::load(&rows).unwrap();
            assert_eq!(read.snapshot.queue_configs, meta.snapshot.queue_configs);
            (*meta.snapshot.queue_configs[&queue()]).clone()
        };
        let mut r = update();
        r.update_queue_rate_limit = limit(Some(5.0));
        r.set_fairness_weight_overrides = [("a".to_owned(), 2.0), ("b".to_owned(), 3.0)].into();
        let first = change(&r, 1);
        assert_eq!(first.rate_limit.as_ref().and_then(|l| l.per_second), Some(5.0));
        let mut r = update();
        r.update_fairness_key_rate_limit_default = limit(Some(1.0));
        r.unset_fairness_weight_overrides = vec!["a".into()];
        let second = change(&r, 2);
        assert_eq!(second.rate_limit, first.rate_limit);
        assert_eq!(second.weights, [("b".to_owned(), 3.0)].into());
        let mut r = update();
        r.update_queue_rate_limit = limit(None);
        let third = change(&r, 3);
        let shown = third.to_proto().queue_rate_limit.unwrap();
        assert_eq!(shown.rate_limit, None);
        assert_eq!(shown.metadata.unwrap().update_identity, "me");
    }

    #[test]
    fn invalid_queue_config_updates_are_rejected_without_effect() {
        let mut workflow = update();
        workflow.task_queue_type = TaskQueueType::Workflow as i32;
        workflow.update_queue_rate_limit = limit(Some(5.0));
        let mut negative = update();
        negative.update_queue_rate_limit = limit(Some(-1.0));
        let mut both = update();
        both.set_fairness_weight_overrides = [("a".to_owned(), 2.0)].into();
        both.unset_fairness_weight_overrides = vec!["a".into()];
        let mut zero = update();
        zero.set_fairness_weight_overrides = [("a".to_owned(), 0.0)].into();
        for r in [workflow, negative, both, zero] {
            let mut meta = Meta::default();
            let refused = meta.configure_queue(Time::ZERO, queue(), &r, 1_000);
            assert!(matches!(refused, Err(Error::InvalidArgument(_))), "{r:?}");
            assert!(meta.snapshot.queue_configs.is_empty());
        }
    }
}
