//! Batch operations and their progress.
//!
//! A job has two rows: its request, which never changes, and its progress. The node that runs the job saves
//! the progress periodically, with the executions in flight. The next leader retries those executions, which
//! is idempotent, and counts each once.

use std::{cmp::Reverse, sync::Arc};

use bytes::Bytes;
use everspan_proto::{
    enums::{ResourceExhaustedCause, ResourceExhaustedScope},
    workflowservice as api,
};
use everspan_storage::Batch;
use everspan_types::{
    EnvelopeError, Error, NamespaceId, Principal, Result, Time, decode, encode, wire,
};
use prost::Message;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Meta, VERSION};
use crate::shared_map::SharedMap;

/// Maximum number of batch jobs in all namespaces together, including ended ones.
const JOBS_MAX: usize = 10_000;
/// Maximum number of ended batch jobs kept in a namespace. The oldest are removed first.
const ENDED_MAX: usize = 100;
/// Maximum bytes of start requests kept for the ended batch jobs of a namespace.
const ENDED_BYTES_MAX: usize = 8 << 20;

/// Identifies a batch job by its namespace and job ID.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BatchName {
    pub namespace: NamespaceId,
    /// The ID that the caller chose.
    pub job_id: String,
}

/// The request that started a batch job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BatchOrder {
    /// An ID that is unique to this batch job, even if a later job reuses its name.
    pub id: Uuid,
    /// When the request arrived.
    pub start_time: Time,
    /// The request of the caller.
    #[serde(with = "wire::message")]
    pub request: Box<api::StartBatchOperationRequest>,
}

/// Whether a batch job is running, has completed or has failed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum BatchState {
    #[default]
    Running,
    /// The batch job has tried its operation on all of its executions.
    Completed,
    /// The job was stopped, or cannot run.
    Failed,
}

/// Where a batch job continues its search for executions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum BatchCursor {
    /// The search has not started.
    #[default]
    Start,
    /// Continue listing the executions that match the job's query, at this page token.
    Page(Bytes),
    /// Continue at this position in the request's explicit list of executions.
    Given(u64),
    /// There are no further executions.
    End,
    /// The end, too. Jobs that 0.8.0 began have it while they delete archived runs.
    Archived(Bytes),
    /// Continue the list of runs that closed during the job at this page token.
    Continued(Bytes),
}

/// An execution that a batch job applies to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchTarget {
    pub workflow_id: String,
    /// The run ID; empty for the latest run.
    pub run_id: String,
}

/// An execution on which a batch job's operation failed permanently.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchFailure {
    pub target: BatchTarget,
    pub reason: String,
}

/// The progress of a batch job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchProgress {
    /// Number of progress updates so far. A node whose update has an older number must stop running the job.
    pub version: u64,
    pub state: BatchState,
    /// When the job ended.
    pub close_time: Option<Time>,
    /// Number of executions that the job applies to: an estimate at first, and exact at the end.
    pub total: u64,
    /// Number of executions on which the operation succeeded.
    pub done: u64,
    /// Number of executions on which the operation failed permanently.
    pub failed: u64,
    /// Executions that are being processed, or are next.
    pub pending: Vec<BatchTarget>,
    /// Where the job continues its search for further executions.
    pub next: BatchCursor,
}

/// A batch operation. Cloning is cheap.
#[derive(Clone, Debug, PartialEq)]
pub struct BatchJob {
    pub order: Arc<BatchOrder>,
    pub progress: Arc<BatchProgress>,
    /// The authenticated caller that started the job. It is stored in a separate database record.
    pub creator: Option<Arc<Principal>>,
    /// The first executions for which the job failed, with the reasons.
    pub failures: Arc<[BatchFailure]>,
    pub updates: BatchUpdates,
    /// Hashes of the workflow IDs that the job has found, by page of its search results. See [`Self::seen_workflows`].
    pub(super) seen: SharedMap<u32, Vec<u64>>,
}

