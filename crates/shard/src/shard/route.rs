//! Finds the run for a call or a message.

use everspan_execution::{
    State, message::Message, standalone::unknown, state::Info, state::update::UpdateRecord,
};
use everspan_types::{Error, NamespaceId, Result, RunId, rpc::RpcSubject};
use everspan_visibility::Query;

use crate::{
    call::{
        Call, multi_operation,
        named_run::{base_of, named_run},
        start::terminates,
    },
    rows::keys::Current,
    run_key::RunKey,
    shard::Shard,
};

/// Runs before the latest one in which a start or a reset looks for its own request ID. Each start of a used
/// workflow ID reads them.
const EARLIER_RUNS_MAX: usize = 16;

/// Where a call goes.
#[derive(Debug, PartialEq)]
pub enum CallRoute {
    /// An existing run.
    Run(RunId),
    /// A new run.
    Start,
}

impl Shard {
    /// Finds the run that a call is for.
    ///
    /// # Errors
    /// `NOT_FOUND` if it names a run or workflow that does not exist.
    pub fn route(
        &self,
        namespace: NamespaceId,
        workflow_id: &str,
        call: &Call,
    ) -> Result<CallRoute> {
        if let Some(run) = named_run(call)? {
            return Ok(CallRoute::Run(run));
        }
        let current = self.current(namespace, workflow_id)?;
        let key = |run_id| RunKey { namespace, workflow_id, run_id };
        if let Some(current) = &current
            && let Some(earlier) = self.started_earlier(key(current.run_id), current, call)?
        {
            return Ok(CallRoute::Run(earlier));
        }
        if let (Some(start), Some(current)) = (call.standalone_start(), &current) {
            if current.is_running() || current.is_of_request(start.request_id) {
                return Ok(CallRoute::Run(current.run_id));
            }
            current.check_standalone_reuse(&start)?;
            return Ok(CallRoute::Start);
        }
        match (call, current) {
            (Call::StartWorkflowExecution(r), Some(current)) => {
                if current.is_of_request(&r.request_id) {
                    return Ok(CallRoute::Run(current.run_id));
                }
                if let Some(first) =
                    self.first_begun_by(key(current.run_id), &current, &r.request_id)?
                {
                    return Ok(CallRoute::Run(first));
                }
                if current.is_running() {
                    return Ok(CallRoute::Run(current.run_id));
                }
                current.check_reuse(workflow_id, r.workflow_id_reuse_policy())?;
                Ok(CallRoute::Start)
            }
            (Call::SignalWithStartWorkflowExecution(r), Some(current)) => {
                if let Some(run) = self.signaled_by(key(current.run_id), &current, &r.request_id)? {
                    return Ok(CallRoute::Run(run));
                }
                if current.is_running() {
                    return Ok(CallRoute::Run(current.run_id));
                }
                current.check_reuse(workflow_id, r.workflow_id_reuse_policy())?;
                Ok(CallRoute::Start)
            }
            (Call::CreateSchedule(r), Some(current)) => {
                let is_free = !current.is_running() && !current.is_of_request(&r.request_id);
                Ok(if is_free { CallRoute::Start } else { CallRoute::Run(current.run_id) })
            }
            (Call::ExecuteMultiOperation(r), Some(current)) => {
                let start = multi_operation::start_of(r)?;
                if let Some(first) =
                    self.first_begun_by(key(current.run_id), &current, &start.request_id)?
                    && (!current.is_running()
                        || terminates(start)
                        || self.has_completed(key(first), multi_operation::update_id(r))?)
                {
                    return Ok(CallRoute::Run(first));
                }
                if current.is_running()
                    || current.start_request_id == start.request_id
                    || self.has_completed(key(current.run_id), multi_operation::update_id(r))?
                {
                    return Ok(CallRoute::Run(current.run_id));
                }
                current
                    .check_reuse(workflow_id, start.workflow_id_reuse_policy())
                    .map_err(multi_operation::start_failed)?;
                Ok(CallRoute::Start)
            }
            (
                Call::StartWorkflowExecution(_)
                | Call::SignalWithStartWorkflowExecution(_)
                | Call::ExecuteMultiOperation(_)
                | Call::CreateSchedule(_)
                | Call::StartActivityExecution(_)
                | Call::StartNexusOperationExecution(_),
                None,
            ) => Ok(CallRoute::Start),
            (_, Some(current)) => Ok(CallRoute::Run(current.run_id)),
            (Call::ResetWorkflowExecution(r), None) if base_of(r)?.is_some() => {
                // The latest run was deleted, but an earlier one may exist.
                Ok(base_of(r)?.map_or(CallRoute::Start, CallRoute::Run))
            }
            (call, None) if call.subject() == RpcSubject::Schedule => {
                Err(Error::not_found("schedule not found"))
            }
            (_, None) => Err(unknown(workflow_id)),
        }
    }

