//! Compares the durations of a run's pending timers with those that the new code asks for.
//!
//! SDKs match timers only by their order. So a short sleep that is added before a long wait takes over that wait's
//! timer, and the run is deaf to its signals until the timer fires.
//!
//! A history that ends just before a timer's event leaves the timer's command unmatched. Most SDKs send it with their
//! next task. The Go SDK prints it in the error of a probe.

use std::time::Duration;

use everspan_proto::{
    command::command::Attributes as CommandAttributes,
    enums::{CommandType, EventType},
    history::{HistoryEvent, TimerFiredEventAttributes, history_event::Attributes},
};
use everspan_types::duration::{self, in_words};

use crate::{
    events,
    reply::{CodeStep, TaskReply, between},
    task::{self, HistoryProbe, SdkFamily},
    verdict::{RunCheck, RunProblem},
};

/// How many pending timers of a run are compared, latest first. Each costs up to three replays.
const TIMERS_MAX: usize = 4;
/// Durations that differ by less are the same.
const TOLERANCE: Duration = Duration::from_secs(1);

/// A timer that has neither fired nor been canceled.
#[derive(Debug)]
struct PendingTimer<'a> {
    /// The index of its event.
    index: usize,
    id: &'a str,
    duration: Duration,
}

fn pending_timers(events: &[HistoryEvent]) -> Vec<PendingTimer<'_>> {
    let (mut ended, mut pending) = (std::collections::HashSet::new(), Vec::new());
    for (index, event) in events.iter().enumerate().rev() {
        match &event.attributes {
            Some(Attributes::TimerFiredEventAttributes(a)) => {
                ended.insert(a.started_event_id);
            }
            Some(Attributes::TimerCanceledEventAttributes(a)) => {
                ended.insert(a.started_event_id);
            }
            Some(Attributes::TimerStartedEventAttributes(a))
                if !ended.contains(&event.event_id) =>
            {
                let duration = a.start_to_fire_timeout.and_then(duration::from_proto);
                pending.push(PendingTimer {
                    index,
                    id: &a.timer_id,
                    duration: duration.unwrap_or_default(),
                });
            }
            _ => {}
        }
    }
    pending.truncate(TIMERS_MAX);
    pending
}

/// The history as if the timer had fired after `duration`, before anything else happened, and a task had handled that.
fn with_fired(
    events: &[HistoryEvent],
    timer: &PendingTimer<'_>,
    duration: Duration,
) -> Vec<HistoryEvent> {
    let commands =
        events[timer.index..].iter().take_while(|e| events::is_of_command(e.event_type()));
    let mut fired = events[..timer.index + commands.count()].to_vec();
    let started = &events[timer.index];
    let attributes =
        TimerFiredEventAttributes { timer_id: timer.id.into(), started_event_id: started.event_id };
    events::append(
        &mut fired,
        EventType::TimerFired,
        Attributes::TimerFiredEventAttributes(attributes),
    );
    if let Some(event) = fired.last_mut() {
        event.event_time =
            events::time_of(started).and_then(|at| at.checked_add(duration)).map(Into::into);
    }
    let scheduled = events::schedule_task(&mut fired);
    events::run_task(&mut fired, scheduled);
    fired
}

fn is_same(one: Duration, other: Duration) -> bool {
    one.abs_diff(other) < TOLERANCE
}

impl RunCheck<'_> {
    /// Checks the pending timers of a history that replays. Returns the change in words, if a duration was edited.
    pub(crate) async fn check_timers(
        &self,
        handled: &[HistoryEvent],
    ) -> Result<Option<String>, RunProblem> {
        let mut edit = None;
        for timer in pending_timers(handled) {
            let asked = self.next_timer(&handled[..timer.index]).await?;
            let Some(asked) = asked.filter(|asked| !is_same(*asked, timer.duration)) else {
                continue;
            };
            let old = in_words(timer.duration);
            let new = if asked < TOLERANCE { "less than 1 s".into() } else { in_words(asked) };
            match self.next_timer(&with_fired(handled, &timer, asked)).await? {
                Some(next) if is_same(next, timer.duration) => {
                    return Err(RunProblem::Diverges(format!(
                        "the new code adds a timer of {new} before its pending timer of {old}, without a patch, so \
                         the run would sleep for {old} in its place"
                    )));
                }
                // In a loop, the edited timer follows itself.
                Some(next) if !is_same(next, asked) && !self.options.allows_partial => {
                    return Err(RunProblem::Undecided(format!(
                        "the new code asks for {new} in place of its pending timer of {old}, and then for another \
                         timer; if you only edited the duration, --allow-partial accepts that"
                    )));
                }
                _ => {
                    edit = Some(format!(
                        "its pending timer keeps {old}, while the new code asks for {new}"
                    ))
                }
            }
        }
        Ok(edit)
    }

    /// The duration of the timer that the code starts after these events, which end within a completed task. None if it
    /// does something else, or if a local activity could run.
    async fn next_timer(&self, events: &[HistoryEvent]) -> Result<Option<Duration>, RunProblem> {
        let probe = HistoryProbe::new(self.sdk, events);
        if self.sdk == SdkFamily::Go {
            let TaskReply::Failed(error) = self.send_with_retries(|| probe.task()).await? else {
                return Ok(None);
            };
            let is_timer = error.step_at(events::next_id(events))
                == Some(CodeStep::Command(CommandType::StartTimer));
            let seconds = between(&error.message, "StartToFireTimeout:(Seconds:", ",");
            let seconds = seconds.filter(|_| is_timer).and_then(|text| text.parse().ok());
            return Ok(seconds.map(Duration::from_secs));
        }
        // Java hides its local activities, so their markers tell whether the old code had one running.
        let later = self.run.events.get(events.len()..).unwrap_or_default();
        if self.sdk == SdkFamily::Java && later.iter().any(task::is_local_activity) {
            return Ok(None);
        }
        match self.next_step(HistoryProbe { finds_local_activity: true, ..probe }).await {
            Ok(CodeStep::Command(CommandType::StartTimer)) => {}
            Err(RunProblem::Silence) => return Err(RunProblem::Silence),
            _ => return Ok(None),
        }
        let mut events = events.to_vec();
        let scheduled = events::schedule_task(&mut events);
        events::start_task(&mut events, scheduled);
        let TaskReply::Completed(_, commands) = self.send(task::workflow_task(events)).await?
        else {
            return Ok(None);
        };
        // TypeScript takes a patched branch at the end of a history. The real run, whose history is longer, does not.
        let mut unpatched =
            commands.into_iter().take_while(|c| c.command_type() != CommandType::RecordMarker);
        Ok(unpatched.find_map(|command| match command.attributes? {
            CommandAttributes::StartTimerCommandAttributes(a) => {
                duration::from_proto(a.start_to_fire_timeout?)
            }
            _ => None,
        }))
    }
}
