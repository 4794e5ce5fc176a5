//! Workers that shut down recently. Their late polls get no tasks.

use std::{collections::HashMap, time::Duration};

use everspan_types::{NamespaceId, Time};

/// How long polls of a worker that shut down are refused. As in the Temporal server.
const STOPPED_WORKER_TTL: Duration = Duration::from_secs(30);
/// Most workers remembered for each namespace.
const WORKERS_MAX: usize = 10_000;

/// Until when polls are refused, by namespace and instance key. Clients choose the keys, so a key means nothing in
/// another namespace.
#[derive(Debug, Default)]
pub(super) struct StoppedWorkers(HashMap<NamespaceId, HashMap<String, Time>>);

impl StoppedWorkers {
    pub(super) fn insert(&mut self, now: Time, namespace: NamespaceId, instance_key: String) {
        let workers = self.0.entry(namespace).or_default();
        if workers.len() < WORKERS_MAX && !instance_key.is_empty() {
            workers.insert(instance_key, now + STOPPED_WORKER_TTL);
        }
    }

    pub(super) fn contains(&self, now: Time, namespace: NamespaceId, instance_key: &str) -> bool {
        let until = self.0.get(&namespace).and_then(|workers| workers.get(instance_key));
        until.is_some_and(|until| *until > now)
    }

    pub(super) fn expire(&mut self, now: Time) {
        self.0.retain(|_, workers| {
            workers.retain(|_, until| *until > now);
            !workers.is_empty()
        });
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    #[test]
    fn stopped_workers_are_tracked_and_limited_per_namespace() {
        let [a, b] = [1, 2].map(|n| NamespaceId(Uuid::from_u128(n)));
        let (mut stopped, now) = (StoppedWorkers::default(), Time::from_millis(1_000));
        (0..=WORKERS_MAX).for_each(|n| stopped.insert(now, b, n.to_string()));
        assert!(stopped.contains(now, b, "0") && !stopped.contains(now, a, "0"));
        assert!(!stopped.contains(now, b, &WORKERS_MAX.to_string()));
        stopped.insert(now, a, "0".into());
        assert!(
            stopped.contains(now, a, "0") && !stopped.contains(now + STOPPED_WORKER_TTL, a, "0")
        );
        stopped.expire(now + STOPPED_WORKER_TTL);
        assert!(stopped.0.is_empty());
    }
}
