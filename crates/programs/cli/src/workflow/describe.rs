//! `everspan workflow describe`.

mod causes;
mod progress;

use std::collections::HashMap;

use clap::Args;
use everspan_admin_api::ListConcurrencyLimitsRequest;
use everspan_client::terminal::Overflow;
use everspan_history::Standstill;
use everspan_proto::{
    common::WorkflowExecution,
    enums::{VersioningBehavior, WorkflowExecutionStatus},
    history::{HistoryEvent, history_event::Attributes},
    workflow::{
        PendingActivityInfo, ResetPointInfo, WorkflowExecutionInfo,
        pending_activity_info::pause_info::PausedBy,
    },
    workflowservice::DescribeWorkflowExecutionResponse,
};

use self::causes::RunCauses;
use super::{
    error::{ClientError, Result},
    flags::{RunFlags, TimeFormat},
    history::{self, HistoryOrder, HistoryPages},
    json::{self, JsonObject},
    outcome,
    printer::Printer,
    session::{self, Session},
    text,
};
use crate::plural::pluralize;

#[derive(Debug, Args)]
pub(crate) struct DescribeFlags {
    #[command(flatten)]
    run: RunFlags,
    /// Show only the first workflow task of each build, to which the workflow can be reset
    #[arg(long)]
    reset_points: bool,
    /// Show all fields, with the API's names
    #[arg(long)]
    raw: bool,
}

pub(super) async fn describe(session: &Session<'_>, flags: &DescribeFlags) -> Result<()> {
    let out = &session.out;
    let reply = session.describe(&flags.run.execution()).await?;
    let mut info = reply.workflow_execution_info.clone().unwrap_or_default();
    if flags.reset_points {
        return print_reset_points(out, &info.auto_reset_points.unwrap_or_default().points);
    }
    let run = info.execution.clone().unwrap_or_default();
    let close = if session::is_open(info.status()) {
        None
    } else {
        Some(history::close_event(session, &run).await?)
    };
    let waiters = Waiters::take(session, &mut info).await;
    let causes = match Standstill::of(&info) {
        None if close.is_none() => RunCauses::find(session, &run).await,
        None => RunCauses::of_closed(session, &run).await,
        Some(_) => RunCauses::default(),
    };
    if out.is_json() || flags.raw {
        let mut object = JsonObject::from_object(&out.to_json(&reply)?);
        if let Some(close) = &close {
            object = outcome::with_close_event(out, object, close)?;
        }
        let json = causes.add_to(object)?.finish();
        return if out.is_json() { out.json(&json) } else { print_all(out, "Workflow", &json) };
    }
    if let Some(mode) = Standstill::of(&info) {
        let status = format!("{}\nIt does not run {}", mode.name(), mode.until());
        return print_workflow(session, &reply, info, (status, String::new()));
    }
    let status = text::status(info.status());
    let may_respond = close.is_none() && !causes.is_stuck();
    let (details, children) = futures::join!(
        async {
            if may_respond {
                progress::current_details(session, &run, &reply).await
            } else {
                String::new()
            }
        },
        progress::stuck_children(
            session,
            if close.is_none() { &reply.pending_children } else { &[] }
        ),
    );
    print_workflow(session, &reply, info, (status, details))?;
    let is_retried = reply.pending_workflow_task.as_ref().is_some_and(|task| task.attempt > 1);
    let failure = if is_retried { task_failure(session, &run).await? } else { String::new() };
    print_pending(out, &reply, failure, &waiters, &children)?;
    causes.print(session, &run.workflow_id)?;
    close.map_or(Ok(()), |close| out.line("").and_then(|()| outcome::print_card(out, &close)))
}

/// What of a run waits for a permit of a concurrency limit.
struct Waiters {
    all: Vec<serde_json::Value>,
    /// The description of each pause, by the number of its limit.
    pauses: HashMap<u64, String>,
    /// The flags with which a suggested command reaches the run's namespace.
    flags: String,
}

