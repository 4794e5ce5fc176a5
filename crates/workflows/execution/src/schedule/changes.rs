//! Changes to a schedule by clients.

use std::time::Duration;

use everspan_calendar::SEARCH_MAX;
use everspan_proto::{
    schedule::{BackfillRequest, SchedulePatch},
    workflowservice::{PatchScheduleRequest, UpdateScheduleRequest},
};
use everspan_types::{Error, Result, Time};

use super::{BUFFER_MAX, REQUESTS_MAX, ScheduleTransaction};
use crate::{
    convert::{attributes_without_nil, duration, memo_without_nil},
    state::schedule::{Backfill, DueAction},
};

/// True if a request pauses a schedule, and does nothing else.
#[must_use]
pub fn only_pauses(request: &PatchScheduleRequest) -> bool {
    request.patch.as_ref().is_some_and(|patch| {
        !patch.pause.is_empty()
            && *patch == SchedulePatch { pause: patch.pause.clone(), ..SchedulePatch::default() }
    })
}

impl ScheduleTransaction<'_> {
    /// Replaces the schedule's definition. Actions that are due under the old definition run first.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the schedule changed after the request's conflict token.
    pub fn update(&mut self, request: &UpdateScheduleRequest) -> Result<()> {
        if self.is_known(&request.request_id) {
            return Ok(());
        }
        let token = request.conflict_token.get(..8).and_then(|raw| raw.try_into().ok());
        let token = token.map_or(0, i64::from_be_bytes);
        if token != 0 && token != self.schedule.progress.conflict_token {
            return Err(Error::FailedPrecondition("mismatched conflict token".into()));
        }
        self.take_due();
        self.buffer_times();
        self.remember(&request.request_id);
        self.schedule.define(request.schedule.clone().unwrap_or_default());
        self.measure();
        if request.search_attributes.is_some() {
            let attributes = attributes_without_nil(request.search_attributes.as_ref());
            self.info.search_attributes = attributes.unwrap_or_default();
        }
        if request.memo.is_some() {
            self.info.memo = memo_without_nil(request.memo.as_ref()).unwrap_or_default();
        }
        // A time of the spec may have passed while its jitter is still running. Older times never belonged to
        // this schedule.
        let since = self.now - self.still_due();
        let progress = &mut self.schedule.progress;
        progress.reached = progress.reached.max(since);
        progress.updated = Some(self.now);
        progress.conflict_token += 1;
        Ok(())
    }

    /// How long after its nominal time an action may still be pending because of jitter. Jitter never delays an action
    /// past the spec's next time, so only the most recent nominal time can be pending.
    pub(super) fn still_due(&self) -> Duration {
        let jitter = self.schedule.definition.spec.as_ref().map(|s| duration(s.jitter.as_ref()));
        let most = jitter.unwrap_or_default() + Duration::from_secs(1);
        let (mut back, mut left) = (Duration::from_secs(1), SEARCH_MAX);
        while back < most {
            let next = self.schedule.next_or_error(self.info, self.now - back, &mut left);
            if next.is_ok_and(|due| due.is_some_and(|due| due.nominal <= self.now)) {
                return back;
            }
            back *= 2;
        }
        most
    }

    /// Applies a client's patch.
    pub fn patch(&mut self, request: &PatchScheduleRequest) {
        if self.is_known(&request.request_id) {
            return;
        }
        self.remember(&request.request_id);
        if let Some(patch) = &request.patch {
            self.take_due();
            if !patch.pause.is_empty() {
                // Actions that are due but were left for later transactions are skipped now, and counted.
                self.buffer_times();
            }
            self.apply(patch);
        }
    }

    /// Applies a patch that [only pauses](only_pauses), and ends the transaction. The next wake-up skips the overdue
    /// actions.
    pub fn pause_without_acting(mut self, request: &PatchScheduleRequest) {
        if let Some(patch) = request.patch.as_ref().filter(|_| !self.is_known(&request.request_id))
        {
            self.remember(&request.request_id);
            self.apply(patch);
            self.info.transitions += 1;
        }
    }

    /// Triggers an action, begins backfills, pauses or unpauses.
    pub fn apply(&mut self, patch: &SchedulePatch) {
        if let Some(trigger) = &patch.trigger_immediately {
            let requested = trigger.scheduled_time.as_ref();
            let time = self.schedule.progress.trigger_time(requested, self.now);
            let policy = trigger.overlap_policy;
            self.buffer(DueAction { nominal: time, actual: time, policy, is_manual: true });
        }
        for request in &patch.backfill_request {
            self.backfill(request);
        }
        for (notes, paused) in [(&patch.pause, true), (&patch.unpause, false)] {
            if !notes.is_empty() {
                let progress = &mut self.schedule.progress;
                progress.state.paused = paused;
                progress.state.notes.clone_from(notes);
                progress.conflict_token += 1;
            }
        }
    }

    fn backfill(&mut self, request: &BackfillRequest) {
        let time =
            |t: &Option<prost_types::Timestamp>| t.as_ref().map_or(Time::ZERO, Time::from_proto);
        let progress = &mut self.schedule.progress;
        if progress.backfills.len() >= BUFFER_MAX {
            progress.dropped += 1;
            return;
        }
        progress.backfills.push(Backfill {
            // The start time itself belongs to the backfill.
            after: time(&request.start_time) - Duration::from_millis(1),
            end: time(&request.end_time),
            policy: request.overlap_policy,
        });
    }

    /// True if the schedule already handled this request.
    fn is_known(&self, id: &str) -> bool {
        !id.is_empty() && self.schedule.progress.requests.iter().any(|known| known == id)
    }

    fn remember(&mut self, id: &str) {
        let requests = &mut self.schedule.progress.requests;
        if id.is_empty() {
            return;
        }
        if requests.len() >= REQUESTS_MAX {
            requests.remove(0);
        }
        requests.push(id.to_owned());
    }
}
