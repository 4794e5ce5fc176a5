//! Standalone activities.
//!
//! ```text
//! start ─▶ 1 ActivityTaskScheduled ─ attempts ─▶ 2 …Started ─▶ 3 …Completed, …Failed, …TimedOut, …Canceled
//!                                       └──────▶ 2 WorkflowExecutionTerminated
//! ```

mod describe;
mod operations;
mod prepare;
mod transaction;

use everspan_proto::{
    enums::{EventType, WorkflowExecutionStatus as Status},
    history::{ActivityTaskScheduledEventAttributes, HistoryEvent, history_event::Attributes},
    workflowservice::StartActivityExecutionRequest,
};
use everspan_types::{NamespaceId, RunId};

pub use self::{
    describe::{describe, status},
    prepare::prepare,
};
pub use crate::outcome::activity_outcome as outcome;

use super::StartContext;
use crate::{
    convert::{duration, normal_queue},
    standalone_id::{SCHEDULED_EVENT_ID, StandaloneKind},
    state::{
        Activity, Info, State,
        standalone::{KEY, StandaloneActivity},
    },
    transaction::{Ctx, Transaction, Transition},
};

/// Starts an activity. The gateway has checked the request and filled in timeouts and retry policy. The
/// caller handles an open activity with the same ID.
#[must_use]
pub fn start(
    ctx: Ctx<'_>,
    namespace: NamespaceId,
    run_id: RunId,
    request: &StartActivityExecutionRequest,
) -> (State, Transition) {
    let delay = duration(request.start_delay.as_ref());
    let first = ctx.now + delay;
    let queue = request.task_queue.as_ref().map(|q| normal_queue(&q.name));
    let begin = StartContext {
        namespace,
        namespace_name: &request.namespace,
        run_id,
        request_id: &request.request_id,
        search_attributes: request.search_attributes.as_ref(),
    };
    let info = Info {
        workflow_type: request.activity_type.clone().unwrap_or_default().name,
        task_queue: queue.clone().unwrap_or_default().name,
        execution_time: first,
        ..begin.info(ctx.now, StandaloneKind::Activity.workflow_id(&request.activity_id))
    };
    let mut state = State { info, ..State::default() };
    state.standalone_activity.insert(
        KEY,
        StandaloneActivity {
            start_delay: delay,
            original_delay: delay,
            ..StandaloneActivity::default()
        },
    );
    state.set_nexus_context(request.propagated_nexus_serialization_context.as_ref());
    let mut tx = Transaction::new(&mut state, ctx);
    tx.write_event(HistoryEvent {
        event_time: Some(ctx.now.to_proto()),
        event_type: EventType::ActivityTaskScheduled as i32,
        user_metadata: request.user_metadata.clone(),
        links: request.links.clone(),
        attributes: Some(Attributes::ActivityTaskScheduledEventAttributes(
            ActivityTaskScheduledEventAttributes {
                activity_id: request.activity_id.clone(),
                activity_type: request.activity_type.clone(),
                task_queue: queue,
                header: request.header.clone(),
                input: request.input.clone(),
                schedule_to_close_timeout: request.schedule_to_close_timeout,
                schedule_to_start_timeout: request.schedule_to_start_timeout,
                start_to_close_timeout: request.start_to_close_timeout,
                heartbeat_timeout: request.heartbeat_timeout,
                retry_policy: request.retry_policy.clone(),
                priority: request.priority.clone(),
                ..Default::default()
            },
        )),
        ..HistoryEvent::default()
    });
    tx.register_callbacks(&request.completion_callbacks);
    tx.delay_first_attempt(first);
    tx.offer_activity(SCHEDULED_EVENT_ID);
    let transition = tx.finish();
    (state, transition)
}

impl State {
    /// The status that lists show. It is `Paused` only if the activity is paused and no attempt is running.
    #[must_use]
    pub fn activity_status(&self) -> Status {
        let is_waiting = |a: &Activity| a.paused.is_some() && a.started.is_none();
        if self.is_running() && self.the_activity().is_some_and(is_waiting) {
            return Status::Paused;
        }
        Status::try_from(self.info.status).unwrap_or_default()
    }
}
