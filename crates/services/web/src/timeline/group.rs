//! The rows of a timeline: one for each step, or one for all steps of a name and summary if there are too many.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use everspan_history::{RunStep, StepEnd, StepKind};
use everspan_types::Time;

use super::{ROWS_MAX, Timeline, names::ShortNames};
use crate::{
    pieces::{
        mark::{Mark, Tone},
        text, time,
    },
    run::{
        step_labels::{is_generated_id, labels, type_or_name},
        stream,
        trouble::{Blocker, FailingActivity, Trouble},
    },
};

/// Most steps of an expanded row that are listed at a time.
const MEMBERS_MAX: usize = 10;

/// A bar, line or dot in a timeline row.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Piece {
    /// Finished work.
    Work(Time, Time),
    /// Work in progress.
    Works(Time, Time),
    /// The earlier attempts of a finished activity, with the waits between them.
    Tries(Time, Time),
    /// A failed attempt.
    Failed(Time, Time),
    /// A wait for the next attempt.
    Rest(Time, Time),
    /// A wait for a worker.
    Queued(Time, Time),
    NextTry(Time),
    Child(Time, Time),
    /// A child workflow or Nexus operation that is still running.
    ChildRuns(Time, Time),
    /// A child workflow that is stuck.
    Held(Time, Time),
    /// A timer, and whether it is still pending.
    Timer(Time, Time, bool),
    Message(Time),
}

impl Piece {
    /// The start and end time of this bar, line or dot.
    pub(super) fn times(self) -> (Time, Time) {
        match self {
            Self::Work(a, b)
            | Self::Works(a, b)
            | Self::Tries(a, b)
            | Self::Failed(a, b)
            | Self::Rest(a, b)
            | Self::Queued(a, b)
            | Self::Child(a, b)
            | Self::ChildRuns(a, b)
            | Self::Held(a, b)
            | Self::Timer(a, b, _) => (a, b),
            Self::NextTry(at) | Self::Message(at) => (at, at),
        }
    }

    /// True if this timeline shape shows work being done, rather than a wait or a message.
    pub(super) fn is_busy(self) -> bool {
        !matches!(
            self,
            Self::Rest(..)
                | Self::Queued(..)
                | Self::Held(..)
                | Self::Timer(..)
                | Self::NextTry(_)
                | Self::Message(_)
        )
    }
}

/// A row of the timeline.
#[derive(Debug)]
pub(super) struct Row {
    pub(super) mark: Mark,
    pub(super) name: Arc<str>,
    pub(super) what: String,
    /// The duration shown at the right, and its colour.
    pub(super) took: (String, Tone),
    /// The ID of the first event of the step (such as an activity) that a click on the row opens.
    pub(super) event: i64,
    /// The ID of the first event of each step (such as an activity) in this timeline row, in order.
    pub(super) steps: Vec<i64>,
    pub(super) pieces: Vec<Piece>,
}

fn activity<'t>(troubles: &'t [Trouble], step: &RunStep) -> Option<(&'t FailingActivity, bool)> {
    troubles.iter().find_map(|trouble| match &trouble.blocker {
        Blocker::Activity(failing) if failing.id == *step.id => Some((failing, trouble.is_stuck)),
        _ => None,
    })
}

fn waits_for_permit(troubles: &[Trouble], step: &RunStep) -> bool {
    troubles.iter().any(|trouble| match &trouble.blocker {
        Blocker::Permit(wait) => wait.activities.iter().any(|id| *id == *step.id),
        _ => false,
    })
}

fn is_held(troubles: &[Trouble], step: &RunStep) -> bool {
    let holds = |trouble: &Trouble| matches!(&trouble.blocker, Blocker::Child(child, _) if *child.id == *step.id);
    troubles.iter().any(holds)
}

fn pieces(step: &RunStep, of: &Timeline<'_>) -> Vec<Piece> {
    let end = step.closed.or(of.closed).unwrap_or(of.now).max(step.begun);
    let begun = step.begun;
    match step.kind {
        StepKind::Signal | StepKind::SentSignal => vec![Piece::Message(begun)],
        StepKind::LocalActivity if step.end() == StepEnd::Failed => vec![Piece::Failed(begun, end)],
        StepKind::LocalActivity => vec![Piece::Work(begun, end)],
        StepKind::Update => match step.closed {
            Some(closed) if closed > begun => vec![Piece::Work(begun, closed)],
            _ => vec![Piece::Message(begun)],
        },
        StepKind::Timer => {
            let is_on = step.is_open() && of.closed.is_none();
            let due = if is_on { step.fire_time().unwrap_or(end).max(of.now) } else { end };
            vec![Piece::Timer(begun, due, is_on)]
        }
        StepKind::Child if is_held(of.troubles, step) => vec![Piece::Held(begun, end)],
        StepKind::Child | StepKind::Operation if step.is_open() && of.closed.is_none() => {
            vec![Piece::ChildRuns(begun, end)]
        }
        StepKind::Child | StepKind::Operation => vec![Piece::Child(begun, end)],
        StepKind::Activity => match activity(of.troubles, step).filter(|_| step.is_open()) {
            Some((failing, _)) => tries(step, failing, of.now),
            None => activity_pieces(step, end, of),
        },
    }
}

