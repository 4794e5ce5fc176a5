//! A run in the form of `DescribeWorkflowExecution`.
//!
//! Descriptions omit the request IDs of signals, because a run may have 10,000. To resolve a link, find the event with
//! that `request_id` in the history.

use std::collections::HashMap;

use everspan_proto::{
    common::{RetryPolicy, TimeSkippingInfo, WorkflowExecution},
    enums::{
        EventType, PendingActivityState, PendingWorkflowTaskState, VersioningBehavior as Behavior,
    },
    taskqueue::TaskQueue,
    workflow::{
        DeploymentVersionTransition, PendingActivityInfo, PendingChildExecutionInfo,
        PendingWorkflowTaskInfo, RequestIdInfo, ResetPointInfo, ResetPoints,
        WorkflowExecutionConfig, WorkflowExecutionExtendedInfo, WorkflowExecutionInfo,
        WorkflowExecutionPauseInfo, WorkflowExecutionVersioningInfo,
        pending_activity_info::{
            PauseInfo,
            pause_info::{Manual, PausedBy, Rule},
        },
        versioning_override::Override,
    },
    workflowservice::DescribeWorkflowExecutionResponse,
};
use everspan_types::{Time, Version};

use crate::{
    convert::{normal_queue, proto_duration, some_duration},
    state::{
        Activity, ActivityStarted, State, import::UNKNOWN_WORKER, nexus::Operation,
        versioning::Versioning,
    },
};

/// The response to DescribeWorkflowExecution. `now` is by the node's clock.
#[must_use]
pub fn describe(state: &State, now: Time) -> DescribeWorkflowExecutionResponse {
    let now = state.clock(now);
    let i = &state.info;
    let execution =
        WorkflowExecution { workflow_id: i.workflow_id.clone(), run_id: i.run_id.to_string() };
    DescribeWorkflowExecutionResponse {
        execution_config: Some(WorkflowExecutionConfig {
            task_queue: Some(normal_queue(&i.task_queue)),
            workflow_execution_timeout: some_duration(i.execution_timeout),
            workflow_run_timeout: i.run_timeout_given.then(|| proto_duration(i.run_timeout)),
            default_workflow_task_timeout: Some(proto_duration(i.task_timeout)),
            user_metadata: i.user_metadata.clone(),
        }),
        workflow_execution_info: Some(
            #[allow(deprecated)]
            WorkflowExecutionInfo {
                execution: Some(execution.clone()),
                r#type: Some(everspan_proto::common::WorkflowType {
                    name: i.workflow_type.clone(),
                }),
                start_time: Some(i.start_time.to_proto()),
                close_time: i.close_time.map(Time::to_proto),
                status: i.status,
                history_length: i.next_event_id - 1,
                execution_time: Some(i.execution_time.to_proto()),
                memo: Some(i.memo.clone()),
                search_attributes: Some(state.shown_attributes()),
                auto_reset_points: Some(reset_points(state)),
                task_queue: i.task_queue.clone(),
                state_transition_count: i.transitions,
                history_size_bytes: i.history_bytes,
                versioning_info: state.versioning_info(),
                worker_deployment_name: state
                    .versioning
                    .lasting_version()
                    .map(|version| version.deployment.clone())
                    .unwrap_or_default(),
                most_recent_worker_version_stamp: i.worker_version.clone(),
                execution_duration: i
                    .close_time
                    .map(|closed| proto_duration(closed.since(i.execution_time))),
                parent_namespace_id: i
                    .parent
                    .as_ref()
                    .map(|p| p.namespace.to_string())
                    .unwrap_or_default(),
                parent_execution: i.parent.as_ref().map(|p| WorkflowExecution {
                    workflow_id: p.workflow_id.clone(),
                    run_id: p.run_id.to_string(),
                }),
                root_execution: Some(i.root.as_ref().map_or(execution, |r| WorkflowExecution {
                    workflow_id: r.workflow_id.clone(),
                    run_id: r.run_id.clone(),
                })),
                first_run_id: i.first_run_id.to_string(),
                priority: i.priority.clone(),
                external_payload_count: state.external_payloads.count,
                external_payload_size_bytes: state.external_payloads.bytes,
                ..WorkflowExecutionInfo::default()
            },
        ),
        pending_activities: pending_activities(state, now),
        pending_children: state
            .children
            .values()
            .map(|c| PendingChildExecutionInfo {
                workflow_id: c.workflow_id.clone(),
                run_id: c.run_id.clone(),
                workflow_type_name: c.workflow_type.clone(),
                initiated_id: c.initiated_event_id,
                parent_close_policy: c.parent_close_policy,
            })
            .collect(),
        pending_nexus_operations: state.nexus.values().map(Operation::describe).collect(),
        callbacks: state
            .callbacks
            .iter()
            .map(|(n, callback)| callback.describe(state.deliveries.get(n)))
            .collect(),
        pending_workflow_task: i.workflow_task.as_ref().map(|t| PendingWorkflowTaskInfo {
            state: if t.is_started() {
                PendingWorkflowTaskState::Started as i32
            } else {
                PendingWorkflowTaskState::Scheduled as i32
            },
            scheduled_time: Some(t.scheduled_time.to_proto()),
            original_scheduled_time: Some(t.original_scheduled_time.to_proto()),
            started_time: t.started_time.map(Time::to_proto),
            attempt: t.attempt,
        }),
        workflow_extended_info: Some(WorkflowExecutionExtendedInfo {
            execution_expiration_time: i.execution_expiration.map(Time::to_proto),
            run_expiration_time: Some(i.run_expiration.map_or(ZERO_TIME, Time::to_proto)),
            cancel_requested: i.cancel_requested,
            original_start_time: Some(i.original_start_time.unwrap_or(i.start_time).to_proto()),
            last_reset_time: i.original_start_time.map(|_| i.start_time.to_proto()),
            reset_run_id: i.reset_to.as_ref().map(|to| to.run_id.to_string()).unwrap_or_default(),
            request_id_infos: request_ids(state),
            pause_info: i.paused.as_ref().map(|pause| WorkflowExecutionPauseInfo {
                identity: pause.identity.clone(),
                paused_time: Some(pause.time.to_proto()),
                reason: pause.reason.clone(),
            }),
            time_skipping_info: state.time_skipping_info(now),
            propagated_nexus_serialization_context: state.nexus_context(),
        }),
    }
}

