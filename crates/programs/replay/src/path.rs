//! Derives from a history the code path that its workflow took.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
};

use everspan_proto::{
    deployment::WorkerDeploymentVersion,
    enums::VersioningBehavior,
    history::{HistoryEvent, MarkerRecordedEventAttributes, history_event::Attributes},
    workflow::versioning_override::Override,
};

/// The markers by which SDKs record a patch.
const PATCH_MARKERS: [&str; 2] = ["core_patch", "Version"];

/// Runs of one path had the same steps and messages, in the same order. Their payloads and times may differ.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct WorkflowPath {
    pub(crate) workflow_type: String,
    pub(crate) task_queue: String,
    /// The deployment and the build ID of a pinned run.
    pub(crate) pinned_to: Option<(String, String)>,
    steps: u64,
}

impl WorkflowPath {
    pub(crate) fn of(events: &[HistoryEvent]) -> Self {
        let (mut path, mut steps) = (Self::default(), DefaultHasher::new());
        let (mut by_code, mut by_operator) = (None, None);
        for event in events {
            (event.event_type, name_in(event)).hash(&mut steps);
            match &event.attributes {
                Some(Attributes::WorkflowExecutionStartedEventAttributes(a)) => {
                    path.workflow_type = a.workflow_type.clone().unwrap_or_default().name;
                    path.task_queue = a.task_queue.clone().unwrap_or_default().name;
                    by_operator = a.versioning_override.as_ref();
                }
                Some(Attributes::WorkflowExecutionOptionsUpdatedEventAttributes(a)) => {
                    by_operator = by_operator.filter(|_| !a.unset_versioning_override);
                    by_operator = a.versioning_override.as_ref().or(by_operator);
                }
                Some(Attributes::WorkflowTaskCompletedEventAttributes(a)) => {
                    let is_pinned = a.versioning_behavior() == VersioningBehavior::Pinned;
                    by_code = a.deployment_version.as_ref().filter(|_| is_pinned);
                }
                Some(Attributes::ActivityTaskCompletedEventAttributes(a)) => {
                    a.scheduled_event_id.hash(&mut steps);
                }
                Some(Attributes::MarkerRecordedEventAttributes(a))
                    if PATCH_MARKERS.contains(&a.marker_name.as_str()) =>
                {
                    let details: BTreeMap<_, _> = a.details.iter().collect();
                    let payloads = details.values().flat_map(|detail| &detail.payloads);
                    payloads.for_each(|payload| payload.data.hash(&mut steps));
                }
                Some(Attributes::MarkerRecordedEventAttributes(a)) => {
                    local_activity_type(a).hash(&mut steps)
                }
                _ => {}
            }
        }
        let version = match by_operator.and_then(|set| set.r#override.as_ref()) {
            Some(Override::Pinned(pinned)) => pinned.version.as_ref(),
            Some(_) => None,
            None => by_code,
        };
        let names = |v: &WorkerDeploymentVersion| (v.deployment_name.clone(), v.build_id.clone());
        Self { pinned_to: version.map(names), steps: steps.finish(), ..path }
    }
}

/// Java records the type by itself, and the other SDKs within JSON.
fn local_activity_type(marker: &MarkerRecordedEventAttributes) -> Option<&[u8]> {
    let detail = |name: &str| Some(&marker.details.get(name)?.payloads.first()?.data[..]);
    detail("type").or_else(|| {
        let mut texts = detail("data")?.split(|byte| *byte == b'"');
        texts.find(|text| *text == b"activity_type" || *text == b"ActivityType")?;
        texts.nth(1)
    })
}

/// The name that workflow code gives to an event's step or message.
pub(crate) fn name_in(event: &HistoryEvent) -> Option<&str> {
    Some(match event.attributes.as_ref()? {
        Attributes::ActivityTaskScheduledEventAttributes(a) => &a.activity_type.as_ref()?.name,
        Attributes::StartChildWorkflowExecutionInitiatedEventAttributes(a) => {
            &a.workflow_type.as_ref()?.name
        }
        Attributes::NexusOperationScheduledEventAttributes(a) => &a.operation,
        Attributes::MarkerRecordedEventAttributes(a) => &a.marker_name,
        Attributes::WorkflowExecutionSignaledEventAttributes(a) => &a.signal_name,
        Attributes::SignalExternalWorkflowExecutionInitiatedEventAttributes(a) => &a.signal_name,
        Attributes::WorkflowExecutionUpdateAcceptedEventAttributes(a) => {
            &a.accepted_request.as_ref()?.input.as_ref()?.name
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use everspan_proto::common::{Payload, Payloads};

    use super::*;

    #[test]
    fn local_activities_are_compared_by_type_and_not_by_completion_time() {
        let path = |kind: &str, time: u8| {
            let data = format!(r#"{{"activity_type":"{kind}","complete_time":{time}}}"#).into();
            let payloads = vec![Payload { data, ..Payload::default() }];
            let details = [("data".to_owned(), Payloads { payloads })].into();
            let marker = MarkerRecordedEventAttributes { details, ..Default::default() };
            let attributes = Some(Attributes::MarkerRecordedEventAttributes(marker));
            WorkflowPath::of(&[HistoryEvent { attributes, ..Default::default() }])
        };
        assert_eq!(path("pay", 1), path("pay", 2));
        assert_ne!(path("pay", 1), path("check", 1));
    }
}
