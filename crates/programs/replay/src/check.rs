//! Reads the runs of a source, chooses those to check and to save, and counts their verdicts.

use std::{
    cell::RefCell,
    collections::{HashMap, HashSet},
    path::PathBuf,
    time::{Duration, SystemTime},
};

use everspan_import::{
    Remote,
    files::{RunHistory, RunList},
};
use everspan_proto::common::WorkflowExecution;
use futures::{FutureExt, StreamExt, TryStreamExt, future::LocalBoxFuture, stream};

use crate::{
    ReplayError,
    commands::CommandRules,
    events::{stuck_cause, time_of},
    options::ReplayOptions,
    path::WorkflowPath,
    reason::reason_of,
    report::{ReplayReport, RunGroups},
    server::ReplayServer,
    verdict::{PassedRun, RunCheck, RunProblem},
};

/// Histories that are read or replayed at a time.
const AT_ONCE: usize = 16;
/// A program's further workers get this fraction of the timeout to arrive.
const ARRIVAL_GAP_DIVISOR: u32 = 6;

/// Where the histories are.
#[derive(Debug)]
pub enum ReplaySource<'a> {
    Server { remote: &'a Remote, namespace: &'a str, list: RunList, query: &'a str },
    Files(Vec<PathBuf>),
}

#[derive(Debug)]
enum HistoryOrigin<'a> {
    Server(&'a Remote, &'a str, WorkflowExecution),
    File(PathBuf),
}

impl HistoryOrigin<'_> {
    fn name(&self) -> String {
        match self {
            Self::File(path) => path.display().to_string(),
            Self::Server(_, _, run) => run.workflow_id.clone(),
        }
    }

    async fn read(&self) -> Result<Option<RunHistory>, everspan_import::Error> {
        match self {
            Self::File(path) => RunHistory::read(path).map(Some),
            Self::Server(remote, namespace, run) => RunHistory::fetch(remote, namespace, run).await,
        }
    }
}

/// The runs of a path, with their start times.
type PathRuns<'a> = Vec<(Option<SystemTime>, HistoryOrigin<'a>)>;

#[derive(Debug, Default)]
struct ReplayTally<'a> {
    report: ReplayReport,
    paths: HashMap<WorkflowPath, PathRuns<'a>>,
    paths_with_problems: HashSet<WorkflowPath>,
    fixed: RunGroups,
    edited_timers: RunGroups,
    broken: RunGroups,
    not_replayed: RunGroups,
    /// A worker caches runs by their IDs, so it must get each only once.
    run_ids: HashSet<String>,
    silences_in_a_row: usize,
}

struct ReplaySession<'a> {
    server: &'a ReplayServer,
    options: ReplayOptions<'a>,
    rules: CommandRules,
    on_progress: &'a dyn Fn(usize, usize),
    tally: RefCell<ReplayTally<'a>>,
}

/// Replays on the worker that connects to `server`. `on_progress` gets the runs that are done, and their total.
///
/// # Errors
/// If the source or the worker fails for all runs.
pub fn replay<'a>(
    server: &'a ReplayServer,
    source: ReplaySource<'a>,
    options: ReplayOptions<'a>,
    on_progress: &'a dyn Fn(usize, usize),
) -> LocalBoxFuture<'a, Result<ReplayReport, ReplayError>> {
    ReplaySession {
        server,
        options,
        rules: CommandRules::default(),
        on_progress,
        tally: RefCell::default(),
    }
    .run(source)
    .boxed_local()
}

async fn origins_of(source: ReplaySource<'_>) -> Result<Vec<HistoryOrigin<'_>>, ReplayError> {
    Ok(match source {
        ReplaySource::Files(paths) => paths.into_iter().map(HistoryOrigin::File).collect(),
        ReplaySource::Server { remote, namespace, list, query } => {
            let runs = list.read(remote, namespace, query).await?;
            runs.into_iter().map(|run| HistoryOrigin::Server(remote, namespace, run)).collect()
        }
    })
}

/// Removes up to `size` runs, evenly spaced from the oldest to the newest.
fn take_sample<'a>(runs: &mut PathRuns<'a>, size: usize) -> Vec<HistoryOrigin<'a>> {
    runs.sort_by_key(|(started_at, _)| *started_at);
    let (size, last) = (size.min(runs.len()), runs.len().saturating_sub(1));
    (0..size).rev().map(|n| runs.swap_remove(n * last / (size - 1).max(1)).1).collect()
}

