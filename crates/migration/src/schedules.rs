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
/// Begin the notes of a copy that waits here: it will be paused, or not. Its own notes follow.
const WAITS: [(&str, bool); 2] =
    [("on its way here, active: ", false), ("on its way here, paused: ", true)];

/// Less than the time between two actions of a schedule.
const MOMENT: Duration = Duration::from_millis(500);

/// The notes of a waiting copy.
fn waiting_notes(state: &ScheduleState) -> String {
    let begin = WAITS.iter().find(|(_, paused)| *paused == state.paused).map_or("", |wait| wait.0);
    format!("{begin}{}", state.notes)
}

/// The state that the notes of a waiting copy stand for: whether it is paused, and its own notes.
fn awaited(notes: &str) -> Option<(bool, String)> {
    WAITS.iter().find_map(|(begin, paused)| Some((*paused, notes.strip_prefix(begin)?.to_owned())))
}

/// The time in which neither server ran a schedule: from the making of the copy, or from the old server's last action
/// if that came later, until the copy became active.
fn gap(there: &ScheduleInfo, here: &ScheduleInfo) -> Option<BackfillRequest> {
    let actions = there.recent_actions.iter().filter_map(|action| action.schedule_time.as_ref());
    let after_actions = actions.map(|time| Time::from_proto(time) + MOMENT);
    let start = after_actions.fold(Time::from_proto(here.create_time.as_ref()?), Time::max);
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
        let waiting = ScheduleState { paused: true, notes: waiting_notes(state), ..state.clone() };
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
            let Some((paused, notes)) = awaited(&waiting.notes) else { continue };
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
                self.make_up(&id, &there.info.unwrap_or_default()).await?;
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
    async fn make_up(&self, id: &str, there: &ScheduleInfo) -> Result<()> {
        let here = self.schedule(&self.to, id).await?.info.unwrap_or_default();
        let Some(gap) = gap(there, &here) else { return Ok(()) };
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
            let (paused, notes) = awaited(&state.notes).unwrap_or((state.paused, state.notes));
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

    #[test]
    fn the_gap_has_no_action_of_the_old_server() {
        let at = |seconds: u64| Some(Time::from_millis(seconds * 1_000).to_proto());
        let here = ScheduleInfo { create_time: at(10), update_time: at(20), ..Default::default() };
        let start = |last: u64| {
            let mut there = ScheduleInfo::default();
            there.recent_actions.push(Default::default());
            there.recent_actions[0].schedule_time = at(last);
            gap(&there, &here).and_then(|gap| gap.start_time).map(|time| Time::from_proto(&time))
        };
        let expected = [Some(Time::from_millis(10_000)), Some(Time::from_millis(11_500)), None];
        assert_eq!([3, 11, 20].map(start), expected);
    }

    #[test]
    fn a_waiting_copy_knows_its_state() {
        for (paused, notes) in [(true, "for the holidays"), (false, "")] {
            let state = ScheduleState { paused, notes: notes.into(), ..Default::default() };
            assert_eq!(awaited(&waiting_notes(&state)), Some((paused, notes.to_owned())));
        }
        assert_eq!(awaited("for the holidays"), None);
    }
}
