//! `everspan cluster backup` and `restore`.

use std::{
    collections::BTreeMap,
    io::{IsTerminal, Write},
    path::Path,
    time::{Duration, Instant},
};

use everspan_admin_api::{BackupPart, BackupRequest, PART_BYTES_MAX};
use futures::stream;
use tokio::sync::mpsc;
use tonic::{Code, Status};

use everspan_backup::{BackupError, BackupReader, BackupWriter, Manifest};
use everspan_client::connect::Client;

/// Interval between progress lines.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// Number of parts read ahead.
const PARTS_MAX: usize = 4;

/// Prints progress to standard error, if a person may read it.
struct BackupProgress {
    is_shown: bool,
    last: Instant,
}

impl BackupProgress {
    fn new(is_json: bool) -> Self {
        Self { is_shown: !is_json || std::io::stderr().is_terminal(), last: Instant::now() }
    }

    fn print(&mut self, line: impl FnOnce() -> String) {
        if self.is_shown && self.last.elapsed() >= PROGRESS_INTERVAL {
            self.last = Instant::now();
            // A closed pipe does not fail the backup.
            let _ = writeln!(std::io::stderr(), "{}", line());
        }
    }
}

fn megabytes(bytes: u64) -> String {
    format!("{:.1} MB", bytes as f64 / 1e6)
}

/// Describes a backup in one line.
pub(crate) fn described(path: &Path, manifest: &Manifest) -> String {
    let info = &manifest.info;
    let name = if info.cluster.is_empty() { "a single node" } else { &info.cluster };
    format!(
        "{}: {name} as of {}, {} shards, {}\n",
        path.display(),
        info.taken_at,
        info.shards,
        megabytes(manifest.bytes())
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
    let cannot = |e: std::io::Error| format!("cannot write the backup: {e}");
    let mut client = client.max_decoding_message_size(PART_BYTES_MAX);
    let mut writer = BackupWriter::new(to).map_err(cannot)?;
    let mut progress = BackupProgress::new(is_json);
    // Whether all rows of each shard have arrived. A shard's copy may start again.
    let mut shards: BTreeMap<u32, bool> = BTreeMap::new();
    let parts = client.backup(BackupRequest {}).await;
    let mut parts = parts.map_err(|e| user_message(&e))?.into_inner();
    while let Some(part) = parts.message().await.map_err(|e| user_message(&e))? {
        if let Some(info) = part.info {
            return writer.finish(info).map_err(cannot);
        }
        writer.take(&part).map_err(cannot)?;
        if part.begins || part.is_copied {
            shards.insert(part.shard, part.is_copied);
        }
        progress.print(|| {
            let (copied, all) = (shards.values().filter(|is| **is).count(), shards.len());
            format!("{copied} of {all} shards copied, {}", megabytes(writer.bytes()))
        });
    }
    Err("the node ended before the backup was complete".into())
}

/// Reads a whole backup, and returns its description.
///
/// # Errors
/// The damage.
pub(crate) fn check(from: &Path) -> Result<Manifest, String> {
    let reader = BackupReader::open(from).map_err(|e| e.to_string())?;
    reader.check().map_err(|e| e.to_string())?;
    Ok(reader.manifest)
}

/// The user reads this after a restore. The server cannot make a worker forget a workflow.
pub(crate) const RESTART_WORKERS: &str = "Restart every worker before it reaches this cluster: a \
    cached workflow would go on from events that the backup lacks.\n";

/// Fills a new cluster from a backup. Returns false if it already had this backup.
///
/// # Errors
/// The message for the user. If the restore had begun, the cluster does nothing until the same backup is
/// restored again.
pub(crate) async fn restore(
    mut client: Client,
    from: &Path,
    is_json: bool,
) -> Result<(Manifest, bool), String> {
    // Check the backup before the restore changes anything.
    let reader = BackupReader::open(from).map_err(|e| e.to_string())?;
    reader.check().map_err(|e| e.to_string())?;
    let manifest = reader.manifest.clone();
    let (parts, sent) = mpsc::channel(PARTS_MAX);
    let (info, all) = (manifest.info.clone(), manifest.bytes());
    let reading = tokio::task::spawn_blocking(move || {
        let info = || BackupPart { info: Some(info.clone()), ..BackupPart::default() };
        let mut progress = BackupProgress::new(is_json);
        let mut bytes = 0;
        let send = |part: BackupPart| parts.blocking_send(part).is_ok();
        if !send(info()) {
            return Ok(());
        }
        reader.read(|part, length| {
            bytes += length;
            progress.print(|| format!("{} of {}", megabytes(bytes), megabytes(all)));
            send(part)
        })?;
        send(info());
        Ok::<_, BackupError>(())
    });
    let sent = stream::unfold(sent, |mut sent| async { Some((sent.recv().await?, sent)) });
    let restored = client.restore(sent).await;
    // If reading failed, the backup was damaged after the check, and the node did not get everything.
    match reading.await {
        Ok(read) => read.map_err(|e| e.to_string())?,
        Err(error) => return Err(error.to_string()),
    }
    let restored = restored.map_err(|e| user_message(&e))?.into_inner();
    Ok((manifest, restored.shards > 0))
}