impl<'a> ReplaySession<'a> {
    async fn run(mut self, source: ReplaySource<'a>) -> Result<ReplayReport, ReplayError> {
        // Only an ordinary task shows its commands.
        if let ReplaySource::Server { remote, namespace, .. } = source
            && self.options.runs_local_activities
        {
            self.rules = CommandRules::fetch(remote, namespace).await?;
        }
        let timeout = self.options.timeout;
        let arrival = tokio::time::timeout(timeout, self.server.first_poll());
        let arrival = arrival.map(|poll| poll.map_err(|_| ReplayError::NoWorker(timeout)));
        let (origins, ()) = tokio::try_join!(origins_of(source), arrival)?;
        let runs = origins.len() as u64;
        self.check_all(origins, true).await?;
        let mut paths = std::mem::take(&mut self.tally.borrow_mut().paths);
        let sample: Vec<_> =
            paths.values_mut().flat_map(|runs| take_sample(runs, self.options.sample)).collect();
        self.save(&sample).await?;
        let mut outside_sample = 0;
        if self.options.checks_sample_only {
            self.check_all(sample, false).await?;
            let suspect = std::mem::take(&mut self.tally.borrow_mut().paths_with_problems);
            let others = suspect.iter().filter_map(|path| paths.get_mut(path).map(std::mem::take));
            self.check_all(others.flatten().map(|(_, origin)| origin).collect(), false).await?;
            outside_sample = paths.values().map(|runs| runs.len() as u64).sum();
        }
        // Each run has already waited for its worker.
        let gap = if runs == 0 { timeout / ARRIVAL_GAP_DIVISOR } else { Duration::ZERO };
        let worker_namespaces = self.server.polled_namespaces(gap).await;
        let tally = self.tally.into_inner();
        Ok(ReplayReport {
            runs,
            paths: paths.len() as u64,
            outside_sample,
            worker_namespaces,
            fixed: tally.fixed.largest_first(),
            edited_timers: tally.edited_timers.largest_first(),
            broken: tally.broken.largest_first(),
            not_replayed: tally.not_replayed.largest_first(),
            ..tally.report
        })
    }

