//! The one rule for what is stuck. It judges each queue and each worker of a namespace once. The summary sums these
//! verdicts up, and a single run looks them up, so the two cannot disagree.
//!
//! A queue can be reported as `no_worker` for a few seconds after a restart, and while a worker without heartbeats
//! takes less than one task in 90 s. A Nexus request without a worker is reported in the handler's namespace, where the
//! filter does not find its caller.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, HashMap, btree_map::Entry},
};

use everspan_broker::PolledQueue;
use everspan_execution::{FailingPart, LongAttempt, RunBlockers, state::failing};
use everspan_shard::{
    ErrorRuns, FailingRuns, InstanceRuns, PausedRuns, StuckFacts, TASKS_READ, WorkerRuns,
};
use everspan_types::{
    FairShare, NamespaceId, QueueKey, RESERVED_QUEUE, TaskKind, Time, UNVERSIONED, Version,
    filter::quote,
    plain_queue,
    stuck::{RunVerdict, StuckCause, StuckGroup, StuckListing, tasks_name},
};
use uuid::Uuid;

use super::{
    errors,
    lost_instances::LostWorker,
    paused,
    presence::WorkerPresence,
    problems::{cause_of, of_running, problem},
    sightings::POLL_MAX,
    similar::similar,
    totals::{RunBlocker, SharedRuns, StuckTotals},
};

/// Prefix of the task queues of the server's own workers.
pub const SYSTEM_QUEUE: &str = "temporal-sys-";
/// Most queues with late tasks that are judged at a time.
const QUEUES_MAX: usize = 1_000;
/// Most queues of a namespace for which a similar name is looked for.
const SUGGESTIONS_MAX: usize = 20;
/// Most versions that a hint names.
const VERSIONS_MAX: usize = 3;
/// What to do if a queue's workers have another version than its tasks.
const VERSION_REMEDY: &str = ". Start such a worker, or send unpinned runs to the others with `everspan worker deployment \
     set-current-version`. Pinned runs move only with `temporal workflow update-options`";

/// A queue whose oldest task has waited for long.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct LateQueue {
    pub(crate) queue: QueueKey,
    pub(crate) runs: u64,
    /// True if `runs` is an estimate.
    pub(crate) is_estimate: bool,
    pub(crate) tasks: u64,
    pub(crate) since: Time,
}

/// The facts of all shards about one namespace.
#[derive(Debug, Default)]
pub struct NamespaceFacts {
    pub(crate) failing: Vec<FailingRuns>,
    errors: Vec<ErrorRuns>,
    /// The oldest first.
    pub(crate) late: Vec<LateQueue>,
    pub(crate) workers: Vec<WorkerRuns>,
    /// The attempts of `workers`, by worker process.
    pub(crate) instances: Vec<InstanceRuns>,
    /// The identities with lost processes, if the caller has judged `instances`.
    pub(crate) lost_workers: HashMap<String, LostWorker>,
    /// By identity, the time before which attempts wait for an asynchronous completion instead of their worker.
    pub(crate) returned: HashMap<String, Time>,
    paused: Vec<PausedRuns>,
    shared: Vec<SharedRuns>,
    /// True if a shard has not reported which runs count several times.
    lacks_shared: bool,
    /// True if a node's threads limit how fast the backlog drains.
    pub(crate) is_saturated: bool,
    /// True if a bound cut something off.
    pub is_cut: bool,
}

