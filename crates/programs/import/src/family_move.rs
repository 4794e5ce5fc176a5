//! Performs the steps that move one family. [`crate::steps`] decides their order.

use std::collections::{BTreeSet, HashMap};

use everspan_admin_api::{ImportDescription, ImportOrder, ImportStage, ImportStep, ImportedRun};
use everspan_execution::import::completes_task;
use everspan_history::reset::undo::is_started;
use everspan_proto::{enums::EventType, history::HistoryEvent};
use everspan_types::Time;
use prost::Message;
use tokio::time::sleep;

use crate::{
    admission::about,
    error::{Error, Result},
    family::{SETTLE_ATTEMPTS_MAX, SETTLE_POLL_INTERVAL},
    histories::{self, HistoryReader, Tail},
    migration::Migration,
    move_blockers::{self, Requests},
    report::MovedFamily,
    schedules::HeldSchedules,
    source::{Ending, Member},
    steps::{Checks, MoveStatus, SourceStatus, Step, TargetStatus, next_step},
    target::target_status,
    task_queues::UsedQueues,
    unknown_fields::UnknownFields,
};

/// How often a family may change between its check and its end before it is refused.
const CHANGES_MAX: usize = 5 * SETTLE_ATTEMPTS_MAX;

/// A run on both servers, while it moves.
struct MovingRun {
    member: Member,
    on_target: ImportedRun,
    /// The requests that this command found while it copied the history. None if an earlier command made the copy.
    requests: Option<Requests>,
    /// True if this command found a completed workflow task after the last reset while it copied the history.
    has_completed_task: bool,
}

impl MovingRun {
    /// True if the workflow or one of its activities may request a permit once the run begins.
    fn may_request_permit(&self) -> bool {
        let activities = &self.member.description.pending_activities;
        self.member.on_source == SourceStatus::Ended
            && !(self.has_completed_task && activities.iter().all(is_started))
    }

    /// Adds the run to the figures of its family.
    fn count(&self, moved: &mut MovedFamily) {
        if self.member.on_source == SourceStatus::Ended {
            moved.runs += 1;
            moved.events += u64::try_from(self.on_target.next_event_id - 1).unwrap_or(0);
            moved.started_activities += move_blockers::started_activities(&self.member.description);
        }
    }

    fn move_status(&self, has_ended: bool) -> MoveStatus {
        let on_source = self.member.on_source;
        let is_stale = self.requests.is_none() && on_source == SourceStatus::Open && !has_ended;
        match target_status(&self.on_target) {
            TargetStatus::Arriving if is_stale => {
                MoveStatus { on_target: TargetStatus::Missing, on_source }
            }
            on_target => MoveStatus { on_target, on_source },
        }
    }
}

fn members(runs: &[MovingRun]) -> Vec<&Member> {
    runs.iter().map(|run| &run.member).collect()
}

fn stages(runs: &[MovingRun]) -> Vec<(&Member, ImportStage)> {
    runs.iter().map(|run| (&run.member, run.on_target.stage())).collect()
}

fn has_ended(runs: &[MovingRun]) -> bool {
    runs.iter().any(|run| run.member.on_source == SourceStatus::Ended)
}

/// A history that was copied.
pub(crate) struct CopiedHistory {
    on_target: ImportedRun,
    requests: Requests,
    has_completed_task: bool,
    pub(crate) has_reset: bool,
    queues: UsedQueues,
    pub(crate) unknown_fields: UnknownFields,
}