/// What is recorded about a batch job beside its progress. Give a new field the next tag.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct BatchUpdates {
    /// The executions per second that an operator has set. It replaces the requested rate and the server's maximum.
    #[prost(double, optional, tag = "1")]
    pub per_second: Option<f64>,
    /// How many of the executions that count as done had closed before their turn.
    #[prost(uint64, tag = "2")]
    pub already_closed: u64,
}

impl BatchJob {
    /// The executions per second at which the job runs, on a server with this maximum. None if neither sets a rate.
    #[must_use]
    pub fn per_second(&self, server_max: usize) -> Option<f64> {
        let rates = [f64::from(self.order.request.max_operations_per_second), server_max as f64];
        self.updates
            .per_second
            .or_else(|| rates.into_iter().filter(|rate| *rate > 0.0).reduce(f64::min))
    }

    fn new(order: BatchOrder) -> Self {
        let (order, seen) = (Arc::new(order), SharedMap::default());
        Self {
            order,
            progress: Arc::default(),
            creator: None,
            failures: Arc::default(),
            updates: BatchUpdates::default(),
            seen,
        }
    }

    /// True if the job is running.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.progress.state == BatchState::Running
    }

    fn close_time(&self) -> Time {
        self.progress.close_time.unwrap_or(self.order.start_time)
    }
}

/// First byte of the row keys of batch jobs' start requests, and of their progress.
pub(crate) const ORDER: u8 = b'o';
pub(crate) const PROGRESS: u8 = b't';
/// Prefix of the keys of the rows that name batch jobs' creators.
pub(crate) const CREATOR: &[u8] = b"zb";

fn creator_row(name: &BatchName) -> Vec<u8> {
    [CREATOR, &name.namespace.0.as_bytes()[..], name.job_id.as_bytes()].concat()
}

fn row(kind: u8, name: &BatchName) -> Vec<u8> {
    [&[kind], &name.namespace.0.as_bytes()[..], name.job_id.as_bytes()].concat()
}

impl Meta {
    /// Loads the row with a batch job's start request.
    pub(crate) fn load_batch_order(&mut self, value: &[u8]) -> Result<(), EnvelopeError> {
        let (name, order): (BatchName, BatchOrder) = decode(VERSION, value)?;
        self.snapshot.batches.insert(name, BatchJob::new(order));
        Ok(())
    }

    /// Loads the row with a job's progress. The row with its start request must be loaded first.
    pub(crate) fn load_batch_progress(&mut self, value: &[u8]) -> Result<(), EnvelopeError> {
        let (name, progress): (BatchName, BatchProgress) = decode(VERSION, value)?;
        if let Some(job) = self.snapshot.batches.get_mut(&name) {
            job.progress = Arc::new(progress);
        }
        Ok(())
    }

    /// Loads the row with a job's creator. The row with its start request must be loaded first.
    pub(crate) fn load_batch_creator(&mut self, value: &[u8]) -> Result<(), EnvelopeError> {
        let (name, creator): (BatchName, Principal) = decode(VERSION, value)?;
        self.set_batch_creator(&name, creator);
        Ok(())
    }

    fn set_batch_creator(&mut self, name: &BatchName, creator: Principal) {
        if let Some(job) = self.snapshot.batches.get_mut(name) {
            job.creator = Some(Arc::new(creator));
        }
    }

    fn put_batch_progress(&mut self, name: &BatchName, new: BatchProgress, batch: &mut Batch) {
        batch.put(row(PROGRESS, name), encode(VERSION, &(name, &new)));
        if new.state == BatchState::Running {
            self.add_batch_seen(name, &new.pending, batch);
        } else {
            self.forget_batch_seen(name, batch);
        }
        if let Some(job) = self.snapshot.batches.get_mut(name) {
            job.progress = Arc::new(new);
        }
    }