/// Sorts the facts of shards by namespace.
pub fn by_namespace<'a>(
    shards: impl Iterator<Item = &'a StuckFacts>,
) -> BTreeMap<NamespaceId, NamespaceFacts> {
    let mut all: BTreeMap<NamespaceId, NamespaceFacts> = BTreeMap::new();
    let mut late: HashMap<&QueueKey, LateQueue> = HashMap::new();
    let mut are_overlaps_known = true;
    for facts in shards {
        are_overlaps_known &= facts.overlaps.is_some();
        if let Some(overlaps) = &facts.overlaps {
            for overlap in &overlaps.known {
                all.entry(overlap.namespace)
                    .or_default()
                    .shared
                    .push(SharedRuns::new(facts, overlap));
            }
            for namespace in &overlaps.cut {
                all.entry(*namespace).or_default().lacks_shared = true;
            }
        }
        for failing in &facts.report.failing {
            all.entry(failing.namespace).or_default().failing.push(failing.clone());
        }
        for error in &facts.errors {
            all.entry(error.runs.namespace).or_default().errors.push(error.clone());
        }
        for worker in &facts.workers {
            all.entry(worker.namespace).or_default().workers.push(worker.clone());
        }
        let namespace_of = |raw: &[u8]| NamespaceId(Uuid::from_slice(raw).unwrap_or_default());
        for runs in &facts.extensions.0.instances {
            all.entry(namespace_of(&runs.namespace)).or_default().instances.push(runs.clone());
        }
        for runs in &facts.extensions.0.paused {
            all.entry(namespace_of(&runs.namespace)).or_default().paused.push(runs.clone());
        }
        for namespace in &facts.cut {
            all.entry(*namespace).or_default().is_cut = true;
        }
        for (n, waiting) in facts.report.waiting.iter().enumerate() {
            let (queue, since) = (&waiting.queue, waiting.since);
            let empty =
                || LateQueue { queue: queue.clone(), runs: 0, is_estimate: false, tasks: 0, since };
            let sum = late.entry(queue).or_insert_with(empty);
            sum.runs += waiting.runs;
            let tasks = facts.tasks.get(n).copied().unwrap_or(waiting.runs);
            sum.tasks += tasks;
            sum.is_estimate |= tasks > TASKS_READ as u64;
            sum.since = since.min(sum.since);
        }
    }
    let mut late: Vec<LateQueue> = late.into_values().collect();
    late.sort_unstable_by(|a, b| (a.since, &a.queue).cmp(&(b.since, &b.queue)));
    let FairShare { kept, cut } = FairShare::of(late, QUEUES_MAX, |late| late.queue.namespace);
    for late in kept {
        all.entry(late.queue.namespace).or_default().late.push(late);
    }
    for late in cut {
        all.entry(late.queue.namespace).or_default().is_cut = true;
    }
    all.values_mut().for_each(|facts| facts.lacks_shared |= !are_overlaps_known);
    all
}

/// What is known of the workers of a namespace.
pub(crate) struct WorkerFacts<'a> {
    pub presence: WorkerPresence,
    /// What brokers know; none if they did not answer.
    pub(crate) polled: Option<&'a [PolledQueue]>,
    /// The real time, which brokers use.
    pub(crate) polled_at: Time,
    /// The names of the queues that workers poll to get the tasks of a queue: its own, or those of versions.
    pub(crate) targets: &'a dyn Fn(&QueueKey) -> Vec<String>,
}

/// The verdicts on one namespace at one moment.
#[derive(Debug, Default)]
pub struct Verdicts {
    /// Without schedules, and without shards that have no leader.
    pub listing: StuckListing,
    /// The number of stuck executions for each cause.
    pub by_cause: BTreeMap<StuckCause, u64>,
    /// The queues that lack workers, or whose workers are busy.
    pub queues: BTreeMap<QueueKey, StuckGroup>,
    pub presence: WorkerPresence,
    /// The identities whose earlier process is lost.
    pub lost_workers: HashMap<String, LostWorker>,
    /// For each identity, the time before which its attempts have left the worker.
    pub returned: HashMap<String, Time>,
}

/// True unless the attempt's worker has reported since that it runs no activity.
fn needs_worker(returned: &HashMap<String, Time>, attempt: &LongAttempt) -> bool {
    returned.get(&attempt.worker).is_none_or(|before| attempt.last_sign >= *before)
}

