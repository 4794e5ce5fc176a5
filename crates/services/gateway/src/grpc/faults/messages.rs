//! Signals and updates that come late or twice, and the events that name faults.
//!
//! A client that repeats a call sends the same request ID, and the server recognises it. So a message comes twice only
//! if its sender's own code tries again after an error. The second one then has an ID of its own.

use std::time::Duration;

use bytes::Bytes;
use everspan_proto::{
    common::WorkflowExecution, enums::UpdateWorkflowExecutionLifecycleStage as Stage,
    update::WaitPolicy, workflowservice as api,
};
use everspan_types::{error_text::WORKFLOW_CLOSING, rpc::Request};
use everspan_worker_faults::{FaultTarget, InjectedFault, MessageFaults, RunTimeouts, WorkflowKey};
use tonic::{Code, Status};
use uuid::Uuid;

use super::{FaultHit, FaultInjector, InterceptedCall, mark, timeout};

/// Longest wait until a worker accepts a repeated update.
const ACCEPTED_MAX: Duration = Duration::from_secs(5);
/// Delay before a message is sent again after that refusal.
const CLOSING_PAUSE: Duration = Duration::from_millis(100);

impl FaultInjector {
    /// Records what a call is about to start, so that rules about it hold for the call itself.
    pub(super) fn learn_start(
        &self,
        call: &InterceptedCall<'_>,
        key: &WorkflowKey,
        request: &Bytes,
    ) {
        let started = match call.method.rpc.name {
            "StartWorkflowExecution" => {
                let start = call.read::<api::StartWorkflowExecutionRequest>(request);
                start.map(|r| {
                    (
                        r.task_queue,
                        r.workflow_type,
                        [r.workflow_run_timeout, r.workflow_execution_timeout],
                    )
                })
            }
            "SignalWithStartWorkflowExecution" => {
                let start = call.read::<api::SignalWithStartWorkflowExecutionRequest>(request);
                start.map(|r| {
                    (
                        r.task_queue,
                        r.workflow_type,
                        [r.workflow_run_timeout, r.workflow_execution_timeout],
                    )
                })
            }
            _ => None,
        };
        let Some((Some(queue), Some(kind), timeouts)) = started else { return };
        let mut decider = self.decider();
        decider.learn(key, &queue.name, &kind.name);
        // The workflow may be running already. If not, its first task corrects the timeouts.
        if decider.delay_limit(key).is_none() {
            let started = everspan_clock::now();
            let run_deadline =
                timeouts.into_iter().filter_map(timeout).min().map(|all| started + all);
            decider
                .learn_timeouts(key, &RunTimeouts { started, run_deadline, ..Default::default() });
        }
    }

    /// Calls the method of a client's call.
    pub(super) async fn pass_message(
        &self,
        call: &InterceptedCall<'_>,
        key: &WorkflowKey,
        request: Bytes,
    ) -> Result<Bytes, Status> {
        match call.method.rpc.name {
            "StartWorkflowExecution" => {
                let Some(mut start) = call.read::<api::StartWorkflowExecutionRequest>(&request)
                else {
                    return call.pass(request).await;
                };
                self.mark_identity(call.frontend, key, &mut start.identity);
                call.pass(encode_request(&start)).await
            }
            "SignalWorkflowExecution" => {
                let Some(mut signal) = call.read::<api::SignalWorkflowExecutionRequest>(&request)
                else {
                    return call.pass(request).await;
                };
                let again = signal.clone();
                let faults = self
                    .delay_message(
                        call,
                        key,
                        &format!("signal {}", signal.signal_name),
                        request.len(),
                    )
                    .await;
                self.mark_identity(call.frontend, key, &mut signal.identity);
                let answer = self.deliver(call, key, encode_request(&signal)).await?;
                if faults.is_repeated {
                    self.repeat_signal(call, key, again).await;
                }
                Ok(answer)
            }
            "SignalWithStartWorkflowExecution" => {
                let read = call.read::<api::SignalWithStartWorkflowExecutionRequest>(&request);
                let Some(mut start) = read else { return call.pass(request).await };
                let again = signal_of(&start);
                let faults = self
                    .delay_message(
                        call,
                        key,
                        &format!("signal {}", start.signal_name),
                        request.len(),
                    )
                    .await;
                self.mark_identity(call.frontend, key, &mut start.identity);
                let answer = self.deliver(call, key, encode_request(&start)).await?;
                if faults.is_repeated {
                    self.repeat_signal(call, key, again).await;
                }
                Ok(answer)
            }
            "UpdateWorkflowExecution" => self.update(call, key, request).await,
            "GetWorkflowExecutionHistory" => {
                let answer = call.pass(request.clone()).await?;
                Ok(self.lead_to_successor(call, key, (&request, answer)).await)
            }
            _ => call.pass(request).await,
        }
    }

    /// Sends a message, and repeats that until the call's deadline while the run is closing. SDKs do the same, but only
    /// for some seconds, which faults may have used up.
    async fn deliver(
        &self,
        call: &InterceptedCall<'_>,
        key: &WorkflowKey,
        request: Bytes,
    ) -> Result<Bytes, Status> {
        loop {
            let answer = call.pass(request.clone()).await;
            let is_closing = answer.as_ref().is_err_and(|status| {
                status.code() == Code::ResourceExhausted
                    && status.message().ends_with(WORKFLOW_CLOSING)
            });
            let has_time = call.cx.wait() > CLOSING_PAUSE * 2;
            if !(is_closing && has_time && self.decider().has_faults(key)) {
                return answer;
            }
            tokio::time::sleep(CLOSING_PAUSE).await;
        }
    }