    fn jobs_of(&self, namespace: NamespaceId) -> impl Iterator<Item = (&BatchName, &BatchJob)> {
        let first = BatchName { namespace, job_id: String::new() };
        self.snapshot.batches.range(first..).take_while(move |(n, _)| n.namespace == namespace)
    }

    /// Starts a batch job. At most `running_max` jobs of a namespace run at once.
    ///
    /// # Errors
    /// `RESOURCE_EXHAUSTED` at that limit. `ALREADY_EXISTS` if a job has this name, even an ended one.
    pub fn start_batch(
        &mut self,
        name: BatchName,
        order: BatchOrder,
        running_max: usize,
    ) -> Result<Batch> {
        if self.jobs_of(name.namespace).filter(|(_, job)| job.is_running()).count() >= running_max {
            return Err(Error::ResourceExhausted {
                cause: ResourceExhaustedCause::ConcurrentLimit,
                scope: ResourceExhaustedScope::Namespace,
                message: "Max concurrent batch operations is reached".into(),
            });
        }
        if let Some(job) = self.snapshot.batches.get(&name) {
            let (id, job_id) = (job.order.id.to_string(), &name.job_id);
            // In the Temporal server a job is a workflow, and its error messages say so.
            let message = if job.is_running() {
                format!("Workflow execution is already running. WorkflowId: {job_id}, RunId: {id}.")
            } else {
                format!(
                    "Workflow execution already finished. WorkflowId: {job_id}, RunId: {id}. \
                     Workflow Id reuse policy: reject duplicate workflow Id."
                )
            };
            return Err(Error::AlreadyStarted {
                message,
                start_request_id: id.clone(),
                run_id: id.clone(),
                first_run_id: id,
            });
        }
        if self.snapshot.batches.len() >= JOBS_MAX {
            return Err(Error::FailedPrecondition(format!(
                "the limit of {JOBS_MAX} batch operations is reached"
            )));
        }
        let mut batch = Batch::default();
        batch.put(row(ORDER, &name), encode(VERSION, &(&name, &order)));
        self.snapshot.batches.insert(name, BatchJob::new(order));
        Ok(batch)
    }

    /// Starts a batch job on behalf of an authenticated caller.
    ///
    /// # Errors
    /// Like [`Meta::start_batch`].
    pub fn start_batch_as(
        &mut self,
        name: BatchName,
        order: BatchOrder,
        running_max: usize,
        creator: Principal,
    ) -> Result<Batch> {
        let mut batch = self.start_batch(name.clone(), order, running_max)?;
        batch.put(creator_row(&name), encode(VERSION, &(&name, &creator)));
        self.set_batch_creator(&name, creator);
        Ok(batch)
    }

    /// Records the progress of a batch job. A stopped job stays stopped.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if another node recorded progress since, or the job does not exist.
    pub fn record_batch_progress(
        &mut self,
        name: &BatchName,
        id: Uuid,
        mut new: BatchProgress,
    ) -> Result<Batch> {
        let known = self.snapshot.batches.get(name).filter(|job| job.order.id == id);
        let Some(known) = known.map(|job| job.progress.clone()) else {
            return Err(Error::FailedPrecondition("the batch operation does not exist".into()));
        };
        if known.version != new.version {
            return Err(Error::FailedPrecondition("another node runs the batch operation".into()));
        }
        new.version += 1;
        if known.state != BatchState::Running {
            (new.state, new.close_time) = (known.state, known.close_time);
        }
        if new.state != BatchState::Running {
            (new.pending, new.next) = (Vec::new(), BatchCursor::End);
        }
        let has_ended = new.state != BatchState::Running;
        let mut batch = Batch::default();
        self.put_batch_progress(name, new, &mut batch);
        if has_ended {
            self.forget_surplus(name.namespace, &mut batch);
        }
        Ok(batch)
    }