impl Verdicts {
    /// Judges a namespace.
    pub(crate) fn new(facts: NamespaceFacts, workers: WorkerFacts<'_>) -> Self {
        let mut partitions: HashMap<(TaskKind, &str), Vec<&PolledQueue>> = HashMap::new();
        for polled in workers.polled.into_iter().flatten() {
            partitions.entry((polled.queue.kind, &polled.queue.name)).or_default().push(polled);
        }
        let (mut queues, mut suggestions) = (BTreeMap::new(), SUGGESTIONS_MAX);
        for late in &facts.late {
            let verdict = workers.judge(late, facts.is_saturated, &partitions, &mut suggestions);
            queues.extend(verdict.map(|verdict| (late.queue.clone(), verdict)));
        }
        let presence = workers.presence;
        let failing = facts.failing.into_iter();
        let failing = failing.map(|f| fails((f.part, f.name), f.detail, f.runs, f.since));
        let (lost_workers, returned) = (facts.lost_workers, facts.returned);
        let mut counted = BTreeSet::new();
        let running = || facts.workers.iter().filter(|one| needs_worker(&returned, &one.attempt));
        let needed: BTreeSet<&String> = running().map(|one| &one.attempt.worker).collect();
        let gone = running().filter_map(|WorkerRuns { attempt, runs, .. }| {
            if let Some(since) = presence.gone_since(&attempt.worker) {
                return Some(gone_worker_verdict(attempt, *runs, since));
            }
            // Another process has taken over the identity. The sum of all shards counts once.
            let lost = lost_workers.get(&attempt.worker)?;
            let runs = if counted.insert(&attempt.worker) { lost.runs } else { 0 };
            Some(gone_worker_verdict(attempt, runs, lost.last_sign))
        });
        let all = merge_by_cause(failing.chain(gone).chain(queues.values().cloned()));
        let (groups, delays): (Vec<_>, _) =
            all.into_iter().partition(|group| group.cause.is_stuck());
        let cause = |blocker: &RunBlocker| match blocker {
            RunBlocker::Failing(part) => Some(cause_of(*part)),
            RunBlocker::Worker(identity) => {
                let gone = presence.gone_since(identity).filter(|_| needed.contains(identity));
                gone.map(|_| StuckCause::WorkerGone)
            }
            RunBlocker::Queue(queue) => {
                queues.get(queue).map(|group| group.cause).filter(|cause| cause.is_stuck())
            }
        };
        let StuckTotals { all: total, by_cause } = StuckTotals::new(&groups, &facts.shared, cause);
        let is_estimate = groups.iter().any(|group| group.is_estimate)
            || (facts.lacks_shared && groups.len() > 1);
        let (warnings, paused) = paused::of_runs(facts.paused)
            .into_iter()
            .partition(|group| group.cause == StuckCause::ScheduleStopped);
        let listing = StuckListing {
            groups: errors::split(groups, facts.errors),
            total,
            is_estimate,
            delays,
            schedules: Vec::new(),
            warnings,
            paused,
            is_cut: facts.is_cut,
            unjudged_workers: presence.unjudged.iter().map(|worker| of_worker(worker)).collect(),
        };
        Self { listing, by_cause, queues, presence, lost_workers, returned }
    }

    /// The reasons why one run does not go on. Those that make it stuck come first, the oldest of them first.
    pub(crate) fn of_run(&self, run: RunBlockers) -> Vec<RunVerdict> {
        let running = run.attempts.iter().filter(|attempt| needs_worker(&self.returned, attempt));
        let gone = running.filter_map(|attempt| {
            let lost = self.lost_workers.get(&attempt.worker).map(|lost| lost.last_sign);
            let lost = lost.filter(|last_sign| attempt.last_sign <= *last_sign);
            Some(gone_worker_verdict(
                attempt,
                1,
                self.presence.gone_since(&attempt.worker).or(lost)?,
            ))
        });
        let waiting = run.waiting.iter().filter_map(|(queue, since)| {
            Some(StuckGroup { since: *since, ..self.queues.get(queue)?.clone() })
        });
        let others = merge_by_cause(gone.chain(waiting)).into_iter().map(|group| RunVerdict {
            group: StuckGroup { count: 1, is_estimate: false, ..group },
            activity_id: String::new(),
        });
        let failing = run.failing.into_iter().map(|reason| RunVerdict {
            group: fails((reason.part, reason.name), reason.detail, 1, reason.since),
            activity_id: reason.activity_id,
        });
        let mut all: Vec<RunVerdict> = failing.chain(others).collect();
        all.sort_by_key(|verdict| (!verdict.group.cause.is_stuck(), verdict.group.since));
        all
    }
}

