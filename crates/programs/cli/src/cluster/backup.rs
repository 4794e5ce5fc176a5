//! `everspan cluster backup` and `restore`.

use std::{collections::BTreeMap, convert::Infallible, path::Path, time::Duration};

use clap::Args;
use everspan_admin_api::{BackupRequest, PART_BYTES_MAX};
use everspan_backup::{BackupWriter, Manifest};
use everspan_client::connect::{Client, NodeArgs};
use everspan_types::amount::rough_size;
use serde::Serialize;
use tonic::{Code, Status};

use crate::{
    backup::{
        progress::{BackupProgress, inform},
        source::{BackupSource, SourceArgs, SourceSummary},
    },
    output::OutputFlags,
    plural::pluralize,
    role,
};

/// Time between two checks of what a backup waits for.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Flags of `everspan cluster restore`.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Only describe the backup and check that it is complete. Needs no server
    #[arg(long)]
    check: bool,
    /// Restore even if the record of later erasures is incomplete; erase those runs again before workers connect
    #[arg(long, conflicts_with = "check")]
    accept_erased_runs: bool,
    #[command(flatten)]
    one: super::namespace_restore::NamespaceArgs,
    #[command(flatten)]
    source: SourceArgs,
}

/// Describes a backup in one line.
pub(crate) fn format_backup(path: &Path, manifest: &Manifest) -> String {
    let info = &manifest.info;
    let name = if info.cluster.is_empty() { "a single node" } else { &info.cluster };
    format!(
        "{}: {name} as of {}, {}, {}\n",
        path.display(),
        info.taken_at,
        pluralize(info.shards, "shard"),
        rough_size(manifest.bytes())
    )
}

fn user_message(status: &Status) -> String {
    match status.code() {
        Code::Unimplemented => "this server does not support backups".into(),
        _ => status.message().to_owned(),
    }
}

/// Writes a backup of the cluster.
///
/// # Errors
/// The message for the user. The incomplete backup is deleted.
pub(crate) async fn backup(client: Client, to: &Path, is_json: bool) -> Result<Manifest, String> {
    tokio::select! {
        written = write(client.clone(), to, is_json) => written,
        never = explain_waits(client) => match never {},
    }
}

/// Prints what holds a backup up, whenever that changes.
async fn explain_waits(mut client: Client) -> Infallible {
    let mut last = None;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Ok(cluster) = super::fetch_cluster(&mut client).await else { continue };
        let voters = || cluster.nodes.iter().filter(|node| node.is_meta_voter);
        let absent = voters().filter(|node| !node.is_there).count();
        let reason =
            if (absent > 0 && absent * 2 >= voters().count()) || cluster.lacks_next_meta_voters() {
                Some("a majority of the nodes")
            } else if cluster.shards.iter().any(|shard| shard.leader == 0) {
                Some("shards without a leader")
            } else {
                (!cluster.moves.is_empty()).then_some("the end of a split or a merge")
            };
        if let Some(new) = reason.filter(|_| reason != last) {
            inform(&format!("the backup waits for {new}: see `everspan cluster status`"));
        }
        last = reason;
    }
}

async fn write(client: Client, to: &Path, is_json: bool) -> Result<Manifest, String> {
    let broken = |e| format!("no backup was written, so repeat the command: {}", user_message(&e));
    let cannot = |e: std::io::Error| format!("cannot write the backup: {e}");
    let mut client = client.max_decoding_message_size(PART_BYTES_MAX);
    let mut writer = BackupWriter::new(to).map_err(cannot)?;
    let mut progress = BackupProgress::new(is_json);
    // Whether all rows of each shard have arrived. A shard's copy may start again.
    let mut shards: BTreeMap<u32, bool> = BTreeMap::new();
    let parts = client.backup(BackupRequest {}).await;
    let mut parts = parts.map_err(|e| user_message(&e))?.into_inner();
    while let Some(part) = parts.message().await.map_err(broken)? {
        if let Some(info) = part.info {
            return writer.finish(info).map_err(cannot);
        }
        writer.take(&part).map_err(cannot)?;
        if part.begins || part.is_copied {
            shards.insert(part.shard, part.is_copied);
        }
        progress.print(|| {
            let copied = shards.values().filter(|is| **is).count();
            format!("shards copied: {copied}, {}", rough_size(writer.bytes()))
        });
    }
    Err("the node stopped before the backup was complete".into())
}

const FROZEN: &str = "The cluster is frozen: it serves reads, and nothing runs. Stop the batch operations and \
    pause the schedules that must not continue.\nTo run it as a separate clone, use `everspan cluster thaw`.\n";
const BLOCKED: &str = "The cluster is blocked, and nothing runs: see `everspan backup status`.\n";
const PROMOTE: &str = "If it replaces the cluster of the backup, run `everspan cluster promote`.\n";

/// The result of a restore, as `--json` prints it.
#[derive(Serialize)]
struct RestoreResult<'a> {
    #[serde(flatten)]
    backup: &'a SourceSummary,
    was_restored_before: bool,
}

/// Checks a backup, and fills a new cluster from it.
///
/// # Errors
/// The message for the user. If the restore had begun, the cluster does nothing until the same backup is
/// restored again.
pub(crate) async fn restore(
    node: &NodeArgs,
    args: &RestoreArgs,
    output: OutputFlags,
) -> Result<(), String> {
    if args.one.namespace.is_some() {
        let restored = super::namespace_restore::restore(
            node,
            &args.source,
            &args.one,
            args.accept_erased_runs,
            output,
        );
        return restored.await.map_err(|e| e.to_string());
    }
    if args.check {
        let source = BackupSource::open(&args.source, output.is_json()).await?;
        output.show(source.summary(), || source.summary_line())?;
        return Ok(());
    }
    // The check may take long, so a wrong address is reported first.
    let mut client = node.connect(true).await.map_err(|e| e.to_string())?;
    let source = BackupSource::open_pinned(&args.source, output.is_json()).await?;
    if !args.accept_erased_runs {
        source.check_erasures(None).await?;
    }
    source.announce();
    let is_new = source.restore(client.clone(), output.is_json()).await?;
    let state = match role::mode(&mut client).await.as_deref() {
        Some("frozen") => FROZEN,
        None if is_new => FROZEN,
        Some("blocked") => BLOCKED,
        _ => "",
    };
    let next = if state.is_empty() { "" } else { PROMOTE };
    let result = RestoreResult { backup: source.summary(), was_restored_before: !is_new };
    output.show(&result, || {
        let what = if is_new { "restored" } else { "had already been restored here" };
        format!("{what}: {}{state}{next}", source.summary_line())
    })
}
