//! The dry run of a migration. It reads everything and changes nothing.

use std::{
    collections::{BTreeMap, HashSet},
    time::Instant,
};

use everspan_admin_api::ImportOrder;
use everspan_execution::{State, import};
use everspan_proto::{
    common::WorkflowExecution, enums::TaskQueueType, taskqueue::TaskQueue, workflowservice as api,
};
use everspan_types::{Limits, NamespaceId, RunId};
use parking_lot::Mutex;
use uuid::Uuid;

use crate::{
    admission::about,
    duplicate_runs::DuplicateRunAction,
    error::{Error, Result, none_if_missing},
    histories::{self, HistoryReader},
    lists::{self, CopyRule},
    migration::{Migration, Selection},
    move_blockers,
    report::{QueueReport, Report},
    schedules::HeldSchedules,
    source::Member,
    steps::{SourceStatus, TargetStatus},
    target::target_status,
    task_queues::UsedQueues,
};

/// Most task queues in a report.
const QUEUES_MAX: usize = 1_000;
/// How much longer the move takes than the plan, as measured with short histories.
const MOVE_FACTOR: u64 = 5;

/// What the plan found so far.
struct Findings {
    report: Report,
    /// Runs that are counted. Each takes 16 bytes.
    known: HashSet<Uuid>,
}

/// The findings in the history of one run.
pub(crate) struct ExaminedRun {
    events: u64,
    bytes: u64,
    queues: UsedQueues,
}

impl Migration {
    /// Reads what a migration would move.
    ///
    /// # Errors
    /// If a server does not answer, or refuses the caller.
    pub async fn plan(&self, selection: &Selection, progress: impl Fn(&Report)) -> Result<Report> {
        let begin = Instant::now();
        let mut report = self.settings(true).await?;
        let held = self.hold_schedules(selection, true, &mut report).await?;
        let findings = Mutex::new(Findings { report, known: HashSet::new() });
        let plan_one = async |run: WorkflowExecution| {
            self.plan_one(run, &held, &findings).await?;
            progress(&findings.lock().report);
            Ok(())
        };
        let (from, namespace, query) = (&self.from, &self.namespace, &selection.query);
        let copies =
            lists::for_each_open(from, namespace, query, CopyRule::Skip, &plan_one).await?;
        findings.lock().report.inactive_copies = copies;
        let mut report = findings.into_inner().report;
        report.closed = self.count_closed(&selection.query).await?;
        self.find_workers(&mut report.task_queues).await?;
        report.seconds = begin.elapsed().as_secs().saturating_mul(MOVE_FACTOR) + 1;
        Ok(report)
    }

    async fn plan_one(
        &self,
        run: WorkflowExecution,
        held: &HeldSchedules,
        findings: &Mutex<Findings>,
    ) -> Result<()> {
        let id = run.run_id.parse().unwrap_or_default();
        if findings.lock().known.contains(&id) {
            return Ok(());
        }
        let mut family = match self.source().family(&run).await {
            Err(error) if error.is_of_all() => return Err(error),
            Err(error) => {
                findings.lock().report.refuse(&run.workflow_id, &run.run_id, error.to_string());
                return Ok(());
            }
            Ok(family) => family,
        };
        family.retain(|member| member.on_source == SourceStatus::Open);
        let examined = match self.examine_family(&family, held).await {
            Err(error) if error.is_of_all() => return Err(error),
            examined => examined,
        };
        let mut findings = findings.lock();
        let Findings { report, known } = &mut *findings;
        // Another run of the family may have been read at the same time.
        if !known.insert(id) {
            return Ok(());
        }
        for (at, member) in family.iter().enumerate() {
            let execution = &member.execution;
            known.insert(execution.run_id.parse().unwrap_or_default());
            match &examined {
                Err(error) => {
                    report.refuse(&execution.workflow_id, &execution.run_id, error.to_string());
                }
                Ok(Some(runs)) => {
                    count_run(report, member, &runs[at]);
                    report.relatives += u64::from(execution.run_id != run.run_id);
                }
                Ok(None) => {}
            }
        }
        report.merged += u64::from(matches!(examined, Ok(None)));
        Ok(())
    }

    /// Checks the open runs of a family. Returns none for a duplicate run that would end.
    async fn examine_family(
        &self,
        family: &[Member],
        held: &HeldSchedules,
    ) -> Result<Option<Vec<ExaminedRun>>> {
        self.check_blockers(family.iter(), held)?;
        let mut runs = Vec::new();
        for member in family {
            let on_target =
                none_if_missing(self.target().order(&member.execution, ImportOrder::Look).await)?;
            if on_target.is_some_and(|on_target| target_status(&on_target) == TargetStatus::Begun) {
                return Err(about(member, Error::Invalid(self.on_both_servers(member).await?)));
            }
            let action =
                self.duplicate_run_action(member).await.map_err(|error| about(member, error))?;
            if matches!(action, DuplicateRunAction::Merge | DuplicateRunAction::Drop) {
                return Ok(None);
            }
            runs.push(self.examine(member).await.map_err(|error| about(member, error))?);
        }
        Ok(Some(runs))
    }

    /// Reads and folds the history of a run.
    pub(crate) async fn examine(&self, member: &Member) -> Result<ExaminedRun> {
        let run = import::ImportedRun {
            namespace: NamespaceId(Uuid::nil()),
            namespace_name: self.namespace.clone(),
            workflow_id: member.execution.workflow_id.clone(),
            run_id: RunId(member.execution.run_id.parse().unwrap_or_default()),
            source: self.from.address().to_owned(),
        };
        let limits = Limits::default().with_sizes(*self.size_limits.lock()).into_owned();
        let mut state = State::for_import(run);
        let mut reader = HistoryReader::new(&self.from, &self.namespace, &member.execution);
        let mut queues = UsedQueues::default();
        while let Some(events) = reader.next().await? {
            events.iter().for_each(|event| queues.record(event));
            let bytes = histories::encode_events(events.clone()).len();
            let taken = state.import_events(&events, bytes, &limits);
            taken.map_err(|error| Error::Invalid(error.to_string()))?;
        }
        self.check_known(&reader.unknown_fields)?;
        let info = &state.info;
        let count = |number: i64| u64::try_from(number).unwrap_or(0);
        Ok(ExaminedRun {
            events: count(info.next_event_id - 1),
            bytes: count(info.history_bytes),
            queues,
        })
    }

    async fn count_closed(&self, query: &str) -> Result<u64> {
        let (mut count, mut token) = (0, bytes::Bytes::new());
        loop {
            let query = lists::only_closed(query);
            let (runs, next) = lists::page(&self.from, &self.namespace, &query, token).await?;
            count += runs.len() as u64;
            token = next;
            if token.is_empty() {
                return Ok(count);
            }
        }
    }

    /// Finds out which task queues still have workers on the old server.
    async fn find_workers(&self, queues: &mut BTreeMap<String, QueueReport>) -> Result<()> {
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
fn count_run(report: &mut Report, member: &Member, examined: &ExaminedRun) {
    report.runs += 1;
    report.events += examined.events;
    report.bytes += examined.bytes;
    report.started_activities += move_blockers::started_activities(&member.description);
    for name in examined.queues.names() {
        if report.task_queues.len() < QUEUES_MAX || report.task_queues.contains_key(name) {
            report.task_queues.entry(name.to_owned()).or_default().runs += 1;
        }
    }
}
