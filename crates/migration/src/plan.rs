//! Tells what a migration would do. It reads everything and changes nothing.

use std::{
    collections::{BTreeMap, HashSet},
    time::Instant,
};

use everspan_execution::{State, import};
use everspan_proto::{
    common::WorkflowExecution,
    enums::{PendingActivityState, TaskQueueType, WorkflowExecutionStatus as Status},
    taskqueue::TaskQueue,
    workflowservice as api,
};
use everspan_types::{Limits, NamespaceId, RunId};
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use uuid::Uuid;

use crate::{
    error::{Error, Result},
    family::Member,
    histories::{self, HistoryReader},
    movement::{Migration, Selection, closed_query, open_query},
    obstacles,
    report::{QueueReport, Report},
    schedules::HeldSchedules,
    steps::There,
};

/// Families read at the same time.
const AT_ONCE: usize = 8;
/// Most task queues in a report.
const QUEUES_MAX: usize = 1_000;
/// How much longer the move takes than the plan, as measured with short histories.
const MOVE_FACTOR: u64 = 4;

/// What the plan found so far.
struct Findings {
    report: Report,
    /// Runs that are counted. Each takes 16 bytes.
    known: HashSet<Uuid>,
    held: HeldSchedules,
}

impl Migration {
    /// Reads what a migration would move.
    ///
    /// # Errors
    /// If a server does not answer, or refuses the caller.
    pub async fn plan(&self, selection: &Selection, tell: impl Fn(&Report)) -> Result<Report> {
        let begin = Instant::now();
        let settings = self.settings(true).await?;
        let mut report =
            Report { namespace: self.namespace.clone(), settings, ..Report::default() };
        let held = self.hold_schedules(selection, true, &mut report).await?;
        let findings = Mutex::new(Findings { report, known: HashSet::new(), held });
        for status in ["Running", "Paused"] {
            let query = open_query(&selection.query, status);
            match self.plan_listed(&query, &findings, &tell).await {
                Err(error) if status == "Paused" && error.is_unsupported() => {}
                planned => planned?,
            }
        }
        if selection.closed {
            findings.lock().report.closed = self.count_closed(&selection.query).await?;
        }
        let mut report = findings.into_inner().report;
        self.note_workers(&mut report.task_queues).await?;
        report.seconds = begin.elapsed().as_secs().saturating_mul(MOVE_FACTOR) + 1;
        Ok(report)
    }

    async fn plan_listed(
        &self,
        query: &str,
        findings: &Mutex<Findings>,
        tell: &impl Fn(&Report),
    ) -> Result<()> {
        let mut token = bytes::Bytes::new();
        loop {
            let (runs, next) = Self::list(&self.from, &self.namespace, query, token).await?;
            let reads = runs.into_iter().map(|run| self.plan_one(run, findings));
            let mut reads = stream::iter(reads).buffer_unordered(AT_ONCE);
            while let Some(read) = reads.next().await {
                read?;
                tell(&findings.lock().report);
            }
            token = next;
            if token.is_empty() {
                return Ok(());
            }
        }
    }

    async fn plan_one(&self, run: WorkflowExecution, findings: &Mutex<Findings>) -> Result<()> {
        let id = run.run_id.parse().unwrap_or_default();
        if findings.lock().known.contains(&id) {
            return Ok(());
        }
        let family = match self.source().family(&run).await {
            Err(error) if error.is_of_all() => return Err(error),
            Err(error) => {
                findings.lock().report.refuse(&run.workflow_id, &run.run_id, error.to_string());
                return Ok(());
            }
            Ok(family) => family,
        };
        let mut sizes = Vec::new();
        let mut refusal: Option<(String, String)> = None;
        for member in &family {
            if let Some(why) = findings.lock().held.obstacle(&member.description) {
                refusal.get_or_insert((member.execution.workflow_id.clone(), why));
            }
            match self.examine(member).await {
                Err(error) if error.is_of_all() => return Err(error),
                Err(error) => {
                    let id = member.execution.workflow_id.clone();
                    refusal.get_or_insert((id, error.to_string()));
                }
                Ok(size) => sizes.push(size),
            }
        }
        let mut findings = findings.lock();
        let Findings { report, known, .. } = &mut *findings;
        // Another run of the family may have been read at the same time.
        if !known.insert(id) {
            return Ok(());
        }
        for member in &family {
            let execution = &member.execution;
            known.insert(execution.run_id.parse().unwrap_or_default());
            if let Some((of, reason)) = &refusal {
                let reason = match *of == execution.workflow_id {
                    true => reason.clone(),
                    false => format!("the related workflow {of:?} cannot move: {reason}"),
                };
                report.refuse(&execution.workflow_id, &execution.run_id, reason);
            } else if member.there == There::Open {
                note(report, member);
                report.relatives += u64::from(execution.run_id != run.run_id);
            }
        }
        if refusal.is_none() {
            report.events += sizes.iter().map(|(events, _)| events).sum::<u64>();
            report.bytes += sizes.iter().map(|(_, bytes)| bytes).sum::<u64>();
        }
        Ok(())
    }

