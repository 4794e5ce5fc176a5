//! Undoes a migration: returns runs to the old server, as long as they have made no progress on this server.
//!
//! A returned workflow has released its permits on the old server, so it queues again there under its current keys.

use everspan_admin_api::{ImportOrder, ImportStage};
use everspan_history::{
    HistoryPager,
    reset::undo::{self, UndoError, UndoPoint, UndoPointSearch},
};
use everspan_proto::{common::WorkflowExecution, enums::EventType, workflowservice as api};
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::Code;
use uuid::Uuid;

use crate::{
    error::{Error, Result, none_if_missing},
    histories,
    lists::{self, CopyRule},
    migration::{Migration, Selection},
    report::Report,
    schedules::HeldSchedules,
    source::{Ending, IDENTITY, Member, RETURNED},
    steps::SourceStatus,
};

/// The outcome of the undo for one run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GivenBack {
    /// It did not come from the old server.
    No,
    /// Its copy is deleted. It never ended there, or an earlier command has reset it.
    Discarded,
    Reset(UndoPoint),
}

impl GivenBack {
    pub(crate) fn is_back(self) -> bool {
        self != Self::No
    }
}

impl Migration {
    /// Returns the selected runs to the old server, and compares both servers. Runs that cannot return continue here.
    ///
    /// # Errors
    /// If a server does not answer, or refuses the caller. The command can be repeated.
    pub async fn undo(&self, selection: &Selection, progress: impl Fn(&Report)) -> Result<Report> {
        if selection.depends_on_end() && !selection.query.contains("Terminated") {
            return Err(Error::Invalid(
                "the old server lists migrated workflows as terminated: leave their status and close time out \
                 of --query"
                    .into(),
            ));
        }
        self.check_may_reset().await?;
        self.target().with_undo_lease(Box::pin(self.return_all(selection, progress))).await
    }

    async fn return_all(
        &self,
        selection: &Selection,
        progress: impl Fn(&Report),
    ) -> Result<Report> {
        let began = Instant::now();
        let mut report = Report { namespace: self.namespace.clone(), ..Report::default() };
        let held = self.return_schedules(selection, &mut report).await?;
        let report = Mutex::new(report);
        // One at a time, since relatives may have to begin here together.
        let turn = tokio::sync::Mutex::new(());
        let give_back = async |run: WorkflowExecution| {
            let _turn = turn.lock().await;
            if report.lock().is_refused(&run) {
                return Ok(());
            }
            let given = self.give_back(&run, &held).await;
            let mut report = report.lock();
            match given {
                Err(error) if error.is_of_all() => return Err(error),
                Err(error) => report.refuse(&run.workflow_id, &run.run_id, error.to_string()),
                Ok(GivenBack::No) => {}
                Ok(GivenBack::Discarded) => report.returned += 1,
                Ok(GivenBack::Reset(point)) => {
                    report.returned += 1;
                    if point.restarts_timer {
                        report.warn(
                            &run,
                            "one of its timers or timeouts restarts from zero on the old server"
                                .into(),
                        );
                    }
                }
            }
            progress(&report);
            Ok(())
        };
        let (from, namespace) = (&self.from, &self.namespace);
        lists::for_each(&self.to, namespace, &lists::incomplete_imports(), &give_back).await?;
        self.await_lists(began).await;
        // The lists of the old server lag: a run that has ended may be listed as open.
        lists::for_each_open(from, namespace, &selection.query, CopyRule::Skip, &give_back).await?;
        let ended = lists::with_status(&selection.query, "Terminated");
        lists::for_each(from, namespace, &ended, &give_back).await?;
        self.await_lists(Instant::now()).await;
        let forward_signals = async |run: WorkflowExecution| match none_if_missing(
            self.source().inspect(&run, None).await,
        )? {
            Some(duplicate_run) if duplicate_run.ending == Some(Ending::Displaced) => {
                self.forward_displaced_signals(&duplicate_run).await
            }
            _ => Ok(()),
        };
        lists::for_each(from, namespace, &ended, &forward_signals).await?;
        // An interrupted move may have left its limit. The namespace may not exist here.
        match self.target().remove_limit_of(IDENTITY).await {
            Err(error)
                if none_if_missing(self.target().has_concurrency_limits().await)? == Some(true) =>
            {
                return Err(error);
            }
            // Without other limits, the server may not support any.
            _ => {}
        }
        self.audit(selection, &report, &progress).await?;
        let request = api::CountWorkflowExecutionsRequest {
            namespace: namespace.clone(),
            query: "ExecutionStatus IN ('Running', 'Paused')".into(),
        };
        let open =
            none_if_missing(self.to.count_workflow_executions(request).await)?.unwrap_or_default();
        Ok(Report { open_here: open.count.unsigned_abs(), ..report.into_inner() })
    }

