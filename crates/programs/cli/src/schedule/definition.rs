//! The flags that define a schedule.

use std::time::Duration;

use clap::Args;
use everspan_api_json::input::message_from_json;
use everspan_calendar::rules;
use everspan_proto::schedule::{
    CalendarSpec, IntervalSpec, Schedule, ScheduleAction, SchedulePolicies, ScheduleSpec,
    ScheduleState, schedule_action::Action,
};
use everspan_types::duration;
use prost_types::Timestamp;

use crate::api_client::{
    error::Result,
    flags::timestamp,
    new_workflow::{NewWorkflowFlags, proto_duration},
    overlap::OverlapPolicy,
    schedules::workflow_of,
};

#[derive(Debug, Args)]
pub(super) struct DefinitionFlags {
    /// A cron expression, such as "30 12 * * Fri". Repeatable
    #[arg(long, value_name = "EXPRESSION")]
    cron: Vec<String>,
    /// An interval such as 90m, or 1h/15m with an offset. Repeatable
    #[arg(long, value_name = "TIME", value_parser = rules::read_interval)]
    interval: Vec<IntervalSpec>,
    /// A calendar, such as {"dayOfWeek":"Fri","hour":"17"}. Repeatable
    #[arg(long, value_name = "JSON", value_parser = calendar)]
    calendar: Vec<CalendarSpec>,
    /// Time zone of cron expressions and calendars [default: UTC]
    #[arg(long, value_name = "NAME")]
    time_zone: Option<String>,
    /// Skip times before this one
    #[arg(long, value_name = "RFC3339", value_parser = timestamp)]
    start_time: Option<Timestamp>,
    /// Skip times after this one
    #[arg(long, value_name = "RFC3339", value_parser = timestamp)]
    end_time: Option<Timestamp>,
    /// Maximum random delay of each start
    #[arg(long, value_name = "TIME", value_parser = duration::flag)]
    jitter: Option<Duration>,
    /// What happens while the previous run is open [default: Skip]
    #[arg(long, value_name = "POLICY", value_enum, ignore_case = true)]
    overlap_policy: Option<OverlapPolicy>,
    /// How late a start may be after an outage [default: 365d]
    #[arg(long, value_name = "TIME", value_parser = duration::flag)]
    catchup_window: Option<Duration>,
    /// Pause when a run fails
    #[arg(long)]
    pause_on_failure: bool,
    /// Pause the schedule
    #[arg(long)]
    paused: bool,
    /// A note on its state
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    notes: Option<String>,
    /// Stop after so many starts; 0 is unlimited
    #[arg(long, value_name = "N")]
    remaining_actions: Option<u32>,
    #[command(flatten)]
    workflow: NewWorkflowFlags,
}

fn calendar(text: &str) -> std::result::Result<CalendarSpec, String> {
    message_from_json(text.as_bytes()).map_err(|error| error.to_string())
}

impl DefinitionFlags {
    pub(super) fn schedule(&self) -> Result<Schedule> {
        let spec = ScheduleSpec {
            cron_string: self.cron.clone(),
            interval: self.interval.clone(),
            calendar: self.calendar.clone(),
            timezone_name: self.time_zone.clone().unwrap_or_default(),
            start_time: self.start_time,
            end_time: self.end_time,
            jitter: proto_duration(self.jitter),
            ..Default::default()
        };
        let policies = SchedulePolicies {
            overlap_policy: OverlapPolicy::number(self.overlap_policy),
            catchup_window: proto_duration(self.catchup_window.filter(|window| !window.is_zero())),
            pause_on_failure: self.pause_on_failure,
            ..Default::default()
        };
        Ok(Schedule {
            spec: Some(spec),
            action: Some(ScheduleAction {
                action: Some(Action::StartWorkflow(self.workflow.info()?)),
            }),
            policies: Some(policies),
            state: Some(self.state(ScheduleState::default())),
        })
    }

    fn state(&self, old: ScheduleState) -> ScheduleState {
        ScheduleState {
            notes: self.notes.clone().unwrap_or(old.notes),
            paused: self.paused || old.paused,
            limited_actions: self.remaining_actions.map_or(old.limited_actions, |count| count > 0),
            remaining_actions: self.remaining_actions.map_or(old.remaining_actions, i64::from),
        }
    }

    /// Gives `new` the state and the workflow ID of `old`, unless the flags have others.
    pub(super) fn keep_state(&self, mut new: Schedule, old: Schedule) -> Schedule {
        if let Some(ScheduleAction { action: Some(Action::StartWorkflow(workflow)) }) =
            &mut new.action
            && let Some(before) = workflow_of(&old).filter(|_| workflow.workflow_id.is_empty())
        {
            workflow.workflow_id.clone_from(&before.workflow_id);
        }
        Schedule { state: Some(self.state(old.state.unwrap_or_default())), ..new }
    }
}
