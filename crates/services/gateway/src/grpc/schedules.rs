//! RPCs for schedules.

use std::sync::Arc;

use everspan_execution::{
    check_start_sizes,
    convert::normal_queue,
    schedule::{
        DIVISION, LIST_INFO, NEXT_ACTION_TIME, RUNNING_WORKFLOW_COUNT, ScheduleSnapshot,
        ScheduleStep, WORKFLOW_ID_PREFIX, canonical, renew_listed, start_of,
    },
};
use everspan_meta::Namespace;
use everspan_proto::{
    common::{Memo, SearchAttributes},
    enums::WorkflowIdReusePolicy,
    schedule::{
        Schedule, ScheduleListEntry, ScheduleListInfo, SchedulePatch, schedule_action::Action,
    },
    workflow::{NewWorkflowExecutionInfo, WorkflowExecutionInfo},
    workflowservice as api,
};
use everspan_shard::ScheduleImportCall;
use everspan_types::{Error, NamespaceId, Result, Time, duration::PROTOBUF_SECONDS_MAX};
use everspan_visibility::{AttributeType, Query};
use prost::Message;

use super::{CallContext, Frontend, visibility::list_time};
use crate::validate;

/// Longest notes of a schedule, in bytes.
const NOTES_MAX: usize = 1_000;
/// Suffix that the server adds to the IDs of scheduled workflows.
const TIMESTAMP: &str = "-2009-11-10T23:00:00Z";
/// The only system attribute that filters for schedules may use.
const PAUSED: &str = "TemporalSchedulePaused";

fn execution(schedule_id: &str) -> String {
    format!("{WORKFLOW_ID_PREFIX}{schedule_id}")
}

impl Frontend {
    pub(crate) async fn create_schedule(
        &self,
        cx: CallContext,
        mut r: api::CreateScheduleRequest,
    ) -> Result<api::CreateScheduleResponse> {
        let namespace = self.check_new_schedule(&mut r, cx.now)?;
        self.send_request(&cx, &namespace, &execution(&r.schedule_id), r).await
    }

    /// Validates and normalises the request, and returns its namespace.
    pub(super) fn check_new_schedule(
        &self,
        r: &mut api::CreateScheduleRequest,
        now: Time,
    ) -> Result<Arc<Namespace>> {
        let namespace = self.namespace(&r.namespace)?;
        if r.schedule_id.is_empty() {
            return Err(Error::invalid("ScheduleId is not set on request."));
        }
        validate::workflow_id(&execution(&r.schedule_id), self.limits())?;
        if r.request_id.is_empty() {
            return Err(Error::invalid("RequestId is not set on request."));
        }
        validate::request_id(&mut r.request_id, self.limits())?;
        validate::identity(&r.identity, self.limits())?;
        let (schedule, memo) = (r.schedule.get_or_insert_default(), r.memo.as_ref());
        name_workflow(schedule, &r.schedule_id);
        self.check_schedule(schedule, memo, &namespace, now)?;
        self.check_run_sizes(&r.namespace, schedule)?;
        if let Some(patch) = &r.initial_patch {
            self.check_patch(&r.namespace, patch)?;
        }
        check_attributes(r.search_attributes.as_mut(), &namespace)?;
        Ok(namespace)
    }

    pub(crate) async fn update_schedule(
        &self,
        cx: CallContext,
        mut r: api::UpdateScheduleRequest,
    ) -> Result<api::UpdateScheduleResponse> {
        let namespace = self.namespace(&r.namespace)?;
        validate::request_id(&mut r.request_id, self.limits())?;
        let (schedule, memo) = (r.schedule.get_or_insert_default(), r.memo.as_ref());
        if schedule.action.as_ref().is_none_or(|action| action.action.is_none()) {
            // Only a new schedule may have no action.
            return Err(Error::invalid("Only StartWorkflow action is supported for schedules"));
        }
        name_workflow(schedule, &r.schedule_id);
        self.check_schedule(schedule, memo, &namespace, cx.now)?;
        self.check_run_sizes(&r.namespace, schedule)?;
        check_attributes(r.search_attributes.as_mut(), &namespace)?;
        let workflow_id = execution(&r.schedule_id);
        self.send_request(&cx, &namespace, &workflow_id, r).await
    }

    pub(crate) async fn patch_schedule(
        &self,
        cx: CallContext,
        mut r: api::PatchScheduleRequest,
    ) -> Result<api::PatchScheduleResponse> {
        if !everspan_execution::schedule::only_pauses(&r) {
            self.meta().snapshot().refusal().map_or(Ok(()), Err)?;
        }
        let Some(patch) = &mut r.patch else {
            return Err(Error::invalid("Patch is not set on request."));
        };
        if let Some(trigger) = &mut patch.trigger_immediately {
            // The workflow ID contains the time of this request, even if the schedule receives it later.
            trigger.scheduled_time.get_or_insert(cx.now.to_proto());
        }
        self.check_patch(&r.namespace, patch)?;
        validate::request_id(&mut r.request_id, self.limits())?;
        let namespace = self.namespace(&r.namespace)?;
        let workflow_id = execution(&r.schedule_id);
        self.send_request(&cx, &namespace, &workflow_id, r).await
    }

