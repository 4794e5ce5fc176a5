//! Moves the runs of a namespace.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use everspan_admin::{ImportDescription, ImportOrder, ImportStage, ImportStep, ImportedRun};
use everspan_execution::state::import::DIVISION;
use everspan_proto::{
    common::WorkflowExecution, enums::EventType, history::HistoryEvent, workflowservice as api,
};
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use prost::Message;
use tokio::time::sleep;

use crate::{
    error::{Error, Result},
    family::{MOVED, Member, Source},
    histories::{self, HistoryReader, Tail},
    obstacles,
    remote::Remote,
    report::Report,
    schedules::HeldSchedules,
    steps::{Here, Standing, Step, There, next_step},
    target::Target,
};

/// Runs on a page of a list.
const PAGE: i32 = 200;
/// Families that move at the same time.
const AT_ONCE: usize = 8;
/// How often the command looks for runs that began meanwhile.
const PASSES_MAX: usize = 10;
/// How long a family may have a child that is starting before it is refused.
const QUIET_TRIES: usize = 20;
const QUIET_PAUSE: Duration = Duration::from_millis(250);

/// Which runs of a namespace move.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// A list filter; empty for all. Schedules move only with all workflows.
    pub query: String,
    /// True to copy closed runs, too.
    pub closed: bool,
}

/// A migration of one namespace between two servers.
#[derive(Debug)]
pub struct Migration {
    /// The old server.
    pub from: Remote,
    /// This server.
    pub to: Remote,
    pub namespace: String,
}

/// A run on both servers, while it moves.
struct MovingRun {
    member: Member,
    here: ImportedRun,
}

impl MovingRun {
    fn standing(&self) -> Standing {
        Standing { here: standing_here(&self.here), there: self.member.there }
    }
}

fn standing_here(run: &ImportedRun) -> Here {
    match (run.is_here, run.stage()) {
        (false, _) => Here::Missing,
        (true, ImportStage::Arriving | ImportStage::Copy) => Here::Arriving,
        (true, ImportStage::Ready) => Here::Ready,
        (true, ImportStage::Begun | ImportStage::None) => Here::Begun,
    }
}

/// The runs of a family that began here.
#[derive(Debug, Default)]
struct BegunRuns {
    runs: u64,
    events: u64,
}