/// Maps the request IDs of the run's start, of later starts that attached to it, and of its updates to their events.
fn request_ids(state: &State) -> HashMap<String, RequestIdInfo> {
    let info = |event_type: EventType, event_id| RequestIdInfo {
        event_type: event_type as i32,
        event_id,
        buffered: false,
    };
    let start = (state.info.start_request_id.clone(), info(EventType::WorkflowExecutionStarted, 1));
    let updates = state.updates.values().filter(|u| !u.request_id.is_empty()).map(|u| {
        let kind = EventType::WorkflowExecutionUpdateAccepted;
        (u.request_id.clone(), info(kind, u.accepted_event_id))
    });
    let attached = state.attached_requests.iter().map(|(id, request)| {
        let info = RequestIdInfo {
            event_type: request.event_type,
            event_id: request.event_id,
            buffered: request.event_id == 0,
        };
        (id.clone(), info)
    });
    // Only this entry takes the ID through a move or a namespace's restore. The state lacks the ID of its event.
    let reset = Some(&state.info.reset_request_id).filter(|id| !id.is_empty());
    let reset = reset.map(|id| (id.clone(), info(EventType::WorkflowTaskFailed, 0)));
    reset.into_iter().chain(attached).chain([start]).chain(updates).collect()
}

/// The timestamp that the Temporal server uses for "no time": January 1 of year 1.
const ZERO_TIME: prost_types::Timestamp =
    prost_types::Timestamp { seconds: -62_135_596_800, nanos: 0 };

pub(crate) fn reset_points(state: &State) -> ResetPoints {
    let points = state.info.reset_points.iter().map(|p| {
        #[allow(deprecated)]
        ResetPointInfo {
            build_id: p.build_id.clone(),
            binary_checksum: p.binary_checksum.clone(),
            run_id: p.run_id.clone(),
            first_workflow_task_completed_id: p.completed_event_id,
            create_time: Some(p.time.to_proto()),
            expire_time: p.expire_time.map(Time::to_proto),
            resettable: true,
        }
    });
    ResetPoints { points: points.collect() }
}

fn pending_activities(state: &State, now: Time) -> Vec<PendingActivityInfo> {
    let described = state.activities.values().map(|activity| {
        let mut info = pending_activity(activity, now);
        // The imports of release 0.4.0 did not store this.
        if info.last_worker_identity.is_empty() && state.has_only_history() {
            info.last_worker_identity = UNKNOWN_WORKER.into();
        }
        info
    });
    described.collect()
}

