//! The keys that say when a schedule acts.

use std::mem::take;

use everspan_calendar::{Spec, SpecError, fill_defaults, rules};
use everspan_proto::schedule::{ScheduleSpec, StructuredCalendarSpec};
use everspan_types::duration;

use crate::{
    api_client::{flags::timestamp, new_workflow::proto_duration},
    namespace_file::{
        entry::TomlEntry,
        section::{FileResult, Section},
    },
};

pub(super) const KEYS: &str = "cron interval exclude time_zone start_time end_time jitter";

/// A spec as the server describes it.
fn canonical(spec: &ScheduleSpec) -> Result<ScheduleSpec, SpecError> {
    let mut spec = Spec::compile(spec)?.canonical().clone();
    fill_defaults(&mut spec);
    Ok(spec)
}

fn compile_cron(text: &str) -> Result<ScheduleSpec, SpecError> {
    canonical(&ScheduleSpec { cron_string: vec![text.into()], ..Default::default() })
}

fn calendar(text: &str) -> Result<StructuredCalendarSpec, String> {
    let mut spec = compile_cron(text).map_err(|error| error.to_string())?;
    let calendar = spec.structured_calendar.pop().filter(|_| spec.timezone_name.is_empty());
    calendar.ok_or("must be a cron expression without a time zone".into())
}

/// Adds the keys to `spec`.
pub(super) fn read(section: Section<'_>, mut spec: ScheduleSpec) -> FileResult<ScheduleSpec> {
    spec.cron_string
        .extend(section.parse_list("cron", |text| compile_cron(text).map(|_| text.to_owned()))?);
    spec.interval.extend(section.parse_list("interval", |text| {
        let interval = rules::read_interval(text).map_err(|error| error.to_string())?;
        let alone = ScheduleSpec { interval: vec![interval], ..Default::default() };
        canonical(&alone).map(|_| interval).map_err(|error| error.to_string())
    })?);
    spec.exclude_structured_calendar.extend(section.parse_list("exclude", calendar)?);
    spec.timezone_name = section.text("time_zone")?.unwrap_or_default();
    spec.start_time = section.parse("start_time", timestamp)?;
    spec.end_time = section.parse("end_time", timestamp)?;
    spec.jitter = proto_duration(section.duration("jitter")?);
    canonical(&spec).map_err(|error| {
        section.error(if error.to_string().contains("zone") { "time_zone" } else { "" }, error)
    })
}

/// Removes the calendars that a cron expression describes exactly, and returns the expressions.
fn take_crons(calendars: &mut Vec<StructuredCalendarSpec>) -> Vec<String> {
    let mut crons = Vec::new();
    calendars.retain(|one| {
        let is_exact = |text: &String| {
            calendar(text).is_ok_and(|read| rules::cron(&read).as_ref() == Some(text))
        };
        rules::cron(one).filter(is_exact).map(|text| crons.push(text)).is_none()
    });
    crons
}

/// Returns what the keys cannot hold.
pub(super) fn write(entry: &mut TomlEntry, mut spec: ScheduleSpec) -> ScheduleSpec {
    entry
        .put_list("cron", take_crons(&mut spec.structured_calendar))
        .put_list("interval", take(&mut spec.interval).iter().map(rules::write_interval).collect())
        .put_list("exclude", take_crons(&mut spec.exclude_structured_calendar))
        .put("time_zone", take(&mut spec.timezone_name))
        .put("start_time", spec.start_time.take().map(|time| time.to_string()))
        .put("end_time", spec.end_time.take().map(|time| time.to_string()))
        .put_duration("jitter", duration::positive(spec.jitter.take()));
    spec
}
