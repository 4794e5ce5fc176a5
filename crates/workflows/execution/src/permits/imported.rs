//! The concurrency-limit permits of imported runs. Work that was running on the old server claims its permits as soon
//! as the run is ready, so that each limit counts all running work before it lets queued work start.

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

/// The priority and search attributes that a workflow had at its first task. Concurrency limits keep counting the
/// workflow under the keys derived from these values, even if the values have changed since.
#[derive(Clone, Debug, Default)]
pub struct FixedKeys {
    priority: Option<Priority>,
    search_attributes: SearchAttributes,
    is_complete: bool,
    /// True if no workflow task has completed since a reset. The run may have been waiting for permits, so it queues
    /// again.
    pub is_reset: bool,
}

/// True for a completed workflow task, false for a reset, and None for other events. The last such event tells whether
/// the run has completed a task since its last reset.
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
    /// Updates the recorded priority and search attributes from the next events of the history. Returns true once later
    /// events cannot change them.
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
    /// True if the run is an open import that is ready to be activated. It then holds permits, but requests none.
    #[must_use]
    pub fn is_ready_to_begin(&self) -> bool {
        self.info.close_time.is_none()
            && self.import.as_ref().is_some_and(|import| import.stage == ImportStage::Ready)
    }

    /// Claims the concurrency-limit permits that already running work lacks, if the imported run is ready to be
    /// activated. Returns the messages to send.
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

    /// Releases all concurrency-limit permits of a deleted run, or of an imported run that will not be activated.
    /// Returns the messages to send.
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
