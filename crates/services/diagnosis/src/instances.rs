//! The signs of life of each worker process, as one node saw them. In memory only.
//!
//! Reports between nodes have ages instead of times, so the nodes' clocks need not agree.

use std::{collections::HashMap, sync::Arc, time::Duration};

use everspan_proto::{enums::WorkerStatus, worker::WorkerHeartbeat};
use everspan_types::{NamespaceId, Time, duration, worker_instance::WorkerInstance};

/// Pause between two calls of [`WorkerInstances::tick`].
pub const TICK_INTERVAL: Duration = Duration::from_secs(2);
/// A node that has not ticked for this long may have missed heartbeats.
const STALL_MIN: Duration = Duration::from_secs(5);
/// The SDKs' interval between two heartbeats, unless a worker has shown another.
pub(crate) const INTERVAL_DEFAULT: Duration = Duration::from_secs(60);
/// No SDK's interval is below a second, so closer heartbeats are catching up after a delay.
const GAP_MIN: Duration = Duration::from_millis(500);
/// Most worker processes of a namespace.
const INSTANCES_MAX: usize = 20_000;
/// How long a silent process is remembered, and how long in a namespace that has half of the maximum.
const RETENTION: Duration = Duration::from_secs(24 * 60 * 60);
const RETENTION_MIN: Duration = Duration::from_secs(10 * 60);
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// What a node saw of one worker process. Give a new field the next tag.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct InstanceSighting {
    /// A [`WorkerInstance`].
    #[prost(fixed64, tag = "1")]
    pub instance: u64,
    #[prost(bool, tag = "2")]
    pub is_polling: bool,
    /// The time since its last heartbeat, or the start of its last poll.
    #[prost(uint64, tag = "3")]
    pub silent_ms: u64,
    /// The time between its heartbeats. Zero if none are expected.
    #[prost(uint64, tag = "4")]
    pub interval_ms: u64,
    /// True if it ran no activity when it shut down. Its attempts then wait for an asynchronous completion.
    #[prost(bool, tag = "5")]
    pub has_drained: bool,
    /// The time since it last reported that it runs no activity. Its earlier attempts wait for an asynchronous
    /// completion.
    #[prost(uint64, optional, tag = "6")]
    pub idle_ms: Option<u64>,
}

/// What a node saw of some worker processes of one namespace. Give a new field the next tag.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct InstanceReport {
    /// For how long the node could have received any heartbeat.
    #[prost(uint64, tag = "1")]
    pub undisturbed_ms: u64,
    /// One for each requested process. That of an unknown one has no heartbeats and the longest silence.
    #[prost(message, repeated, tag = "2")]
    pub instances: Vec<InstanceSighting>,
}

/// Counts as an open poll of its worker process until it is dropped.
#[derive(Clone, Debug, Default)]
pub(crate) struct PollGuard(Arc<()>);

#[derive(Debug, Default)]
struct SeenInstance {
    polls: PollGuard,
    last_sign: Time,
    /// The last two times between its heartbeats. None if no heartbeats are expected.
    gaps: Option<[Duration; 2]>,
    /// The longest interval that it has kept twice in a row. A burst of heartbeats cannot shorten it.
    steady_interval: Duration,
    has_drained: bool,
    idle_at: Option<Time>,
}

impl SeenInstance {
    fn is_polling(&self) -> bool {
        Arc::strong_count(&self.polls.0) > 1
    }

    fn interval(&self) -> Duration {
        self.gaps
            .map_or(Duration::ZERO, |[older, newer]| older.max(newer).max(self.steady_interval))
    }

    fn expect_heartbeats(&mut self) -> [Duration; 2] {
        *self.gaps.get_or_insert([INTERVAL_DEFAULT; 2])
    }
}

#[derive(Debug, Default)]
struct SeenInstances {
    by_instance: HashMap<WorkerInstance, SeenInstance>,
    /// When a process last found no room.
    cut_at: Time,
}

/// The worker processes of all namespaces that have called this node.
#[derive(Debug)]
pub struct WorkerInstances {
    namespaces: HashMap<NamespaceId, SeenInstances>,
    disturbed_at: Time,
    ticked_at: Time,
    swept_at: Time,
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The time that a worker waited before this heartbeat. Before its first one, that is the time since its start.
fn gap_before(beat: &WorkerHeartbeat) -> Option<Duration> {
    duration::positive(beat.elapsed_since_last_heartbeat).or_else(|| {
        let age =
            Time::from_proto(&beat.heartbeat_time?).since(Time::from_proto(&beat.start_time?));
        (age < INTERVAL_DEFAULT).then_some(age)
    })
}

impl WorkerInstances {
    pub(crate) fn new(now: Time) -> Self {
        Self { namespaces: HashMap::new(), disturbed_at: now, ticked_at: now, swept_at: now }
    }

    /// Records that heartbeats may have been lost until now, so that earlier silence proves nothing.
    pub fn disturb(&mut self, now: Time) {
        self.disturbed_at = now;
    }