impl Waiters {
    /// Removes the server's attributes about waiters from a description.
    async fn take(session: &Session<'_>, info: &mut WorkflowExecutionInfo) -> Self {
        let payload = info.search_attributes.as_mut().and_then(|all| {
            all.indexed_fields.remove("EverspanWaitsFor");
            all.indexed_fields.remove("EverspanWaiters")
        });
        let texts: Vec<String> =
            payload.and_then(|p| serde_json::from_slice(&p.data).ok()).unwrap_or_default();
        let all: Vec<_> = texts.iter().filter_map(|text| serde_json::from_str(text).ok()).collect();
        // Without them, the limit is named instead.
        let pauses = if all.is_empty() { None } else { pauses(session).await.ok() };
        Self { all, pauses: pauses.unwrap_or_default(), flags: session.target_flags() }
    }

    fn find(&self, activity_id: Option<&str>) -> Option<&serde_json::Value> {
        self.all.iter().find(|waiter| waiter["activity"].as_str() == activity_id)
    }

    /// The pause that holds an activity, or else the workflow.
    fn pause(&self, activity_id: Option<&str>) -> Option<&String> {
        self.pauses.get(&self.find(activity_id)?["limit"].as_u64()?)
    }

    /// The permit for which an activity waits, or else the workflow. Empty if it waits for none.
    fn awaited_permit(&self, activity_id: Option<&str>) -> String {
        if let Some(pause) = self.pause(activity_id) {
            return format!("its turn among the {pause}");
        }
        let Some(waiter) = self.find(activity_id) else { return String::new() };
        let of = match waiter["key"].as_str().unwrap_or_default() {
            "" => String::new(),
            key => format!(" of {key:?}"),
        };
        let limit = &waiter["limit"];
        let command = format!("everspan limits concurrency show --limit {limit}{}", self.flags);
        format!(
            "a permit{of} under concurrency limit {limit}\n`{command}` shows its permits, rate and queue"
        )
    }
}

async fn pauses(session: &Session<'_>) -> Result<HashMap<u64, String>> {
    let namespace = session.namespace();
    let request =
        ListConcurrencyLimitsRequest { namespace, include_pauses: true, ..Default::default() };
    let reply = session.admin().await?.list_concurrency_limits(session.with_headers(request)).await;
    let limits = reply.map_err(ClientError::Call)?.into_inner().limits.into_iter();
    let described = limits.filter_map(|limit| {
        Some((limit.number, format!("{}, which are {}", limit.description, limit.pause_text()?)))
    });
    Ok(described.collect())
}

/// The failure of the last workflow task that ended in the history; empty if it completed. Retries leave no events.
async fn task_failure(session: &Session<'_>, run: &WorkflowExecution) -> Result<String> {
    let failure = |event: &HistoryEvent| match event.attributes.as_ref()? {
        Attributes::WorkflowTaskFailedEventAttributes(a) if a.failure.is_some() => {
            Some(text::failure(a.failure.as_ref()))
        }
        Attributes::WorkflowTaskFailedEventAttributes(a) => {
            Some(text::enum_name(a.cause().as_str_name(), "WORKFLOW_TASK_FAILED_CAUSE_"))
        }
        Attributes::WorkflowTaskTimedOutEventAttributes(_) => Some("timed out".into()),
        Attributes::WorkflowTaskCompletedEventAttributes(_) => Some(String::new()),
        _ => None,
    };
    let pages = HistoryPages::new(session, run, HistoryOrder::Reverse);
    let event = pages.find(&mut |event| failure(event).is_some()).await?;
    Ok(event.as_ref().and_then(failure).unwrap_or_default())
}

fn print_all(out: &Printer, title: &str, json: &str) -> Result<()> {
    let fields = json::flatten(json);
    let fields: Vec<_> =
        fields.iter().map(|(path, value)| (path.as_str(), value.clone())).collect();
    out.card(title, &fields)
}

