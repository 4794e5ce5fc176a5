//! Running activities: their workers, progress and deadlines.

use std::time::Duration;

use everspan_proto::{
    activity::ActivityExecutionInfo, common::Payload, enums::PendingActivityState,
    workflow::PendingActivityInfo,
};
use everspan_types::Time;

use crate::pieces::{payload, time};

/// The current attempt of a running activity.
#[derive(Clone, Debug, Default)]
pub(crate) struct RunningActivity<'a> {
    pub(crate) name: &'a str,
    pub(crate) summary: Option<&'a str>,
    pub(crate) worker: &'a str,
    pub(crate) attempt: i32,
    pub(crate) started: Time,
    /// The time of this attempt's last heartbeat.
    pub(crate) heartbeat: Option<Time>,
    /// The details of the last heartbeat, which may be from an earlier attempt.
    pub(crate) details: &'a [Payload],
    /// When the attempt times out, regardless of heartbeats.
    pub(crate) deadline: Option<Time>,
    pub(crate) heartbeat_timeout: Option<Duration>,
    pub(crate) is_cancel_requested: bool,
}

fn is_running(state: PendingActivityState) -> bool {
    use PendingActivityState::{CancelRequested, PauseRequested, Started};
    matches!(state, Started | CancelRequested | PauseRequested)
}

/// The earlier of the attempt's start-to-close deadline and the activity's overall `expiration`.
fn deadline(started: Time, limit: Option<Duration>, expiration: Option<Time>) -> Option<Time> {
    limit.map(|limit| started + limit).into_iter().chain(expiration).min()
}

impl<'a> RunningActivity<'a> {
    /// Builds the running attempt from a workflow's pending activity; `None` unless an attempt is running.
    pub(crate) fn of(info: &'a PendingActivityInfo) -> Option<Self> {
        let started =
            time::read(info.last_started_time.as_ref()).filter(|_| is_running(info.state()))?;
        let options = info.activity_options.as_ref();
        let limit = time::span(options.and_then(|o| o.start_to_close_timeout.as_ref()));
        Some(Self {
            name: info.activity_type.as_ref().map_or("", |t| &t.name),
            summary: None,
            worker: &info.last_worker_identity,
            attempt: info.attempt,
            started,
            heartbeat: time::read(info.last_heartbeat_time.as_ref()).filter(|at| *at >= started),
            details: payload::list(info.heartbeat_details.as_ref()),
            deadline: deadline(started, limit, time::read(info.expiration_time.as_ref())),
            heartbeat_timeout: time::span(options.and_then(|o| o.heartbeat_timeout.as_ref())),
            is_cancel_requested: info.state() == PendingActivityState::CancelRequested,
        })
    }

    /// Builds the running attempt from a standalone activity; `None` unless an attempt is running.
    pub(crate) fn of_standalone(info: &'a ActivityExecutionInfo) -> Option<Self> {
        let runs = info.close_time.is_none() && is_running(info.run_state());
        let started = time::read(info.last_started_time.as_ref()).filter(|_| runs)?;
        let limit = time::span(info.start_to_close_timeout.as_ref());
        Some(Self {
            name: info.activity_type.as_ref().map_or("", |t| &t.name),
            summary: None,
            worker: &info.last_worker_identity,
            attempt: info.attempt,
            started,
            heartbeat: time::read(info.last_heartbeat_time.as_ref()).filter(|at| *at >= started),
            details: payload::list(info.heartbeat_details.as_ref()),
            deadline: deadline(started, limit, time::read(info.expiration_time.as_ref())),
            heartbeat_timeout: time::span(info.heartbeat_timeout.as_ref()),
            is_cancel_requested: info.run_state() == PendingActivityState::CancelRequested,
        })
    }

    /// When the attempt times out without another heartbeat; `None` unless that is before its overall deadline.
    pub(crate) fn heartbeat_deadline(&self) -> Option<Time> {
        let due = self.heartbeat.unwrap_or(self.started) + self.heartbeat_timeout?;
        self.deadline.is_none_or(|deadline| due < deadline).then_some(due)
    }

    /// True if the heartbeat details contain only the value of [`Self::percent`].
    pub(crate) fn is_only_percent(&self) -> bool {
        let [details] = self.details else { return false };
        let fields = serde_json::from_slice::<serde_json::Map<_, _>>(&details.data);
        self.percent().is_some() && fields.is_ok_and(|fields| fields.len() == 1)
    }

    /// The progress from 0 to 100, if the heartbeat details have `percent`, or `done` and `total`.
    pub(crate) fn percent(&self) -> Option<f64> {
        let details: serde_json::Value =
            serde_json::from_slice(&self.details.first()?.data).ok()?;
        let number = |name: &str| {
            let mut fields = details.as_object()?.iter();
            fields.find(|(known, _)| known.eq_ignore_ascii_case(name))?.1.as_f64()
        };
        let percent =
            number("percent").or_else(|| Some(number("done")? * 100.0 / number("total")?));
        percent.filter(|percent| (0.0..=100.0).contains(percent))
    }
}

#[cfg(test)]
mod tests {
    use super::{super::step_labels::tests::at, *};

    #[test]
    fn progress_is_read_only_from_valid_percent_or_done_and_total() {
        for (details, expected) in [
            (r#"{"Percent":12.5}"#, Some(12.5)),
            (r#"{"done":3,"total":4}"#, Some(75.0)),
            (r#"{"done":0,"total":0}"#, None),
            (r#"{"percent":250}"#, None),
            ("42", None),
        ] {
            let details = [Payload { data: details.into(), ..Payload::default() }];
            assert_eq!(
                RunningActivity { details: &details, ..Default::default() }.percent(),
                expected
            );
        }
    }

    #[test]
    fn activity_deadline_is_earliest_applicable_timeout() {
        let minute = Duration::from_secs(60);
        assert_eq!(deadline(at(0), Some(minute), Some(at(5_000))), Some(at(5_000)));
        let running = |heartbeat| RunningActivity {
            started: at(0),
            heartbeat,
            heartbeat_timeout: Some(minute),
            deadline: Some(at(100_000)),
            ..Default::default()
        };
        assert_eq!(running(None).heartbeat_deadline(), Some(at(60_000)));
        assert_eq!(running(Some(at(50_000))).heartbeat_deadline(), None);
    }
}
