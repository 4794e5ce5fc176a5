//! `everspan replay`: which runs would a worker's new code break?

mod text;

use std::{
    cell::RefCell, ffi::OsString, num::NonZeroUsize, path::PathBuf, process::ExitCode,
    time::Duration,
};

use clap::Args;
use everspan_client::{connect::NodeArgs, terminal::escape};
use everspan_import::{Remote, files::RunList};
use everspan_replay::{
    ReplayError, ReplayOptions, ReplayReport, ReplayServer, ReplaySource, SourceAccess,
    WorkerProcess, replay,
};
use everspan_types::{duration, filter, remedy::RemedyCommands};
use futures::future::{OptionFuture, select_all};
use tokio::signal::unix::{SignalKind, signal};

use self::text::{ReplayWording, text};
use crate::{
    backup::progress::{BackupProgress, inform},
    local_path,
    namespace::{NamespaceFlag, not_blank},
    output::OutputFlags,
};

/// Runs of each path that `--save` writes by default.
const SAMPLE: usize = 3;
/// The runs that are stuck on a failing workflow task.
const FAILING_TASKS: &str = "EverspanReportedProblems = 'category=WorkflowCodeFailed'";
/// The exit code if runs would break.
const BROKEN: u8 = 3;

/// Flags of `everspan replay`.
#[derive(Debug, Args)]
pub(crate) struct ReplayArgs {
    /// The command that starts your worker. It gets the address in TEMPORAL_ADDRESS
    #[arg(last = true, value_name = "WORKER", required_unless_present = "port")]
    worker: Vec<OsString>,
    /// Which server has the histories.
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    namespace: NamespaceFlag,
    /// Only the workflows that match this filter
    #[arg(long, short = 'q', value_name = "FILTER", conflicts_with = "from")]
    query: Option<String>,
    /// Only this workflow. If it is stuck, shows whether the new code gets past its failing task
    #[arg(long, short = 'w', value_name = "ID", value_parser = not_blank, conflicts_with_all = ["from", "query"])]
    workflow_id: Option<String>,
    /// Succeed even if there is nothing to replay
    #[arg(long)]
    allow_empty: bool,
    /// Replay closed workflows instead of open ones
    #[arg(long, group = "source")]
    closed: bool,
    /// Replay the workflows in the namespace's archive
    #[arg(long, group = "source")]
    archived: bool,
    /// Replay a history file, or all in a directory. Needs no server
    #[arg(long, group = "source", value_name = "PATH", value_parser = local_path::parser())]
    from: Option<PathBuf>,
    /// Replay only N runs, of all ages, for each path through a workflow [default: every run]
    #[arg(long, value_name = "N", conflicts_with = "all")]
    sample: Option<NonZeroUsize>,
    /// Make --save write every history instead of a sample
    #[arg(long)]
    all: bool,
    /// Accept that the new code drops or does not handle this signal. Repeatable
    #[arg(long, value_name = "NAME")]
    ignore_signal: Vec<String>,
    /// Accept an incomplete check for lost signals, as with a codec, --port or long histories in Go, and a timer
    /// that may have been either edited or added
    #[arg(long)]
    allow_partial: bool,
    /// Let the failing tasks of stuck workflows run their local activities for real, and take new patches
    #[arg(long)]
    run_local_activities: bool,
    /// Write three histories of each path to this directory, for --from
    #[arg(long, value_name = "DIR", value_parser = local_path::parser())]
    save: Option<PathBuf>,
    /// Listen on this port of 127.0.0.1, for a worker that you start yourself [default: any free one]
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    /// Timeout for the worker's startup and for each of its responses
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = duration::flag)]
    timeout: Duration,
    /// Maximum requests per second to the server; 0 is unlimited
    #[arg(long, value_name = "N", default_value_t = 500)]
    rate: u32,
    #[command(flatten)]
    output: OutputFlags,
}

impl ReplayArgs {
    /// The list to read, and what the report calls its runs.
    fn list(&self) -> (RunList, &'static str) {
        match self {
            Self { from: Some(_), .. } => (RunList::Open, "histories"),
            Self { closed: true, .. } => (RunList::Closed, "closed workflows"),
            Self { archived: true, .. } => (RunList::Archived, "archived workflows"),
            _ => (RunList::Open, "open workflows"),
        }
    }

    fn filter(&self) -> String {
        match &self.workflow_id {
            Some(id) => format!("WorkflowId = {}", filter::quote(id)),
            None => self.query.clone().unwrap_or_default(),
        }
    }

    fn wording(&self) -> ReplayWording {
        let namespace = self.namespace.name();
        let commands = match &self.workflow_id {
            Some(id) => RemedyCommands::for_workflow(&namespace, id),
            None => RemedyCommands::for_filter(
                &namespace,
                self.query.as_deref().unwrap_or(FAILING_TASKS),
            ),
        };
        ReplayWording {
            noun: self.list().1,
            retry: self.from.is_none().then(|| commands.retry() + &self.node.address_flag()),
            takes_patches: self.run_local_activities,
        }
    }