fn print_workflow(
    session: &Session<'_>,
    reply: &DescribeWorkflowExecutionResponse,
    info: WorkflowExecutionInfo,
    (status, current_details): (String, String),
) -> Result<()> {
    let out = &session.out;
    let execution = info.execution.unwrap_or_default();
    let extended = reply.workflow_extended_info.clone().unwrap_or_default();
    let config = reply.execution_config.clone().unwrap_or_default();
    let metadata = config.user_metadata.unwrap_or_default();
    let relative = |other: Option<WorkflowExecution>| {
        let other = other.filter(|other| other.workflow_id != execution.workflow_id);
        other
            .map(|other| format!("{}, run {}", other.workflow_id, other.run_id))
            .unwrap_or_default()
    };
    let version = info.versioning_info.filter(|v| v.behavior() != VersioningBehavior::Unspecified);
    let version = version.map(|versioning| {
        let behavior = text::enum_name(versioning.behavior().as_str_name(), "VERSIONING_BEHAVIOR_");
        let version = versioning.deployment_version.unwrap_or_default();
        format!("{} of {}, {behavior}", version.build_id, version.deployment_name)
    });
    let pause = extended.pause_info.map(|pause| {
        format!("{} by {}: {}", out.time(pause.paused_time), pause.identity, pause.reason)
    });
    let priority = info.priority.unwrap_or_default();
    let unless_zero = |number: String| if number == "0" { String::new() } else { number };
    let is_open = info.close_time.is_none();
    let deadline = extended.run_expiration_time.or(extended.execution_expiration_time);
    let fields = [
        ("Workflow ID", execution.workflow_id.clone()),
        ("Run ID", execution.run_id.clone()),
        ("Type", info.r#type.unwrap_or_default().name),
        ("Status", status),
        (
            "Cancel",
            if is_open && extended.cancel_requested { "requested".into() } else { String::new() },
        ),
        ("Paused", pause.unwrap_or_default()),
        ("Summary", text::prose(metadata.summary.as_ref())),
        ("Details", text::prose(metadata.details.as_ref())),
        ("Current details", current_details),
        ("Namespace", session.namespace()),
        ("Task queue", info.task_queue),
        ("Version", version.unwrap_or_default()),
        ("Priority", unless_zero(priority.priority_key.to_string())),
        ("Fairness key", priority.fairness_key),
        ("Fairness weight", unless_zero(priority.fairness_weight.to_string())),
        ("Started", out.time(info.start_time)),
        (
            "First task due",
            out.time(info.execution_time.filter(|time| Some(*time) != info.start_time)),
        ),
        ("Times out", out.time(deadline.filter(|_| is_open))),
        ("Closed", out.time(info.close_time)),
        ("Reset to run", extended.reset_run_id),
        ("Parent", relative(info.parent_execution)),
        ("Root", relative(info.root_execution)),
        (
            "History",
            format!(
                "{}, {} bytes",
                pluralize(info.history_length, "event"),
                info.history_size_bytes
            ),
        ),
        ("Memo", text::entries(info.memo.as_ref().map(|memo| &memo.fields))),
        (
            "Search attributes",
            text::entries(info.search_attributes.as_ref().map(|all| &all.indexed_fields)),
        ),
    ];
    out.card("Workflow", &fields)
}

fn print_pending(
    out: &Printer,
    reply: &DescribeWorkflowExecutionResponse,
    task_failure: String,
    waiters: &Waiters,
    stuck_children: &[String],
) -> Result<()> {
    if let Some(task) = &reply.pending_workflow_task {
        let fields = [
            ("State", text::enum_name(task.state().as_str_name(), "PENDING_WORKFLOW_TASK_STATE_")),
            ("Waits for", waiters.awaited_permit(None)),
            ("Attempt", task.attempt.to_string()),
            ("Scheduled", out.time(task.scheduled_time)),
            ("Started", out.time(task.started_time)),
            ("Failure", task_failure),
        ];
        out.next_card("Pending workflow task", &fields)?;
    }
    let is_paused = (reply.workflow_execution_info.as_ref())
        .is_some_and(|info| info.status() == WorkflowExecutionStatus::Paused);
    reply
        .pending_activities
        .iter()
        .try_for_each(|activity| print_activity(out, activity, waiters, is_paused))?;
    for (n, child) in reply.pending_children.iter().enumerate() {
        let fields = [
            ("Workflow ID", child.workflow_id.clone()),
            ("Run ID", child.run_id.clone()),
            ("Type", child.workflow_type_name.clone()),
            ("Stuck", stuck_children.get(n).cloned().unwrap_or_default()),
        ];
        out.next_card("Pending child workflow", &fields)?;
    }
    for operation in &reply.pending_nexus_operations {
        out.line("")?;
        print_all(out, "Pending Nexus operation", &out.to_json(operation)?)?;
    }
    for callback in &reply.callbacks {
        out.line("")?;
        print_all(out, "Callback", &out.to_json(callback)?)?;
    }
    Ok(())
}

fn print_activity(
    out: &Printer,
    activity: &PendingActivityInfo,
    waiters: &Waiters,
    is_workflow_paused: bool,
) -> Result<()> {
    let attempt = match activity.maximum_attempts {
        0 => activity.attempt.to_string(),
        most => format!("{} of {most}", activity.attempt),
    };
    let pause = activity.pause_info.as_ref().map(|pause| {
        let (author, reason) = match &pause.paused_by {
            Some(PausedBy::Rule(rule)) => (format!("the rule {}", rule.rule_id), &*rule.reason),
            Some(PausedBy::Manual(manual)) => (manual.identity.clone(), &*manual.reason),
            None => (String::new(), ""),
        };
        let by = if author.is_empty() { "" } else { " by " };
        let colon = if reason.is_empty() { "" } else { ": " };
        format!("{}{by}{author}{colon}{reason}", out.time(pause.pause_time))
    });
    let is_paused = is_workflow_paused
        || activity.paused
        || waiters.pause(Some(&activity.activity_id)).is_some();
    let fields = [
        ("Activity ID", activity.activity_id.clone()),
        ("Type", activity.activity_type.clone().unwrap_or_default().name),
        ("State", text::enum_name(activity.state().as_str_name(), "PENDING_ACTIVITY_STATE_")),
        ("Paused", pause.unwrap_or_default()),
        ("Waits for", waiters.awaited_permit(Some(&activity.activity_id))),
        ("Attempt", attempt),
        ("Scheduled", out.time(activity.scheduled_time)),
        ("Last started", out.time(activity.last_started_time)),
        ("Next attempt", out.time(activity.next_attempt_schedule_time)),
        ("Expires", out.time(activity.expiration_time.filter(|_| !is_paused))),
        ("Worker", activity.last_worker_identity.clone()),
        ("Last heartbeat", out.time(activity.last_heartbeat_time)),
        ("Progress", text::payloads(activity.heartbeat_details.as_ref())),
        ("Last failure", text::failure(activity.last_failure.as_ref())),
    ];
    out.next_card("Pending activity", &fields)
}

// Old workers send a checksum instead of a build ID.
#[allow(deprecated)]
fn print_reset_points(out: &Printer, points: &[ResetPointInfo]) -> Result<()> {
    let json = |point: &ResetPointInfo| {
        JsonObject::default()
            .text("BinaryChecksum", &point.binary_checksum)
            .text("BuildId", &point.build_id)
            .text("CreateTime", &text::time(point.create_time, TimeFormat::Raw))
            .text("RunId", &point.run_id)
            .json("EventId", &point.first_workflow_task_completed_id.to_string())
            .finish()
    };
    out.json(&format!("[{}]", points.iter().map(json).collect::<Vec<_>>().join(",")))?;
    if points.is_empty() {
        return out.line("No reset points");
    }
    let row = |point: &ResetPointInfo| {
        let build =
            if point.build_id.is_empty() { &point.binary_checksum } else { &point.build_id };
        let event_id = point.first_workflow_task_completed_id.to_string();
        vec![build.clone(), point.run_id.clone(), event_id, out.time(point.create_time)]
    };
    let columns = [Overflow::CutMiddle];
    out.table(&["BUILD ID", "RUN ID", "EVENT", "CREATED"], &columns)
        .print(points.iter().map(row).collect())
}