impl Migration {
    /// Moves a family, or resumes the move of an interrupted command. The caller begins the runs in
    /// [`MovedFamily::ready`].
    ///
    /// # Errors
    /// With the reason why it stays on the old server, or waits here.
    pub(crate) async fn move_family(
        &self,
        family: Vec<Member>,
        held: &HeldSchedules,
    ) -> Result<MovedFamily> {
        let mut runs = Vec::new();
        self.join(&mut runs, family).await?;
        if let Some(run) = runs.iter().find(|run| run.on_target.stage() == ImportStage::Copy) {
            return Err(Error::Invalid(format!(
                "a read-only import of the run {} exists on the new server: delete it first",
                run.member.execution.run_id
            )));
        }
        // The end of its relatives would be news for a run that stays open.
        let on_both = MoveStatus { on_target: TargetStatus::Begun, on_source: SourceStatus::Open };
        if let Some(run) = runs.iter().find(|run| run.move_status(false) == on_both)
            && !has_ended(&runs)
            // The family may have moved since it was read.
            && self.source().inspect(&run.member.execution, None).await?.on_source == SourceStatus::Open
        {
            let why = self.on_both_servers(&run.member).await?;
            return Err(about(&run.member, Error::Invalid(why)));
        }
        if let Some(duplicate_run) =
            runs.first().filter(|run| run.member.ending == Some(Ending::Merged))
        {
            self.forward_messages(&duplicate_run.member).await?;
        }
        match self.do_steps(&mut runs, held).await {
            Err(error) if error.is_of_all() => Err(error),
            Err(error) if has_ended(&runs) => {
                self.check_destination(&stages(&runs)).await?;
                Err(Error::Invalid(format!(
                    "it has ended on the old server but has not resumed on the new one: repeat the command ({error})"
                )))
            }
            Err(error) => {
                // All runs go on where they are.
                self.discard(&runs).await?;
                Err(error)
            }
            Ok(moved) => Ok(MovedFamily {
                top: runs.first().map(|run| run.member.execution.clone()),
                ..moved
            }),
        }
    }

    async fn do_steps(
        &self,
        runs: &mut Vec<MovingRun>,
        held: &HeldSchedules,
    ) -> Result<MovedFamily> {
        let (mut moved, mut checks) = (MovedFamily::default(), Checks::None);
        let (mut changes, mut pauses) = (0, 0);
        loop {
            let is_committed = has_ended(runs);
            let statuses: Vec<MoveStatus> =
                runs.iter().map(|run| run.move_status(is_committed)).collect();
            let step = next_step(&statuses, checks);
            if step != Step::Done {
                self.check_destination(&stages(runs)).await?;
            }
            let mut has_changed = false;
            match step {
                Step::Done => return Ok(moved),
                Step::Discard => return self.discard(runs).await.map(|()| moved),
                Step::Admit => match self.admit(&members(runs), held).await? {
                    Some(action) => {
                        self.discard(runs).await?;
                        moved.merged +=
                            u64::from(self.end_duplicate_run(&runs[0].member, action).await?);
                        return Ok(moved);
                    }
                    None => checks = Checks::Admitted,
                },
                Step::Copy(at) => self.copy(&mut runs[at], is_committed).await?,
                Step::Confirm => {
                    has_changed = self.read_again(runs).await?;
                    self.check_blockers(members(runs), held)?;
                    self.check_idle(members(runs))?;
                    checks = Checks::Confirmed;
                    if let Some(what) = in_progress(runs) {
                        pauses += 1;
                        if pauses > SETTLE_ATTEMPTS_MAX {
                            return Err(Error::Invalid(what));
                        }
                        sleep(SETTLE_POLL_INTERVAL).await;
                        checks = Checks::Admitted;
                    }
                }
                Step::Follow(at) => {
                    self.follow(&mut runs[at]).await?;
                    has_changed = true;
                }
                Step::End(at) => {
                    self.end(runs, at).await?;
                    let member = &runs[at].member;
                    has_changed = member.on_source != SourceStatus::Ended;
                    if let Some(name) = self.running_activity(member).filter(|_| !has_changed) {
                        moved.interrupted.push((member.execution.clone(), name.to_owned()));
                    }
                }
                Step::Complete(at) => self.complete(runs, at).await?,
                Step::Begin(_) if self.must_begin_last(runs).await? => {
                    return Ok(left_ready(runs, moved));
                }
                Step::Begin(at) => self.begin(&mut runs[at], &mut moved).await?,
            }
            if has_changed && !has_ended(runs) {
                changes += 1;
                if changes > CHANGES_MAX {
                    return Err(Error::Invalid("it keeps changing: stop its workers".into()));
                }
                if step != Step::Confirm {
                    self.read_again(runs).await?;
                }
                checks = Checks::None;
            }
        }
    }

    /// Adds members to a family, each with its state on this server.
    async fn join(&self, runs: &mut Vec<MovingRun>, members: Vec<Member>) -> Result<()> {
        for member in members {
            let on_target = self.target().order(&member.execution, ImportOrder::Look).await?;
            runs.push(MovingRun { member, on_target, requests: None, has_completed_task: false });
        }
        Ok(())
    }

