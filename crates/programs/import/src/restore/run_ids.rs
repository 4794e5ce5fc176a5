//! Finds the selected runs that were erased since the backup, and whether the others can keep their IDs.
//!
//! If one is taken, all or none of `needed_ids` stay. That set follows from the backup alone: histories name each
//! other's runs, and an ID may become free before a command resumes.
//!
//! Run IDs must be unique in a cluster, because shards store runs by them, and the Go SDK caches runs by them across
//! namespaces.

use std::collections::HashSet;

use everspan_admin_api::{CheckRunIdsRequest, CheckedRunIds};
use everspan_proto::common::WorkflowExecution;
use everspan_types::NamespaceId;
use parking_lot::Mutex;
use tonic::Code;

use super::{
    runs::{CLOSED, OPEN},
    selection::Selected,
};
use crate::{
    error::{Error, Result},
    remote::Remote,
    source::Source,
};

/// Runs that one request checks.
pub(super) const CHECKED_AT_ONCE: usize = 64;

/// A server that cannot tell has no free IDs.
async fn check_on_target(to: &Remote, request: CheckRunIdsRequest) -> Result<CheckedRunIds> {
    match to.check_run_ids(request).await {
        Err(Error::Call { code: Code::Unimplemented, .. }) => Ok(CheckedRunIds::default()),
        checked => checked,
    }
}

/// True if the target has no run with one of at most [`CHECKED_AT_ONCE`] IDs.
pub(super) async fn are_free(
    to: &Remote,
    namespace: NamespaceId,
    run_ids: Vec<String>,
) -> Result<bool> {
    let namespace_id = namespace.to_string();
    let request =
        CheckRunIdsRequest { namespace_id, run_ids, checks_shards: true, ..Default::default() };
    Ok(check_on_target(to, request).await?.are_free)
}

/// Those of at most [`CHECKED_AT_ONCE`] runs that were erased.
pub(super) async fn erased_run_ids(
    from: Source<'_>,
    to: &Remote,
    namespace: NamespaceId,
    run_ids: Vec<String>,
) -> Result<HashSet<String>> {
    let namespace_id = namespace.to_string();
    let request = CheckRunIdsRequest { namespace_id, run_ids, ..Default::default() };
    let in_backup = from.remote.check_run_ids(request.clone()).await?;
    let request = CheckRunIdsRequest { checks_archive: true, ..request };
    Ok(check_on_target(to, request).await?.erased.into_iter().chain(in_backup.erased).collect())
}

#[derive(Debug, Default)]
pub(super) struct RunIdReport {
    pub(super) erased: HashSet<String>,
    /// True if the target has forgotten erasures that the backup does not have.
    pub(super) lacks_erasures: bool,
    /// The run IDs of the first request in which not all were free.
    pub(super) first_refused: Option<Vec<String>>,
}

impl RunIdReport {
    pub(super) async fn take(
        from: Source<'_>,
        to: &Remote,
        namespace: NamespaceId,
        selected: &Selected,
    ) -> Result<Self> {
        let (report, waiting) = (Mutex::new(Self::default()), Mutex::new(Vec::new()));
        let check = async || -> Result<()> {
            let (namespace_id, run_ids) =
                (namespace.to_string(), std::mem::take(&mut *waiting.lock()));
            let request = CheckRunIdsRequest { namespace_id, run_ids, ..Default::default() };
            let in_backup = from.remote.check_run_ids(request.clone()).await?;
            let checks_shards = report.lock().first_refused.is_none();
            let request = CheckRunIdsRequest { checks_archive: true, checks_shards, ..request };
            let on_target = check_on_target(to, request.clone()).await?;
            let mut report = report.lock();
            if !on_target.are_free {
                report.first_refused.get_or_insert(request.run_ids);
            }
            report.lacks_erasures |= on_target.erasures_forgotten > in_backup.erasures_recorded;
            report.erased.extend(in_backup.erased.into_iter().chain(on_target.erased));
            Ok(())
        };
        let visit = async |run: WorkflowExecution, _| {
            waiting.lock().push(run.run_id);
            let is_full = waiting.lock().len() >= CHECKED_AT_ONCE;
            if is_full { check().await } else { Ok(()) }
        };
        for condition in [OPEN, CLOSED] {
            selected.for_each(from, condition, &visit).await?;
        }
        check().await?;
        Ok(report.into_inner())
    }

    /// Why the runs cannot keep their IDs, with the first of those that are taken.
    pub(super) async fn refusal(&self, to: &Remote, namespace: NamespaceId) -> Result<String> {
        let mut taken = Vec::new();
        for id in self.first_refused.iter().flatten() {
            if !are_free(to, namespace, vec![id.clone()]).await? {
                taken.push(format!("'{id}'"));
            }
        }
        Ok(format!(
            "nothing was restored, since the cluster has the originals of some runs. Export and delete those, narrow \
             --query, or restore into another cluster. The first have RunId IN ({})",
            taken.join(", ")
        ))
    }
}
