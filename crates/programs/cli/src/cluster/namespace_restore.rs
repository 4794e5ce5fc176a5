//! `everspan cluster restore --namespace`: one namespace of a backup, under another name, in a running cluster.

use std::{cell::RefCell, time::SystemTime};

use clap::Args;
use everspan_backup::TransitScan;
use everspan_client::{
    connect::{ConnectError, NodeArgs},
    terminal::{escape, escape_lines},
};
use everspan_import::restore::{
    NamespaceReport, NamespaceRestore, ReportItem, RestoreOrder, RestoreStage,
};
use everspan_types::Time;
use tonic::Code;

use crate::{
    backup::{
        progress::{BackupProgress, inform},
        source::{BackupSource, SourceArgs},
    },
    output::OutputFlags,
    plural::pluralize,
    role::refusal_reason,
    scratch::{ScratchArgs, ScratchError, ScratchNode},
};

/// Most task queues that the text shows.
const SHOWN_MAX: usize = 20;

/// Flags of `everspan cluster restore` for one namespace.
#[derive(Debug, Args)]
pub(crate) struct NamespaceArgs {
    /// Restore only this namespace, into a cluster that is in use
    #[arg(long, short = 'n', value_name = "NAME", value_parser = crate::namespace::not_blank)]
    #[arg(requires = "new_name", conflicts_with = "check")]
    pub(crate) namespace: Option<String>,
    /// New name of the restored namespace
    #[arg(long = "as", value_name = "NAME", requires = "namespace")]
    new_name: Option<String>,
    /// Restore only the workflows that matched this list filter at the restore point, with their parents and children
    #[arg(long, value_name = "FILTER", requires = "namespace", value_parser = crate::namespace::not_blank)]
    query: Option<String>,
    /// Restore nothing unless every run can keep its run ID; the originals must be deleted, or in another cluster
    #[arg(long, requires = "namespace")]
    keep_run_ids: bool,
    #[command(flatten)]
    scratch: ScratchArgs,
}

/// Why a namespace was not restored, or not all of it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NamespaceError {
    /// The backup cannot be read, or the scratch node does not take it.
    #[error("{0}")]
    Backup(String),
    #[error("{0}")]
    NoPrimary(String),
    #[error("{0}")]
    Output(String),
    #[error(
        "nothing was restored, since workflows were moving between shards at this restore point. {0}"
    )]
    MovingRuns(String),
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error(transparent)]
    Scratch(#[from] ScratchError),
    #[error("{}", escape_lines(&.0.to_string(), 2))]
    Restore(#[from] everspan_import::Error),
    #[error("{}\nrepeat the command with the same restore point: it resumes", escape_lines(&.0.to_string(), 2))]
    Interrupted(everspan_import::Error),
    #[error(
        "no workflow was resumed, because {} cannot be copied: fix that, and repeat the command",
        pluralize(.0, "open one")
    )]
    NotBegun(u64),
    #[error(
        "not everything was restored: {0} left out. To get those as they were, restore the whole backup into an empty cluster, without --namespace"
    )]
    Incomplete(u64),
}

/// Runs the command.
pub(crate) async fn restore(
    node: &NodeArgs,
    source: &SourceArgs,
    args: &NamespaceArgs,
    accepts_erased_runs: bool,
    output: OutputFlags,
) -> Result<(), NamespaceError> {
    if let Some(reason) = refusal_reason(&mut node.connect(false).await?).await {
        return Err(NamespaceError::NoPrimary(reason));
    }
    let to = node.access(0).await?;
    let source = BackupSource::open_pinned(source, output.is_json())
        .await
        .map_err(NamespaceError::Backup)?;
    let order = RestoreOrder {
        namespace: args.namespace.clone().unwrap_or_default(),
        new_name: args.new_name.clone().unwrap_or_default(),
        query: args.query.clone().unwrap_or_default(),
        backup_id: source.info().id.clone(),
        restore_point_time: source.taken_at().unwrap_or_else(now),
        keeps_run_ids: args.keep_run_ids,
        accepts_erased_runs,
    };
    let restore = NamespaceRestore::check(order.clone(), to).await?;
    let report = match restore.earlier_report().await? {
        Some(report) => report,
        None => {
            if !accepts_erased_runs {
                source
                    .check_erasures(Some(&order.namespace))
                    .await
                    .map_err(NamespaceError::Backup)?;
            }
            source.announce();
            inform(&format!(
                "Open workflows run again as soon as workers poll {:?}, and repeat what they did after the \
                 backup. Their overdue timers and timeouts fire even without workers.",
                order.new_name
            ));
            copy(&restore, &source, args, output.is_json()).await?
        }
    };
    output.show(&report, || format_report(&report)).map_err(NamespaceError::Output)?;
    match (report.stage, report.left_out_count) {
        (RestoreStage::Copying, count) => Err(NamespaceError::NotBegun(count)),
        (_, 0) => Ok(()),
        (_, count) => Err(NamespaceError::Incomplete(count)),
    }
}