    /// Reads the histories again, because the sample is known only at the end.
    async fn save(&self, sample: &[HistoryOrigin<'_>]) -> Result<(), ReplayError> {
        let Some(directory) = self.options.save_to else { return Ok(()) };
        let mut runs = stream::iter(sample).map(|origin| origin.read()).buffer_unordered(AT_ONCE);
        while let Some(run) = runs.try_next().await? {
            run.map(|run| run.save(directory)).transpose()?;
        }
        Ok(())
    }

    async fn check_all(
        &self,
        origins: Vec<HistoryOrigin<'a>>,
        is_first_pass: bool,
    ) -> Result<(), ReplayError> {
        let (mut done, total) = (0, origins.len());
        let checks = stream::iter(origins).map(|origin| self.check(origin, is_first_pass));
        let mut checks = checks.buffer_unordered(AT_ONCE);
        while checks.try_next().await?.is_some() {
            done += 1;
            (self.on_progress)(done, total);
        }
        Ok(())
    }

    /// None if the history cannot be read. The tally then has the run.
    async fn read(&self, origin: &HistoryOrigin<'_>) -> Result<Option<RunHistory>, ReplayError> {
        let read = origin.read().await;
        let mut tally = self.tally.borrow_mut();
        match read {
            Ok(Some(run)) => return Ok(Some(run)),
            Ok(None) => tally.report.deleted += 1,
            Err(error) if error.is_of_all() => return Err(error.into()),
            Err(error) => {
                tally.not_replayed.add("", &origin.name(), &error.to_string());
            }
        }
        Ok(None)
    }

    async fn check(
        &self,
        origin: HistoryOrigin<'a>,
        is_first_pass: bool,
    ) -> Result<(), ReplayError> {
        let Some(run) = self.read(&origin).await? else { return Ok(()) };
        let (path, timeout) = (WorkflowPath::of(&run.events), self.options.timeout);
        let (kind, queue, name) =
            (&path.workflow_type, &path.task_queue, &run.execution.workflow_id);
        let skip = |why: &str| {
            self.tally.borrow_mut().not_replayed.add(kind, name, why);
        };
        let Some(worker) = self.server.worker_of(queue, timeout / ARRIVAL_GAP_DIVISOR).await else {
            skip(&format!("the worker does not poll the task queue \"{queue}\""));
            return Ok(());
        };
        if worker.namespace != self.server.namespace {
            self.tally.borrow_mut().report.other_namespaces.insert(worker.namespace);
        }
        if path.pinned_to.is_some() && path.pinned_to != worker.version {
            self.tally.borrow_mut().report.pinned_to_other_versions += 1;
            return Ok(());
        }
        let (server, options) = (self.server, self.options);
        let check = RunCheck {
            server,
            options,
            rules: &self.rules,
            sdk: worker.sdk,
            run: &run,
            path: &path,
        };
        if !check.has_tasks() {
            self.tally.borrow_mut().report.without_tasks += 1;
            return Ok(());
        }
        if is_first_pass {
            let entry = (run.events.first().and_then(time_of), origin);
            self.tally.borrow_mut().paths.entry(path.clone()).or_default().push(entry);
            if options.checks_sample_only {
                return Ok(());
            }
        }
        if !self.tally.borrow_mut().run_ids.insert(run.execution.run_id.clone()) {
            skip("another file has the same run");
            return Ok(());
        }
        let verdict = check.verdict().boxed_local().await;
        let mut tally = self.tally.borrow_mut();
        tally.count(&run, &path, verdict);
        if tally.silences_in_a_row < AT_ONCE { Ok(()) } else { Err(ReplayError::WorkerSilent) }
    }
}

impl ReplayTally<'_> {
    fn count(
        &mut self,
        run: &RunHistory,
        path: &WorkflowPath,
        verdict: Result<PassedRun, RunProblem>,
    ) {
        let (kind, name) = (&path.workflow_type, &run.execution.workflow_id);
        let silences = std::mem::take(&mut self.silences_in_a_row);
        if verdict.is_err() {
            self.paths_with_problems.insert(path.clone());
        }
        match verdict {
            Ok(passed) => {
                self.report.passed += 1;
                self.report.signals_partly_checked += u64::from(!passed.are_signals_checked);
                if let Some(edit) = passed.edited_timer {
                    self.edited_timers.add(kind, name, &edit);
                }
                if let Some(step) = passed.next_step {
                    self.fixed.add(kind, name, &step.to_string());
                }
            }
            Err(RunProblem::Fails(error)) => {
                self.report.still_failing += u64::from(stuck_cause(&run.events).is_some());
                let (event_id, reason) = reason_of(&error.message, run);
                let group = self.broken.add(kind, name, &reason);
                if group.count == 1 {
                    group.event_id = event_id;
                    (group.error, group.stack_trace) = (error.message, error.stack_trace);
                }
            }
            Err(RunProblem::Diverges(reason)) => {
                self.broken.add(kind, name, &reason).error.clone_from(&reason);
            }
            Err(RunProblem::Undecided(reason)) => {
                self.not_replayed.add(kind, name, &reason);
            }
            Err(RunProblem::Silence) => {
                self.silences_in_a_row = silences + 1;
                self.not_replayed.add(kind, name, "the worker did not respond within --timeout");
            }
        }
    }
}
