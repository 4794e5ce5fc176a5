//! Starts the open standalone activities again, with the attempts and the time that they had left.

use std::{
    collections::HashSet,
    time::{Duration, SystemTime},
};

use everspan_execution::{UNDO_LEASE_ID, convert::proto_duration};
use everspan_proto::{
    activity::{ActivityExecutionInfo, ActivityOptions},
    enums::{ActivityIdReusePolicy, PendingActivityState},
    operatorservice::ListSearchAttributesRequest,
    taskqueue::TaskQueue,
    workflowservice as api,
};
use everspan_types::Time;
use prost_types::FieldMask;
use tonic::Code;

use super::{Copying, IDENTITY, ReportItem, run_ids};
use crate::{
    error::{Error, Result, found},
    task_queues::{self, UsedQueues},
};

/// Start delay that keeps a paused activity from workers until its copy is paused too. It outlasts the retries of
/// a call, but is short, since a reset to the original options brings it back.
const UNTIL_PAUSED: Duration = Duration::from_secs(3_600);

/// An activity in the backup. The oldest sorts first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct OriginalActivity {
    scheduled: Option<Time>,
    id: String,
    run_id: String,
}

impl OriginalActivity {
    fn item(&self, reason: impl ToString) -> ReportItem {
        ReportItem { run_id: self.run_id.clone(), ..ReportItem::new("activity", &self.id, reason) }
    }

    /// The same for each repetition of the restore.
    fn request_id(&self, step: &str) -> String {
        format!("restore-{step}-{}", self.run_id)
    }
}

/// When the next attempt may start.
fn due_at(info: &ActivityExecutionInfo, now: Time) -> Time {
    let times = info.next_attempt_schedule_time.iter().chain(&info.execution_time);
    times.map(Time::from_proto).fold(now, Time::max)
}

/// A start with what an activity has left, or the reason why it must get no further attempt.
fn remainder(
    info: ActivityExecutionInfo,
    now: Time,
) -> Result<api::StartActivityExecutionRequest, &'static str> {
    let used_attempts = match info.run_state() {
        PendingActivityState::CancelRequested => return Err("it was being canceled"),
        PendingActivityState::Started | PendingActivityState::PauseRequested => info.attempt,
        _ => info.attempt - 1,
    };
    let due = due_at(&info, now);
    let deadline = info.expiration_time.as_ref().map(Time::from_proto);
    if deadline.is_some_and(|deadline| deadline <= due) {
        return Err("its schedule-to-close timeout has passed");
    }
    let mut policy = info.retry_policy.unwrap_or_default();
    if policy.maximum_attempts > 0 {
        policy.maximum_attempts -= used_attempts;
        if policy.maximum_attempts <= 0 {
            return Err("its last attempt was running, and its retry policy allows no other");
        }
    }
    Ok(api::StartActivityExecutionRequest {
        identity: IDENTITY.into(),
        activity_id: info.activity_id,
        activity_type: info.activity_type,
        task_queue: Some(TaskQueue { name: info.task_queue, ..Default::default() }),
        start_delay: Some(proto_duration(due.since(now))),
        schedule_to_close_timeout: deadline.map(|deadline| proto_duration(deadline.since(due))),
        schedule_to_start_timeout: info.schedule_to_start_timeout,
        start_to_close_timeout: info.start_to_close_timeout,
        heartbeat_timeout: info.heartbeat_timeout,
        retry_policy: Some(policy),
        id_reuse_policy: ActivityIdReusePolicy::RejectDuplicate as i32,
        search_attributes: info.search_attributes,
        header: info.header,
        user_metadata: info.user_metadata,
        priority: info.priority,
        propagated_nexus_serialization_context: info.propagated_nexus_serialization_context,
        ..Default::default()
    })
}

