//! Schedules come over in two steps. Before the runs move, a schedule pauses on the old server, and a paused copy waits
//! here. Once the runs are here, the copy gets the schedule's state, and makes up for the actions that were due meanwhile.

use std::time::Duration;

use everspan_proto::{
    schedule::{BackfillRequest, Schedule, ScheduleInfo, SchedulePatch, ScheduleState},
    workflowservice as api,
};
use everspan_types::Time;
use tonic::Code;
use uuid::Uuid;

use crate::{
    error::{Error, Result},
    movement::Migration,
    remote::Remote,
};

/// Begins the notes of a schedule that the migration paused on the old server. The new address follows.
const MOVED: &str = "this schedule moved to ";
/// Begin the notes of a copy that waits here. Its own notes follow.
const WAITS: [(&str, ScheduleCourse); 3] = [
    ("on its way here, active: ", ScheduleCourse::Active),
    ("on its way here, active with buffered actions: ", ScheduleCourse::Buffering),
    ("on its way here, paused: ", ScheduleCourse::Paused),
];

/// Less than the time between two actions of a schedule.
const MOMENT: Duration = Duration::from_millis(500);
/// How late the old server may be with an action. A Temporal server drops those that it has not run when it pauses.
const LAG_MAX: Duration = Duration::from_secs(60);

/// What a schedule did on the old server, until the move paused it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ScheduleCourse {
    Active,
    /// It was active, and actions waited for the end of a workflow.
    Buffering,
    Paused,
}

impl ScheduleCourse {
    fn of(state: &ScheduleState, info: Option<&ScheduleInfo>) -> Self {
        match info {
            _ if state.paused => Self::Paused,
            Some(info) if info.buffer_size > 0 => Self::Buffering,
            _ => Self::Active,
        }
    }
}

/// The notes of a waiting copy.
fn waiting_notes(course: ScheduleCourse, notes: &str) -> String {
    let begin = WAITS.iter().find(|(_, of)| *of == course).map_or("", |wait| wait.0);
    format!("{begin}{notes}")
}

/// What the notes of a waiting copy stand for: its course, and its own notes.
fn awaited(notes: &str) -> Option<(ScheduleCourse, String)> {
    WAITS.iter().find_map(|(begin, course)| Some((*course, notes.strip_prefix(begin)?.to_owned())))
}

/// The time whose actions neither server ran. It begins after the old server's last action, and ends when the copy
/// became active. Times that the old server skipped long before the move stay skipped.
fn gap(
    course: ScheduleCourse,
    there: &ScheduleInfo,
    here: &ScheduleInfo,
) -> Option<BackfillRequest> {
    let copied = Time::from_proto(here.create_time.as_ref()?);
    let actions = there.recent_actions.iter().filter_map(|action| action.schedule_time.as_ref());
    let after_actions = actions.map(|time| Time::from_proto(time) + MOMENT).max();
    let earliest = match after_actions {
        Some(after_actions) if course == ScheduleCourse::Buffering => after_actions,
        _ => {
            let changes = [&there.create_time, &there.update_time].into_iter().flatten();
            changes.map(Time::from_proto).fold(copied - LAG_MAX, Time::max).min(copied)
        }
    };
    let start = after_actions.map_or(earliest, |after_actions| after_actions.max(earliest));
    (start < Time::from_proto(here.update_time.as_ref()?)).then(|| BackfillRequest {
        start_time: Some(start.to_proto()),
        end_time: here.update_time,
        ..BackfillRequest::default()
    })
}

impl Migration {
    async fn schedule_ids(&self, remote: &Remote) -> Result<Vec<String>> {
        let (mut ids, mut token) = (Vec::new(), bytes::Bytes::new());
        loop {
            let request = api::ListSchedulesRequest {
                namespace: self.namespace.clone(),
                maximum_page_size: 200,
                next_page_token: token,
                ..Default::default()
            };
            let page = remote.list_schedules(request).await?;
            ids.extend(page.schedules.into_iter().map(|found| found.schedule_id));
            token = page.next_page_token;
            if token.is_empty() {
                return Ok(ids);
            }
        }
    }

    async fn schedule(&self, remote: &Remote, id: &str) -> Result<api::DescribeScheduleResponse> {
        let request = api::DescribeScheduleRequest {
            namespace: self.namespace.clone(),
            schedule_id: id.to_owned(),
        };
        remote.describe_schedule(request).await
    }