/// Builds the timeline shapes of an activity that is not failing now: the time before its last attempt, then that
/// attempt.
fn activity_pieces(step: &RunStep, end: Time, of: &Timeline<'_>) -> Vec<Piece> {
    let Some(started) = step.started.map(|started| started.min(end)) else {
        // The start of an open activity is written with its end.
        let is_over = step.closed.is_some() || of.closed.is_some();
        let is_queued = is_over || waits_for_permit(of.troubles, step);
        let piece = if is_queued { Piece::Queued } else { Piece::Works };
        return vec![piece(step.begun, end)];
    };
    let before = if step.attempts > 1 { Piece::Tries } else { Piece::Queued };
    let last = if step.end() == StepEnd::Failed { Piece::Failed } else { Piece::Work };
    vec![before(step.begun, started), last(started, end)]
}

/// Builds the timeline shapes of an open activity whose attempts fail. The API reports only the times of the last and
/// the next attempt.
fn tries(step: &RunStep, failing: &FailingActivity, now: Time) -> Vec<Piece> {
    let until = failing.next.unwrap_or(now).max(step.begun);
    let mut pieces = vec![Piece::Rest(step.begun, until)];
    pieces.extend(failing.last.map(|last| Piece::Failed(last, last)));
    pieces.extend(failing.next.map(Piece::NextTry));
    pieces
}

fn row(step: &RunStep, of: &Timeline<'_>) -> Row {
    let failing = activity(of.troubles, step).filter(|_| step.is_open());
    let is_stuck = failing.is_some_and(|(_, is_stuck)| is_stuck) || is_held(of.troubles, step);
    let is_on = step.is_open() && of.closed.is_none();
    let mark = match step.end() {
        StepEnd::Open if is_stuck => Mark::Stuck,
        StepEnd::Open if !is_on => Mark::Ended,
        StepEnd::Open if waits_for_permit(of.troubles, step) => Mark::Waits,
        StepEnd::Open if step.kind == StepKind::Activity && failing.is_none() => Mark::Works,
        StepEnd::Open => Mark::Waits,
        StepEnd::Completed => Mark::Completed,
        StepEnd::Failed => Mark::Failed,
        StepEnd::Ended => Mark::Ended,
    };
    let tries = failing.map_or(step.attempts, |(failing, _)| failing.failed);
    let (name, summary) = labels(step);
    let what = summary.unwrap_or(step.kind.name());
    let name = step.type_name.as_deref().unwrap_or(name);
    let what = match tries {
        _ if summary.is_none() && step.kind == StepKind::Child && !is_generated_id(&step.id) => {
            format!("{what} {}", step.id)
        }
        ..=1 => what.to_owned(),
        n => format!("{what}, {n} attempts"),
    };
    let end = step.closed.or(of.closed).unwrap_or(of.now);
    let took = match (step.kind, step.fire_time()) {
        (StepKind::Signal | StepKind::SentSignal | StepKind::LocalActivity, _) => String::new(),
        (StepKind::Timer, Some(due)) if is_on => format!("{} left", time::took(due.since(of.now))),
        _ => time::took(end.since(step.begun)),
    };
    let tone = if is_stuck { Tone::Wait } else { Tone::Soft };
    let pieces = pieces(step, of);
    Row {
        mark,
        name: name.into(),
        what,
        took: (took, tone),
        event: step.first,
        steps: vec![step.first],
        pieces,
    }
}