    /// Decides about a message, and waits if it is late.
    async fn delay_message(
        &self,
        call: &InterceptedCall<'_>,
        key: &WorkflowKey,
        message: &str,
        bytes: usize,
    ) -> MessageFaults {
        let faults = self.decider().message(key, message, bytes);
        if faults.is_late {
            self.fire(call.frontend, hit(key, message), InjectedFault::LateMessage);
            self.wait(key, InjectedFault::LateMessage).await;
            // Only now, or an event that overtakes the message would get its mark.
            self.decider().record_unmarked(key, InjectedFault::LateMessage);
        }
        faults
    }

    async fn repeat_signal(
        &self,
        call: &InterceptedCall<'_>,
        key: &WorkflowKey,
        mut signal: api::SignalWorkflowExecutionRequest,
    ) {
        signal.request_id = Uuid::new_v4().to_string();
        mark(call.frontend, &[InjectedFault::RepeatedMessage], &mut signal.identity);
        let message = format!("signal {}", signal.signal_name);
        // The workflow may have ended with the first one.
        if call.frontend.signal_workflow_execution(call.context(), signal).await.is_ok() {
            self.fire(call.frontend, hit(key, &message), InjectedFault::RepeatedMessage);
        }
    }

    async fn update(
        &self,
        call: &InterceptedCall<'_>,
        key: &WorkflowKey,
        request: Bytes,
    ) -> Result<Bytes, Status> {
        let Some(mut update) = call.read::<api::UpdateWorkflowExecutionRequest>(&request) else {
            return call.pass(request).await;
        };
        let again = repeated_update(&update);
        let input = update.request.as_ref().and_then(|request| request.input.as_ref());
        let message = format!("update {}", input.map_or("", |input| input.name.as_str()));
        let faults = self.delay_message(call, key, &message, request.len()).await;
        if let Some(meta) = update.request.as_mut().and_then(|request| request.meta.as_mut()) {
            self.mark_identity(call.frontend, key, &mut meta.identity);
        }
        let answer = self.deliver(call, key, encode_request(&update)).await?;
        if let Some(mut again) = again.filter(|_| faults.is_repeated) {
            if let Some(meta) = again.request.as_mut().and_then(|request| request.meta.as_mut()) {
                mark(call.frontend, &[InjectedFault::RepeatedMessage], &mut meta.identity);
            }
            let repeated = call.frontend.update_workflow_execution(call.context(), again);
            if let Ok(Ok(_)) = tokio::time::timeout(ACCEPTED_MAX, repeated).await {
                self.fire(call.frontend, hit(key, &message), InjectedFault::RepeatedMessage);
            }
        }
        Ok(answer)
    }
}

fn hit<'h>(key: &'h WorkflowKey, message: &'h str) -> FaultHit<'h> {
    FaultHit { key, run_id: None, target: FaultTarget::Message(message) }
}

fn encode_request(request: &impl Request) -> Bytes {
    request.encode_to_vec().into()
}

/// The signal of a call that also starts a workflow.
fn signal_of(
    start: &api::SignalWithStartWorkflowExecutionRequest,
) -> api::SignalWorkflowExecutionRequest {
    api::SignalWorkflowExecutionRequest {
        namespace: start.namespace.clone(),
        workflow_execution: Some(WorkflowExecution {
            workflow_id: start.workflow_id.clone(),
            run_id: String::new(),
        }),
        signal_name: start.signal_name.clone(),
        input: start.signal_input.clone(),
        identity: start.identity.clone(),
        header: start.header.clone(),
        ..Default::default()
    }
}

/// The update of a sender that tries again. `None` if its ID is not one that SDKs make up: the application chose it,
/// and would send the same ID, which the workflow recognises.
fn repeated_update(
    update: &api::UpdateWorkflowExecutionRequest,
) -> Option<api::UpdateWorkflowExecutionRequest> {
    let mut update = update.clone();
    let meta = update.request.as_mut()?.meta.as_mut()?;
    if !meta.update_id.is_empty() && Uuid::parse_str(&meta.update_id).is_err() {
        return None;
    }
    meta.update_id = Uuid::new_v4().to_string();
    update.wait_policy = Some(WaitPolicy { lifecycle_stage: Stage::Accepted as i32 });
    Some(update)
}

#[cfg(test)]
mod tests {
    use everspan_proto::update::{Meta, Request as UpdateRequest};

    use super::*;

    fn update(id: &str) -> api::UpdateWorkflowExecutionRequest {
        let meta = Some(Meta { update_id: id.into(), identity: "i".into() });
        let request = Some(UpdateRequest { meta, ..Default::default() });
        api::UpdateWorkflowExecutionRequest { request, ..Default::default() }
    }

    #[test]
    fn duplicate_update_fault_applies_only_to_updates_with_generated_ids() {
        let id = Uuid::new_v4().to_string();
        for made_up in ["", &id] {
            let again = repeated_update(&update(made_up)).unwrap().request.unwrap().meta.unwrap();
            assert!(Uuid::parse_str(&again.update_id).is_ok() && again.update_id != id);
            assert_eq!(again.identity, "i");
        }
        assert_eq!(repeated_update(&update("payment-7")), None);
        assert_eq!(repeated_update(&api::UpdateWorkflowExecutionRequest::default()), None);
    }
}
