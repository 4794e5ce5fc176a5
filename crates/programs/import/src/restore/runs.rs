//! Copies runs, and lets the open ones begin.

use std::cell::Cell;

use everspan_admin_api::{ImportDescription, ImportOrder, ImportStage, ImportStep, ImportedRun};
use everspan_execution::{State, import};
use everspan_proto::{
    common::WorkflowExecution,
    enums::CallbackState,
    workflow::WorkflowExecutionInfo,
    workflowservice::{DeleteWorkflowExecutionRequest, DescribeWorkflowExecutionResponse},
};
use everspan_types::{Limits, RunId, Time};
use prost::Message;

use super::{BACKUP_SOURCE, Copying, INACTIVE, ReportItem, selection::Selected};
use crate::{
    error::{Error, Result, none_if_missing},
    histories::HistoryReader,
    move_blockers,
    source::{Member, execution, is_replaced},
    steps::SourceStatus,
    task_queues::{self, UsedQueues},
};

pub(super) const OPEN: &str = "CloseTime IS NULL";
pub(super) const CLOSED: &str = "CloseTime IS NOT NULL";
const GONE: &str =
    "it is missing from the new namespace: it was rejected or deleted after an earlier attempt";

/// Repeats a refused copy once. A second command of the same restore may have completed the run meanwhile.
async fn twice(copy: impl AsyncFn() -> Result<()>) -> Result<()> {
    match copy().await {
        Err(error) if error.is_definite() && !error.is_of_all() => copy().await,
        done => done,
    }
}

fn describes(description: &DescribeWorkflowExecutionResponse, run: &WorkflowExecution) -> bool {
    description.workflow_execution_info.as_ref().and_then(|i| i.execution.as_ref()) == Some(run)
}