    async fn patch(&self, remote: &Remote, id: &str, patch: SchedulePatch) -> Result<()> {
        self.patch_once(remote, id, patch, Uuid::new_v4()).await
    }

    async fn patch_once(
        &self,
        remote: &Remote,
        id: &str,
        patch: SchedulePatch,
        request_id: Uuid,
    ) -> Result<()> {
        let request = api::PatchScheduleRequest {
            namespace: self.namespace.clone(),
            schedule_id: id.to_owned(),
            patch: Some(patch),
            identity: "everspan import".into(),
            request_id: request_id.to_string(),
        };
        remote.patch_schedule(request).await.map(drop)
    }

    /// Pauses the schedules of the old server, and makes their copies here. With `is_plan`, it only names them.
    pub(crate) async fn hold_schedules(&self, is_plan: bool, made: &mut Vec<String>) -> Result<()> {
        for id in self.schedule_ids(&self.from).await? {
            let found = self.schedule(&self.from, &id).await?;
            let schedule = found.schedule.clone().unwrap_or_default();
            let state = schedule.state.clone().unwrap_or_default();
            if state.notes.starts_with(MOVED) {
                continue;
            }
            made.push(format!("schedule {id}"));
            if is_plan {
                continue;
            }
            self.make_schedule(&id, &found, schedule, &state).await?;
            let pause = format!("{MOVED}{}", self.to.address());
            self.patch(&self.from, &id, SchedulePatch { pause, ..Default::default() }).await?;
        }
        Ok(())
    }

    /// Makes the paused copy of a schedule, unless it is there.
    async fn make_schedule(
        &self,
        id: &str,
        found: &api::DescribeScheduleResponse,
        schedule: Schedule,
        state: &ScheduleState,
    ) -> Result<()> {
        let notes = waiting_notes(ScheduleCourse::of(state, found.info.as_ref()), &state.notes);
        let waiting = ScheduleState { paused: true, notes, ..state.clone() };
        let request = api::CreateScheduleRequest {
            namespace: self.namespace.clone(),
            schedule_id: id.to_owned(),
            schedule: Some(Schedule { state: Some(waiting), ..schedule }),
            identity: "everspan import".into(),
            request_id: Uuid::new_v4().to_string(),
            memo: found.memo.clone(),
            search_attributes: found.search_attributes.clone(),
            ..Default::default()
        };
        match self.to.create_schedule(request).await {
            Err(Error::Call { code: Code::AlreadyExists, .. }) => {
                let here = self.schedule(&self.to, id).await?.schedule.unwrap_or_default();
                if awaited(&here.state.unwrap_or_default().notes).is_some() {
                    return Ok(());
                }
                Err(Error::Invalid(format!(
                    "{} has another schedule {id:?}: delete one of them",
                    self.to.address()
                )))
            }
            made => made.map(drop),
        }
    }

    /// Gives the waiting copies their state. A copy gets its own notes last, so a repeated command still finds it.
    pub(crate) async fn release_schedules(&self) -> Result<()> {
        for id in self.schedule_ids(&self.to).await? {
            let waiting = self.schedule(&self.to, &id).await?.schedule.unwrap_or_default();
            let waiting = waiting.state.unwrap_or_default();
            let Some((course, notes)) = awaited(&waiting.notes) else { continue };
            let paused = course == ScheduleCourse::Paused;
            // Actions may have run there after the copy was made.
            let there = self.schedule(&self.from, &id).await?;
            let state = there.schedule.and_then(|schedule| schedule.state).unwrap_or_default();
            let remaining_actions = state.remaining_actions;
            if waiting.paused {
                self.change_state(&id, |state| ScheduleState {
                    paused,
                    remaining_actions,
                    ..state
                })
                .await?;
            }
            if !paused && (remaining_actions > 0 || !state.limited_actions) {
                self.make_up(&id, course, &there.info.unwrap_or_default()).await?;
            }
            self.change_state(&id, |state| ScheduleState { notes, ..state }).await?;
        }
        Ok(())
    }

    /// Changes the state of a copy.
    async fn change_state(
        &self,
        id: &str,
        change: impl FnOnce(ScheduleState) -> ScheduleState,
    ) -> Result<()> {
        let mut schedule = self.schedule(&self.to, id).await?.schedule.unwrap_or_default();
        schedule.state = Some(change(schedule.state.unwrap_or_default()));
        let request = api::UpdateScheduleRequest {
            namespace: self.namespace.clone(),
            schedule_id: id.to_owned(),
            schedule: Some(schedule),
            identity: "everspan import".into(),
            request_id: Uuid::new_v4().to_string(),
            ..Default::default()
        };
        self.to.update_schedule(request).await.map(drop)
    }

