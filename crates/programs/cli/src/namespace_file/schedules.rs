//! The file's `[schedules.ID]`. Keys are the flags of `everspan schedule create`.
//!
//! What has no key, such as a pinned version, is in `extra` as the API's JSON of a `Schedule`. So an export loses nothing.

mod times;
mod workflow;

use std::{collections::HashMap, time::Duration};

use clap::ValueEnum;
use everspan_api_json::input::message_from_json;
use everspan_proto::{
    common::Payload,
    schedule::{
        Schedule, ScheduleAction, SchedulePolicies, ScheduleState, schedule_action::Action,
    },
    workflowservice::DescribeScheduleResponse,
};
use everspan_types::duration;

use super::{
    entry::TomlEntry,
    payloads,
    section::{FileResult, Section},
};
use crate::{
    api_client::{new_workflow::proto_duration, schedules::workflow_of},
    schedule::overlap::OverlapPolicy,
};

const KEYS: &str = "overlap_policy catchup_window pause_on_failure keep_original_workflow_id paused notes \
    remaining_actions schedule_memo schedule_search_attributes extra";
/// What the server stores for no window, and for a shorter one.
const CATCHUP_DEFAULT: Duration = Duration::from_secs(365 * 86_400);
const CATCHUP_MIN: Duration = Duration::from_secs(10);

/// Checks the value of a search attribute.
pub(super) type AttributeCheck<'c> = &'c dyn Fn(&str, &Payload) -> Result<(), String>;

#[derive(Clone, Debug)]
pub(super) struct ScheduleDefinition {
    /// Without its state.
    schedule: Schedule,
    pub(super) memo: HashMap<String, Payload>,
    pub(super) attributes: HashMap<String, Payload>,
    paused: Option<bool>,
    notes: Option<String>,
    remaining_actions: Option<i64>,
}

fn read_fields(
    section: Section<'_>,
    key: &str,
    check: AttributeCheck<'_>,
) -> FileResult<HashMap<String, Payload>> {
    let fields = section.section(key)?.each(|name, value| {
        let payload = payloads::read(value)?;
        check(name, &payload).map(|()| payload)
    });
    Ok(fields?.into_iter().collect())
}

/// The check of a memo or a header.
fn any_field(_: &str, _: &Payload) -> Result<(), String> {
    Ok(())
}

fn unless_default<T: Default + PartialEq>(value: T) -> Option<T> {
    (value != T::default()).then_some(value)
}

impl ScheduleDefinition {
    pub(super) fn read(
        section: Section<'_>,
        id: &str,
        check: AttributeCheck<'_>,
    ) -> FileResult<Self> {
        section.allow(&[times::KEYS, workflow::KEYS, KEYS].join(" "))?;
        let extra = section
            .parse("extra", |text| message_from_json::<Schedule>(text.as_bytes()))?
            .unwrap_or_default();
        let started =
            workflow::read(section, id, workflow_of(&extra).cloned().unwrap_or_default(), check)?;
        let overlap = section.parse("overlap_policy", |text| {
            let known = "Skip, BufferOne, BufferAll, CancelOther, TerminateOther or AllowAll";
            OverlapPolicy::from_str(text, true).map_err(|_| format!("must be {known}"))
        })?;
        let policies = SchedulePolicies {
            overlap_policy: OverlapPolicy::number(overlap),
            catchup_window: proto_duration(
                section.duration("catchup_window")?.map(|w| w.max(CATCHUP_MIN)),
            ),
            pause_on_failure: section.switch("pause_on_failure")?.unwrap_or(false),
            keep_original_workflow_id: section
                .switch("keep_original_workflow_id")?
                .unwrap_or(false),
        };
        let schedule = Schedule {
            spec: Some(times::read(section, extra.spec.unwrap_or_default())?),
            action: Some(ScheduleAction { action: Some(Action::StartWorkflow(started)) }),
            policies: Some(policies),
            state: None,
        };
        Ok(Self {
            schedule,
            memo: read_fields(section, "schedule_memo", &any_field)?,
            attributes: read_fields(section, "schedule_search_attributes", check)?,
            paused: section.switch("paused")?,
            notes: section.text("notes")?,
            remaining_actions: section.get("remaining_actions", |value| {
                value.as_i64().filter(|count| *count >= 0).ok_or("must be a whole number")
            })?,
        })
    }

    pub(super) fn of(found: DescribeScheduleResponse) -> Self {
        let mut schedule = found.schedule.unwrap_or_default();
        let state = schedule.state.take().unwrap_or_default();
        let mut attributes = found.search_attributes.unwrap_or_default().indexed_fields;
        attributes.retain(|name, _| !everspan_visibility::is_system_attribute(name));
        Self {
            schedule,
            memo: found.memo.unwrap_or_default().fields,
            attributes,
            paused: Some(state.paused),
            notes: Some(state.notes),
            remaining_actions: state.limited_actions.then_some(state.remaining_actions.max(0)),
        }
    }

    /// A schedule without a workflow does nothing, and the file cannot hold it.
    pub(super) fn has_workflow(&self) -> bool {
        workflow_of(&self.schedule).is_some()
    }

    /// This definition with the state of the existing schedule. A pause and its reason stay unless the file sets `paused`,
    /// and the remaining actions keep counting down.
    pub(super) fn over(&self, old: &Self) -> Self {
        let stays_paused = self.paused.is_none() && old.paused == Some(true);
        Self {
            paused: self.paused.or(old.paused),
            notes: self.notes.clone().filter(|_| !stays_paused).or(old.notes.clone()),
            remaining_actions: old.remaining_actions,
            ..self.clone()
        }
    }

    pub(super) fn schedule(&self) -> Schedule {
        let state = ScheduleState {
            notes: self.notes.clone().unwrap_or_default(),
            paused: self.paused.unwrap_or(false),
            limited_actions: self.remaining_actions.is_some(),
            remaining_actions: self.remaining_actions.unwrap_or(0),
        };
        Schedule { state: Some(state), ..self.schedule.clone() }
    }

    pub(super) fn entry(&self, id: &str) -> TomlEntry {
        let mut entry = TomlEntry::default();
        let spec = times::write(&mut entry, self.schedule.spec.clone().unwrap_or_default());
        let started = workflow::write(
            &mut entry,
            id,
            workflow_of(&self.schedule).cloned().unwrap_or_default(),
        );
        let SchedulePolicies {
            overlap_policy,
            catchup_window,
            pause_on_failure,
            keep_original_workflow_id,
        } = self.schedule.policies.unwrap_or_default();
        let overlap =
            Some(OverlapPolicy::of(overlap_policy)).filter(|policy| *policy != OverlapPolicy::Skip);
        entry
            .put("overlap_policy", overlap.map(|policy| format!("{policy:?}")))
            .put_duration(
                "catchup_window",
                duration::positive(catchup_window).filter(|w| *w != CATCHUP_DEFAULT),
            )
            .put("pause_on_failure", pause_on_failure)
            .put("keep_original_workflow_id", keep_original_workflow_id)
            .put("paused", self.paused)
            .put("notes", self.notes.clone())
            .put("remaining_actions", self.remaining_actions);
        payloads::put_fields(&mut entry, "schedule_memo", &self.memo);
        payloads::put_attributes(&mut entry, "schedule_search_attributes", self.attributes.clone());
        let action = unless_default(started)
            .map(|rest| ScheduleAction { action: Some(Action::StartWorkflow(rest)) });
        let extra =
            unless_default(Schedule { spec: unless_default(spec), action, ..Schedule::default() });
        entry.put("extra", extra.as_ref().map(payloads::api_json));
        entry
    }
}