    pub(crate) async fn list_schedules(
        &self,
        cx: CallContext,
        r: api::ListSchedulesRequest,
    ) -> Result<api::ListSchedulesResponse> {
        let namespace = self.namespace(&r.namespace)?;
        let query = schedules(&namespace, &r.query, list_time(&cx, &r.next_page_token))?;
        let (found, next_page_token) =
            self.page(&cx, &namespace, query, r.maximum_page_size, &r.next_page_token).await?;
        let schedules = found.into_iter().map(|found| entry(found, namespace.id, cx.now)).collect();
        Ok(api::ListSchedulesResponse { schedules, next_page_token })
    }

    pub(crate) async fn count_schedules(
        &self,
        cx: CallContext,
        r: api::CountSchedulesRequest,
    ) -> Result<api::CountSchedulesResponse> {
        let namespace = self.namespace(&r.namespace)?;
        let query = schedules(&namespace, &r.query, cx.now)?;
        let count = self.count_runs(&cx, &namespace, query).await?.count;
        Ok(api::CountSchedulesResponse { count, groups: Vec::new() })
    }

    /// Does a step of taking a schedule over from another server, and returns the schedule, if there is one.
    ///
    /// # Errors
    /// `NOT_FOUND` for an unknown namespace, `INVALID_ARGUMENT` for a schedule that a client could not create, and
    /// those of the schedule's shard.
    pub async fn import_schedule(
        &self,
        namespace: &str,
        schedule_id: String,
        mut step: ScheduleStep,
    ) -> Result<Option<Box<ScheduleSnapshot>>> {
        let namespace = self.meta().snapshot().namespace(namespace)?;
        namespace.check(matches!(step, ScheduleStep::Put(_)))?;
        if schedule_id.is_empty() {
            return Err(Error::invalid("the request has no schedule ID"));
        }
        validate::workflow_id(&execution(&schedule_id), self.limits())?;
        if let ScheduleStep::Put(snapshot) = &mut step {
            let ScheduleSnapshot { schedule, memo, search_attributes, .. } = &mut **snapshot;
            self.check_schedule(schedule, Some(memo), &namespace, everspan_clock::now())?;
            check_attributes(Some(search_attributes), &namespace)?;
        }
        let call = ScheduleImportCall {
            namespace: namespace.id,
            namespace_name: namespace.name.clone(),
            schedule_id,
            step,
        };
        self.shards().import_schedule(call).await
    }

    fn check_patch(&self, namespace: &str, patch: &SchedulePatch) -> Result<()> {
        if patch.time_skipping_config.as_ref().is_some_and(|config| config.enabled) {
            let what =
                "time skipping of schedules is experimental, and not implemented by Everspan";
            return Err(Error::Unimplemented(what.into()));
        }
        if patch.pause.len() > NOTES_MAX || patch.unpause.len() > NOTES_MAX {
            return Err(Error::invalid("Schedule notes exceeds limit."));
        }
        self.check_blob(namespace, Some(patch))
    }

    /// Validates a schedule, and normalises it for storage.
    fn check_schedule(
        &self,
        schedule: &mut Schedule,
        memo: Option<&Memo>,
        namespace: &Namespace,
        now: Time,
    ) -> Result<()> {
        let spec = schedule.spec.get_or_insert_default();
        if spec.jitter.is_some_and(|jitter| jitter.seconds.saturating_abs() > PROTOBUF_SECONDS_MAX)
        {
            return Err(Error::invalid("Invalid schedule spec: the jitter is out of range"));
        }
        *spec = canonical(spec)?;
        let keeps_id = schedule.policies.as_ref().is_some_and(|p| p.keep_original_workflow_id);
        let action = schedule.action.as_mut().and_then(|action| action.action.as_mut());
        if let Some(Action::StartWorkflow(action)) = action {
            self.check_action(action, keeps_id, namespace, now)?;
        }
        let size = memo.map_or(0, Message::encoded_len) + schedule.encoded_len();
        if let Some(exceeded) = self.limits_of(namespace.id).exceeded_payload(size) {
            return Err(Error::invalid(
                exceeded.message(validate::BLOB_TOO_LARGE, &namespace.name),
            ));
        }
        Ok(())
    }

