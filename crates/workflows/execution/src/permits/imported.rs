//! The permits of imported runs. What ran on the other server claims its permits as soon as the run is ready. So the
//! gates can know all holders before the first waiter begins.

use everspan_proto::{
    common::{Priority, SearchAttributes},
    enums::WorkflowTaskFailedCause,
    history::{HistoryEvent, history_event::Attributes},
};
use everspan_types::concurrency::{ConcurrencyLimits, GateName, KnownLimits};

use super::plan::{self, PermitPlan};
use crate::{
    gate::{GateCall, PermitId},
    message::Message,
    state::{
        State,
        import::ImportStage,
        permits::{Permit, Permits, WORKFLOW},
    },
};

/// The keys that a workflow had at its first task. Limits count it under these, also if it has changed them since.
#[derive(Clone, Debug, Default)]
pub struct FixedKeys {
    priority: Option<Priority>,
    search_attributes: SearchAttributes,
    is_complete: bool,
    /// True if no task has completed since a reset. The run may have waited for its permits, so it joins the queue.
    pub is_reset: bool,
}

/// Whether the run has completed a workflow task since its last reset, if this event decides that.
#[must_use]
pub fn completes_task(event: &HistoryEvent) -> Option<bool> {
    match event.attributes.as_ref()? {
        Attributes::WorkflowTaskCompletedEventAttributes(_) => Some(true),
        Attributes::WorkflowTaskFailedEventAttributes(a)
            if a.cause == WorkflowTaskFailedCause::ResetWorkflow as i32 =>
        {
            Some(false)
        }
        _ => None,
    }
}

impl FixedKeys {
    /// Takes the next events of the history. Returns true once later events cannot matter.
    pub fn record(&mut self, events: &[HistoryEvent]) -> bool {
        for attributes in events.iter().filter_map(|event| event.attributes.as_ref()) {
            match attributes {
                _ if self.is_complete => break,
                Attributes::WorkflowExecutionStartedEventAttributes(a) => {
                    self.priority.clone_from(&a.priority);
                    self.search_attributes = a.search_attributes.clone().unwrap_or_default();
                }
                Attributes::WorkflowExecutionOptionsUpdatedEventAttributes(a)
                    if a.priority.is_some() =>
                {
                    self.priority.clone_from(&a.priority);
                }
                // After a task that failed, the workflow follows its keys again.
                Attributes::WorkflowTaskCompletedEventAttributes(_) => self.is_complete = true,
                _ => {}
            }
        }
        self.is_complete
    }

    fn gates(&self, limits: &ConcurrencyLimits, workflow_type: &str) -> Vec<GateName> {
        let key = self.priority.as_ref().map_or("", |priority| &priority.fairness_key);
        limits.workflow_gates(workflow_type, key, |name| {
            self.search_attributes.indexed_fields.get(name)
        })
    }
}

impl State {
    /// True if the run is open and ready to begin. It then holds permits, but requests none.
    #[must_use]
    pub fn is_ready_to_begin(&self) -> bool {
        self.info.close_time.is_none()
            && self.import.as_ref().is_some_and(|import| import.stage == ImportStage::Ready)
    }

    /// Claims the missing permits of what a worker has started, if the run is ready to begin. Returns the messages to
    /// the gates.
    #[must_use]
    pub fn claim_imported_permits(
        &mut self,
        limits: &KnownLimits,
        keys: &FixedKeys,
    ) -> Vec<Message> {
        if self.is_ready_to_begin() { self.claim_started_permits(limits, keys) } else { Vec::new() }
    }

    pub(crate) fn claim_started_permits(
        &mut self,
        limits: &KnownLimits,
        keys: &FixedKeys,
    ) -> Vec<Message> {
        let mut messages = Vec::new();
        let KnownLimits::Some(limits) = limits else { return messages };
        if keys.is_reset && self.started_workflow_task().is_none() {
            let own = self.permits.remove(&WORKFLOW).unwrap_or_default();
            self.permits.insert(WORKFLOW, Permits { is_reset: true, ..own });
        }
        for owner in self.all_owners().collect::<Vec<_>>() {
            let gates = match owner {
                WORKFLOW => keys.gates(limits, &self.info.workflow_type),
                _ => plan::gates(self, limits, owner),
            };
            if let Some(PermitPlan { next, calls, .. }) = PermitPlan::of_import(self, owner, gates)
            {
                self.permits.insert(owner, next);
                let (namespace, id) = (self.info.namespace, &self.info.workflow_id);
                messages.extend(
                    calls
                        .into_iter()
                        .map(|(gate, call)| Message::to_gate(namespace, id, gate, call)),
                );
            }
        }
        messages
    }

    /// Releases the permits of a deleted run, or of an imported run that will not begin. Returns the messages to the
    /// gates.
    #[must_use]
    pub fn release_all_permits(&mut self) -> Vec<Message> {
        let mut messages = self.set_debounce_gates(Vec::new());
        for owner in self.permits.iter().map(|(owner, _)| *owner).collect::<Vec<_>>() {
            let own = self.permits.remove(&owner).unwrap_or_default();
            let info = &self.info;
            messages.extend(own.all().cloned().map(|Permit { gate, number, .. }| {
                let call = GateCall::Release(PermitId { run_id: info.run_id, number });
                Message::to_gate(info.namespace, &info.workflow_id, gate, call)
            }));
        }
        messages
    }
}