    /// Stops a batch job.
    ///
    /// # Errors
    /// `NOT_FOUND` if the job does not exist or has ended.
    pub fn stop_batch(&mut self, now: Time, name: &BatchName) -> Result<Batch> {
        let Some(job) = self.snapshot.batches.get(name) else {
            return Err(Error::not_found(format!("workflow not found for ID: {}", name.job_id)));
        };
        if !job.is_running() {
            return Err(Error::not_found("workflow execution already completed"));
        }
        let mut new = (*job.progress).clone();
        (new.state, new.close_time) = (BatchState::Failed, Some(now));
        (new.pending, new.next) = (Vec::new(), BatchCursor::End);
        let mut batch = Batch::default();
        self.put_batch_progress(name, new, &mut batch);
        self.forget_surplus(name.namespace, &mut batch);
        Ok(batch)
    }

    /// Removes the batch jobs that ended longer ago than their namespace's retention, and those of deleted namespaces:
    /// see [`Snapshot::old_batches`].
    ///
    /// [`Snapshot::old_batches`]: crate::Snapshot::old_batches
    pub fn forget_batches(&mut self, now: Time) -> Batch {
        let mut batch = Batch::default();
        for name in self.snapshot.old_batches(now) {
            self.forget_batch(&name, &mut batch);
        }
        batch
    }

    fn forget_batch(&mut self, name: &BatchName, batch: &mut Batch) {
        self.forget_batch_seen(name, batch);
        self.forget_batch_failures(name, batch);
        self.forget_batch_updates(name, batch);
        if self.snapshot.batches.remove(name).is_some_and(|job| job.creator.is_some()) {
            batch.delete(creator_row(name));
        }
        batch.delete(row(ORDER, name));
        batch.delete(row(PROGRESS, name));
    }

    /// Removes all batch jobs of a namespace.
    pub(crate) fn forget_batches_of(&mut self, namespace: NamespaceId, batch: &mut Batch) {
        let names: Vec<_> = self.jobs_of(namespace).map(|(name, _)| name.clone()).collect();
        for name in names {
            self.forget_batch(&name, batch);
        }
    }

    /// Removes a namespace's oldest ended batch jobs while their number or total size exceeds the limit.
    fn forget_surplus(&mut self, namespace: NamespaceId, batch: &mut Batch) {
        let ended = self.jobs_of(namespace).filter(|(_, job)| !job.is_running());
        let size = |job: &BatchJob| job.order.request.encoded_len();
        let mut ended: Vec<_> =
            ended.map(|(name, job)| (Reverse(job.close_time()), name.clone(), size(job))).collect();
        ended.sort();
        let mut bytes = 0;
        let surplus = ended.into_iter().enumerate().filter(|(position, (_, _, size))| {
            bytes += size;
            // Always keep the latest job, because its caller waits for the result.
            *position > 0 && (*position >= ENDED_MAX || bytes > ENDED_BYTES_MAX)
        });
        for (_, (_, name, _)) in surplus.collect::<Vec<_>>() {
            self.forget_batch(&name, batch);
        }
    }
}