/// Builds one timeline row for several steps (such as activities) with the same name.
fn group_row(steps: &[&RunStep], of: &Timeline<'_>) -> Option<Row> {
    let first = steps.first()?;
    let single: Vec<Row> = steps.iter().map(|step| row(step, of)).collect();
    if let ([_], Some(row)) = (steps, single.into_iter().next()) {
        return Some(row);
    }
    let count = |mark: Mark| steps.iter().filter(|step| row(step, of).mark == mark).count();
    let (failed, stuck) = (count(Mark::Failed), count(Mark::Stuck));
    let open = steps.iter().filter(|step| step.is_open() && of.closed.is_none()).count();
    let mut what = format!("{}, {} times", first.kind.name(), text::number(steps.len() as u64));
    if failed > 0 {
        what += &format!(", {} failed", text::number(failed as u64));
    }
    let mark = match () {
        () if stuck > 0 => Mark::Stuck,
        () if open > 0 => Mark::Works,
        () if failed == steps.len() => Mark::Failed,
        () => Mark::Completed,
    };
    let all: Duration = steps
        .iter()
        .map(|step| step.closed.or(of.closed).unwrap_or(of.now).since(step.begun))
        .sum();
    let each = all / u32::try_from(steps.len()).unwrap_or(u32::MAX);
    let find = |mark: Mark| steps.iter().find(|step| row(step, of).mark == mark);
    let troubled = find(Mark::Stuck).or_else(|| find(Mark::Failed));
    Some(Row {
        mark,
        name: match first.kind {
            // One name cannot stand for all of these.
            StepKind::Timer => "Timers".into(),
            _ => type_or_name(first).into(),
        },
        what,
        took: (format!("{} each", time::took(each)), Tone::Soft),
        event: troubled.unwrap_or(first).first,
        steps: steps.iter().map(|step| step.first).collect(),
        pieces: steps.iter().flat_map(|step| pieces(step, of)).collect(),
    })
}

/// Builds the rows of a timeline. Also returns how many groups of steps with the same name it leaves out.
pub(super) fn rows(of: &Timeline<'_>) -> (Vec<Row>, usize) {
    let (streamed, steps): (Vec<_>, Vec<_>) =
        of.steps.all.iter().partition(|step| stream::has_step(step));
    let (mut rows, left_out) = rows_of(steps, of);
    if let Some(row) = stream_row(&streamed, of) {
        rows.insert(rows.partition_point(|other| other.steps.first() < row.steps.first()), row);
    }
    (rows, left_out)
}

/// Builds one timeline row for all published batches and polls of a workflow stream.
fn stream_row(steps: &[&RunStep], of: &Timeline<'_>) -> Option<Row> {
    Some(Row {
        event: steps.first()?.first,
        steps: steps.iter().map(|step| step.first).collect(),
        mark: if of.closed.is_some() { Mark::Completed } else { Mark::Waits },
        name: "Stream".into(),
        what: text::many(steps.len(), "message"),
        took: (String::new(), Tone::Soft),
        pieces: steps
            .iter()
            .map(|step| step.closed.unwrap_or(step.begun))
            .map(|at| Piece::Work(at, at))
            .collect(),
    })
}

fn rows_of<'t>(steps: Vec<&'t RunStep>, of: &Timeline<'_>) -> (Vec<Row>, usize) {
    let names = ShortNames::of(&of.steps.all);
    if steps.len() <= ROWS_MAX {
        let rows = steps.iter().map(|step| labeled(row(step, of), step, names.short(step)));
        return (rows.collect(), 0);
    }
    let by_summary = types_grouped_by_summary(&steps);
    let summary = |step: &'t RunStep| {
        step.summary.as_deref().filter(|_| by_summary.contains(&group_type(step)))
    };
    let mut groups: BTreeMap<_, Vec<&RunStep>> = BTreeMap::new();
    for step in steps {
        let label = summary(step).or(names.short(step));
        groups.entry((group_type(step), label)).or_default().push(step);
    }
    let mut groups: Vec<Vec<&RunStep>> = groups.into_values().collect();
    groups.sort_by_key(|steps| steps.first().map(|step| step.first));
    let left_out = groups.len().saturating_sub(ROWS_MAX);
    let rows = groups.iter().take(ROWS_MAX).filter_map(|steps| {
        let (row, first) = (group_row(steps, of)?, *steps.first()?);
        Some(labeled(row, first, summary(first).or(names.short(first))))
    });
    (rows.collect(), left_out)
}

/// Names a row by `label`, if there is one. The full name stays in the rest of the line, and so in its tooltip.
fn labeled(row: Row, step: &RunStep, label: Option<&str>) -> Row {
    let Some(label) = label else { return row };
    let rest = row.what.strip_prefix(label).filter(|_| row.steps.len() == 1);
    let what = rest.map_or(row.what.clone(), |rest| format!("{}{rest}", step.kind.name()));
    Row { name: label.into(), what: format!("{what} · {}", row.name), ..row }
}