    /// Imports and restores skip this check, so that a schedule with larger runs goes on.
    fn check_run_sizes(&self, namespace: &str, schedule: &Schedule) -> Result<()> {
        let action = schedule.action.as_ref().and_then(|action| action.action.as_ref());
        let Some(Action::StartWorkflow(action)) = action else { return Ok(()) };
        check_start_sizes(
            &self.limits_in(namespace),
            namespace,
            action.input.as_ref(),
            action.memo.as_ref(),
        )
    }

    fn check_action(
        &self,
        action: &mut NewWorkflowExecutionInfo,
        keeps_id: bool,
        namespace: &Namespace,
        now: Time,
    ) -> Result<()> {
        if !action.cron_schedule.is_empty() {
            return Err(Error::invalid("Scheduled workflow must not contain CronSchedule"));
        }
        let reuse = [
            WorkflowIdReusePolicy::Unspecified as i32,
            WorkflowIdReusePolicy::AllowDuplicate as i32,
        ];
        if !reuse.contains(&action.workflow_id_reuse_policy) {
            return Err(Error::invalid(
                "Scheduled workflow must not contain WorkflowIDReusePolicy",
            ));
        }
        // Check the ID before the timestamp is appended.
        validate::workflow_id(&action.workflow_id, self.limits())?;
        let mut start = start_of(action, &namespace.name);
        if !keeps_id {
            start.workflow_id += TIMESTAMP;
        }
        validate::start(
            &mut start,
            now,
            &self.limits_of(namespace.id),
            namespace,
            self.has_version(namespace),
        )?;
        // The check added their types.
        action.search_attributes = start.search_attributes;
        action.task_queue = action.task_queue.as_ref().map(|queue| normal_queue(&queue.name));
        Ok(())
    }
}

/// Names the workflow after the schedule if the client gives no ID, as the Web UI's form promises.
fn name_workflow(schedule: &mut Schedule, schedule_id: &str) {
    let action = schedule.action.as_mut().and_then(|action| action.action.as_mut());
    if let Some(Action::StartWorkflow(action)) = action
        && action.workflow_id.is_empty()
    {
        schedule_id.clone_into(&mut action.workflow_id);
    }
}

fn check_attributes(attributes: Option<&mut SearchAttributes>, of: &Namespace) -> Result<()> {
    attributes.map_or(Ok(()), |attributes| validate::search_attributes(attributes, of))
}

/// The type of an attribute that only filters of schedules know.
fn own_attribute(name: &str) -> Option<AttributeType> {
    match name {
        "ScheduleId" => Some(AttributeType::Keyword),
        NEXT_ACTION_TIME => Some(AttributeType::Datetime),
        RUNNING_WORKFLOW_COUNT => Some(AttributeType::Int),
        _ => None,
    }
}

/// Limits a client's filter to schedules.
fn schedules(namespace: &Namespace, text: &str, now: Time) -> Result<Query> {
    let custom = |name: &str| {
        if let Some(kind) = namespace.attributes.get(name) {
            return AttributeType::from_name(validate::type_name(*kind)?);
        }
        own_attribute(name)
    };
    let all = format!("TemporalNamespaceDivision = '{DIVISION}' AND ExecutionStatus = 'Running'");
    if text.trim().is_empty() {
        return Query::parse(&all, &custom);
    }
    let parsed_query = Query::parse_at(text, &custom, now)?;
    let is_reserved =
        |name: &&&str| everspan_visibility::is_system_attribute(name) && **name != PAUSED;
    if let Some(name) = parsed_query.names().iter().find(is_reserved) {
        return Err(Error::invalid(format!(
            "invalid query filter for schedules: cannot filter on {name:?}"
        )));
    }
    Query::parse_at(&format!("{all} AND ({text})"), &custom, now)
}

/// A schedule's entry in a list at the time `now`.
fn entry(found: WorkflowExecutionInfo, namespace: NamespaceId, now: Time) -> ScheduleListEntry {
    let id = found.execution.unwrap_or_default().workflow_id;
    let id = id.strip_prefix(WORKFLOW_ID_PREFIX).unwrap_or(&id).to_owned();
    let mut memo = found.memo.unwrap_or_default();
    // Any workflow can set this division, with any memo.
    let info = memo.fields.remove(LIST_INFO);
    let mut info = info.and_then(|info| ScheduleListInfo::decode(info.data).ok());
    if let Some(info) = &mut info {
        renew_listed(info, namespace, &id, now);
    }
    let mut attributes = found.search_attributes.unwrap_or_default();
    attributes.indexed_fields.retain(|name, _| {
        !everspan_visibility::is_system_attribute(name) && own_attribute(name).is_none()
    });
    ScheduleListEntry {
        schedule_id: id,
        memo: Some(memo).filter(|memo| !memo.fields.is_empty()),
        search_attributes: Some(attributes).filter(|a| !a.indexed_fields.is_empty()),
        info,
    }
}