    /// Shows that the node is running. Call it every [`TICK_INTERVAL`].
    pub fn tick(&mut self, now: Time) {
        if now.since(self.ticked_at) >= STALL_MIN {
            self.disturb(now);
        }
        self.ticked_at = now;
        if now.since(self.swept_at) < SWEEP_INTERVAL {
            return;
        }
        self.swept_at = now;
        self.namespaces.retain(|_, all| {
            let is_crowded = all.by_instance.len() >= INSTANCES_MAX / 2;
            let retention = if is_crowded { RETENTION_MIN } else { RETENTION };
            all.by_instance
                .retain(|_, one| one.is_polling() || now.since(one.last_sign) < retention);
            !all.by_instance.is_empty()
        });
    }

    /// The entry of a process that was alive at `sign`. None if there is no room for it.
    fn seen_at(
        &mut self,
        sign: Time,
        namespace: NamespaceId,
        instance: WorkerInstance,
    ) -> Option<&mut SeenInstance> {
        let all = self.namespaces.entry(namespace).or_default();
        if all.by_instance.len() >= INSTANCES_MAX && !all.by_instance.contains_key(&instance) {
            all.cut_at = all.cut_at.max(sign);
            return None;
        }
        let seen = all.by_instance.entry(instance).or_default();
        seen.last_sign = seen.last_sign.max(sign);
        Some(seen)
    }

    /// Records the start of a poll. Its end is no sign of life, since a poll outlasts a host that has failed.
    /// `sends_heartbeats` is true if the poll shows that heartbeats will follow.
    pub(crate) fn begin_poll(
        &mut self,
        now: Time,
        namespace: NamespaceId,
        key: &str,
        sends_heartbeats: bool,
    ) -> Option<PollGuard> {
        let seen = self.seen_at(now, namespace, WorkerInstance::of_key(key)?)?;
        if sends_heartbeats {
            seen.expect_heartbeats();
        }
        Some(seen.polls.clone())
    }

    /// Records a worker's heartbeat. The SDKs keep sending them while a worker drains.
    pub fn record_heartbeat(&mut self, now: Time, namespace: NamespaceId, beat: &WorkerHeartbeat) {
        let instance = WorkerInstance::of_key(&beat.worker_instance_key);
        let Some(seen) = instance.and_then(|one| self.seen_at(now, namespace, one)) else { return };
        let [_, previous] = seen.expect_heartbeats();
        let slots = beat.activity_task_slots_info.as_ref();
        if slots.is_some_and(|slots| slots.current_used_slots == 0) {
            seen.idle_at = Some(now);
        }
        match beat.status() {
            WorkerStatus::Running | WorkerStatus::Unspecified => {
                if let Some(gap) = gap_before(beat).filter(|gap| *gap >= GAP_MIN) {
                    seen.gaps = Some([previous, gap]);
                    let kept = previous.min(gap).min(INTERVAL_DEFAULT);
                    seen.steady_interval = seen.steady_interval.max(kept);
                }
            }
            WorkerStatus::ShuttingDown | WorkerStatus::Shutdown => {
                seen.has_drained = slots.is_none_or(|slots| slots.current_used_slots == 0);
            }
        }
    }

    /// Takes over what another node saw of processes whose heartbeats this node has missed, as after its restart.
    pub fn learn(&mut self, now: Time, namespace: NamespaceId, others: &[InstanceSighting]) {
        for other in others.iter().filter(|other| other.interval_ms > 0) {
            let sign = now - Duration::from_millis(other.silent_ms);
            let known = self.namespaces.get(&namespace);
            let known = known.and_then(|all| all.by_instance.get(&WorkerInstance(other.instance)));
            if known.is_none_or(|known| known.gaps.is_none())
                && let Some(seen) = self.seen_at(sign, namespace, WorkerInstance(other.instance))
            {
                seen.gaps = Some([Duration::from_millis(other.interval_ms); 2]);
                seen.has_drained = other.has_drained;
                seen.idle_at = other.idle_ms.map(|ms| now - Duration::from_millis(ms));
            }
        }
    }

    /// What this node saw of these processes.
    pub fn report(
        &self,
        now: Time,
        namespace: NamespaceId,
        instances: impl Iterator<Item = u64>,
    ) -> InstanceReport {
        let all = self.namespaces.get(&namespace);
        let sighting =
            |instance| match all.and_then(|all| all.by_instance.get(&WorkerInstance(instance))) {
                Some(seen) => InstanceSighting {
                    instance,
                    is_polling: seen.is_polling(),
                    silent_ms: millis(now.since(seen.last_sign)),
                    interval_ms: millis(seen.interval()),
                    has_drained: seen.has_drained,
                    idle_ms: seen.idle_at.map(|at| millis(now.since(at))),
                },
                None => InstanceSighting { instance, silent_ms: u64::MAX, ..Default::default() },
            };
        let is_stalled = now.since(self.ticked_at) >= STALL_MIN;
        let disturbed_at = self.disturbed_at.max(all.map_or(Time::ZERO, |all| all.cut_at));
        InstanceReport {
            undisturbed_ms: if is_stalled { 0 } else { millis(now.since(disturbed_at)) },
            instances: instances.map(sighting).collect(),
        }
    }
}
