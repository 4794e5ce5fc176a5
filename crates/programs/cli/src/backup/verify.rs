//! `everspan backup verify`.
//!
//! It checks objects, complete histories, list counts, messages between shards, and slot ownership. It skips messages
//! just after `recover` or `renew`, and skips counts and moving executions during a split or merge.

use std::time::Duration;

use clap::Args;
use everspan_admin_api::BackupPart;
use everspan_backup::RowAudit;
use everspan_client::{
    output::{cells, table},
    terminal::escape,
};
use everspan_types::duration::rough;
use serde::Serialize;

use super::{
    executions::{self, ExecutionCounts, FaultList},
    source::{BackupSource, SourceArgs, SourceSummary},
    when,
};
use crate::output::OutputFlags;
use crate::scratch::{ScratchArgs, ScratchNode};

/// Flags of `everspan backup verify`.
#[derive(Debug, Args)]
pub(super) struct VerifyArgs {
    /// Fail if the restore point is older than this, such as 15m or 26h. An idle cluster writes one every 5 minutes
    #[arg(long, value_name = "DURATION", value_parser = when::duration)]
    max_age: Option<Duration>,
    #[command(flatten)]
    scratch: ScratchArgs,
    #[command(flatten)]
    source: SourceArgs,
}

/// The result, as `--json` prints it.
#[derive(Default, Serialize)]
struct VerifyReport {
    ok: bool,
    /// None if no whole backup was found.
    backup: Option<SourceSummary>,
    /// When the check began.
    age_seconds: Option<u64>,
    #[serde(flatten)]
    counts: ExecutionCounts,
    undelivered_messages: u64,
    #[serde(flatten)]
    faults: FaultList,
}

pub(super) async fn run(args: &VerifyArgs, output: OutputFlags) -> Result<(), String> {
    let (mut report, mut text) = (VerifyReport::default(), String::new());
    let failure = verify(args, output.is_json(), &mut report, &mut text).await.err();
    report.faults.extend(failure.clone());
    report.ok = report.faults.fault_count == 0;
    output.show(&report, || text + if report.ok { "The backup is intact.\n" } else { "" })?;
    let FaultList { faults, fault_count } = &report.faults;
    match (fault_count, failure) {
        (0, _) => Ok(()),
        (1, Some(failure)) => Err(failure),
        _ => {
            let lines: String =
                faults.iter().map(|fault| format!("\n  {}", escape(fault))).collect();
            let more = fault_count - faults.len() as u64;
            let more = if more > 0 { format!("\n  and {more} more") } else { String::new() };
            Err(format!("the backup fails the check:{lines}{more}"))
        }
    }
}

async fn verify(
    args: &VerifyArgs,
    is_json: bool,
    report: &mut VerifyReport,
    text: &mut String,
) -> Result<(), String> {
    let began = everspan_clock::now();
    let source = BackupSource::open(&args.source, is_json).await?;
    let age = began.since(source.taken_at().ok_or("the backup has no valid time")?);
    (report.backup, report.age_seconds) = (Some(source.summary().clone()), Some(age.as_secs()));
    *text += &format!("{}It is {} old.\n", source.summary_line(), rough(age));
    if let Some(max) = args.max_age.filter(|max| age > *max) {
        report.faults.extend([format!(
            "it is {} old, and --max-age is {}",
            rough(age),
            rough(max)
        )]);
    }

    let node = ScratchNode::start(&args.scratch).await.map_err(|e| e.to_string())?;
    let mut audit = RowAudit::default();
    let observe = |part: &BackupPart| audit.record(part);
    source.restore_observed(node.admin(), is_json, observe).await?;
    let findings = audit.finish(source.info());
    report.undelivered_messages = findings.undelivered;
    report.faults.extend(findings.faults);

    let connection = node.node_args().connection(true).await;
    let connection = connection.map_err(|e| e.to_string())?;
    let (counts, faults) = (&mut report.counts, &mut report.faults);
    executions::read_all(connection, &findings.moving, is_json, counts, faults).await?;
    node.stop().await;
    let rows = [
        ("namespaces", counts.namespaces),
        ("workflows", counts.workflows),
        ("open workflows", counts.open_workflows),
        ("events", counts.events),
        ("schedules", counts.schedules),
        ("standalone activities", counts.activities),
        ("standalone Nexus operations", counts.nexus_operations),
        ("messages in transit", findings.undelivered),
    ];
    *text += &table(&rows.map(|(what, count)| cells([what, &count.to_string()])));
    if counts.soft_deleted_namespaces > 0 {
        *text += "The executions include those of soft-deleted namespaces.\n";
    }
    if findings.is_after_loss {
        *text += "The cluster was recovering from a loss. The check compared no messages between shards.\n";
    }
    if !findings.moving.is_empty() {
        *text += "A shard split or merge was in progress. The check skipped the executions that were moving, \
             and compared no counts.\n";
    }
    Ok(())
}
