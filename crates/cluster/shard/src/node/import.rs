//! Sends the steps of imports to the shards that own the workflows.

use std::time::Duration;

use everspan_execution::{
    import::ImportedRun, schedule::ScheduleSnapshot, state::import::ImportStage,
};
use everspan_types::{Error, NamespaceId, Result};

use crate::{
    call::import::{
        ImportCall, ImportProgress, ImportStep, ScheduleImportCall, StandaloneRows, run_id_taken,
    },
    node::client::Shards,
    replica::message::{TypedRequest, requests},
    routes::slot_search::SlotSearch,
};

/// Timeout for one step of an import, or another request to the shard that owns a workflow ID.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

impl Shards {
    /// Does one step of importing a run from another server. Every step is idempotent.
    ///
    /// # Errors
    /// The shard's error, or `UNAVAILABLE` if it has no leader. `ALREADY_EXISTS` if another run has the run's ID, on
    /// any shard: a merge may bring the two together.
    pub async fn import(&self, call: ImportCall) -> Result<ImportProgress> {
        if !call.step.creates_run() {
            return self.import_step(call).await;
        }
        let run = call.run.clone();
        self.check_run_id(&run).await?;
        let progress = self.import_step(call).await?;
        if progress.stage == Some(ImportStage::Arriving) {
            // Of two simultaneous imports, at least one sees the other now.
            let checked = self.check_run_id(&run).await;
            if checked.is_err() {
                self.import_step(ImportCall { run, step: ImportStep::Discard }).await?;
            }
            checked?;
        }
        Ok(progress)
    }

    /// Checks that no shard has another run with this run's ID.
    ///
    /// # Errors
    /// `ALREADY_EXISTS` if one has, and `UNAVAILABLE` if one has no leader.
    pub async fn check_run_id(&self, run: &ImportedRun) -> Result<()> {
        let request = requests::is_run_id_taken(run.clone());
        let send = |shard| self.request_leader(shard, &request, STEP_TIMEOUT);
        let (_, taken): (_, Vec<bool>) = self.request_from_all_slots(send).await?;
        if taken.contains(&true) { Err(run_id_taken(run.run_id)) } else { Ok(()) }
    }

    /// Reads a standalone execution for [`ImportStep::Standalone`].
    ///
    /// # Errors
    /// `NOT_FOUND` for any other run, and `UNAVAILABLE` if its shard has no leader.
    pub async fn export_standalone(&self, run: ImportedRun) -> Result<StandaloneRows> {
        self.request_from_owner(
            run.namespace,
            &run.workflow_id.clone(),
            requests::export_standalone(run),
        )
        .await
    }

    async fn import_step(&self, call: ImportCall) -> Result<ImportProgress> {
        self.request_from_owner(
            call.run.namespace,
            &call.run.workflow_id.clone(),
            requests::import(call),
        )
        .await
    }

    /// Does one step of importing a schedule from another server, and returns the schedule, if there is one. Every
    /// step is idempotent.
    ///
    /// # Errors
    /// The shard's error, or `UNAVAILABLE` if it has no leader.
    pub async fn import_schedule(
        &self,
        call: ScheduleImportCall,
    ) -> Result<Option<Box<ScheduleSnapshot>>> {
        self.request_from_owner(
            call.namespace,
            &call.workflow_id(),
            requests::import_schedule(call),
        )
        .await
    }

    /// Sends a request to the leader of the shard that owns a workflow ID.
    pub(super) async fn request_from_owner<T>(
        &self,
        namespace: NamespaceId,
        workflow_id: &str,
        request: TypedRequest<T>,
    ) -> Result<T> {
        let until = tokio::time::Instant::now() + STEP_TIMEOUT;
        let mut search = SlotSearch::new(until);
        loop {
            let shard = self.of(namespace, workflow_id);
            let answer = self.request_leader(shard, &request, STEP_TIMEOUT).await;
            let Err(Error::Elsewhere { slots, shard: owner }) = answer else { return answer };
            let now = tokio::time::Instant::now();
            let pause = search.handle_redirect(now, self.map(), shard, (slots, owner))?;
            tokio::time::sleep(pause).await;
        }
    }
}
