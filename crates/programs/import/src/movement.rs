//! Moves the runs of a namespace.
//!
//! Temporal's lists are eventually consistent. A migration waits up to five minutes for them to show the migrated
//! workflows as closed, but only 2 s if it migrated nothing.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use bytes::Bytes;
use everspan_admin_api::{ImportDescription, ImportOrder, ImportStage, ImportStep};
use everspan_proto::common::WorkflowExecution;
use everspan_types::{Time, retention::Retention};
use parking_lot::Mutex;
use prost::Message;
use tokio::time::{Instant, sleep};

use crate::{
    error::{Error, Result, none_if_missing},
    family::SETTLE_POLL_INTERVAL,
    gate_hold::GateHold,
    lists::{self, CopyRule},
    migration::{Migration, Selection},
    report::{MovedFamily, Purpose, Report},
    schedules::HeldSchedules,
    source::{IDENTITY, is_open, is_replaced},
    steps::{SourceStatus, TargetStatus},
    target::target_status,
    verify::Verification,
};

/// How many times the command lists the runs that started during the move.
const PASSES_MAX: usize = 10;
/// How many times the command moves runs that the comparison of both servers finds left over.
const ROUNDS_MAX: usize = 3;
/// How many of the last terminated runs must be listed as closed. Each shard of a Temporal server has its own lag.
const WITNESSES: usize = 16;
/// How long the command waits for that.
const LIST_LAG_MAX: Duration = Duration::from_secs(300);

/// How long after its last progress the command waits for running activities.
const ACTIVITY_WAIT: Duration = Duration::from_secs(30);
const ACTIVITY_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// What the families of one command share.
struct Movement {
    held: HeldSchedules,
    report: Mutex<Report>,
    /// Workflow IDs of the roots of families that are moving or were refused, so that their other members do not read
    /// them again. It also has the IDs in `ready`: their duplicate runs wait for the next pass.
    claimed: Mutex<BTreeSet<String>>,
    /// See [`MovedFamily::ready`]. They begin at the end of each pass.
    ready: Mutex<Vec<(Time, WorkflowExecution)>>,
    /// The runs that a user's filter matched. It may no longer match them once they have ended.
    selected: Option<Mutex<Vec<WorkflowExecution>>>,
    ended_last: Mutex<VecDeque<WorkflowExecution>>,
    /// True if the current pass has left a family behind because of a running activity.
    awaits_activity: AtomicBool,
}

impl Migration {
    /// Moves all selected runs and the settings that they need, and compares both servers. `progress` gets the report
    /// periodically.
    ///
    /// # Errors
    /// If a server does not answer, or refuses the caller. The command can be repeated.
    pub async fn run(&self, selection: &Selection, progress: impl Fn(&Report)) -> Result<Report> {
        let began = Instant::now();
        let mut report = self.settings(false).await?;
        let movement = Movement {
            held: self.hold_schedules(selection, false, &mut report).await?,
            report: Mutex::new(report),
            claimed: Mutex::default(),
            ready: Mutex::default(),
            selected: (!selection.is_whole()).then(Mutex::default),
            ended_last: Mutex::default(),
            awaits_activity: AtomicBool::default(),
        };
        let move_one = async |run: WorkflowExecution| {
            self.move_one(run, &movement).await?;
            progress(&movement.report.lock());
            Ok(())
        };
        // A copy that another run has superseded goes before its relatives ask for its workflow ID.
        let settle = async |run: WorkflowExecution| match self.is_settled(&run).await {
            Err(error) if error.is_of_all() => Err(error),
            // Its move reports any other error.
            _ => Ok(()),
        };
        lists::for_each(&self.to, &self.namespace, &lists::incomplete_imports(), &settle).await?;
        let report = &movement.report;
        let passes = Box::pin(async {
            let (mut passes, mut last_progress) = (0, Instant::now());
            while passes < PASSES_MAX {
                let before = report.lock().runs;
                // Each pass finds the refused runs again: here if they have ended on the old server, or else there.
                report.lock().forget_refusals();
                movement.claimed.lock().clear();
                lists::for_each(&self.to, &self.namespace, &lists::incomplete_imports(), &move_one)
                    .await?;
                let (from, namespace, query) = (&self.from, &self.namespace, &selection.query);
                lists::for_each_open(from, namespace, query, CopyRule::Skip, &move_one).await?;
                self.begin_ready(&movement).await?;
                let awaits_activity = movement.awaits_activity.swap(false, Ordering::Relaxed);
                let has_progressed = report.lock().runs != before;
                if has_progressed {
                    last_progress = Instant::now();
                }
                if awaits_activity && last_progress.elapsed() < ACTIVITY_WAIT {
                    sleep(ACTIVITY_POLL_INTERVAL).await;
                } else if !has_progressed {
                    break;
                }
                passes += usize::from(has_progressed);
            }
            Ok(())
        });
        let target = self.target();
        GateHold::begin(target, &selection.query).await?.renew_during(target, passes).await?;
        let mut released = report.lock().clone();
        self.release_schedules(&movement.held, &mut released).await?;
        *report.lock() = released;

        let ended_last = std::mem::take(&mut *movement.ended_last.lock());
        self.await_listed_as_ended(ended_last).await?;
        let verification = Verification::new(self, Purpose::Move, report, &progress);
        let selected = movement.selected.as_ref().map(|runs| std::mem::take(&mut *runs.lock()));
        verification.compare_listed(selection, selected.unwrap_or_default(), began).await?;
        for _ in 0..ROUNDS_MAX {
            let leftovers = verification.take_leftovers();
            if leftovers.is_empty() {
                break;
            }
            let began = Instant::now();
            movement.claimed.lock().clear();
            lists::visit_all(leftovers.clone(), &move_one).await?;
            self.begin_ready(&movement).await?;
            verification.compare(leftovers).await?;
            verification.compare_open_listed(selection, began).await?;
        }
        verification.finish(selection).await?;
        // Without them, an ID reuse policy would let finished work run again.
        self.copy_closed(&selection.query, report, &progress).await?;
        Ok(movement.report.into_inner())
    }