impl Copying<'_> {
    /// Copies the selected runs. Returns false if an open one failed: its relatives must not begin without it.
    pub(super) async fn copy_runs(&self, selected: &Selected) -> Result<bool> {
        let (is_complete, has_earlier) = (Cell::new(true), Cell::new(false));
        let open = async |run: WorkflowExecution, _| {
            if self.erased.contains(&run.run_id) {
                return self.remove_copy(&self.renaming.copy_of(&run)).await;
            }
            if run.run_id.parse().is_ok_and(|id| self.transit.inactive_copies.contains(&RunId(id)))
            {
                self.record(|report| report.leave_out(ReportItem::workflow(&run, INACTIVE)));
                return Ok(());
            }
            let copied = twice(async || self.copy_open(&run).await).await;
            is_complete.set(is_complete.get() & (copied.is_ok() || self.has_begun));
            self.leave_out_if_failed(&run, copied)
        };
        selected.for_each(self.from, OPEN, &open).await?;
        // The first run that arrives becomes the latest of its workflow ID, unless it counts as replaced.
        for wants_latest in [true, false] {
            let closed = async |run: WorkflowExecution, info: WorkflowExecutionInfo| {
                if self.erased.contains(&run.run_id) {
                    return self.remove_copy(&self.renaming.copy_of(&run)).await;
                }
                let close_time = info.close_time.as_ref().map(Time::from_proto);
                let kept = self.retention.of_status(info.status);
                if close_time.is_some_and(|time| time + kept < self.now) {
                    self.record(|report| report.expired_runs += u64::from(wants_latest));
                    return self.discard_unfinished(&self.renaming.copy_of(&run)).await.map(drop);
                }
                let latest = none_if_missing(self.from.describe(&run.workflow_id, "").await)?;
                if latest.as_ref().is_some_and(|latest| describes(latest, &run)) != wants_latest {
                    has_earlier.set(true);
                    return Ok(());
                }
                let copied = twice(async || self.copy_closed(&run, latest.as_ref()).await).await;
                self.leave_out_if_failed(&run, copied)
            };
            if is_complete.get() && (wants_latest || has_earlier.get()) {
                selected.for_each(self.from, CLOSED, &closed).await?;
            }
        }
        Ok(is_complete.get())
    }

    /// Discards a copy that an earlier command left unfinished. Returns true if it left a finished one.
    async fn discard_unfinished(&self, copy: &WorkflowExecution) -> Result<bool> {
        if !self.is_resumed {
            return Ok(false);
        }
        let mut on_target = self.to.order(copy, ImportOrder::Look).await?;
        if matches!(on_target.stage(), ImportStage::Arriving | ImportStage::Ready) {
            on_target = self.to.order(copy, ImportOrder::Discard).await?;
        }
        Ok(on_target.is_here)
    }

    /// Removes what an earlier command has copied of an erased run, even if it has begun.
    pub(super) async fn remove_copy(&self, copy: &WorkflowExecution) -> Result<()> {
        if self.discard_unfinished(copy).await? {
            let request = DeleteWorkflowExecutionRequest {
                namespace: self.to.namespace.into(),
                workflow_execution: Some(copy.clone()),
            };
            none_if_missing(self.to.remote.delete_workflow_execution(request).await)?;
        }
        Ok(())
    }

    fn leave_out_if_failed(&self, run: &WorkflowExecution, copied: Result<()>) -> Result<()> {
        self.unless_fatal(copied, |reason| ReportItem::workflow(run, reason)).map(drop)
    }

    /// Records an error that concerns only one thing, and passes on the others.
    pub(super) fn unless_fatal<T>(
        &self,
        result: Result<T>,
        item: impl FnOnce(String) -> ReportItem,
    ) -> Result<Option<T>> {
        let reason = match result {
            Ok(value) => return Ok(Some(value)),
            Err(error) if error.is_of_all() || !error.is_definite() => return Err(error),
            Err(Error::Call { message, .. }) => message,
            Err(error) => error.to_string(),
        };
        self.record(|report| report.leave_out(item(reason)));
        Ok(None)
    }

    /// The copy of a run, and whether it still needs events.
    async fn find_copy(&self, copy: &WorkflowExecution) -> Result<(ImportedRun, bool)> {
        let on_target = self.to.order(copy, ImportOrder::Look).await?;
        Ok((on_target, !on_target.is_here || on_target.stage() == ImportStage::Arriving))
    }

    /// Only a run's description has its number of transitions, and the ID of the request that started it. `latest`
    /// describes the latest run of its workflow ID.
    async fn copy_closed(
        &self,
        run: &WorkflowExecution,
        latest: Option<&DescribeWorkflowExecutionResponse>,
    ) -> Result<()> {
        let copy = self.renaming.copy_of(run);
        let (on_target, is_incomplete) = self.find_copy(&copy).await?;
        if is_incomplete || on_target.stage() == ImportStage::Ready {
            let copied = self.copy_history(run, on_target, true).await;
            if copied.as_ref().is_err_and(Error::is_definite) {
                self.to.order(&copy, ImportOrder::Discard).await?;
            }
            copied?;
            let description = match latest.filter(|latest| describes(latest, run)) {
                Some(description) => description.clone(),
                None => self.from.describe(&run.workflow_id, &run.run_id).await?,
            };
            let description = description.encode_to_vec().into();
            let step = ImportDescription { description, parent_run_id: String::new() };
            self.to.import(&copy, ImportStep::Description(step)).await?;
            self.to.keep_closed(&copy, is_replaced(run, latest, self.retention)).await?;
        }
        self.record(|report| report.closed_runs += 1);
        Ok(())
    }

    async fn copy_open(&self, run: &WorkflowExecution) -> Result<()> {
        let copy = self.renaming.copy_of(run);
        let (on_target, is_incomplete) = self.find_copy(&copy).await?;
        if is_incomplete && self.has_begun {
            return Err(Error::Invalid(GONE.into()));
        }
        let member = self.from.inspect(run, None).await?;
        let operation = member.description.pending_nexus_operations.first();
        let mut queues = UsedQueues::default();
        if is_incomplete {
            queues = self.copy_history(run, on_target, false).await?;
            task_queues::copy_settings(self.from, self.to, &queues, &self.settled_queues).await?;
            match operation {
                Some(_) => self.to.order(&copy, ImportOrder::Keep).await?,
                None => self.to.import(&copy, self.description(&member).await?).await?,
            };
        }
        self.record(|report| {
            if let Some(operation) = operation {
                let reason = format!(
                    "its Nexus operation {:?} sends its result to the original run, so it is only a read-only \
                     import, and its parent sees it as terminated",
                    operation.operation
                );
                return report.leave_out(ReportItem::workflow(run, reason));
            }
            report.open_workflows += 1;
            report.started_activities += move_blockers::started_activities(&member.description);
            report.add_queues(queues.names());
            report.add_queues(member.info().map(|info| info.task_queue.as_str()));
            let mut callbacks = member.description.callbacks.iter();
            if callbacks.any(|callback| callback.state() == CallbackState::Standby) {
                let reason = "a Nexus operation or a callback waited for it, and does not get the copy's result";
                report.warn(ReportItem::workflow(run, reason));
            }
        });
        self.report_distant_relatives(&member).await
    }

    /// Names the relatives of an open run that are not in its namespace, and an erased parent.
    async fn report_distant_relatives(&self, member: &Member) -> Result<()> {
        let run = &member.execution;
        let of_parent = member.info().map_or("", |info| info.parent_namespace_id.as_str());
        if !of_parent.is_empty() && of_parent != self.old_id.to_string() {
            let reason = "its parent is in another namespace, and does not get the copy's result";
            self.record(|report| report.warn(ReportItem::workflow(run, reason)));
        }
        if !self.erased.is_empty()
            && let Some(parent) = self.from.waiting_parent(member).await?
            && self.erased.contains(&parent.execution.run_id)
        {
            let reason = "it runs without its parent, which was erased: terminate it if it should not continue";
            self.record(|report| report.warn(ReportItem::workflow(run, reason)));
        }
        for child in &member.description.pending_children {
            if !child.run_id.is_empty() && self.from.child(member, child).await?.is_none() {
                let reason = format!(
                    "it is in another namespace or deleted, so the copy of its parent {:?} sees it as terminated",
                    run.workflow_id
                );
                let child = execution(&child.workflow_id, &child.run_id);
                self.record(|report| report.leave_out(ReportItem::workflow(&child, reason)));
            }
        }
        Ok(())
    }

    /// The step that completes an open run.
    async fn description(&self, member: &Member) -> Result<ImportStep> {
        let parent = self.from.waiting_parent(member).await?;
        let parent = parent.filter(|parent| parent.on_source == SourceStatus::Open);
        let parent = parent.map(|parent| self.renaming.copy_of(&parent.execution));
        Ok(ImportStep::Description(ImportDescription {
            description: member.description.encode_to_vec().into(),
            parent_run_id: parent.unwrap_or_default().run_id,
        }))
    }

    /// Sends the events that the copy lacks, and then those that were in transit to the run.
    async fn copy_history(
        &self,
        run: &WorkflowExecution,
        mut on_target: ImportedRun,
        is_closed: bool,
    ) -> Result<UsedQueues> {
        let copy = self.renaming.copy_of(run);
        let mut reader = HistoryReader::new(self.from.remote, self.from.namespace, run);
        let mut queues = UsedQueues::default();
        let run_id = RunId(run.run_id.parse().unwrap_or_default());
        let mut arrivals = self.transit.arrivals(&run.workflow_id, run_id).filter(|_| !is_closed);
        let mut state = arrivals.as_ref().map(|_| self.empty_state(run, run_id));
        // The target checks the size.
        let limits = Limits { history_events_max: i64::MAX, ..Limits::default() };
        loop {
            let mut page = match (reader.next().await?, &mut arrivals) {
                (Some(page), Some(arrivals)) => {
                    page.iter().for_each(|event| arrivals.record(event));
                    let folded = state.as_mut().map(|state| state.import_events(&page, 0, &limits));
                    folded.transpose().map_err(|error| Error::Invalid(error.to_string()))?;
                    page
                }
                (Some(page), None) => page,
                (None, arrivals) => match (state.take(), arrivals) {
                    (Some(state), Some(arrivals)) => {
                        arrivals.events(state, self.restore_point_time)
                    }
                    _ => return Ok(queues),
                },
            };
            for event in &mut page {
                queues.record(event);
                self.renaming.event(event);
            }
            on_target = self.to.send(&copy, on_target, page, is_closed).await?;
        }
    }

    fn empty_state(&self, run: &WorkflowExecution, run_id: RunId) -> State {
        State::for_import(import::ImportedRun {
            namespace: self.old_id,
            namespace_name: self.from.namespace.to_owned(),
            workflow_id: run.workflow_id.clone(),
            run_id,
            source: BACKUP_SOURCE.into(),
        })
    }

    pub(super) async fn begin_runs(&self, selected: &Selected) -> Result<()> {
        let begin = async |run: WorkflowExecution, _| {
            let copy = self.renaming.copy_of(&run);
            let on_target = self.to.order(&copy, ImportOrder::Look).await?;
            if on_target.stage() == ImportStage::Ready {
                self.to.order(&copy, ImportOrder::Begin).await?;
            }
            let is_inactive =
                matches!(on_target.stage(), ImportStage::Copy | ImportStage::Arriving);
            let has_begun = on_target.is_here && !is_inactive;
            self.record(|report| report.begun_workflows += u64::from(has_begun));
            Ok(())
        };
        selected.for_each(self.from, OPEN, &begin).await
    }
}
