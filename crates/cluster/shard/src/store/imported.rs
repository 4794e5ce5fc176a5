//! Finds imported runs: those of a chain by their old IDs, and those that an earlier release did not fully index.
//!
//! A run from a file may get a new ID. Its neighbours' events keep the old one, since workflow code can read it and
//! files come in any order. So the shard resolves that ID when a client follows the link.
//!
//! The old run ID works only for descriptions, histories and resets. It stops working once the run is only in the
//! archive, or is migrated or restored to another namespace. In a namespace with an archive, it does not find a
//! read-only import either.

use everspan_execution::{
    State,
    message::Message,
    state::{
        Info,
        import::{RunMode, fallback_id},
    },
    waits::check_message,
};
use everspan_types::{Result, RunId};
use everspan_visibility::Record;

use crate::{
    call::{Call, Request},
    cluster_view::Archival,
    run::Run,
    run_key::RunKey,
    store::ShardStore,
};

impl ShardStore {
    /// If a call names a run by the ID that it had before a file import, replaces that with the run's new ID.
    pub(crate) fn follow_renamed_run(
        &self,
        request: &mut Request,
        is_loaded: &dyn Fn(RunKey<'_>) -> bool,
    ) -> Result<()> {
        let (name, execution) = match &mut request.call {
            Call::DescribeWorkflowExecution(r) => (&r.namespace, &mut r.execution),
            Call::GetWorkflowExecutionHistory(r) => (&r.namespace, &mut r.execution),
            Call::GetWorkflowExecutionHistoryReverse(r) => (&r.namespace, &mut r.execution),
            Call::ResetWorkflowExecution(r) => (&r.namespace, &mut r.workflow_execution),
            _ => return Ok(()),
        };
        let Some(execution) = execution else { return Ok(()) };
        let Ok(run_id) = execution.run_id.parse().map(RunId) else { return Ok(()) };
        let old =
            RunKey { namespace: request.namespace, workflow_id: &request.workflow_id, run_id };
        if is_loaded(old) || self.head(old)?.is_some() {
            return Ok(());
        }
        let Some(run) = self.run_from_file(old, name)? else { return Ok(()) };
        // The archive may have the original, with its end.
        if run.state.mode() == RunMode::Copy && self.view.archival(old.namespace) != Archival::None
        {
            return Ok(());
        }
        let links = [&run.state.info.continued_run_id, &run.state.info.new_run_id];
        for neighbour in links.into_iter().filter_map(|id| id.parse().ok().map(RunId)) {
            if self.run_from_file(old.with_run(neighbour), name)?.is_some() {
                execution.run_id = run.id().to_string();
                break;
            }
        }
        Ok(())
    }

    /// Finds the run that was imported from the history file of `old`. A run that has begun to execute on this server
    /// is preferred to a read-only import.
    fn run_from_file(&self, old: RunKey<'_>, namespace_name: &str) -> Result<Option<Run>> {
        // Older servers do not write the workflow ID.
        for usual in [old.run_id, old.run_id.copy_id(old.workflow_id), old.run_id.copy_id("")] {
            for id in [usual, fallback_id(usual, namespace_name, old.workflow_id)] {
                if self.head(old.with_run(id))?.is_some()
                    && let Some(run) = self.find(old.with_run(id))?
                    && run.state.is_from_file()
                    && run.state.mode().rules().is_listed
                {
                    return Ok(Some(run));
                }
            }
        }
        Ok(None)
    }

    /// Builds the messages that make runs update their visibility records, for the runs in `records` that have a
    /// Keyword search attribute whose value is a list. Their records lack that attribute. Skips damaged runs.
    pub(crate) fn keyword_list_messages(&self, records: &[Record]) -> Vec<Message> {
        let message = |record: &Record| {
            self.any_head(record.run_id).ok()?.filter(Info::has_mistyped_list)?;
            Some(index_message(&self.load_any(record.run_id).ok()??.state))
        };
        records.iter().filter_map(message).collect()
    }
}

/// The message that makes a run update its visibility record. The run need not be the latest of its workflow ID.
pub(crate) fn index_message(state: &State) -> Message {
    Message { run_id: Some(state.info.run_id), ..check_message(state.at_event(0), false) }
}