    /// Begins the runs that may request permits, oldest first, once the gates have counted all holders.
    async fn begin_ready(&self, movement: &Movement) -> Result<()> {
        let mut ready = std::mem::take(&mut *movement.ready.lock());
        ready.sort_by_key(|(start_time, _)| *start_time);
        let Some((_, first)) = ready.first() else { return Ok(()) };
        if let Some(warning) = self.target().await_claims(IDENTITY).await? {
            movement.report.lock().warn(first, warning);
        }
        let begin = async |run: WorkflowExecution| {
            match self.target().order(&run, ImportOrder::Begin).await {
                Err(error) if error.is_of_all() => return Err(error),
                Err(error) => {
                    movement.report.lock().refuse(&run.workflow_id, &run.run_id, error.to_string());
                }
                Ok(_) => {}
            }
            Ok(())
        };
        lists::visit_all(ready.into_iter().map(|(_, run)| run).collect(), &begin).await
    }

    /// Waits until the lists of the old server show the move, and thus all runs that started before it.
    async fn await_listed_as_ended(&self, runs: VecDeque<WorkflowExecution>) -> Result<()> {
        let until = Instant::now() + LIST_LAG_MAX;
        for run in runs {
            let query = lists::runs_of(&run.workflow_id);
            loop {
                let listed = lists::all(&self.from, &self.namespace, &query).await?;
                let own = listed.iter().find(|info| info.execution.as_ref() == Some(&run));
                if own.is_some_and(|info| !is_open(info.status())) {
                    break;
                }
                // No list will show a run that was deleted.
                if none_if_missing(self.source().describe(&run.workflow_id, &run.run_id).await)?
                    .is_none()
                {
                    break;
                }
                if Instant::now() >= until {
                    return Err(Error::Invalid(format!(
                        "the workflow lists of {} are more than {} s behind, and may lack workflows",
                        self.from.address(),
                        LIST_LAG_MAX.as_secs()
                    )));
                }
                sleep(SETTLE_POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Moves the family of a run, and reports the outcome.
    async fn move_one(&self, run: WorkflowExecution, movement: &Movement) -> Result<()> {
        let mut refused = vec![run.clone()];
        let moved = async {
            if self.is_settled(&run).await? {
                return Ok(MovedFamily::default());
            }
            let top = self.source().top(&run).await?;
            let id = top.execution.workflow_id.clone();
            if !movement.claimed.lock().insert(id.clone()) {
                return Ok(MovedFamily::default());
            }
            let family = self.source().family_of(top).await?;
            let open = family.iter().filter(|member| member.on_source == SourceStatus::Open);
            refused.extend(open.map(|member| member.execution.clone()).filter(|one| *one != run));
            let moved = self.move_family(family, &movement.held).await;
            let mut claimed = movement.claimed.lock();
            match &moved {
                Ok(MovedFamily { ready, .. }) if !ready.is_empty() => {
                    claimed.extend(ready.iter().map(|(_, run)| run.workflow_id.clone()));
                }
                Err(_) if refused.len() > 1 => {}
                _ => drop(claimed.remove(&id)),
            }
            moved
        };
        let moved: Result<MovedFamily> = moved.await;
        let mut report = movement.report.lock();
        match moved {
            Err(error) if error.is_of_all() => return Err(error),
            Err(error) => {
                if matches!(error, Error::RunningActivity { .. }) {
                    movement.awaits_activity.store(true, Ordering::Relaxed);
                }
                for run in refused {
                    report.refuse(&run.workflow_id, &run.run_id, error.to_string());
                }
            }
            Ok(moved) => {
                report.add_family(&moved);
                movement.ready.lock().extend(moved.ready);
                let mut ended_last = movement.ended_last.lock();
                // A run that has just closed by itself must be listed as closed too, or it would not be copied.
                ended_last.extend(moved.top.clone());
                if ended_last.len() > WITNESSES {
                    ended_last.pop_front();
                }
                if let Some(selected) = &movement.selected {
                    selected.lock().extend(moved.top);
                }
            }
        }
        Ok(())
    }

    /// True if a listed run needs no move. It may have begun here already: lists of the old server lag, and relatives
    /// move before their turn. Or an interrupted command copied it, and another run has followed it since.
    async fn is_settled(&self, run: &WorkflowExecution) -> Result<bool> {
        let on_target = self.target().order(run, ImportOrder::Look).await?;
        if on_target.stage() == ImportStage::Arriving
            && !on_target.is_closed
            && self.source().is_superseded(run).await?
        {
            // The copy holds the workflow ID that the next run needs.
            self.target().order(run, ImportOrder::Discard).await?;
            return Ok(true);
        }
        Ok(target_status(&on_target) == TargetStatus::Begun)
    }

    /// Copies closed runs, latest first.
    async fn copy_closed(
        &self,
        query: &str,
        report: &Mutex<Report>,
        progress: &impl Fn(&Report),
    ) -> Result<()> {
        let query = lists::only_closed(query);
        let retention =
            Retention::from_description(&self.namespace_of(&self.to).await?.unwrap_or_default());
        let mut token = Bytes::new();
        loop {
            let (runs, next) = lists::page(&self.from, &self.namespace, &query, token).await?;
            // One after the other, so that the latest run of a workflow ID arrives first.
            for run in runs.into_iter().filter_map(|info| info.execution) {
                match self.copy_closed_run(&run, retention).await {
                    Err(error) if error.is_of_all() => return Err(error),
                    Err(error) => {
                        report.lock().refuse(&run.workflow_id, &run.run_id, error.to_string());
                    }
                    Ok(is_new) => report.lock().closed += u64::from(is_new),
                }
                progress(&report.lock());
            }
            token = next;
            if token.is_empty() {
                return Ok(());
            }
        }
    }

    async fn copy_closed_run(&self, run: &WorkflowExecution, retention: Retention) -> Result<bool> {
        let on_target = self.target().order(run, ImportOrder::Look).await?;
        if on_target.is_here
            && !matches!(on_target.stage(), ImportStage::Arriving | ImportStage::Ready)
        {
            return Ok(false);
        }
        let member = self.source().inspect(run, None).await?;
        // The workflow goes on here, or did.
        if member.on_source == SourceStatus::Ended || member.is_ended_duplicate_run() {
            return Ok(false);
        }
        // A child that is ready begins with its family.
        let is_child = member.info().is_some_and(|info| info.parent_execution.is_some());
        if on_target.stage() == ImportStage::Ready && (is_child || !on_target.is_closed) {
            return Ok(false);
        }
        let latest = none_if_missing(self.source().describe(&run.workflow_id, "").await)?;
        let copied = self.copy_history(&member, on_target).await?;
        if let Err(error) = self.check_known(&copied.unknown_fields) {
            self.target().order(run, ImportOrder::Discard).await?;
            return Err(error);
        }
        if !is_child || copied.has_reset {
            // Only the description has the IDs of the requests that started or reset the run.
            let description = member.description.encode_to_vec().into();
            let step = ImportDescription { description, parent_run_id: String::new() };
            self.target().import(run, ImportStep::Description(step)).await?;
        }
        self.target().keep_closed(run, is_replaced(run, latest.as_ref(), retention)).await?;
        Ok(true)
    }
}