    /// Reads and folds the history of a run. Returns its number of events, and its size in bytes.
    async fn examine(&self, member: &Member) -> Result<(u64, u64)> {
        if member.there != There::Open {
            return Ok((0, 0));
        }
        if let Some(why) = obstacles::obstacle(&member.description) {
            return Err(Error::Invalid(why));
        }
        self.check_is_free(&member.execution).await?;
        let run = import::ImportedRun {
            namespace: NamespaceId(Uuid::nil()),
            namespace_name: self.namespace.clone(),
            workflow_id: member.execution.workflow_id.clone(),
            run_id: RunId(member.execution.run_id.parse().unwrap_or_default()),
            source: self.from.address().to_owned(),
        };
        let (mut state, limits) = (State::importing(run), Limits::default());
        let mut reader = HistoryReader::new(&self.from, &self.namespace, &member.execution);
        while let Some(events) = reader.next().await? {
            let bytes = histories::encoded(events.clone()).len();
            let taken = state.import_events(&events, bytes, &limits);
            taken.map_err(|error| Error::Invalid(error.to_string()))?;
        }
        let info = &state.info;
        let count = |number: i64| u64::try_from(number).unwrap_or(0);
        Ok((count(info.next_event_id - 1), count(info.history_bytes)))
    }

    /// Checks that no other open run has the workflow ID here.
    async fn check_is_free(&self, execution: &WorkflowExecution) -> Result<()> {
        let request = api::DescribeWorkflowExecutionRequest {
            namespace: self.namespace.clone(),
            execution: Some(WorkflowExecution {
                workflow_id: execution.workflow_id.clone(),
                run_id: String::new(),
            }),
        };
        let found = match self.to.describe_workflow_execution(request).await {
            // Neither may the namespace exist yet.
            Err(error) if error.is_not_found() => return Ok(()),
            found => found?.workflow_execution_info.unwrap_or_default(),
        };
        let run_id = found.execution.clone().unwrap_or_default().run_id;
        let is_open = matches!(found.status(), Status::Running | Status::Paused);
        if is_open && run_id != execution.run_id {
            return Err(Error::Invalid(format!(
                "{} has the open run {run_id} of this workflow ID",
                self.to.address()
            )));
        }
        Ok(())
    }

    async fn count_closed(&self, query: &str) -> Result<u64> {
        let (mut count, mut token) = (0, bytes::Bytes::new());
        loop {
            let query = closed_query(query);
            let (runs, next) = Self::list(&self.from, &self.namespace, &query, token).await?;
            count += runs.len() as u64;
            token = next;
            if token.is_empty() {
                return Ok(count);
            }
        }
    }

    /// Finds out which task queues still have workers on the old server.
    async fn note_workers(&self, queues: &mut BTreeMap<String, QueueReport>) -> Result<()> {
        for (name, queue) in queues.iter_mut() {
            for kind in [TaskQueueType::Workflow, TaskQueueType::Activity] {
                let request = api::DescribeTaskQueueRequest {
                    namespace: self.namespace.clone(),
                    task_queue: Some(TaskQueue { name: name.clone(), ..TaskQueue::default() }),
                    task_queue_type: kind as i32,
                    ..Default::default()
                };
                let found = self.from.describe_task_queue(request).await?;
                queue.has_workers |= !found.pollers.is_empty();
            }
        }
        Ok(())
    }
}

/// Counts a run that can move.
fn note(report: &mut Report, member: &Member) {
    report.runs += 1;
    let activities = &member.description.pending_activities;
    let started = activities.iter().filter(|activity| {
        matches!(
            activity.state(),
            PendingActivityState::Started
                | PendingActivityState::CancelRequested
                | PendingActivityState::PauseRequested
        )
    });
    report.started_activities += started.count() as u64;
    let info = member.description.workflow_execution_info.as_ref();
    let name = info.map(|info| info.task_queue.clone()).unwrap_or_default();
    if report.task_queues.len() < QUEUES_MAX || report.task_queues.contains_key(&name) {
        report.task_queues.entry(name).or_default().runs += 1;
    }
}
