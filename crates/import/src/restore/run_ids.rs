//! Finds the selected runs that were erased since the backup, and whether the others can keep their IDs.
//!
//! If one is taken, all or none of `needed_ids` stay. That set follows from the backup alone: histories name each
//! other's runs, and an ID may become free before a command resumes.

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
pub(super) async fn check_on_target(
    to: &Remote,
    request: CheckRunIdsRequest,
) -> Result<CheckedRunIds> {
    match to.check_run_ids(request).await {
        Err(Error::Call { code: Code::Unimplemented, .. }) => Ok(CheckedRunIds::default()),
        checked => checked,
    }
}

#[derive(Debug, Default)]
pub(super) struct RunIdSurvey {
    pub(super) erased: HashSet<String>,
    pub(super) has_taken_ids: bool,
}

impl RunIdSurvey {
    pub(super) async fn take(
        from: Source<'_>,
        to: &Remote,
        namespace: NamespaceId,
        selected: &Selected,
    ) -> Result<Self> {
        let (survey, waiting) = (Mutex::new(Self::default()), Mutex::new(Vec::new()));
        let check = async || -> Result<()> {
            let (namespace_id, run_ids) =
                (namespace.to_string(), std::mem::take(&mut *waiting.lock()));
            let request = CheckRunIdsRequest { namespace_id, run_ids, ..Default::default() };
            let in_backup = from.remote.check_run_ids(request.clone()).await?;
            let checks_shards = !survey.lock().has_taken_ids;
            let request = CheckRunIdsRequest { checks_archive: true, checks_shards, ..request };
            let on_target = check_on_target(to, request).await?;
            let mut survey = survey.lock();
            survey.has_taken_ids |= !on_target.are_free;
            survey.erased.extend(in_backup.erased.into_iter().chain(on_target.erased));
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
        Ok(survey.into_inner())
    }
}
