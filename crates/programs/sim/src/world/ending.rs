//! The end of a seed: faults stop, all runs end, and the checker reads the result.

use std::time::Duration;

use everspan_shard::call::Call;
use everspan_types::{RunId, Slots};
use everspan_visibility::Query;

use super::{SETTLE_TIMEOUT, Simulation};
use crate::{
    check,
    histories::{Histories, StoredRuns},
    node::{Machine, api_bugs, shard::ShardShell},
    record::{
        Issuer,
        calls::{CallDraft, CallKind, RetryBudget, new_op},
    },
    sched::SimEvent,
    setup::{FOREVER, NAMESPACE, SETTLE_PERIOD},
    violation::Check,
    workload::{CLOSER, TERMINATOR, UNPAUSE, UNPAUSE_ACTIVITIES},
};

/// Time between two steps of the settlement.
const SETTLE_STEP: Duration = Duration::from_secs(5);
impl Simulation {
    /// Settles the cluster after the faults. Runs that wait for nothing are told to end; all others must
    /// end by themselves.
    pub(crate) fn settle(&mut self, step: u32) {
        if step == 0 {
            self.sched.log(|| "faults stop".into());
            self.is_winding_down = true;
            self.record.loss = 0;
            self.setup.hiccup_every = 0;
            self.sched.network.repair();
            for node in self.setup.nodes() {
                self.repair(node);
                if self.at(node).0.dies_on_error {
                    self.power_off(node);
                }
            }
        }
        let settled_for = SETTLE_STEP * step;
        if self.leaders().is_some() {
            self.led_step = step;
        } else if SETTLE_STEP * (step - self.led_step) > SETTLE_PERIOD * 2 {
            return self.record.fail(Check::Progress, "a shard stays without a leader");
        }
        let open = self.open_runs();
        let is_done = open.as_ref().is_some_and(Vec::is_empty) && !self.has_waiting_calls();
        let is_done = is_done && !self.shells().any(|(_, shell)| shell.replica.is_damaged());
        let is_done = is_done && self.driver.is_quiet && self.has_counted_all();
        let is_done = is_done && self.meta_rests() && !self.has_moving_replicas();
        let is_done = is_done && self.lagging_voters().is_empty();
        if self.setup.has_concurrency_limits
            && let Some(open) =
                open.as_ref().filter(|_| !self.has_proposals() && !self.has_messages())
        {
            self.check_permits(open);
        }
        let is_done = self.settle_limits() && is_done;
        let is_done = self.settle_retention(settled_for) && self.is_upgraded() && is_done;
        let is_done = self.settle_disks(settled_for) && is_done;
        let rests = step > 0 && is_done && !self.has_proposals() && !self.has_messages();
        if self.end_schedules(settled_for, rests) && rests {
            self.is_over = true;
            return;
        }
        for (shard, run) in open.into_iter().flatten() {
            let Some(state) = self.state_of(shard, run) else { continue };
            let i = &state.info;
            let waits_for_nothing = i.workflow_task.is_none()
                && i.first_task_at.is_none()
                && state.activities.is_empty()
                && state.timers.is_empty()
                && state.children.is_empty()
                && state.external_signals.is_empty()
                && state.external_cancels.is_empty()
                && state.nexus.is_empty();
            let (id, run_id) = (i.workflow_id.clone(), run.to_string());
            if i.paused.is_some() {
                self.close(&UNPAUSE, &id, run_id);
            } else if state.activities.values().any(|a| a.paused.is_some()) {
                self.close(&UNPAUSE_ACTIVITIES, &id, run_id);
            } else if !i.cron_schedule.is_empty() && settled_for > SETTLE_PERIOD {
                self.close(&TERMINATOR, &id, String::new());
            } else if waits_for_nothing {
                self.close(&CLOSER, &id, run_id);
            }
        }
        if settled_for > SETTLE_TIMEOUT {
            let open = self.open_runs().unwrap_or_default();
            for (shard, run) in open {
                if let Some(state) = self.state_of(shard, run) {
                    let (task, wake_at) = (&state.info.workflow_task, state.info.wake_at);
                    let (activities, timers) = (&state.activities, &state.timers);
                    self.record.fail(
                        Check::Progress,
                        format!(
                            "run {run} on shard {shard} makes no progress: its wake-up is at \
                         {wake_at:?}; {task:?}, {activities:?}, {timers:?}"
                        ),
                    );
                }
            }
            if !self.has_failed() {
                let (calls, proposals, messages) =
                    (self.has_waiting_calls(), self.has_proposals(), self.has_messages());
                self.record.fail(
                    Check::Progress,
                    format!(
                        "the nodes do not come to rest: calls {calls}, proposals {proposals}, \
                     messages {messages}, placement settled {}, lagging {:?}",
                        self.driver.is_quiet,
                        self.lagging_voters()
                    ),
                );
            }
            return;
        }
        self.sched.after(SETTLE_STEP, SimEvent::Settle(step + 1));
    }