    /// Reads a family again. Returns true if it has other members now, or one has closed.
    async fn read_again(&self, runs: &mut Vec<MovingRun>) -> Result<bool> {
        let family = self.source().family(&runs[0].member.execution).await?;
        let mut before: HashMap<String, MovingRun> =
            runs.drain(..).map(|run| (run.member.execution.run_id.clone(), run)).collect();
        let mut has_changed = false;
        for member in family {
            if let Some(run) = before.remove(&member.execution.run_id) {
                has_changed |= run.member.on_source != member.on_source;
                runs.push(MovingRun { member, ..run });
            } else {
                has_changed = true;
                self.join(runs, vec![member]).await?;
            }
        }
        let gone: Vec<MovingRun> = before.into_values().collect();
        self.discard(&gone).await?;
        Ok(has_changed || !gone.is_empty())
    }

    /// Deletes the copies of runs that stay on the old server.
    async fn discard(&self, runs: &[MovingRun]) -> Result<()> {
        let waiting = |run: &&MovingRun| {
            matches!(run.on_target.stage(), ImportStage::Arriving | ImportStage::Ready)
        };
        for run in runs.iter().filter(waiting) {
            self.target().order(&run.member.execution, ImportOrder::Discard).await?;
        }
        Ok(())
    }

    async fn copy(&self, run: &mut MovingRun, is_committed: bool) -> Result<()> {
        let copied = self.copy_history(&run.member, run.on_target).await;
        let copied = match copied {
            Err(error) if !error.is_of_all() => {
                // A part of the history may have arrived.
                run.on_target =
                    self.target().order(&run.member.execution, ImportOrder::Look).await?;
                return Err(error);
            }
            copied => copied?,
        };
        (run.on_target, run.requests) = (copied.on_target, Some(copied.requests));
        run.has_completed_task = copied.has_completed_task;
        if is_committed {
            return Ok(());
        }
        self.check_known(&copied.unknown_fields)?;
        self.copy_queue_settings(copied.queues).await
    }

    /// Copies the events that this server lacks. If the migration terminated the run, that last event is not copied.
    pub(crate) async fn copy_history(
        &self,
        member: &Member,
        mut on_target: ImportedRun,
    ) -> Result<CopiedHistory> {
        let execution = &member.execution;
        let is_closed = matches!(member.on_source, SourceStatus::Closed | SourceStatus::Continued);
        let mut reader = HistoryReader::new(&self.from, &self.namespace, execution);
        let (mut last, mut requests, mut queues) =
            (Vec::new(), Requests::default(), UsedQueues::default());
        let (mut has_completed_task, mut has_reset) = (false, false);
        while let Some(page) = reader.next().await? {
            for event in &page {
                has_completed_task = completes_task(event).unwrap_or(has_completed_task);
                has_reset |= completes_task(event) == Some(false);
                requests.record(event);
                queues.record(event);
            }
            if !page.is_empty() {
                let page = std::mem::replace(&mut last, page);
                on_target = self.target().send(execution, on_target, page, is_closed).await?;
            }
        }
        // An open run may have ended since it was described: with its parent, or by another command.
        if !is_closed {
            drop_end(&mut last);
        }
        on_target = self.target().send(execution, on_target, last, is_closed).await?;
        let unknown_fields = reader.unknown_fields;
        Ok(CopiedHistory {
            on_target,
            requests,
            has_completed_task,
            has_reset,
            queues,
            unknown_fields,
        })
    }

    async fn follow(&self, run: &mut MovingRun) -> Result<()> {
        if run.on_target.is_here {
            self.target().order(&run.member.execution, ImportOrder::Discard).await?;
        }
        let next = run.member.sibling(&run.member.next_run.clone().unwrap_or_default());
        run.member = self.source().inspect(&next, run.member.parent).await?;
        run.on_target = self.target().order(&run.member.execution, ImportOrder::Look).await?;
        (run.requests, run.has_completed_task) = (None, false);
        Ok(())
    }

    /// Ends a run on the old server, with the new address as the reason.
    async fn end(&self, runs: &mut [MovingRun], at: usize) -> Result<()> {
        if ended_parent(runs, at).is_none() {
            self.source().await_close_policy(&runs[at].member).await?;
        }
        let ending = Ending::Moved(self.to.destination().await?.clone());
        let member = &mut runs[at].member;
        // Whatever the answer is, the run may have ended.
        member.on_source = SourceStatus::Ended;
        *member = self.source().end(member, ending, self.to.address()).await?;
        Ok(())
    }