    /// Fails if the report is not about the runs that the user had in mind.
    fn check_selection(&self, report: &ReplayReport) -> Result<(), String> {
        let (own, polled) = (self.namespace.name(), &report.worker_namespaces);
        let others = if polled.contains(&own) { &report.other_namespaces } else { polled };
        if let Some(other) = others.first().filter(|_| self.from.is_none()) {
            return Err(format!(
                "the worker polls the namespace {other:?}, but this command read {own:?}. Pass --namespace, or let \
                 the worker read TEMPORAL_NAMESPACE"
            ));
        }
        let is_pinned = self.workflow_id.is_none() && report.pinned_to_other_versions > 0;
        if self.allow_empty || is_pinned || report.passed > 0 || !report.not_replayed.is_empty() {
            return Ok(());
        }
        Err(match (&self.workflow_id, report.runs) {
            (Some(id), 0) => {
                format!("the namespace {own:?} has no {} with the ID {id:?}", self.list().1)
            }
            _ => "nothing was replayed; --allow-empty accepts that".into(),
        })
    }
}

/// Runs the command.
pub(crate) fn run(args: &ReplayArgs) -> Result<ExitCode, String> {
    let report = args.node.run(until_signal(report(args)))?;
    args.output.show(&report, || text(&report, args.wording()))?;
    if !report.broken.is_empty() {
        return Ok(ExitCode::from(BROKEN));
    }
    args.check_selection(&report)?;
    // An archive may keep runs without their histories.
    let is_incomplete = !report.not_replayed.is_empty() || (args.archived && report.deleted > 0);
    Ok(if is_incomplete { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// Drops the work on a signal, which does not reach the worker's process group.
async fn until_signal<T>(work: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    let kinds = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
    let signals: Result<Vec<_>, _> = kinds.into_iter().map(signal).collect();
    let mut signals = signals.map_err(|error| error.to_string())?;
    tokio::select! {
        ended = work => ended,
        _ = select_all(signals.iter_mut().map(|s| Box::pin(s.recv()))) => Err("interrupted".into()),
    }
}

async fn report(args: &ReplayArgs) -> Result<ReplayReport, String> {
    let (namespace, remote) = (&args.namespace.name(), &mut None);
    let (list, query) = (args.list().0, &args.filter());
    let source = if let Some(path) = &args.from {
        let failed = |why: String| format!("{}: {why}", path.display());
        let files = path.metadata().and_then(|_| local_path::history_files(path));
        let files = files.map_err(|e| failed(e.to_string()))?;
        if files.is_empty() {
            return Err(failed("it has no histories".into()));
        }
        ReplaySource::Files(files)
    } else {
        let access = args.node.access(args.rate).await.map_err(|e| e.to_string())?;
        ReplaySource::Server {
            remote: remote.insert(Remote::new(access, namespace)),
            namespace,
            list,
            query,
        }
    };
    let server =
        ReplayServer::start(args.port.unwrap_or(0), namespace).await.map_err(|e| e.to_string())?;
    let (address, api_key) = (args.node.address(), args.node.api_key.as_deref());
    let access = SourceAccess { address, api_key, namespace };
    let worker =
        args.worker.split_first().map(|w| WorkerProcess::start(w, server.address(), access));
    let mut worker = worker.transpose().map_err(|e| e.to_string())?;
    if worker.is_none() {
        inform(&format!("Waiting for a worker on {}", server.address()));
    }
    let sample = if args.all || args.from.is_some() { usize::MAX } else { SAMPLE };
    let output = worker.as_ref().map(WorkerProcess::output);
    let options = ReplayOptions {
        sample: args.sample.map_or(sample, NonZeroUsize::get),
        checks_sample_only: args.sample.is_some(),
        save_to: args.save.as_deref(),
        timeout: args.timeout,
        ignored_signals: &args.ignore_signal,
        allows_partial: args.allow_partial,
        runs_local_activities: args.run_local_activities,
        output: output.as_deref(),
    };
    let progress = RefCell::new(BackupProgress::new(args.output.is_json()));
    let show = |done, total| progress.borrow_mut().print(|| format!("{done} of {total} histories"));
    let ended = tokio::select! {
        report = replay(&server, source, options, &show) => report,
        Some(error) = OptionFuture::from(worker.as_mut().map(WorkerProcess::wait_for_exit)) => Err(error),
    };
    let output = worker.map(WorkerProcess::stop).unwrap_or_default();
    ended.map_err(|error| match error {
        ReplayError::Source(_) => error.to_string(),
        _ => output.iter().fold(error.to_string(), |text, line| text + "\n  | " + &escape(line)),
    })
}