/// What the steps of a grouped row have in common. Timers have names of their own, so the kind groups them.
fn group_type(step: &RunStep) -> (StepKind, &str) {
    (step.kind, if step.kind == StepKind::Timer { "" } else { type_or_name(step) })
}

/// The types whose summaries name a few roles, such as agents or tools, and not single steps, such as "page 17".
fn types_grouped_by_summary<'s>(steps: &[&'s RunStep]) -> BTreeSet<(StepKind, &'s str)> {
    let mut types: BTreeMap<_, (usize, BTreeSet<_>)> = BTreeMap::new();
    for step in steps {
        let (count, summaries) = types.entry(group_type(step)).or_default();
        *count += 1;
        summaries.insert(step.summary.as_deref());
    }
    let mut room = ROWS_MAX.saturating_sub(types.len());
    let mut types: Vec<_> = types.into_iter().collect();
    types.sort_by_key(|(_, (_, summaries))| summaries.len());
    types.retain(|((kind, _), (count, summaries))| {
        let more_rows = summaries.len() - 1;
        let fits =
            *kind != StepKind::Timer && (2..*count).contains(&summaries.len()) && more_rows <= room;
        room -= if fits { more_rows } else { 0 };
        fits
    });
    types.into_iter().map(|(group, _)| group).collect()
}

/// The rows for the single steps of an expanded row: the page of them that has the selected step.
pub(super) fn members(group: &Row, selected: i64, of: &Timeline<'_>) -> Vec<Row> {
    let first = group.steps.partition_point(|step| *step < selected) / MEMBERS_MAX * MEMBERS_MAX;
    let page = group.steps.iter().enumerate().skip(first).take(MEMBERS_MAX);
    let member = |(n, event): (usize, &i64)| {
        let row = row(of.steps.by_event(*event)?, of);
        Some(Row { name: format!("No. {}", text::number(n + 1)).into(), ..row })
    };
    page.filter_map(member).collect()
}

#[cfg(test)]
pub(super) mod tests {
    use everspan_history::RunSteps;

    use super::*;
    use crate::run::step_labels::tests::{
        at, completed, scheduled, signal, started, steps_from_events, timer,
    };

    pub(in super::super) fn timeline(steps: &RunSteps, now: Time) -> Timeline<'_> {
        let faults = Box::leak(Box::default());
        Timeline { steps, troubles: &[], closed: None, now, folds: true, faults, selected: None }
    }

    #[test]
    fn timeline_row_shows_earlier_attempts_of_activity() {
        let steps = steps_from_events(&[
            scheduled(5, 0, "Pay"),
            started(6, 3_000, 5, 2),
            completed(7, 3_600, 5),
        ]);
        let (rows, _) = rows(&timeline(&steps, at(9_000)));
        assert_eq!(rows[0].what, "activity, 2 attempts");
        assert_eq!(rows[0].took.0, "3.6 s");
        let expected = [Piece::Tries(at(0), at(3_000)), Piece::Work(at(3_000), at(3_600))];
        assert_eq!(rows[0].pieces, expected);
    }

    #[test]
    fn timeline_row_of_pending_timer_shows_remaining_time() {
        let steps = steps_from_events(&[timer(5, 0, "remind", 60), signal(6, 10, "go")]);
        let (rows, _) = rows(&timeline(&steps, at(20_000)));
        assert_eq!((rows[0].mark, rows[0].took.0.as_str()), (Mark::Waits, "40 s left"));
        assert_eq!(rows[0].pieces, [Piece::Timer(at(0), at(60_000), true)]);
        assert_eq!(rows[1].pieces, [Piece::Message(at(10))]);
    }

    #[test]
    fn timeline_groups_many_steps_of_one_name_into_one_row() {
        let mut events = Vec::new();
        for n in 0..50_i64 {
            let ms = n.unsigned_abs() * 100;
            events.push(scheduled(5 + 3 * n, ms, "ProcessPage"));
            events.push(started(6 + 3 * n, ms, 5 + 3 * n, 1));
            events.push(completed(7 + 3 * n, ms + 50, 5 + 3 * n));
        }
        events.push(timer(200, 6_000, "1", 5));
        let steps = steps_from_events(&events);
        let (rows, left_out) = rows(&timeline(&steps, at(7_000)));
        assert_eq!((rows.len(), left_out), (2, 0));
        assert_eq!((&*rows[0].name, rows[0].what.as_str()), ("ProcessPage", "activity, 50 times"));
        assert_eq!(rows[0].took.0, "50 ms each");
        assert_eq!(&*rows[1].name, "5 s");
    }
}
