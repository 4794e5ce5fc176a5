//! Finds the run for a call or a message.

use everspan_execution::{
    State, message::Message, standalone::not_found_error, state::update::UpdateRecord,
};
use everspan_types::{Error, NamespaceId, Result, RunId, rpc::RpcSubject};

use crate::{
    call::{
        Call, multi_operation,
        named_run::{base_of, named_run},
        start::{terminates, terminates_open_run},
    },
    rows::{keys::Current, request::RequestKey},
    run_key::RunKey,
    store::{ShardStore, requests::key_of},
};

/// Which run handles a call.
#[derive(Debug, PartialEq)]
pub enum CallRoute {
    /// The call goes to this existing run.
    Run(RunId),
    /// The call starts a new run.
    Start,
}

impl ShardStore {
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
            && let Some(earlier) = self.taken_by(key(current.run_id), current, call)?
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
                if current.is_running() || current.is_of_request(&r.request_id) {
                    return Ok(CallRoute::Run(current.run_id));
                }
                current.check_reuse(workflow_id, r.workflow_id_reuse_policy())?;
                Ok(CallRoute::Start)
            }
            (Call::SignalWithStartWorkflowExecution(r), Some(current)) => {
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
            (_, None) => Err(not_found_error(workflow_id)),
        }
    }

    /// The run that has already applied this same request, and so must answer its retry.
    fn taken_by(
        &self,
        latest: RunKey<'_>,
        current: &Current,
        call: &Call,
    ) -> Result<Option<RunId>> {
        // The latest run handles every reset, whichever run it names.
        let key = key_of(call).filter(|key| !matches!(key, RequestKey::Reset(_)));
        let Some(key) = key else { return Ok(None) };
        let Some(run) = self.find_request(latest, current.first_run_id, &key)? else {
            let starts_run = matches!(call, Call::SignalWithStartWorkflowExecution(r)
                if !current.is_running()
                    || terminates_open_run(r.workflow_id_conflict_policy(), r.workflow_id_reuse_policy));
            return if starts_run { self.find_unindexed_request(latest, &key) } else { Ok(None) };
        };
        // The start took effect, but an open run may still accept the update.
        if let Call::ExecuteMultiOperation(r) = call
            && current.is_running()
            && !terminates(multi_operation::start_of(r)?)
            && !self.has_completed(latest.with_run(run), multi_operation::update_id(r))?
        {
            return Ok(None);
        }
        Ok(Some(run))
    }

    /// True if a run has completed an update.
    fn has_completed(&self, run: RunKey<'_>, update_id: &str) -> Result<bool> {
        Ok(self.update_record(run, update_id)?.is_some_and(|u| u.completed_event_id > 0))
    }

    /// A run's stored record of an update, if any.
    pub(crate) fn update_record(&self, run: RunKey<'_>, id: &str) -> Result<Option<UpdateRecord>> {
        let raw = self.run_row(run, &State::update_row(id))?;
        let record = raw.map(|raw| UpdateRecord::from_bytes(&raw)).transpose();
        record.map_err(|e| Error::internal(format!("update of run {}: {e}", run.run_id)))
    }

    /// Finds the run that should receive a message. None if no run accepts it.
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
                let (namespace, workflow_id) = (message.namespace, message.workflow_id.as_str());
                let latest = RunKey { namespace, workflow_id, run_id: current.run_id };
                let key = RequestKey::Start(request.request_id.clone());
                if current.is_running()
                    || self.find_request(latest, current.first_run_id, &key)?.is_some()
                {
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
