//! The file's `[schedules.ID]`. Keys are the flags of `everspan schedule create`.
//!
//! What has no key, such as a pinned version, is in `extra` as the API's JSON of a `Schedule`. So an export loses nothing.

mod times;
mod warnings;
mod workflow;

use std::{collections::HashMap, time::Duration};

use clap::ValueEnum;
use everspan_api_json::input::message_from_json;
use everspan_proto::{
    common::{Memo, Payload},
    schedule::{
        Schedule, ScheduleAction, SchedulePolicies, ScheduleState, schedule_action::Action,
    },
    workflowservice::DescribeScheduleResponse,
};
use everspan_types::{Time, duration};

use super::{
    encodings::PayloadCounts,
    entry::TomlEntry,
    owners, payloads,
    section::{FileResult, Section},
};
use crate::api_client::{
    new_workflow::proto_duration, overlap::OverlapPolicy, schedules::workflow_of,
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
    /// The entry of its memo that names its owner.
    pub(super) owner_mark: Option<Payload>,
    /// True if the server stores a payload in plain that the codec would encode.
    pub(super) is_stored_plain: bool,
    text_warnings: Vec<String>,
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
        let spec = times::read(section, extra.spec.unwrap_or_default())?;
        let text_warnings = warnings::of_text(section, &spec);
        let check_memo = |name: &str, _: &Payload| match name {
            owners::MEMO_KEY => Err("use `owner`".to_owned()),
            _ => Ok(()),
        };
        let schedule = Schedule {
            spec: Some(spec),
            action: Some(ScheduleAction { action: Some(Action::StartWorkflow(started)) }),
            policies: Some(policies),
            state: None,
        };
        Ok(Self {
            schedule,
            owner_mark: None,
            is_stored_plain: false,
            text_warnings,
            memo: read_fields(section, "schedule_memo", &check_memo)?,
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
        let mut memo = found.memo.unwrap_or_default().fields;
        Self {
            schedule,
            owner_mark: memo.remove(owners::MEMO_KEY),
            is_stored_plain: false,
            text_warnings: Vec::new(),
            memo,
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
            owner_mark: self.owner_mark.clone().or(old.owner_mark.clone()),
            ..self.clone()
        }
    }

    /// What [`Self::over`] keeps although this definition differs.
    pub(super) fn kept_of(&self, old: &Self) -> Vec<String> {
        let (new, mut kept) = (self.over(old), Vec::new());
        if self.paused.is_none() && old.is_paused() {
            kept.push("stays paused, because the file does not have `paused = false`".to_owned());
        }
        if let Some(notes) =
            new.notes.as_ref().filter(|_| self.notes.is_some() && self.notes != new.notes)
        {
            kept.push(format!("keeps the notes {notes:?} while it is paused"));
        }
        if self.remaining_actions != old.remaining_actions {
            let left = old.remaining_actions.map_or("unlimited".into(), |count| count.to_string());
            kept.push(format!(
                "keeps its remaining actions ({left}); `everspan schedule update` changes them"
            ));
        }
        kept
    }

    /// Each completes a sentence that begins with the schedule.
    pub(super) fn warnings(&self, now: Time) -> Vec<String> {
        let times = self.schedule.spec.iter().flat_map(|spec| warnings::of_times(spec, now));
        let is_spent = self.remaining_actions == Some(0);
        let spent = is_spent.then(|| {
            "never runs with `remaining_actions = 0`: omit the key for no limit".to_owned()
        });
        self.text_warnings.iter().cloned().chain(times).chain(spent).collect()
    }

    pub(super) fn is_paused(&self) -> bool {
        self.paused == Some(true)
    }

    pub(super) fn workflow_type(&self) -> Option<&str> {
        Some(&workflow_of(&self.schedule)?.workflow_type.as_ref()?.name)
    }

    pub(super) fn owner(&self) -> Option<String> {
        self.owner_mark.as_ref().map(owners::name_in)
    }

    /// The memo as it is stored.
    pub(super) fn marked_memo(&self) -> HashMap<String, Payload> {
        let mark = self.owner_mark.clone().map(|mark| (owners::MEMO_KEY.to_owned(), mark));
        self.memo.clone().into_iter().chain(mark).collect()
    }

    /// True if both have the same memo and owner, however their JSON is written.
    pub(super) fn has_memo_of(&self, other: &Self) -> bool {
        let [own, others] = [self, other].map(|one| {
            let mut entry = TomlEntry::default();
            payloads::put_fields(&mut entry, "memo", &one.marked_memo());
            entry
        });
        own == others
    }

    /// True if it sets a search attribute, on itself or on its workflows.
    pub(super) fn sets_attribute(&self, name: &str) -> bool {
        let of_runs = workflow_of(&self.schedule).and_then(|run| run.search_attributes.as_ref());
        self.attributes.contains_key(name)
            || of_runs.is_some_and(|all| all.indexed_fields.contains_key(name))
    }

    /// Counts the payloads that the user gave it.
    pub(super) fn payload_counts(&self) -> PayloadCounts {
        let (schedule, memo) =
            (Some(self.schedule.clone()), Some(Memo { fields: self.memo.clone() }));
        PayloadCounts::of(&DescribeScheduleResponse { schedule, memo, ..Default::default() })
    }

    /// Its keys, and what else can differ between a file and the server.
    pub(super) fn comparable_entry(&self, id: &str) -> TomlEntry {
        let mut entry = self.entry(id);
        entry.put("owner", self.owner()).put("stored_without_codec", self.is_stored_plain);
        entry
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