fn now() -> Time {
    Time::from_proto(&SystemTime::now().into())
}

/// Restores the backup into a scratch node, and copies the namespace from there.
async fn copy(
    restore: &NamespaceRestore,
    source: &BackupSource,
    args: &NamespaceArgs,
    is_json: bool,
) -> Result<NamespaceReport, NamespaceError> {
    let scratch = ScratchNode::start(&args.scratch).await?;
    let (mut scan, mut scanned) = (TransitScan::default(), Ok(()));
    let restored = source.restore_observed(scratch.admin(), is_json, |part| {
        if part.begins {
            scan.restart(part.shard);
        }
        if scanned.is_ok() {
            scanned = scan.record(part.shard, &part.rows);
        }
    });
    let failed = |why| NamespaceError::Backup(format!("cannot make a temporary copy: {why}"));
    restored.await.map_err(failed)?;
    let transit = scanned.and_then(|()| scan.finish()).map_err(|e| failed(e.to_string()))?;
    if transit.has_moving_runs {
        scratch.stop().await;
        return Err(NamespaceError::MovingRuns(source.offer_settled_restore_point().await));
    }
    let mut from = scratch.node_args().access(0).await?;
    from.address = "the temporary node".into();
    let progress = RefCell::new(BackupProgress::new(is_json));
    let print = |report: &NamespaceReport| progress.borrow_mut().print(|| progress_line(report));
    let report = restore.run(from, transit, now(), &print).await;
    scratch.stop().await;
    report.map_err(|error| match error {
        everspan_import::Error::Call { code, .. } if code != Code::InvalidArgument => {
            NamespaceError::Interrupted(error)
        }
        error => error.into(),
    })
}

fn progress_line(report: &NamespaceReport) -> String {
    let NamespaceReport { open_workflows: open, closed_runs, begun_workflows, .. } = report;
    match report.stage {
        RestoreStage::Copying => {
            let closed = closed_runs + report.closed_standalone_runs;
            format!(
                "{} and {} copied",
                pluralize(open, "open workflow"),
                pluralize(closed, "closed run")
            )
        }
        _ => format!("{begun_workflows} of {open} open workflows resumed"),
    }
}

fn format_report(report: &NamespaceReport) -> String {
    let NamespaceReport { namespace, restored_as, taken_at, .. } = report;
    let verb = match (report.was_done_before, report.stage) {
        (true, _) => "had already been restored",
        (false, RestoreStage::Done) => "is restored",
        (false, _) => "is partly copied",
    };
    let mut text = format!("{namespace:?} as of {taken_at} {verb} as {restored_as:?}\n");
    for (count, one, many) in [
        (report.open_workflows, "open workflow", "open workflows"),
        (report.closed_runs, "closed run", "closed runs"),
        (
            report.relatives,
            "parent or child that the query did not match",
            "parents and children that the query did not match",
        ),
        (
            report.expired_runs,
            "closed run skipped, because its retention has ended",
            "closed runs skipped, because their retention has ended",
        ),
        (
            report.erased_runs,
            "run skipped, because it was erased",
            "runs skipped, because they were erased",
        ),
        (
            report.started_activities,
            "running activity, whose attempt will time out",
            "running activities, whose attempts will time out",
        ),
        (
            report.standalone_activities,
            "open standalone activity, with a new run ID",
            "open standalone activities, with new run IDs",
        ),
        (
            report.closed_standalone_runs,
            "closed standalone run, with a new run ID",
            "closed standalone runs, with new run IDs",
        ),
        (
            report.schedules,
            "schedule, PAUSED: unpause it if it should run",
            "schedules, all PAUSED: unpause those that should run",
        ),
    ] {
        if count > 0 {
            let what = if count == 1 { one } else { many };
            text += &format!("  {count:>7}  {what}\n");
        }
    }
    if !report.keeps_run_ids {
        text += "Runs have new run IDs: find them by their workflow IDs.\n";
    }
    text += &format_items("NOT restored", report.left_out_count, &report.left_out);
    text += &format_items("warnings", report.warning_count, &report.warnings);
    if report.stage == RestoreStage::Done && !report.task_queues.is_empty() {
        let shown: Vec<_> = report.task_queues.iter().take(SHOWN_MAX).map(|q| escape(q)).collect();
        let more = if report.task_queues.len() > SHOWN_MAX { " and more" } else { "" };
        text += &format!("Start workers in {restored_as:?} for: {}{more}\n", shown.join(", "));
    }
    text
}

fn format_items(title: &str, count: u64, items: &[ReportItem]) -> String {
    if items.is_empty() {
        return String::new();
    }
    let mut text = format!("{title}: {count}\n");
    for ReportItem { kind, id, reason, .. } in items {
        text += &format!("  {kind} {id:?}: {}\n", escape(reason));
    }
    if count > items.len() as u64 {
        text += &format!("  and {} more\n", count - items.len() as u64);
    }
    text
}
