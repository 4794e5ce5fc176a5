//! Finds the keys of a schedule that are valid, but probably do not do what their author means.

use std::time::Duration;

use everspan_calendar::{Spec, rules};
use everspan_proto::schedule::{Range, ScheduleSpec, StructuredCalendarSpec};
use everspan_types::Time;

use crate::namespace_file::section::Section;

const DAY: Duration = Duration::from_secs(86_400);
/// So many of a schedule's times are compared with an exclusion. It covers two days of a schedule for each minute.
const SAMPLES: usize = 3_000;

fn has_offset(time: &str) -> bool {
    // The date has hyphens too.
    time.get(10..).is_some_and(|clock| clock.contains(['Z', 'z', '+', '-']))
}

/// Warnings that need the file's own text.
pub(super) fn of_text(section: Section<'_>, spec: &ScheduleSpec) -> Vec<String> {
    let zone = &spec.timezone_name;
    let is_local = !["", "UTC", "Etc/UTC"].contains(&zone.as_str());
    let lacks_offset =
        |key: &&str| section.text(key).ok().flatten().is_some_and(|time| !has_offset(&time));
    let keys = ["start_time", "end_time"].into_iter().filter(|_| is_local).filter(lacks_offset);
    let mut all: Vec<_> =
        keys.map(|key| format!("reads `{key}` as UTC, not as {zone}: add its offset")).collect();
    let has_calendars =
        !spec.structured_calendar.is_empty() || !spec.exclude_structured_calendar.is_empty();
    if is_local && !spec.interval.is_empty() && !has_calendars {
        all.push(format!(
            "counts its interval in UTC, and ignores {zone}: use `cron` for local times"
        ));
    }
    all
}

/// Warnings about the times that a spec has after `now`.
pub(super) fn of_times(spec: &ScheduleSpec, now: Time) -> Vec<String> {
    let mut all = Vec::new();
    if Spec::compile(spec).is_ok_and(|spec| spec.next("", now) == Ok(None)) {
        all.push("has no future time, so it runs only when it is triggered".into());
    }
    for exclusion in &spec.exclude_structured_calendar {
        if can_match(spec, exclusion, now) == Some(false) {
            let text =
                rules::cron(exclusion).map(|text| format!(" \"{text}\"")).unwrap_or_default();
            all.push(format!(
                "has no future time that its exclusion{text} matches: to skip a whole day, write * for the minute and \
                 the hour"
            ));
        }
    }
    all
}

/// False if an exclusion has no future time, or none at the schedule's times of day. None if that is unknown.
fn can_match(spec: &ScheduleSpec, exclusion: &StructuredCalendarSpec, now: Time) -> Option<bool> {
    let next = |spec: &Spec, after| Some(spec.next("", after).ok()??.nominal);
    let alone = |calendar| {
        let (structured_calendar, timezone_name) = (vec![calendar], spec.timezone_name.clone());
        Spec::compile(&ScheduleSpec { structured_calendar, timezone_name, ..Default::default() })
            .ok()
    };
    if next(&alone(exclusion.clone())?, now).is_none() {
        return Some(false);
    }
    let all = |start, end| vec![Range { start, end, step: 1 }];
    let daily = alone(StructuredCalendarSpec {
        day_of_month: all(1, 31),
        month: all(1, 12),
        day_of_week: all(0, 6),
        year: Vec::new(),
        ..exclusion.clone()
    })?;
    let times =
        Spec::compile(&ScheduleSpec { exclude_structured_calendar: Vec::new(), ..spec.clone() })
            .ok()?;
    let first = next(&times, now)?;
    let mut last = first;
    for time in std::iter::successors(Some(first), |time| next(&times, *time)).take(SAMPLES) {
        if next(&daily, time - Duration::from_secs(1)) == Some(time) {
            return Some(true);
        }
        last = time;
    }
    (last.since(first) >= DAY).then_some(false)
}