    /// The run that this same start began, if it is one of the last few before the latest. A client repeats a start
    /// whose answer it did not get, and others may have ended and replaced its run meanwhile.
    fn started_earlier(
        &self,
        latest: RunKey<'_>,
        current: &Current,
        call: &Call,
    ) -> Result<Option<RunId>> {
        let id = call.request_id();
        let is_start =
            matches!(call, Call::StartWorkflowExecution(_)) || call.standalone_start().is_some();
        if !is_start || id.is_empty() || current.is_of_request(id) {
            return Ok(None);
        }
        self.find_earlier(latest, |head| head.start_request_id == id)
    }

    /// The first run whose head row is wanted, among the last few of a workflow ID besides `latest`.
    pub(crate) fn find_earlier(
        &self,
        latest: RunKey<'_>,
        is_wanted: impl Fn(&Info) -> bool,
    ) -> Result<Option<RunId>> {
        let query = Query::runs_of(latest.workflow_id);
        let runs = self.list(latest.namespace, &query, None, 1 + EARLIER_RUNS_MAX)?.records;
        for run in runs.iter().map(|record| record.run_id).filter(|run| *run != latest.run_id) {
            if self.head(latest.with_run(run))?.is_some_and(|head| is_wanted(&head)) {
                return Ok(Some(run));
            }
        }
        Ok(None)
    }

    /// True if a run has completed an update.
    fn has_completed(&self, run: RunKey<'_>, update_id: &str) -> Result<bool> {
        Ok(self.update_record(run, update_id)?.is_some_and(|u| u.completed_event_id > 0))
    }

    /// What a run has stored of an update.
    pub(crate) fn update_record(&self, run: RunKey<'_>, id: &str) -> Result<Option<UpdateRecord>> {
        let raw = self.run_row(run, &State::update_row(id))?;
        let record = raw.map(|raw| UpdateRecord::from_bytes(&raw)).transpose();
        record.map_err(|e| Error::internal(format!("update of run {}: {e}", run.run_id)))
    }

    /// True if a run took a signal with this ID, or handled the request with this [`RequestKind::key`].
    pub(crate) fn has_done(&self, run: RunKey<'_>, request: &str) -> Result<bool> {
        Ok(self.run_row(run, &State::request_row(request))?.is_some())
    }

    /// True if a start with this request ID attached to the run with this head row.
    pub(crate) fn has_attached(&self, head: &Info, request_id: &str) -> Result<bool> {
        if head.attached_requests.contains_key(request_id) {
            return Ok(true);
        }
        Ok(self.run_row(RunKey::of(head), &State::attached_request_row(request_id))?.is_some())
    }

    /// The first run of the latest run's chain, if this same request started it and it is not the
    /// latest.
    fn first_begun_by(
        &self,
        latest: RunKey<'_>,
        current: &Current,
        request_id: &str,
    ) -> Result<Option<RunId>> {
        let first = current.first_run_id;
        if request_id.is_empty() || first == current.run_id {
            return Ok(None);
        }
        let Some(head) = self.head(latest.with_run(first))? else { return Ok(None) };
        let is_known =
            head.start_request_id == request_id || self.has_attached(&head, request_id)?;
        Ok(is_known.then_some(first))
    }

    /// The run that already took the signal of this signal-with-start: a closed latest run, or the
    /// first run of its chain. An open run checks this itself.
    fn signaled_by(
        &self,
        latest: RunKey<'_>,
        current: &Current,
        request_id: &str,
    ) -> Result<Option<RunId>> {
        if request_id.is_empty() {
            return Ok(None);
        }
        let closed = (!current.is_running()).then_some(current.run_id);
        let first = (current.first_run_id != current.run_id).then_some(current.first_run_id);
        for run in closed.into_iter().chain(first) {
            if self.has_done(latest.with_run(run), request_id)? {
                return Ok(Some(run));
            }
        }
        Ok(None)
    }

    /// Finds the run for a message; none if no run takes it.
    ///
    /// # Errors
    /// If rows cannot be read.
    pub fn route_message(&self, message: &Message) -> Result<Option<CallRoute>> {
        if let Some(run) = message.run_id {
            return Ok(Some(CallRoute::Run(run)));
        }
        let current = self.current(message.namespace, &message.workflow_id)?;
        Ok(match (message.start(), current) {
            (Some(request), Some(current)) => {
                let is_same_start = current.start_request_id == request.request_id;
                if is_same_start || current.is_running() {
                    Some(CallRoute::Run(current.run_id))
                } else {
                    let policy = request.workflow_id_reuse_policy();
                    let is_free = current.check_reuse(&message.workflow_id, policy).is_ok();
                    is_free.then_some(CallRoute::Start)
                }
            }
            (Some(_), None) => Some(CallRoute::Start),
            (_, current) => current.map(|c| CallRoute::Run(c.run_id)),
        })
    }
}
