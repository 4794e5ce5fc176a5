//! Clients of schedules. Each keeps one schedule, with the calls of [`crate::workload::schedules`].

use std::time::Duration;

use everspan_execution::schedule::{DIVISION, WORKFLOW_ID_PREFIX};
use everspan_shard::call::{Call, Reply};

use super::Simulation;
use crate::{
    record::{
        CallRecord, Issuer,
        calls::{CallDraft, RetryBudget, new_op},
    },
    sched::SimEvent,
    workload::schedules::{BACKFILL, CREATE, LAST_DESCRIBE, SCHEDULING, STOP, TRIGGER, describe},
};

/// How long schedules keep acting after the faults.
const ACTIVE_AFTER_FAULTS: Duration = Duration::from_secs(15);

/// A client with a schedule.
#[derive(Debug, Default)]
pub(crate) struct ScheduleClient {
    /// Number of schedules that it has created.
    made: u32,
    has_one: bool,
    /// Its latest call.
    last: Option<usize>,
    pub(crate) is_waiting: bool,
    /// The conflict token for an update. Empty after a call that changed the schedule.
    token: bytes::Bytes,
}

impl Simulation {
    /// Makes the client's next call.
    pub(crate) fn keep(&mut self, number: usize) {
        let Self { sched, record, keepers, is_winding_down, .. } = self;
        let Some(keeper) = keepers.get_mut(number).filter(|_| !*is_winding_down) else { return };
        match keeper.last.map(|last| &record.ops[last]) {
            Some(op) if op.kind.name == CREATE.name => keeper.has_one = true,
            Some(op) if matches!(op.request.call, Call::DeleteSchedule(_)) => {
                keeper.has_one = false;
            }
            Some(op) => match op.successful_replies().next_back() {
                Some(Reply::DescribeSchedule(r)) => {
                    keeper.token = r.conflict_token.clone();
                }
                _ if [TRIGGER, BACKFILL].contains(&op.kind.name) => {}
                _ => keeper.token = bytes::Bytes::new(),
            },
            None => {}
        }
        let kind = if keeper.has_one {
            sched.rng.weighted(SCHEDULING, |kind| kind.weight)
        } else {
            (keeper.made, keeper.token) = (keeper.made + 1, bytes::Bytes::new());
            &CREATE
        };
        let id = format!("{WORKFLOW_ID_PREFIX}schedule{number}.{}", keeper.made);
        let names_token = sched.rng.chance(50);
        let (wait, by) = (Duration::from_secs(6), Issuer::Keeper(number));
        let op =
            new_op(record, kind, by, &id, RetryBudget { wait, attempts_max: u32::MAX }, |name| {
                let (run_id, update_id) = (String::new(), String::new());
                let rng = &mut sched.rng;
                let mut draft = CallDraft { rng, name, workflow_id: &id, run_id, update_id };
                let mut call = kind.make.unwrap_or(describe)(&mut draft);
                if let Call::UpdateSchedule(r) = &mut call
                    && names_token
                {
                    r.conflict_token = keeper.token.clone();
                }
                call
            });
        (keeper.last, keeper.is_waiting) = (Some(op), true);
        self.send(op);
    }

    /// Ends the schedules. They act for a while without faults, then they are paused. Once everything else
    /// `rests`, each is described a last time. Returns true when nothing is left to do.
    pub(crate) fn end_schedules(&mut self, settled_for: Duration, rests: bool) -> bool {
        if self.setup.keepers == 0 {
            return true;
        }
        let all = format!("TemporalNamespaceDivision = '{DIVISION}'");
        let Some(all) = self.list_runs(&all) else { return false };
        if settled_for < ACTIVE_AFTER_FAULTS || self.keepers.iter().any(|keeper| keeper.is_waiting)
        {
            return false;
        }
        let later = self.record.clock(self.sched.now) + Duration::from_secs(3_600);
        let mut is_done = true;
        for (id, run) in all {
            let state = self.owner(&id).and_then(|shard| self.state_of(shard, run));
            let Some(state) = state else { return false };
            let is_paused = state.schedule.is_some_and(|schedule| schedule.is_paused());
            let is_describe = |op: &CallRecord| {
                op.kind.name == LAST_DESCRIBE.name && op.request.workflow_id == id
            };
            let is_seen = self.record.ops.iter().any(|op| is_describe(op) && !op.left.is_empty());
            if !is_paused {
                self.close(&STOP, &id, String::new());
            } else if rests && !is_seen {
                self.close(&LAST_DESCRIBE, &id, String::new());
            }
            // A paused schedule keeps the wake-up for its next time, which changes it once more. A schedule
            // that had nothing to do wakes only after days.
            is_done &= is_seen && state.info.wake_at.is_none_or(|at| at > later);
        }
        is_done
    }

    /// Handles the answer to the client's call.
    pub(crate) fn handle_schedule_reply(&mut self, number: usize) {
        self.keepers[number].is_waiting = false;
        let wait = self.sched.rng.millis(1, self.setup.think_ms);
        self.sched.after(wait, SimEvent::Keep(number));
    }
}