    /// True if no closed run is left whose retention ends within the seed.
    fn settle_retention(&mut self, settled_for: Duration) -> bool {
        let retention = self.setup.retention;
        let first = self.record.mirrors.first_expiry().filter(|_| retention < FOREVER);
        let Some((expiry, run)) = first else { return true };
        if self.record.clock(self.sched.now).since(expiry).min(settled_for) > SETTLE_PERIOD {
            self.record.fail(Check::Retention, format!("run {run} outlives its retention"));
        }
        false
    }

    pub(crate) fn shells(&self) -> impl Iterator<Item = (&Machine, &ShardShell)> {
        let up = self.machines.iter().filter_map(|machine| Some((machine, machine.up.as_ref()?)));
        up.flat_map(|(machine, up)| up.shards.values().map(move |shell| (machine, shell)))
    }

    /// True if a shard has uncommitted changes, which may still fail.
    fn has_proposals(&self) -> bool {
        self.leaders().is_none_or(|all| all.iter().any(|shell| !shell.replica.is_settled()))
    }

    /// The shard and the node of each voting replica that runs and lacks committed entries.
    fn lagging_voters(&self) -> Vec<(u32, u64)> {
        let statuses = self.machines.iter().flat_map(|machine| {
            let own = machine.up.iter().flat_map(|up| up.log.statuses());
            own.filter(|status| status.leader == machine.id)
        });
        let leaders: Vec<_> = statuses.collect();
        let lagging = self.shells().filter(|(machine, shell)| {
            let applied = shell.replica.shard.store.table.applied();
            leaders.iter().any(|led| {
                led.group == u64::from(shell.id)
                    && led.voters.contains(&machine.id)
                    && applied < led.committed
            })
        });
        lagging.map(|(machine, shell)| (shell.id, machine.id)).collect()
    }

    /// True until the meta group has recorded the end of each move. The last restart must find its rows unchanged.
    fn has_moving_replicas(&self) -> bool {
        self.latest_meta().placements.values().any(|placed| !placed.before.is_empty())
    }

    /// True if messages between executions are not delivered yet.
    fn has_messages(&self) -> bool {
        self.rows().iter().any(|(_, rows)| rows.iter().any(|(key, _)| key.starts_with(b"o")))
    }

    /// True if clients or workers wait for answers.
    fn has_waiting_calls(&self) -> bool {
        !self.record.waiting.is_empty()
    }

    pub(crate) fn close(&mut self, kind: &'static CallKind, workflow_id: &str, run_id: String) {
        let Self { record, sched, .. } = self;
        let budget = RetryBudget { wait: Duration::from_secs(3), attempts_max: 1 };
        let op = new_op(record, kind, Issuer::Closer, workflow_id, budget, |name| {
            let update_id = String::new();
            let mut draft = CallDraft { rng: &mut sched.rng, name, workflow_id, run_id, update_id };
            kind.make.map_or_else(|| Call::ResetStickyTaskQueue(Box::default()), |f| f(&mut draft))
        });
        self.send(op);
    }

    /// Open runs with their shards, as lists show them. None while a shard has no leader.
    fn open_runs(&self) -> Option<Vec<(u32, RunId)>> {
        let runs =
            self.list_runs("ExecutionStatus = \"Running\" OR ExecutionStatus = \"Paused\"")?;
        runs.into_iter().map(|(id, run)| Some((self.owner(&id)?, run))).collect()
    }

    pub(crate) fn list_runs(&self, query: &str) -> Option<Vec<(String, RunId)>> {
        // Only a leader has read all of its shard.
        let leaders = self.leaders()?;
        let slots = leaders.iter().map(|shell| shell.replica.shard.store.slot_record().slots);
        if !Slots::are_all(slots) || !self.latest_meta().moves.is_empty() {
            return None;
        }
        let query = Query::parse(query, &|_| None).ok()?;
        let mut found = Vec::new();
        for shell in leaders {
            let page = shell.replica.shard.store.list(NAMESPACE, &query, None, 100_000).ok()?;
            found.extend(page.records.into_iter().map(|r| (r.workflow_id, r.run_id)));
        }
        Some(found)
    }

    /// True if the shard owns the slot of the row's run.
    fn has_run(&self, shard: u32, key: &[u8]) -> bool {
        let run = key.get(1..17).and_then(|id| uuid::Uuid::from_slice(id).ok());
        let state = run.and_then(|run| self.state_of(shard, RunId(run)));
        state.is_some_and(|state| self.owner(&state.info.workflow_id) == Some(shard))
    }

    pub(crate) fn state_of(&self, shard: u32, run: RunId) -> Option<everspan_execution::State> {
        self.leader(shard)?.replica.shard.store.load_any(run).ok()?.map(|run| run.state().clone())
    }