impl WorkerFacts<'_> {
    /// The verdict on a queue. None if a rate limit holds its tasks, if a worker is about to take them, or if nobody
    /// knows.
    fn judge(
        &self,
        late: &LateQueue,
        is_saturated: bool,
        partitions: &HashMap<(TaskKind, &str), Vec<&PolledQueue>>,
        suggestions: &mut usize,
    ) -> Option<StuckGroup> {
        let (kind, presence) = (late.queue.kind, &self.presence);
        let targets = (self.targets)(&late.queue);
        let known = targets.iter().filter_map(|name| partitions.get(&(kind, name.as_str())));
        let mut known = known.flatten();
        if !presence.is_complete {
            self.polled?;
            let is_recent = |at| self.polled_at.since(at) < POLL_MAX;
            if known.clone().any(|queue| queue.last_poll.is_some_and(is_recent)) {
                return None;
            }
        }
        let subject = plain_queue(&late.queue.name).to_owned();
        let group = StuckGroup {
            filter: of_running(&format!("EverspanWaitsInQueue = {}", quote(&subject))),
            subject,
            count: late.runs,
            is_estimate: late.is_estimate,
            since: late.since,
            kind: Some(kind),
            ..StuckGroup::default()
        };
        let there: Vec<_> = targets.iter().filter_map(|q| presence.workers(kind, q)).collect();
        if !there.is_empty() && known.any(|queue| queue.held_to.is_some()) {
            return None;
        }
        if is_saturated && there.len() == targets.len() {
            return Some(StuckGroup { cause: StuckCause::ServerBusy, tasks: late.tasks, ..group });
        }
        if !there.is_empty() && !there.iter().any(|workers| workers.has_idle) {
            let all: BTreeSet<&String> = there.iter().flat_map(|w| &w.identities).collect();
            let (cause, workers) = (StuckCause::WorkersBusy, all.len() as u64);
            return Some(StuckGroup { cause, workers, tasks: late.tasks, ..group });
        }
        // If the workers of one version are idle, the tasks are for another.
        let missing = targets.iter().find(|name| presence.workers(kind, name).is_none())?;
        Some(self.without_worker(group, (kind, missing), suggestions))
    }

    /// Adds what exactly a queue lacks, and what its workers do instead.
    fn without_worker(
        &self,
        mut group: StuckGroup,
        (kind, missing): (TaskKind, &str),
        suggestions: &mut usize,
    ) -> StuckGroup {
        let version = |name: &str| Version::of_queue(name).map(|(version, _)| version.to_string());
        group.version = version(missing).unwrap_or_default();
        let polled = self.presence.polled_queues(&group.subject);
        let is_unknown = polled.is_none();
        let polled: Vec<_> = polled.into_iter().flatten().collect();
        let of_kind = polled.iter().filter(|(taken, _)| *taken == kind);
        let versions: Vec<Option<String>> = of_kind.map(|(_, name)| version(name)).collect();
        if polled.is_empty() {
            group.kind = None;
            if is_unknown && *suggestions > 0 {
                *suggestions -= 1;
                let names = self.presence.names(kind).filter(|name| is_of_users(name));
                let meant = similar(&group.subject, names);
                group.detail =
                    meant.map(|name| format!("did you mean {name}?")).unwrap_or_default();
            }
        } else if versions.is_empty() {
            let kinds: BTreeSet<TaskKind> = polled.iter().map(|(kind, _)| *kind).collect();
            let kinds: Vec<&str> = kinds.into_iter().map(tasks_name).collect();
            group.detail = format!("its workers take only {}", kinds.join(" and "));
        } else {
            let name = |version: &Option<String>| match version {
                Some(version) => format!("version {version}"),
                None => "no version".to_owned(),
            };
            let mut names: Vec<String> = versions.iter().take(VERSIONS_MAX).map(name).collect();
            names.extend((versions.len() > VERSIONS_MAX).then(|| "others".to_owned()));
            group.detail = format!("its workers have {}", names.join(" or "));
            if versions.iter().any(Option::is_some) {
                group.detail += VERSION_REMEDY;
            }
            if group.version.is_empty() {
                UNVERSIONED.clone_into(&mut group.version);
            }
        }
        group
    }
}