impl Copying<'_> {
    /// Starts them one by one, so that they keep their order in queues and at concurrency limits.
    pub(super) async fn restart_activities(&self) -> Result<()> {
        let request = ListSearchAttributesRequest { namespace: self.to.namespace.into() };
        let attributes = self.to.remote.list_search_attributes(request).await?.custom_attributes;
        let attributes: HashSet<String> = attributes.into_keys().collect();
        for some in self.open_activities().await?.chunks(run_ids::CHECKED_AT_ONCE) {
            let ids = some.iter().map(|original| original.run_id.clone()).collect();
            let erased = run_ids::erased(self.from, self.to.remote, self.old_id, ids).await?;
            for original in some {
                if erased.contains(&original.run_id) {
                    self.record(|report| report.erased_runs += 1);
                    continue;
                }
                let started = self.restart_activity(original, &attributes).await;
                self.unless_fatal(started, |reason| original.item(reason))?;
            }
        }
        Ok(())
    }

    /// Also names the closed ones.
    async fn open_activities(&self) -> Result<Vec<OriginalActivity>> {
        let mut open = Vec::new();
        let namespace = self.from.namespace.into();
        let mut request = api::ListActivityExecutionsRequest { namespace, ..Default::default() };
        loop {
            let page = self.from.remote.list_activity_executions(request.clone()).await?;
            for info in page.executions.into_iter().filter(|i| i.activity_id != UNDO_LEASE_ID) {
                let scheduled = info.schedule_time.as_ref().map(Time::from_proto);
                let original =
                    OriginalActivity { scheduled, id: info.activity_id, run_id: info.run_id };
                if info.close_time.is_none() {
                    open.push(original);
                } else {
                    let item = original.item("it has no workflow, and was closed");
                    self.record(|report| report.leave_out(item));
                }
            }
            if page.next_page_token.is_empty() {
                open.sort_unstable();
                return Ok(open);
            }
            request.next_page_token = page.next_page_token;
        }
    }

    async fn restart_activity(
        &self,
        original: &OriginalActivity,
        custom_attributes: &HashSet<String>,
    ) -> Result<()> {
        let request = api::DescribeActivityExecutionRequest {
            namespace: self.from.namespace.into(),
            activity_id: original.id.clone(),
            run_id: original.run_id.clone(),
            include_input: true,
            include_heartbeat_details: true,
            ..Default::default()
        };
        let described = self.from.remote.describe_activity_execution(request).await?;
        let mut info = described.info.unwrap_or_default();
        if let Some(attributes) = &mut info.search_attributes {
            attributes.indexed_fields.retain(|name, _| custom_attributes.contains(name));
        }
        let queues = UsedQueues::of_activity(&info.task_queue);
        task_queues::copy_settings(self.from, self.to, &queues, &self.settled_queues).await?;
        let has_details = info.heartbeat_details.as_ref().is_some_and(|d| !d.payloads.is_empty());
        let is_paused = matches!(
            info.run_state(),
            PendingActivityState::Paused | PendingActivityState::PauseRequested
        );
        match remainder(info, Time::from_proto(&SystemTime::now().into())) {
            Ok(mut start) => {
                start.input = described.input;
                self.start_activity(original, start, is_paused).await?;
            }
            // An earlier command may have been in time.
            Err(_) if self.has_activity(&original.id).await? => {}
            Err(reason) => return Err(Error::Invalid(reason.into())),
        }
        self.record(|report| {
            report.standalone_activities += 1;
            report.add_queues(queues.names());
            if has_details {
                report.warn(original.item(
                    "it starts without its heartbeat details, which a restore of the whole cluster keeps",
                ));
            }
            if !described.callbacks.is_empty() {
                report.warn(original.item("its callback does not get the copy's result"));
            }
        });
        Ok(())
    }

    async fn has_activity(&self, id: &str) -> Result<bool> {
        let request = api::DescribeActivityExecutionRequest {
            namespace: self.to.namespace.into(),
            activity_id: id.into(),
            ..Default::default()
        };
        Ok(found(self.to.remote.describe_activity_execution(request).await)?.is_some())
    }

    async fn start_activity(
        &self,
        original: &OriginalActivity,
        mut start: api::StartActivityExecutionRequest,
        is_paused: bool,
    ) -> Result<()> {
        let (remote, namespace) = (self.to.remote, self.to.namespace);
        start.namespace = namespace.into();
        start.request_id = original.request_id("start");
        let start_delay = start.start_delay;
        if is_paused {
            start.start_delay = Some(proto_duration(UNTIL_PAUSED));
        }
        let run_id = match remote.start_activity_execution(start).await {
            Err(Error::Call { code: Code::AlreadyExists, .. }) => {
                return Err(Error::Invalid("the new namespace has another one".into()));
            }
            started => started?.run_id,
        };
        if !is_paused {
            return Ok(());
        }
        let pause = api::PauseActivityExecutionRequest {
            namespace: namespace.into(),
            activity_id: original.id.clone(),
            run_id: run_id.clone(),
            identity: IDENTITY.into(),
            reason: "it was paused in the backup".into(),
            request_id: original.request_id("pause"),
            ..Default::default()
        };
        remote.pause_activity_execution(pause).await?;
        let update = api::UpdateActivityExecutionOptionsRequest {
            namespace: namespace.into(),
            activity_id: original.id.clone(),
            run_id,
            identity: IDENTITY.into(),
            activity_options: Some(ActivityOptions { start_delay, ..Default::default() }),
            update_mask: Some(FieldMask { paths: vec!["start_delay".into()] }),
            request_id: original.request_id("delay"),
            ..Default::default()
        };
        remote.update_activity_execution_options(update).await.map(drop)
    }
}