    /// All rows of all shards.
    fn rows(&self) -> Vec<(u32, Vec<(bytes::Bytes, bytes::Bytes)>)> {
        let shards = self.leaders().into_iter().flatten();
        let rows = shards.map(|shell| {
            (
                shell.id,
                shell
                    .replica
                    .shard
                    .store
                    .table
                    .scan(&[1], &[u8::MAX], usize::MAX, false)
                    .unwrap_or_default(),
            )
        });
        rows.collect()
    }

    /// Restarts all nodes after a last crash, then reads all histories and checks them.
    pub(crate) fn audit(&mut self) {
        self.check_usage();
        let (before, meta_before) = (self.rows(), self.meta_rows());
        for node in self.setup.nodes() {
            let (machine, cx) = self.at(node);
            machine.power_off(cx.sched);
        }
        for node in self.setup.nodes() {
            self.start_node(node);
        }
        // The nodes have a minute to recover.
        let end = self.sched.now + Duration::from_secs(60);
        while (self.list_runs("").is_none() || !self.meta_rests())
            && let Some(event) = self.sched.pop(end)
        {
            if let SimEvent::Node(..)
            | SimEvent::Wire { .. }
            | SimEvent::Probe(_)
            | SimEvent::Place = event
            {
                self.handle(event);
            }
        }
        if self.has_failed() {
            return;
        }
        for ((shard, old), (_, new)) in before.iter().zip(self.rows()) {
            let is_same = |row: &&(bytes::Bytes, bytes::Bytes)| new.contains(row);
            let differ =
                old.iter().find(|row| !is_same(row)).or(new.iter().find(|r| !old.contains(r)));
            if let Some((key, _)) = differ {
                let (key, old, new) = (key.escape_ascii(), old.len(), new.len());
                self.record.fail(
                    Check::Restarts,
                    format!(
                        "a crash and a restart changed {old} rows of shard {shard} to {new}: {key}"
                    ),
                );
            }
        }
        if !self.meta_rests() {
            return self.record.fail(Check::Progress, "the meta group does not come up at the end");
        }
        if self.meta_rows() != meta_before {
            self.record
                .fail(Check::Restarts, "a crash and a restart changed the meta group's rows");
        }
        let shown: Vec<_> = self.machines.iter().map(|m| (m.id, m.versions.snapshot())).collect();
        let faults = self.record.changes.faults(&shown);
        self.record.violations.extend(Check::MetaChanges.violations(faults));
        let mut stored = StoredRuns::new();
        let Some(runs) = self.list_runs("") else {
            return self.record.fail(Check::Progress, "the node does not come up at the end");
        };
        for (workflow_id, run) in runs {
            let shard = self.owner(&workflow_id).unwrap_or_default();
            let Some(state) = self.state_of(shard, run) else {
                self.record
                    .fail(Check::NodeFailures, format!("run {run} is listed and cannot be read"));
                continue;
            };
            let Some(shell) = self.leader(shard) else { continue };
            match shell.replica.shard.store.events(run, 1..i64::MAX, usize::MAX) {
                Ok(mut events) => {
                    api_bugs::on_history(self.setup.mutation, &mut self.sched.rng, &mut events);
                    stored.insert(run, (events, state));
                }
                Err(error) => {
                    self.record.fail(Check::NodeFailures, format!("history of run {run}: {error}"))
                }
            }
        }
        for (shard, rows) in self.rows() {
            let has_runs = rows.iter().any(|(key, _)| key.starts_with(b"r"));
            for (key, row) in rows {
                // The wake-up of a closed run may stay: it deletes the run later.
                match key.first() {
                    Some(b'q') => self.record.fail(
                        Check::Leftovers,
                        format!("shard {shard} has a task of a closed run left: {row:?}"),
                    ),
                    Some(b'r' | b'h') if !self.has_run(shard, &key) => {
                        self.record.fail(
                            Check::Leftovers,
                            format!("shard {shard} has rows of a run that left it"),
                        );
                    }
                    Some(b'g') => {
                        let key = key.escape_ascii();
                        self.record.fail(
                            Check::Permits,
                            format!("shard {shard} has a row of a gate left: {key}"),
                        );
                    }
                    Some(b'c' | b't' | b'T' | b'v' | b'x' | b'y') if !has_runs => {
                        let what = format!("a row outlives its run: {}", key.escape_ascii());
                        self.record.fail(Check::Leftovers, what);
                    }
                    Some(b'o') => {
                        self.record.fail(
                            Check::Leftovers,
                            format!("shard {shard} has a message left to deliver"),
                        );
                    }
                    _ => {}
                }
            }
        }
        let histories = Histories::new(&self.record.journal, stored, &self.setup);
        let wrong = check::check(&self.record, &histories);
        self.record.violations.extend(wrong);
        if !self.record.violations.is_empty() {
            for run in histories.runs.values() {
                self.sched.log(|| run.to_string());
            }
        }
    }
}
