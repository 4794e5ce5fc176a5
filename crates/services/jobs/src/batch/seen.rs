//! Makes a job count each workflow once, although it may find several of its runs.
//!
//! A job remembers the workflows of its first pages. For later ones, it asks their shards whether they have its request.
//! A failed call leaves no request there, so the job's node also remembers those workflows.
//!
//! Beyond its first 100,000 workflows, a job's counts can be wrong. The node remembers 400,000 more whose calls failed,
//! until it restarts or the job moves. A forgotten workflow that continues as new is counted twice, but the operation
//! takes effect at most once, because both calls have one request ID.

use std::collections::HashSet;

use everspan_meta::{BatchCursor, BatchJob, BatchOrder, BatchTarget};
use everspan_proto::workflowservice::start_batch_operation_request::Operation;
use everspan_rpcs::{Rpcs, Sender};
use everspan_shard::{RequestQuery, Shards};
use everspan_types::{Error, NamespaceId};
use tonic::Status;

use super::{
    attempt::{outcome, request_id},
    chains::ChainEnds,
    job::AttemptOutcome,
    targets::LOOKUP_MAX,
};

/// Most workflows that a job remembers, at 8 bytes each.
const SEEN_MAX: usize = 500_000;

/// The workflows that a job remembers.
#[derive(Debug)]
pub(super) struct SeenWorkflows {
    fingerprints: HashSet<u64>,
    pages_left: usize,
}

impl SeenWorkflows {
    pub(super) fn of(job: &BatchJob) -> Self {
        Self { fingerprints: job.seen_workflows().collect(), pages_left: job.seen_pages_left() }
    }

    /// Drops the known workflows of a page, and remembers the others if there is room.
    pub(super) fn keep_new(&mut self, order: &BatchOrder, targets: &mut Vec<BatchTarget>) {
        if order.request.visibility_query.is_empty() && !is_reset(order) {
            return;
        }
        let mut new = HashSet::new();
        targets.retain(|target| {
            let id = order.fingerprint(target);
            !self.fingerprints.contains(&id) && new.insert(id)
        });
        if self.pages_left > 0 && !new.is_empty() {
            self.pages_left -= 1;
            self.fingerprints.extend(new);
        }
    }

    pub(super) fn record_failure(&mut self, order: &BatchOrder, target: &BatchTarget) {
        if self.pages_left == 0 && self.fingerprints.len() < SEEN_MAX {
            self.fingerprints.insert(order.fingerprint(target));
        }
    }

    /// True if a page may have workflows that the job has had, and does not remember. Only a reset lists closed runs.
    pub(super) fn may_miss(&self, order: &BatchOrder, cursor: &BatchCursor) -> bool {
        self.pages_left == 0
            && !order.request.visibility_query.is_empty()
            && (is_reset(order) || matches!(cursor, BatchCursor::Continued(_)))
    }
}

fn is_reset(order: &BatchOrder) -> bool {
    matches!(order.request.operation, Some(Operation::ResetOperation(_)))
}

/// False if a run's workflow has taken the job's request, or if the run closed before the job and has been replaced.
///
/// # Errors
/// If its shard does not answer now. The operation itself reports lasting errors, for this run alone.
pub(super) async fn is_new<R: Rpcs>(
    (rpcs, shards): (&R, &Shards),
    namespace: NamespaceId,
    order: &BatchOrder,
    target: &BatchTarget,
) -> Result<bool, Status> {
    let server = Sender::server(LOOKUP_MAX);
    let chain = match ChainEnds::of(rpcs, &server, &order.request.namespace, target).await {
        Ok(chain) => chain,
        Err(error) if outcome(&Err(error.clone())) == AttemptOutcome::Later => return Err(error),
        Err(_) => return Ok(true),
    };
    if !chain.was_open(order) {
        return Ok(chain.latest == chain.listed.execution);
    }
    let request_id = request_id(order, &chain.first(target));
    let query = RequestQuery { namespace, workflow_id: target.workflow_id.clone(), request_id };
    match shards.find_request(query).await {
        Ok(run) => Ok(run.is_none()),
        Err(Error::Damaged(_) | Error::Internal(_)) => Ok(true),
        Err(error) => Err(Status::unavailable(error.to_string())),
    }
}