    /// Runs the actions that were due while a schedule was on its way. The call is idempotent.
    async fn make_up(&self, id: &str, course: ScheduleCourse, there: &ScheduleInfo) -> Result<()> {
        let here = self.schedule(&self.to, id).await?.info.unwrap_or_default();
        let Some(gap) = gap(course, there, &here) else { return Ok(()) };
        let patch = SchedulePatch { backfill_request: vec![gap], ..Default::default() };
        let request_id = Uuid::new_v5(&Uuid::NAMESPACE_OID, id.as_bytes());
        self.patch_once(&self.to, id, patch, request_id).await
    }

    /// Gives schedules back to the old server. Returns their IDs.
    pub(crate) async fn return_schedules(&self) -> Result<Vec<String>> {
        let mut returned = Vec::new();
        for id in self.schedule_ids(&self.from).await? {
            let there = self.schedule(&self.from, &id).await?.schedule.unwrap_or_default();
            if !there.state.unwrap_or_default().notes.starts_with(MOVED) {
                continue;
            }
            let state = match self.schedule(&self.to, &id).await {
                Err(error) if error.is_not_found() => ScheduleState::default(),
                here => here?.schedule.unwrap_or_default().state.unwrap_or_default(),
            };
            let (paused, notes) = match awaited(&state.notes) {
                Some((course, notes)) => (course == ScheduleCourse::Paused, notes),
                None => (state.paused, state.notes),
            };
            let request = api::DeleteScheduleRequest {
                namespace: self.namespace.clone(),
                schedule_id: id.clone(),
                identity: "everspan import".into(),
            };
            match self.to.delete_schedule(request).await {
                Err(error) if error.is_not_found() => {}
                deleted => drop(deleted?),
            }
            let notes = if notes.is_empty() { "returned".to_owned() } else { notes };
            let patch = match paused {
                true => SchedulePatch { pause: notes, ..Default::default() },
                false => SchedulePatch { unpause: notes, ..Default::default() },
            };
            self.patch(&self.from, &id, patch).await?;
            returned.push(format!("schedule {id}"));
        }
        Ok(returned)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Option<prost_types::Timestamp> {
        Some(Time::from_millis(seconds * 1_000).to_proto())
    }

    /// The start of the gap in milliseconds. The copy is made at second 1,000, and active from 1,020 on.
    fn start(course: ScheduleCourse, created: u64, last_action: u64) -> Option<u64> {
        let here =
            ScheduleInfo { create_time: at(1_000), update_time: at(1_020), ..Default::default() };
        let mut there = ScheduleInfo { create_time: at(created), ..Default::default() };
        if last_action > 0 {
            there.recent_actions.push(Default::default());
            there.recent_actions[0].schedule_time = at(last_action);
        }
        let start = gap(course, &there, &here)?.start_time?;
        Some(Time::from_proto(&start).as_nanos() / 1_000_000)
    }

    #[test]
    fn the_gap_has_no_action_of_the_old_server() {
        assert_eq!(start(ScheduleCourse::Active, 1, 1_011), Some(1_011_500));
        assert_eq!(start(ScheduleCourse::Active, 1, 1_020), None);
    }

    #[test]
    fn the_gap_has_the_actions_that_the_old_server_was_late_with() {
        assert_eq!(start(ScheduleCourse::Active, 1, 997), Some(997_500));
        assert_eq!(
            start(ScheduleCourse::Active, 1, 100),
            Some(940_000),
            "earlier ones were skipped"
        );
        assert_eq!(
            start(ScheduleCourse::Active, 990, 0),
            Some(990_000),
            "there was no schedule before"
        );
        assert_eq!(start(ScheduleCourse::Buffering, 1, 100), Some(100_500));
    }

    #[test]
    fn a_waiting_copy_knows_its_state() {
        for (_, course) in WAITS {
            for notes in ["for the holidays", ""] {
                assert_eq!(
                    awaited(&waiting_notes(course, notes)),
                    Some((course, notes.to_owned()))
                );
            }
        }
        assert_eq!(awaited("for the holidays"), None);
    }
}
