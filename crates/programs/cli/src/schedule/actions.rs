//! `everspan schedule toggle`, `trigger`, `backfill` and `delete`.

use std::time::Duration;

use clap::{ArgGroup, Args};
use everspan_proto::{
    schedule::{BackfillRequest, SchedulePatch, TriggerImmediatelyRequest},
    workflowservice as api,
};
use everspan_types::Time;
use prost_types::Timestamp;
use uuid::Uuid;

use super::ScheduleFlag;
use crate::{
    api_client::{
        error::{ClientError, Result},
        flags::{not_blank, timestamp},
        json::JsonObject,
        overlap::OverlapPolicy,
        printer,
        session::Session,
    },
    plural::pluralize,
};

/// Most times that a server lists.
const TIMES_MAX: usize = 1_000;

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("state").required(true).args(["pause", "unpause"])))]
pub(crate) struct ToggleFlags {
    #[command(flatten)]
    id: ScheduleFlag,
    /// Start no workflows until it is resumed
    #[arg(long)]
    pause: bool,
    /// Resume it
    #[arg(long)]
    unpause: bool,
    /// Reason that the server records
    #[arg(long, value_name = "TEXT", value_parser = not_blank, allow_hyphen_values = true)]
    reason: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct TriggerFlags {
    #[command(flatten)]
    id: ScheduleFlag,
    /// A policy in place of the schedule's own
    #[arg(long, value_name = "POLICY", value_enum, ignore_case = true)]
    overlap_policy: Option<OverlapPolicy>,
}

#[derive(Debug, Args)]
pub(crate) struct BackfillFlags {
    #[command(flatten)]
    trigger: TriggerFlags,
    /// First time of the range
    #[arg(long, value_name = "RFC3339", value_parser = timestamp)]
    start_time: Timestamp,
    /// Last time of the range
    #[arg(long, value_name = "RFC3339", value_parser = timestamp)]
    end_time: Timestamp,
}

async fn patch(session: &Session<'_>, id: &str, patch: SchedulePatch, done: &str) -> Result<()> {
    let request = api::PatchScheduleRequest {
        namespace: session.namespace(),
        schedule_id: id.to_owned(),
        patch: Some(patch),
        identity: session.identity(),
        request_id: Uuid::new_v4().to_string(),
    };
    session.call(&request).await?;
    report(session, id, done)
}

fn report(session: &Session<'_>, id: &str, done: &str) -> Result<()> {
    session.out.line(&format!("{done} the schedule {id}"))?;
    session.out.json(&JsonObject::default().text("scheduleId", id).finish())
}

pub(super) async fn toggle(session: &Session<'_>, flags: &ToggleFlags) -> Result<()> {
    let done = if flags.pause { "Paused" } else { "Resumed" };
    let reason =
        flags.reason.clone().unwrap_or_else(|| format!("{done} by {}", session.identity()));
    let change = match flags.pause {
        true => SchedulePatch { pause: reason, ..Default::default() },
        false => SchedulePatch { unpause: reason, ..Default::default() },
    };
    patch(session, &flags.id.schedule_id, change, done).await
}

impl TriggerFlags {
    /// Whether overlapping starts are skipped, and whether a run is open.
    async fn skips(&self, session: &Session<'_>) -> Result<(bool, bool)> {
        let found = session.describe_schedule(&self.id.schedule_id).await?;
        let own = found.schedule.and_then(|schedule| schedule.policies).unwrap_or_default();
        let policy = self.overlap_policy.unwrap_or(OverlapPolicy::of(own.overlap_policy));
        let is_running = found.info.is_some_and(|info| !info.running_workflows.is_empty());
        Ok((policy == OverlapPolicy::Skip, is_running))
    }
}

pub(super) async fn trigger(session: &Session<'_>, flags: &TriggerFlags) -> Result<()> {
    if flags.skips(session).await? == (true, true) {
        printer::warn(
            "a run is open, so the policy Skip drops this start; --overlap-policy AllowAll starts another",
        );
    }
    let overlap_policy = OverlapPolicy::number(flags.overlap_policy);
    let trigger = TriggerImmediatelyRequest { overlap_policy, scheduled_time: None };
    let change = SchedulePatch { trigger_immediately: Some(trigger), ..Default::default() };
    patch(session, &flags.id.schedule_id, change, "Requested a start of").await
}

pub(super) async fn backfill(session: &Session<'_>, flags: &BackfillFlags) -> Result<()> {
    let (id, end_time) = (&flags.trigger.id.schedule_id, Some(flags.end_time));
    if Time::from_proto(&flags.end_time) < Time::from_proto(&flags.start_time) {
        return Err(ClientError::Usage("--end-time is before --start-time"));
    }
    // A backfill includes its start time, but this list does not.
    let after = Time::from_proto(&flags.start_time) - Duration::from_millis(1);
    let times = api::ListScheduleMatchingTimesRequest {
        namespace: session.namespace(),
        schedule_id: id.clone(),
        start_time: Some(after.to_proto()),
        end_time,
    };
    let count = session.call(&times).await?.start_time.len();
    if count == 0 {
        return Err(ClientError::Outcome(format!("the schedule {id} has no time in this range")));
    }
    let (skips, is_running) = flags.trigger.skips(session).await?;
    if skips && (is_running || count > 1) {
        printer::warn(
            "the policy Skip drops each start while a run is open; --overlap-policy BufferAll runs all in turn",
        );
    }
    let overlap_policy = OverlapPolicy::number(flags.trigger.overlap_policy);
    let range = BackfillRequest { start_time: Some(flags.start_time), end_time, overlap_policy };
    let more = if count >= TIMES_MAX { "at least " } else { "" };
    let done = format!("Requested a backfill of {more}{} of", pluralize(count, "time"));
    let change = SchedulePatch { backfill_request: vec![range], ..Default::default() };
    patch(session, id, change, &done).await
}

pub(super) async fn delete(session: &Session<'_>, id: &str) -> Result<()> {
    session.announce(&format!("Delete 1 schedule, {id},"));
    session.delete_schedule(id).await?;
    report(session, id, "Deleted")
}