impl Migration {
    pub(crate) fn source(&self) -> Source<'_> {
        Source { remote: &self.from, namespace: &self.namespace }
    }

    pub(crate) fn target(&self) -> Target<'_> {
        Target { remote: &self.to, namespace: &self.namespace, source: self.from.address() }
    }

    /// A page of a list, and where it goes on.
    pub(crate) async fn list(
        remote: &Remote,
        namespace: &str,
        query: &str,
        token: Bytes,
    ) -> Result<(Vec<WorkflowExecution>, Bytes)> {
        let request = api::ListWorkflowExecutionsRequest {
            namespace: namespace.to_owned(),
            page_size: PAGE,
            next_page_token: token,
            query: query.to_owned(),
        };
        let page = remote.list_workflow_executions(request).await?;
        let found = page.executions.into_iter().filter_map(|info| info.execution).collect();
        Ok((found, page.next_page_token))
    }

    /// Moves all selected runs, and the settings that they need. `tell` gets the report now and then.
    ///
    /// # Errors
    /// If a server does not answer, or refuses the caller. The command can be repeated.
    pub async fn run(&self, selection: &Selection, tell: impl Fn(&Report)) -> Result<Report> {
        let settings = self.settings(false).await?;
        let mut report =
            Report { namespace: self.namespace.clone(), settings, ..Report::default() };
        let held = self.hold_schedules(selection, false, &mut report).await?;
        let report = Mutex::new(report);
        let pending = format!("TemporalNamespaceDivision = '{DIVISION}'");
        for _ in 0..PASSES_MAX {
            let before = report.lock().runs;
            // Each pass finds the refused runs again: here if they have ended on the old server, or else there.
            report.lock().forget_refusals();
            self.move_listed(&self.to, &pending, &held, &report, &tell).await?;
            for status in ["Running", "Paused"] {
                let query = open_query(&selection.query, status);
                match self.move_listed(&self.from, &query, &held, &report, &tell).await {
                    // Older servers do not know this status.
                    Err(error) if status == "Paused" && error.is_unsupported() => {}
                    moved => moved?,
                }
            }
            let mut report = report.lock();
            report.has_new_starts = report.runs > before;
            if !report.has_new_starts {
                break;
            }
        }
        if selection.closed {
            self.copy_closed(&selection.query, &report, &tell).await?;
        }
        let mut report = report.into_inner();
        self.release_schedules(held, &mut report).await?;
        if selection.query.trim().is_empty() {
            self.verify_schedules(&mut report).await?;
        }
        Ok(report)
    }

    /// Moves the families of all runs in a list.
    async fn move_listed(
        &self,
        list: &Remote,
        query: &str,
        held: &HeldSchedules,
        report: &Mutex<Report>,
        tell: &impl Fn(&Report),
    ) -> Result<()> {
        let mut token = Bytes::new();
        let claimed = Mutex::new(BTreeSet::new());
        loop {
            let (runs, next) = Self::list(list, &self.namespace, query, token).await?;
            let moves = runs.into_iter().map(|run| self.move_one(run, held, &claimed, report));
            let mut moves = stream::iter(moves).buffer_unordered(AT_ONCE);
            while let Some(moved) = moves.next().await {
                moved?;
                tell(&report.lock());
            }
            token = next;
            if token.is_empty() {
                return Ok(());
            }
        }
    }

    /// Moves the family of a run, and reports what became of it. `claimed` has the first members of the families that
    /// are under way or were refused, so that their other members do not read them again.
    async fn move_one(
        &self,
        run: WorkflowExecution,
        held: &HeldSchedules,
        claimed: &Mutex<BTreeSet<String>>,
        report: &Mutex<Report>,
    ) -> Result<()> {
        let mut refused = vec![run.clone()];
        let moved = async {
            if self.is_settled(&run).await? {
                return Ok(BegunRuns::default());
            }
            let top = self.source().top(&run).await?;
            let id = top.execution.workflow_id.clone();
            if !claimed.lock().insert(id.clone()) {
                return Ok(BegunRuns::default());
            }
            let family = self.source().family_of(top).await?;
            let open = family.iter().filter(|member| member.there == There::Open);
            refused.extend(open.map(|member| member.execution.clone()).filter(|one| *one != run));
            let begun = self.move_family(family, held).await;
            if begun.is_ok() || refused.len() == 1 {
                claimed.lock().remove(&id);
            }
            begun
        };
        let moved: Result<BegunRuns> = moved.await;
        let mut report = report.lock();
        match moved {
            Err(error) if error.is_of_all() => return Err(error),
            Err(error) => {
                for run in refused {
                    report.refuse(&run.workflow_id, &run.run_id, error.to_string());
                }
            }
            Ok(BegunRuns { runs, events }) => {
                report.runs += runs;
                report.relatives += runs.saturating_sub(1);
                report.events += events;
            }
        }
        Ok(())
    }

    /// True if a listed run needs no move. It may have begun here: lists of the old server lag, and relatives come before
    /// their turn. Or it was copied by an interrupted command, and another run has followed it since.
    async fn is_settled(&self, run: &WorkflowExecution) -> Result<bool> {
        let here = self.target().order(run, ImportOrder::Look).await?;
        if here.stage() == ImportStage::Arriving
            && !here.is_closed
            && self.source().is_superseded(run).await?
        {
            // The copy holds the workflow ID that the next run needs.
            self.target().order(run, ImportOrder::Discard).await?;
            return Ok(true);
        }
        Ok(standing_here(&here) == Here::Begun)
    }

    /// Adds members to a family, with what this server has of them.
    async fn join(&self, runs: &mut Vec<MovingRun>, members: Vec<Member>) -> Result<()> {
        for member in members {
            let here = self.target().order(&member.execution, ImportOrder::Look).await?;
            runs.push(MovingRun { member, here });
        }
        Ok(())
    }

    async fn move_family(&self, family: Vec<Member>, held: &HeldSchedules) -> Result<BegunRuns> {
        let mut runs = Vec::new();
        self.join(&mut runs, family).await?;
        if let Some(run) = runs.iter().find(|run| run.here.stage() == ImportStage::Copy) {
            return Err(Error::Invalid(format!(
                "a copy of the run {} is here: delete it first",
                run.member.execution.run_id
            )));
        }
        let has_ended = runs.iter().any(|run| run.member.there == There::Ended);
        if !has_ended && let Err(error) = self.check_family(&mut runs, held).await {
            self.discard(&runs).await?;
            return Err(error);
        }
        let mut begun = BegunRuns::default();
        loop {
            let standings: Vec<Standing> = runs.iter().map(MovingRun::standing).collect();
            let step = next_step(&standings);
            let done = match step {
                Step::Done => return Ok(begun),
                Step::Copy(at) => self.copy(&mut runs[at]).await,
                Step::Follow(at) => self.follow(&mut runs[at]).await,
                Step::End(at) => self.end(&mut runs, at).await,
                Step::Complete(at) => self.complete(&mut runs, at).await,
                Step::Begin(at) => {
                    if runs[at].member.there == There::Ended {
                        begun.runs += 1;
                        begun.events += u64::try_from(runs[at].here.next_event_id - 1).unwrap_or(0);
                    }
                    self.begin(&mut runs[at]).await
                }
            };
            if let Err(error) = done {
                if error.is_of_all() {
                    return Err(error);
                }
                if runs.iter().any(|run| run.member.there == There::Ended) {
                    return Err(Error::Invalid(format!(
                        "it has ended on the old server and waits here: repeat the command ({error})"
                    )));
                }
                // All runs go on where they are.
                self.discard(&runs).await?;
                return Err(error);
            }
        }
    }

    /// Checks that a family can move, and that none of its children is starting now.
    async fn check_family(&self, runs: &mut [MovingRun], held: &HeldSchedules) -> Result<()> {
        for run in runs {
            let mut tries = 0;
            while let Some(what) = obstacles::in_progress(&run.member.description) {
                tries += 1;
                if tries > QUIET_TRIES {
                    return Err(Error::Invalid(what));
                }
                sleep(QUIET_PAUSE).await;
                let Member { execution, parent, .. } = run.member.clone();
                run.member = self.source().look(&execution, parent).await?;
            }
            let description = &run.member.description;
            if let Some(why) =
                obstacles::obstacle(description).or_else(|| held.obstacle(description))
            {
                let id = &run.member.execution.workflow_id;
                return Err(Error::Invalid(format!("the workflow {id:?} cannot move: {why}")));
            }
        }
        Ok(())
    }

    /// Deletes the copies of runs that go on where they are.
    async fn discard(&self, runs: &[MovingRun]) -> Result<()> {
        let waiting = |run: &&MovingRun| {
            matches!(run.here.stage(), ImportStage::Arriving | ImportStage::Ready)
        };
        for run in runs.iter().filter(waiting) {
            self.target().order(&run.member.execution, ImportOrder::Discard).await?;
        }
        Ok(())
    }

    async fn copy(&self, run: &mut MovingRun) -> Result<()> {
        let MovingRun { member, here } = run;
        let is_ended = member.there == There::Ended;
        *here = self.copy_history(&member.execution, *here, false, is_ended).await?;
        Ok(())
    }

    /// Copies the events that are missing here. If the migration ended the run, that last event stays behind.
    async fn copy_history(
        &self,
        execution: &WorkflowExecution,
        mut here: ImportedRun,
        is_closed: bool,
        is_ended: bool,
    ) -> Result<ImportedRun> {
        let mut reader = HistoryReader::new(&self.from, &self.namespace, execution);
        let mut last = Vec::new();
        while let Some(page) = reader.next().await? {
            let page = std::mem::replace(&mut last, page);
            here = self.target().send(execution, here, page, is_closed).await?;
        }
        if is_ended {
            drop_end(&mut last);
        }
        self.target().send(execution, here, last, is_closed).await
    }

    async fn follow(&self, run: &mut MovingRun) -> Result<()> {
        if run.here.is_here {
            self.target().order(&run.member.execution, ImportOrder::Discard).await?;
        }
        let next = WorkflowExecution {
            workflow_id: run.member.execution.workflow_id.clone(),
            run_id: run.member.next_run.clone().unwrap_or_default(),
        };
        run.member = self.source().look(&next, run.member.parent).await?;
        run.here = self.target().order(&run.member.execution, ImportOrder::Look).await?;
        Ok(())
    }

    /// Ends a run on the old server, with the new address as the reason.
    async fn end(&self, runs: &mut [MovingRun], at: usize) -> Result<()> {
        let member = &runs[at].member;
        let request = api::TerminateWorkflowExecutionRequest {
            namespace: self.namespace.clone(),
            workflow_execution: Some(member.execution.clone()),
            reason: format!("{MOVED}{}", self.to.address()),
            identity: "everspan import".into(),
            ..Default::default()
        };
        let (execution, parent) = (member.execution.clone(), member.parent);
        // Whatever the answer is, the run may have ended.
        runs[at].member.there = There::Ended;
        match self.from.terminate_workflow_execution(request).await {
            // The run closed by itself, or the end of its parent ended it.
            Err(error) if error.is_not_found() => {}
            ended => drop(ended?),
        }
        runs[at].member = self.source().look(&execution, parent).await?;
        Ok(())
    }

    /// Copies what happened to a run since it was copied, and what else the old server knows of it.
    async fn complete(&self, runs: &mut Vec<MovingRun>, at: usize) -> Result<()> {
        self.join_late_children(runs, at).await?;
        let parent = runs[at].member.parent.map(|at| runs[at].member.execution.run_id.clone());
        let MovingRun { member, here } = &mut runs[at];
        let execution = &member.execution;
        let info = member.description.workflow_execution_info.as_ref();
        let length = info.map_or(i64::MAX, |info| info.history_length);
        let known = (here.next_event_id, here.last_task_id);
        let tail = histories::tail(&self.from, &self.namespace, execution, known, length).await?;
        if matches!(tail, Tail::Changed) {
            *here = self.target().order(execution, ImportOrder::Discard).await?;
        }
        let is_ended = member.there == There::Ended;
        *here = match tail {
            Tail::Events(mut events) => {
                if is_ended {
                    drop_end(&mut events);
                }
                self.target().send(execution, *here, events, false).await?
            }
            Tail::Long | Tail::Changed => {
                self.copy_history(execution, *here, false, is_ended).await?
            }
        };
        let description = ImportDescription {
            description: member.description.encode_to_vec().into(),
            parent_run_id: parent.unwrap_or_default(),
        };
        *here = self.target().import(execution, ImportStep::Description(description)).await?;
        Ok(())
    }

    /// Adds the children that a run started after its family was read. Its end may have ended them, and then no list
    /// of open runs has them.
    async fn join_late_children(&self, runs: &mut Vec<MovingRun>, at: usize) -> Result<()> {
        if runs[at].member.description.pending_children.is_empty() {
            return Ok(());
        }
        let mut known = runs.iter().map(|run| run.member.execution.workflow_id.clone()).collect();
        let children = self.source().children(&runs[at].member, at, &mut known).await?;
        self.join(runs, children).await
    }

    async fn begin(&self, run: &mut MovingRun) -> Result<()> {
        run.here = self.target().order(&run.member.execution, ImportOrder::Begin).await?;
        Ok(())
    }

    /// Copies closed runs, latest first.
    async fn copy_closed(
        &self,
        query: &str,
        report: &Mutex<Report>,
        tell: &impl Fn(&Report),
    ) -> Result<()> {
        let query = closed_query(query);
        let mut token = Bytes::new();
        loop {
            let (runs, next) = Self::list(&self.from, &self.namespace, &query, token).await?;
            // One after the other, so that the latest run of a workflow ID arrives first.
            for run in runs {
                match self.copy_closed_run(&run).await {
                    Err(error) if error.is_of_all() => return Err(error),
                    Err(error) => {
                        report.lock().refuse(&run.workflow_id, &run.run_id, error.to_string());
                    }
                    Ok(is_new) => report.lock().closed += u64::from(is_new),
                }
                tell(&report.lock());
            }
            token = next;
            if token.is_empty() {
                return Ok(());
            }
        }
    }

    async fn copy_closed_run(&self, run: &WorkflowExecution) -> Result<bool> {
        let here = self.target().order(run, ImportOrder::Look).await?;
        if here.is_here && here.stage() != ImportStage::Arriving {
            return Ok(false);
        }
        let member = self.source().look(run, None).await?;
        if member.there == There::Ended {
            // It goes on here, or did.
            return Ok(false);
        }
        self.copy_history(run, here, true, false).await?;
        self.target().order(run, ImportOrder::Keep).await?;
        Ok(true)
    }
}

/// Drops the event with which the migration ended a run.
fn drop_end(events: &mut Vec<HistoryEvent>) {
    events.pop_if(|event| event.event_type() == EventType::WorkflowExecutionTerminated);
}

/// The filter for open runs.
pub(crate) fn open_query(query: &str, status: &str) -> String {
    with(query, &format!("ExecutionStatus = '{status}'"))
}

/// The filter for closed runs.
pub(crate) fn closed_query(query: &str) -> String {
    with(query, "CloseTime IS NOT NULL")
}

fn with(query: &str, condition: &str) -> String {
    match query.trim() {
        "" => condition.to_owned(),
        query => format!("({query}) AND {condition}"),
    }
}