impl crate::Snapshot {
    /// The batch jobs to remove: those that ended longer ago than their namespace's retention, and those of deleted
    /// namespaces.
    #[must_use]
    pub fn old_batches(&self, now: Time) -> Vec<BatchName> {
        let is_old = |(name, job): &(&BatchName, &BatchJob)| {
            let namespace = self.by_id.get(&name.namespace);
            namespace.is_none_or(|namespace| {
                !job.is_running()
                    && now.since(job.close_time()) > namespace.retention
                    && self.mode_of(namespace.id).rules().advances
            })
        };
        self.batches.iter().filter(is_old).map(|(name, _)| name.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const T0: Time = Time::from_millis(1_700_000_000_000);
    const NAMESPACE: NamespaceId = NamespaceId(Uuid::from_u128(1));

    fn name(job: &str) -> BatchName {
        BatchName { namespace: NAMESPACE, job_id: job.into() }
    }

    fn order(id: u128) -> BatchOrder {
        let request = Box::new(api::StartBatchOperationRequest::default());
        BatchOrder { id: Uuid::from_u128(id), start_time: T0, request }
    }

    fn meta() -> Meta {
        let mut meta = Meta::default();
        meta.ensure(NAMESPACE, "default").unwrap();
        meta
    }

    fn completed_progress(version: u64) -> BatchProgress {
        let close_time = Some(T0 + Duration::from_secs(version));
        BatchProgress { version, state: BatchState::Completed, close_time, ..Default::default() }
    }

    #[test]
    fn starting_a_batch_rejects_duplicate_names_and_too_many_running_jobs() {
        let mut meta = meta();
        meta.start_batch(name("a"), order(1), 2).unwrap();
        let taken = meta.start_batch(name("a"), order(2), 2);
        assert!(matches!(taken, Err(Error::AlreadyStarted { .. })), "{taken:?}");
        meta.start_batch(name("b"), order(3), 2).unwrap();
        let full = meta.start_batch(name("c"), order(4), 2);
        assert!(matches!(full, Err(Error::ResourceExhausted { .. })), "{full:?}");
        meta.record_batch_progress(&name("a"), Uuid::from_u128(1), completed_progress(0)).unwrap();
        meta.start_batch(name("c"), order(4), 2).unwrap();
    }

    #[test]
    fn batch_rejects_stale_progress_and_stays_stopped_after_late_progress() {
        let mut meta = meta();
        meta.start_batch(name("a"), order(1), 2).unwrap();
        let (id, partial) = (Uuid::from_u128(1), BatchProgress { done: 3, ..Default::default() });
        meta.record_batch_progress(&name("a"), id, partial.clone()).unwrap();
        let late = meta.record_batch_progress(&name("a"), id, partial.clone());
        assert!(matches!(late, Err(Error::FailedPrecondition(_))), "{late:?}");
        // Progress from before the stop still counts, but changes nothing else.
        meta.stop_batch(T0, &name("a")).unwrap();
        let last = BatchProgress { version: 1, done: 4, ..completed_progress(1) };
        meta.record_batch_progress(&name("a"), id, last).unwrap();
        let progress = meta.snapshot().batches[&name("a")].progress.clone();
        assert_eq!((progress.state, progress.done), (BatchState::Failed, 4));
        assert_eq!(progress.close_time, Some(T0));
        assert!(matches!(meta.stop_batch(T0, &name("a")), Err(Error::NotFound(_))));
    }

    #[test]
    fn ended_batch_jobs_are_removed_beyond_the_limit_or_after_retention() {
        let mut meta = meta();
        for job in 0..u32::try_from(ENDED_MAX).unwrap() + 5 {
            let id = u128::from(job);
            meta.start_batch(name(&job.to_string()), order(id), 1).unwrap();
            let close_time = Some(T0 + Duration::from_secs(u64::from(job)));
            let end = BatchProgress { close_time, ..completed_progress(0) };
            meta.record_batch_progress(&name(&job.to_string()), Uuid::from_u128(id), end).unwrap();
        }
        let batches = &meta.snapshot().batches;
        assert_eq!(batches.len(), ENDED_MAX);
        assert!(!batches.contains_key(&name("4")) && batches.contains_key(&name("5")));
        let other = BatchName { namespace: NamespaceId(Uuid::nil()), job_id: "a".into() };
        meta.start_batch(other.clone(), order(1), 1).unwrap();
        meta.start_batch(name("open"), order(1), 1).unwrap();
        assert_eq!(meta.snapshot().old_batches(T0), [other]);
        let late = T0 + Duration::from_secs(30 * 24 * 3600);
        assert!(!meta.forget_batches(late).is_empty());
        assert_eq!(meta.snapshot().batches.keys().collect::<Vec<_>>(), [&name("open")]);
    }
}