/// False for the queues of the server and of the SDKs themselves.
pub fn is_of_users(queue: &str) -> bool {
    ![SYSTEM_QUEUE, RESERVED_QUEUE, "temporal-sys/"].iter().any(|start| queue.starts_with(start))
}

fn fails(what: (FailingPart, String), detail: String, count: u64, since: Time) -> StuckGroup {
    let (part, subject) = what;
    let filter = match part {
        FailingPart::Activity => problem(failing::TYPE, &subject),
        FailingPart::Operation => problem(failing::OPERATION, &subject),
        FailingPart::Server | FailingPart::Task | FailingPart::Workers => {
            format!("WorkflowId = {}", quote(&subject))
        }
        FailingPart::Updates => {
            format!("WorkflowType = {} AND {}", quote(&subject), problem(failing::UPDATES, ""))
        }
        FailingPart::WorkflowCode => {
            let (name, code) = (quote(&subject), problem(failing::CODE, ""));
            let either = format!("({code} OR TemporalReportedProblems IS NOT NULL)");
            format!("WorkflowType = {name} AND {either}")
        }
    };
    let (cause, filter) = (cause_of(part), of_running(&filter));
    StuckGroup { cause, subject, detail, count, since, filter, ..StuckGroup::default() }
}

/// The verdict on the attempts of a worker whose last sign of life was at `since`.
fn gone_worker_verdict(attempt: &LongAttempt, count: u64, since: Time) -> StuckGroup {
    StuckGroup {
        since,
        cause: StuckCause::WorkerGone,
        subject: attempt.worker.clone(),
        detail: attempt.activity_type.clone(),
        count,
        filter: of_worker(&attempt.worker),
        deadline: Some(attempt.deadline),
        unretried_queue: plain_queue(&attempt.queue).to_owned(),
        ..StuckGroup::default()
    }
}

/// Sums up the groups that have the same cause. The largest come first.
fn merge_by_cause(groups: impl Iterator<Item = StuckGroup>) -> Vec<StuckGroup> {
    let mut all = BTreeMap::new();
    for group in groups {
        match all.entry((group.cause, group.subject.clone(), group.kind, group.version.clone())) {
            Entry::Vacant(entry) => drop(entry.insert(group)),
            Entry::Occupied(mut entry) => {
                let sum: &mut StuckGroup = entry.get_mut();
                sum.count += group.count;
                sum.is_estimate |= group.is_estimate;
                sum.tasks += group.tasks;
                sum.workers += group.workers;
                sum.since = sum.since.min(group.since);
                if sum.detail.is_empty() || group.deadline < sum.deadline {
                    (sum.detail, sum.deadline) = (group.detail, group.deadline);
                }
            }
        }
    }
    // A shard counts a run that waits for two kinds of tasks in one queue only under the first.
    let all = all.into_values().map(|group| StuckGroup { count: group.count.max(1), ..group });
    let mut all: Vec<StuckGroup> = all.collect();
    all.sort_by_key(|group| (Reverse(group.count), group.since));
    all
}

fn of_worker(identity: &str) -> String {
    of_running(&problem(failing::WORKER, identity))
}