    /// Returns a run to the old server.
    ///
    /// # Errors
    /// With the reason why it continues here.
    pub(crate) async fn give_back(
        &self,
        run: &WorkflowExecution,
        held: &HeldSchedules,
    ) -> Result<GivenBack> {
        let stage = self.target().order(run, ImportOrder::Look).await?.stage();
        if !matches!(stage, ImportStage::Arriving | ImportStage::Ready | ImportStage::Begun) {
            return Ok(GivenBack::No);
        }
        let member = self.source().inspect(run, None).await?;
        self.check_destination(&[(&member, stage)]).await?;
        let has_relatives = !member.description.pending_children.is_empty()
            || self.source().top(run).await?.execution != *run;
        let point = match member.on_source {
            SourceStatus::Ended if !has_relatives => self.reset_point(&member, held).await,
            _ if has_relatives && self.has_ended_family(&member).await? => Err(Error::Invalid(
                "it has a parent or children, whose relation the old server cannot restore".into(),
            )),
            _ => {
                self.target().order(run, ImportOrder::Discard).await?;
                return Ok(GivenBack::Discarded);
            }
        };
        let reset = async {
            let point = point?;
            if stage == ImportStage::Begun {
                // From now on, nothing can happen to it here.
                match self.target().order(run, ImportOrder::Return).await {
                    Err(Error::Call { code: Code::FailedPrecondition, message, .. }) => {
                        return Err(Error::Invalid(message));
                    }
                    stopped => stopped?,
                };
            }
            self.reset(run, point).await.map(|()| point)
        };
        match reset.await {
            Ok(point) => {
                self.target().order(run, ImportOrder::Discard).await?;
                Ok(GivenBack::Reset(point))
            }
            // The reset may have happened. The next command finds out.
            Err(error) if !error.is_definite() => Err(error),
            Err(error) => {
                if self.source().inspect(run, None).await?.on_source == SourceStatus::Continued {
                    // Another command has reset it.
                    self.target().order(run, ImportOrder::Discard).await?;
                    return Ok(GivenBack::Discarded);
                }
                if self.target().order(run, ImportOrder::Look).await?.stage() != ImportStage::Begun
                {
                    let family = self.source().family(run).await?;
                    let moved = self.move_family(family, &HeldSchedules::default()).await?;
                    for (_, run) in &moved.ready {
                        self.target().order(run, ImportOrder::Begin).await?;
                    }
                }
                Err(Error::Invalid(format!("{error}; it stays on the new server")))
            }
        }
    }

    async fn has_ended_family(&self, member: &Member) -> Result<bool> {
        if member.on_source == SourceStatus::Ended {
            return Ok(true);
        }
        let family = self.source().family(&member.execution).await?;
        Ok(family.iter().any(|member| member.on_source == SourceStatus::Ended))
    }

    async fn reset(&self, run: &WorkflowExecution, point: UndoPoint) -> Result<()> {
        let request = api::ResetWorkflowExecutionRequest {
            namespace: self.namespace.clone(),
            workflow_execution: Some(run.clone()),
            reason: format!("{RETURNED}{}", self.to.address()),
            workflow_task_finish_event_id: point.event_id,
            // A repeated command must not reset it twice.
            request_id: Uuid::new_v5(&run.run_id.parse().unwrap_or_default(), b"undo").to_string(),
            identity: IDENTITY.into(),
            ..Default::default()
        };
        self.from.reset_workflow_execution(request).await.map(drop)
    }

    /// The event to which the old server can reset the run, so that nothing is lost or repeated.
    async fn reset_point(&self, member: &Member, held: &HeldSchedules) -> Result<UndoPoint> {
        let description = &member.description;
        if let Some(why) = held.blocker(description).or_else(|| undo::blocker(description)) {
            return Err(Error::Invalid(why));
        }
        let latest = self.source().inspect(&member.sibling(""), None).await?.execution;
        if latest != member.execution {
            let duplicate_run = latest.run_id;
            return Err(Error::Invalid(format!(
                "it has the duplicate run {duplicate_run} on the old server"
            )));
        }
        if !description.pending_activities.is_empty() {
            // A pause or new options leave no event, so the run does not count as gone on.
            let (on_target, _) = self.to.description(&self.namespace, &member.execution).await?;
            let scheduled =
                histories::matching_events(&self.to, &self.namespace, &member.execution, |e| {
                    e.event_type() == EventType::ActivityTaskScheduled
                })
                .await?;
            let why = undo::blocker(&on_target)
                .or_else(|| undo::changed_activity(&on_target, &scheduled));
            why.map_or(Ok(()), |why| Err(Error::Invalid(why)))?;
        }
        let mut search = UndoPointSearch::new(description);
        let mut pager = HistoryPager::new(&self.namespace, member.execution.clone(), 0);
        let call = |request| self.from.get_workflow_execution_history_reverse(request);
        let refuse = |why: UndoError| Error::Invalid(why.to_string());
        while let Some(events) = pager.backward(call).await? {
            for event in events {
                if let Some(point) = search.step_back(&event).map_err(refuse)? {
                    return Ok(point);
                }
            }
        }
        Err(refuse(UndoError::NoTask))
    }
}