    /// Copies the events that a run got after its first copy, and its description on the old server.
    async fn complete(&self, runs: &mut Vec<MovingRun>, at: usize) -> Result<()> {
        self.join_late_children(runs, at).await?;
        let parent_run_id = ended_parent(runs, at).map(|parent| parent.execution.run_id.clone());
        let MovingRun { member, on_target, .. } = &mut runs[at];
        let execution = &member.execution;
        let length = member.info().map_or(i64::MAX, |info| info.history_length);
        let known = (on_target.next_event_id, on_target.last_task_id);
        let tail = histories::tail(&self.from, &self.namespace, execution, known, length).await?;
        if matches!(tail, Tail::Changed) {
            *on_target = self.target().order(execution, ImportOrder::Discard).await?;
        }
        *on_target = match tail {
            Tail::Events(mut events) => {
                if member.on_source == SourceStatus::Ended {
                    drop_end(&mut events);
                }
                self.target().send(execution, *on_target, events, false).await?
            }
            Tail::Long | Tail::Changed => self.copy_history(member, *on_target).await?.on_target,
        };
        let description = ImportDescription {
            description: member.description.encode_to_vec().into(),
            parent_run_id: parent_run_id.unwrap_or_default(),
        };
        *on_target = self.target().import(execution, ImportStep::Description(description)).await?;
        Ok(())
    }

    /// Adds the children that a run started after its family was read. Terminating the run may have terminated them
    /// too, and then no list of open runs shows them.
    async fn join_late_children(&self, runs: &mut Vec<MovingRun>, at: usize) -> Result<()> {
        if runs[at].member.description.pending_children.is_empty() {
            return Ok(());
        }
        let mut known: BTreeSet<String> =
            runs.iter().map(|run| run.member.execution.workflow_id.clone()).collect();
        let children = self.source().children(&mut runs[at].member, at, &mut known).await?;
        self.join(runs, children).await
    }

    /// True if a run of the family could take a permit whose holder has yet to arrive.
    async fn must_begin_last(&self, runs: &[MovingRun]) -> Result<bool> {
        Ok(ready(runs).any(MovingRun::may_request_permit)
            && self.target().has_concurrency_limits().await?)
    }

    async fn begin(&self, run: &mut MovingRun, moved: &mut MovedFamily) -> Result<()> {
        run.count(moved);
        run.on_target = self.target().order(&run.member.execution, ImportOrder::Begin).await?;
        Ok(())
    }
}

fn ready(runs: &[MovingRun]) -> impl Iterator<Item = &MovingRun> {
    runs.iter().filter(|run| run.on_target.stage() == ImportStage::Ready)
}

/// The outcome of a move that leaves the last step to the caller.
fn left_ready(runs: &[MovingRun], mut moved: MovedFamily) -> MovedFamily {
    for run in ready(runs) {
        run.count(&mut moved);
        let start_time = run.member.info().and_then(|info| info.start_time.as_ref());
        let start_time = start_time.map_or(Time::ZERO, Time::from_proto);
        moved.ready.push((start_time, run.member.execution.clone()));
    }
    moved
}

/// The parent of a member, if the migration ended it while it waited for that member.
fn ended_parent(runs: &[MovingRun], at: usize) -> Option<&Member> {
    let child = &runs[at].member;
    let parent = &runs[child.parent?].member;
    (parent.on_source == SourceStatus::Ended && parent.pending_child(child).is_some())
        .then_some(parent)
}

/// What the old server is doing for a family now. The run that waits for it is copied again.
fn in_progress(runs: &mut [MovingRun]) -> Option<String> {
    let mut what = None;
    for run in runs.iter_mut().filter(|run| run.member.on_source == SourceStatus::Open) {
        what = what.or_else(|| move_blockers::in_progress(&run.member.description));
        if let Some(requests) = run.requests.take_if(|requests| requests.in_progress().is_some()) {
            what = requests.in_progress();
        }
    }
    what
}

/// Drops the event with which the migration ended a run.
fn drop_end(events: &mut Vec<HistoryEvent>) {
    events.pop_if(|event| event.event_type() == EventType::WorkflowExecutionTerminated);
}
