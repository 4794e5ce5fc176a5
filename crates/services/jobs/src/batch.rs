//! Batch operations: they apply one operation to many executions, at a limited rate.
//!
//! What lives here: [`BatchRunner`], which runs the jobs of all namespaces on the metadata leader; [`job`], which
//! decides the next step without a clock; [`targets`], which finds the executions; [`operation`], the calls for one
//! execution. What may not: the storage of jobs, which is in the metadata Raft group, and the check of the requests
//! that start them, which is the gateway's.
//!
//! ```text
//! StartBatchOperation ─▶ MetaHandle ─ order ─▶ BatchRunner ─▶ Job ─ Find ─▶ a page of the list
//!                            ▲                                  ├─── Do ───▶ a call, for each
//! Describe, List ◀─ snapshot └────────── progress ──────────────┴─── Save
//! ```

mod attempt;
mod chains;
mod job;
mod operation;
mod reset;
mod seen;
mod standalone;
mod targets;

use std::{
    collections::BTreeSet,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use everspan_clock::now;
use everspan_meta::{
    BatchCursor, BatchFailure, BatchJob, BatchName, BatchOrder, BatchUpdates, LeaderRounds,
    MetaHandle,
};
use everspan_rpcs::Rpcs;
use everspan_shard::Shards;
use everspan_types::{Error, Limits, failure::shorten};
use futures::future::try_join_all;
use tokio::task::{JoinError, JoinSet};
use tonic::{Code, Status};
use tracing::{debug, info, warn};

use self::{
    attempt::{outcome, was_closed},
    job::{AttemptOutcome, Job, JobStep, Pace},
    operation::operate,
    seen::SeenWorkflows,
    targets::TargetPage,
};
use crate::metrics;

/// Longest time until a job notices that it was stopped, or that another node leads.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The rate of a job that has none of its own, while its node is overloaded.
const OVERLOADED_PER_SECOND: f64 = 50.0;
/// Delay before progress is stored again after a failure.
const SAVE_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Most failures of a job whose reasons are stored.
const FAILURES_MAX: usize = 10;

/// The number of an execution within its job, the outcome of an attempt, and its error.
type AttemptReport = (u64, AttemptOutcome, Option<BatchFailure>);

/// State of a job in the meta group.
enum JobState {
    Active,
    Stopped,
    /// Another node runs the job, or it was deleted.
    Gone,
}

/// Runs the batch operations of all namespaces. Cloning is cheap.
#[derive(Clone, Debug)]
pub(crate) struct BatchRunner<R> {
    pub(crate) rpcs: R,
    pub(crate) meta: MetaHandle,
    pub(crate) shards: Shards,
    pub(crate) limits: Arc<Limits>,
}

impl<R: Rpcs + Clone> BatchRunner<R> {
    /// Runs while the server lives. Works only while this node leads the meta group.
    pub(crate) async fn run(self) {
        let mut running: JoinSet<BatchName> = JoinSet::new();
        let mut names: BTreeSet<BatchName> = BTreeSet::new();
        let meta = &self.meta;
        let mut rounds = LeaderRounds::new(meta, POLL_INTERVAL).on_changes();
        rounds.skip_pause();
        loop {
            tokio::select! {
                Some(ended) = running.join_next() => {
                    // A task only fails when the process ends.
                    if let Ok(name) = ended {
                        names.remove(&name);
                    }
                    rounds.skip_pause();
                    continue;
                }
                () = rounds.wait() => {}
            }
            let snapshot = meta.snapshot().clone();
            for (name, job) in &snapshot.batches {
                // Jobs of deleted namespaces would end at once, then start again.
                let is_active =
                    job.is_running() && matches!(self.state_of(name, &job.order), JobState::Active);
                if is_active && names.insert(name.clone()) {
                    running.spawn(self.clone().run_job(name.clone(), job.clone()));
                }
            }
            if !snapshot.old_batches(now()).is_empty()
                && everspan_clock::expiry::is_allowed(now())
                && let Err(error) = meta.forget_batches(now()).await
            {
                info!(%error, "old batch operations cannot be deleted now");
            }
        }
    }

    fn state_of(&self, name: &BatchName, order: &BatchOrder) -> JobState {
        let snapshot = self.meta.snapshot();
        let known = snapshot.batches.get(name).filter(|job| job.order.id == order.id);
        let has_namespace =
            snapshot.by_id.get(&name.namespace).is_some_and(|n| n.check(false).is_ok());
        match known {
            Some(_) if !self.meta.leads_primary() => JobState::Gone,
            Some(job) if job.is_running() && has_namespace => JobState::Active,
            Some(job) if !job.is_running() => JobState::Stopped,
            _ => JobState::Gone,
        }
    }

    /// The next page of a job's executions.
    async fn find(
        &self,
        name: &BatchName,
        order: &BatchOrder,
        cursor: &BatchCursor,
        seen: &SeenWorkflows,
    ) -> Result<TargetPage, Status> {
        if let BatchCursor::Archived(_) = cursor {
            return Ok(TargetPage { targets: Vec::new(), next: BatchCursor::End, total: None });
        }
        let mut page = if let BatchCursor::Continued(token) = cursor {
            let namespace = self.meta.snapshot().by_id.get(&name.namespace).cloned();
            let namespace =
                namespace.ok_or_else(|| Status::not_found("the namespace is deleted"))?;
            let found = chains::find_continued(&self.shards, &namespace, order, token).await;
            found.map_err(|error| match error {
                Error::InvalidArgument(reason) => Status::invalid_argument(reason),
                error => Status::unavailable(error.to_string()),
            })?
        } else {
            let mut page = targets::find(&self.rpcs, order, cursor).await?;
            if page.next == BatchCursor::End && chains::deletes_successors(order) {
                page.next = BatchCursor::Continued(Bytes::new());
            }
            page
        };
        if seen.may_miss(order, cursor) {
            let is_new = |run| seen::is_new((&self.rpcs, &self.shards), name.namespace, order, run);
            let mut are_new = try_join_all(page.targets.iter().map(is_new)).await?.into_iter();
            page.targets.retain(|_| are_new.next().unwrap_or(true));
        }
        Ok(page)
    }

    /// Waits for a page of a job's executions. None if the job is no longer active before it comes.
    async fn find_while_active(
        &self,
        name: &BatchName,
        order: &BatchOrder,
        cursor: &BatchCursor,
        seen: &SeenWorkflows,
    ) -> Option<Result<TargetPage, Status>> {
        let mut found = pin!(self.find(name, order, cursor, seen));
        loop {
            if let Ok(found) = tokio::time::timeout(POLL_INTERVAL, &mut found).await {
                return Some(found);
            }
            if !matches!(self.state_of(name, order), JobState::Active) {
                return None;
            }
        }
    }

    /// Stores how many executions had already closed, if that has changed. The next save repeats a failed attempt.
    async fn save_closed_count(&self, name: &BatchName, order: &BatchOrder, already_closed: u64) {
        let stored = self.meta.snapshot().batches.get(name).map(|job| job.updates.already_closed);
        let new = BatchUpdates { per_second: None, already_closed };
        if stored.is_some_and(|stored| stored < already_closed)
            && let Err(error) = self.meta.update_batch(name.clone(), order.id, new).await
        {
            debug!(job_id = name.job_id, %error, "cannot store a batch operation's count of closed runs");
        }
    }

    /// The executions per second at which a job may run now.
    fn per_second(&self, job: &BatchJob) -> f64 {
        job.per_second(self.limits.batch_executions_per_second_max).unwrap_or_else(|| {
            if self.shards.overloading().is_some() { OVERLOADED_PER_SECOND } else { f64::INFINITY }
        })
    }

    /// Runs a job until it ends or moves to another node.
    async fn run_job(self, name: BatchName, known: BatchJob) -> BatchName {
        let mut seen = SeenWorkflows::of(&known);
        let mut failures = known.failures.to_vec();
        let per_second = self.per_second(&known);
        let BatchJob { order, progress, creator, updates, .. } = known;
        let already_closed = Arc::new(AtomicU64::new(updates.already_closed));
        let requested = f64::from(order.request.max_operations_per_second);
        let at_once = self.limits.batch_executions_at_once_max;
        let pace = Pace { per_second, at_once };
        let mut job = Job::new(now(), pace, (*progress).clone());
        let mut calls: JoinSet<AttemptReport> = JoinSet::new();
        let job_id = name.job_id.as_str();
        info!(job_id, done = progress.done, "a batch operation starts or continues");
        if requested > per_second && updates.per_second.is_none() {
            warn!(
                job_id,
                requested,
                per_second,
                "limits.batch_executions_per_second_max caps the rate of a batch operation"
            );
        }
        loop {
            while let Some(answer) = calls.try_join_next() {
                record_attempt(&mut job, &order, &mut seen, &mut failures, answer);
            }
            let changed = self.meta.changed();
            match self.state_of(&name, &order) {
                JobState::Active => {
                    if let Some(known) = self.meta.snapshot().batches.get(&name) {
                        job.set_rate(now(), self.per_second(known));
                    }
                }
                JobState::Stopped => job.stop(),
                JobState::Gone => return name,
            }
            match job.next(now()) {
                JobStep::Find(cursor) => match self
                    .find_while_active(&name, &order, &cursor, &seen)
                    .await
                {
                    None => job.not_found(now()),
                    Some(Ok(mut page)) => {
                        if order.follows_chains() {
                            follow_page(&order, &cursor, &mut page, &mut seen);
                        }
                        job.add_targets(now(), page.targets, page.next, page.total);
                    }
                    Some(Err(error)) if error.code() == Code::InvalidArgument => {
                        let error = error.message();
                        warn!(job_id, error, "a batch operation failed: its request is not valid");
                        job.fail(now());
                    }
                    Some(Err(error)) => {
                        let error = error.message();
                        info!(job_id, error, "a batch operation's executions cannot be listed now");
                        job.not_found(now());
                    }
                },
                JobStep::Save(progress) => {
                    self.save_closed_count(&name, &order, already_closed.load(Relaxed)).await;
                    match self
                        .meta
                        .record_batch_progress(&name, order.id, progress, &failures)
                        .await
                    {
                        Ok(()) => job.record_saved(now()),
                        // Another node runs the job.
                        Err(Error::FailedPrecondition(_)) => return name,
                        Err(error) => {
                            info!(job_id, %error, "a batch operation's progress cannot be stored now");
                            tokio::time::sleep(SAVE_RETRY_DELAY).await;
                        }
                    }
                }
                JobStep::Do(id, target) => {
                    let (rpcs, order) = (self.rpcs.clone(), order.clone());
                    let (meta, namespace, creator) =
                        (self.meta.clone(), name.namespace, creator.clone());
                    let already_closed = already_closed.clone();
                    calls.spawn(async move {
                        let answer = operate(&rpcs, &order, creator, &target).await;
                        if !meta.snapshot().mode_of(namespace).rules().advances {
                            // The call may have been refused for that. It is repeated after a restore.
                            return (id, AttemptOutcome::Later, None);
                        }
                        if was_closed(&order, &answer) {
                            already_closed.fetch_add(1, Relaxed);
                        } else if let Err(error) = &answer {
                            let (workflow_id, job_id) =
                                (&target.workflow_id, &order.request.job_id);
                            let error = error.message();
                            debug!(
                                job_id,
                                workflow_id, error, "a batch operation failed for one execution"
                            );
                        }
                        let reason = answer.as_ref().err().map(|error| shorten(error.message()));
                        (id, outcome(&answer), reason.map(|reason| BatchFailure { target, reason }))
                    });
                }
                JobStep::Wait(until) => {
                    let wait =
                        until.map_or(POLL_INTERVAL, |until| until.since(now()).min(POLL_INTERVAL));
                    tokio::select! {
                        Some(answer) = calls.join_next() => {
                            record_attempt(&mut job, &order, &mut seen, &mut failures, answer);
                        }
                        () = changed => {}
                        () = tokio::time::sleep(wait) => {}
                    }
                }
                JobStep::End => {
                    let (done, failed) = job.counts();
                    info!(job_id, done, failed, "a batch operation ended");
                    return name;
                }
            }
        }
    }
}

/// Drops the workflows that the job has had, and goes on with those that continued after the last page of a filter.
fn follow_page(
    order: &BatchOrder,
    cursor: &BatchCursor,
    page: &mut TargetPage,
    seen: &mut SeenWorkflows,
) {
    let has_filter = !order.request.visibility_query.is_empty();
    seen.keep_new(order, &mut page.targets);
    if has_filter && page.next == BatchCursor::End && !matches!(cursor, BatchCursor::Continued(_)) {
        page.next = BatchCursor::Continued(Bytes::new());
    }
}

fn record_attempt(
    job: &mut Job,
    order: &BatchOrder,
    seen: &mut SeenWorkflows,
    failures: &mut Vec<BatchFailure>,
    answer: Result<AttemptReport, JoinError>,
) {
    // A call only fails when the process ends.
    if let Ok((id, outcome, failure)) = answer
        && job.record_outcome(now(), id, outcome)
    {
        metrics::batch_execution(outcome == AttemptOutcome::Done);
        if let Some(failure) = failure.filter(|_| outcome != AttemptOutcome::Done) {
            seen.record_failure(order, &failure.target);
            if failures.len() < FAILURES_MAX {
                failures.push(failure);
            }
        }
    }
}