fn pending_activity(a: &Activity, now: Time) -> PendingActivityInfo {
    let state = match &a.started {
        Some(_) if a.cancel_requested => PendingActivityState::CancelRequested,
        Some(_) if a.paused.is_some() => PendingActivityState::PauseRequested,
        Some(_) => PendingActivityState::Started,
        None if a.paused.is_some() => PendingActivityState::Paused,
        None => PendingActivityState::Scheduled,
    };
    let backoff = a.backoff_end().filter(|at| *at > now);
    let reported = a.last_attempt_complete_time.filter(|_| a.last_attempt_reported);
    let version = a.started.as_ref().and_then(ActivityStarted::version);
    #[allow(deprecated)]
    PendingActivityInfo {
        activity_id: a.activity_id.clone(),
        activity_type: Some(everspan_proto::common::ActivityType { name: a.activity_type.clone() }),
        state: state as i32,
        heartbeat_details: a.heartbeat_details.clone(),
        last_heartbeat_time: a.last_heartbeat_time.map(Time::to_proto),
        last_started_time: a.started.as_ref().map(|s| s.time.to_proto()),
        attempt: a.attempt,
        maximum_attempts: a.retry.maximum_attempts,
        scheduled_time: Some(a.attempt_scheduled_time.to_proto()),
        expiration_time: a.expiration().map(Time::to_proto),
        last_failure: a.last_failure.clone(),
        last_worker_identity: a.last_worker_identity.clone(),
        last_worker_deployment_version: version
            .as_ref()
            .map(|version| Version::old_text(Some(version)))
            .unwrap_or_default(),
        last_deployment_version: version.as_ref().map(Version::to_proto),
        current_retry_interval: backoff
            .zip(reported)
            .map(|(at, from)| proto_duration(at.since(from))),
        last_attempt_complete_time: reported.map(Time::to_proto),
        next_attempt_schedule_time: backoff.map(Time::to_proto),
        priority: a.priority.clone(),
        paused: a.paused.is_some(),
        pause_info: a.paused.as_ref().map(|pause| PauseInfo {
            pause_time: Some(pause.time.to_proto()),
            paused_by: Some(match pause.rule() {
                Some(rule_id) => PausedBy::Rule(Rule {
                    rule_id: rule_id.to_owned(),
                    identity: pause.identity.clone(),
                    reason: pause.reason.clone(),
                }),
                None => PausedBy::Manual(Manual {
                    identity: pause.identity.clone(),
                    reason: pause.reason.clone(),
                }),
            }),
        }),
        activity_options: Some(everspan_proto::activity::ActivityOptions {
            task_queue: Some(TaskQueue {
                name: a.task_queue.clone(),
                normal_name: a.task_queue.clone(),
                ..TaskQueue::default()
            }),
            schedule_to_close_timeout: Some(proto_duration(a.schedule_to_close)),
            schedule_to_start_timeout: Some(proto_duration(a.schedule_to_start)),
            start_to_close_timeout: Some(proto_duration(a.start_to_close)),
            heartbeat_timeout: Some(proto_duration(a.heartbeat)),
            // As in the Temporal server. The scheduled event has the types.
            retry_policy: Some(RetryPolicy {
                non_retryable_error_types: Vec::new(),
                ..a.retry.to_proto()
            }),
            priority: a.priority.clone(),
            ..Default::default()
        }),
        ..PendingActivityInfo::default()
    }
}

impl State {
    /// The time skipping status for DescribeWorkflowExecution. `now` is by the run's clock.
    fn time_skipping_info(&self, now: Time) -> Option<TimeSkippingInfo> {
        let skipping = &self.time_skipping;
        let is_known = skipping.config.is_some() || !skipping.skipped.is_zero();
        is_known.then(|| TimeSkippingInfo {
            current_time: Some(now.to_proto()),
            effective_config: skipping.config.clone(),
            fast_forward_info: skipping.fast_forward(),
            current_session_skip_count: skipping.skips,
        })
    }

    /// Version data in the form of DescribeWorkflowExecution, with the fields for older clients.
    #[allow(deprecated)]
    fn versioning_info(&self) -> Option<WorkflowExecutionVersioningInfo> {
        let versioning = &*self.versioning;
        let mut given = self.versioning_override();
        if *versioning == Versioning::default() && given.is_none() {
            return None;
        }
        if let Some(given) = &mut given {
            match &given.r#override {
                Some(Override::AutoUpgrade(_)) => given.behavior = Behavior::AutoUpgrade as i32,
                Some(Override::Pinned(pinned)) => {
                    given.behavior = Behavior::Pinned as i32;
                    let version = pinned.version.as_ref().map(Version::from_proto);
                    given.pinned_version = Version::old_text(version.as_ref());
                }
                _ => {}
            }
        }
        let version = versioning.version.as_ref();
        Some(WorkflowExecutionVersioningInfo {
            behavior: versioning.behavior,
            version: version.map(|v| Version::old_text(Some(v))).unwrap_or_default(),
            deployment_version: version.map(Version::to_proto),
            versioning_override: given,
            version_transition: versioning.transition.as_ref().map(|to| {
                DeploymentVersionTransition {
                    version: Version::old_text(to.as_ref()),
                    deployment_version: to.as_ref().map(Version::to_proto),
                }
            }),
            revision_number: versioning.revision,
            continue_as_new_initial_versioning_behavior: versioning.initial,
            ..Default::default()
        })
    }
}
