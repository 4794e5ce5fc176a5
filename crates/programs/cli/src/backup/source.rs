//! What a restore reads: a full backup, or a restore point of a continuous one.

use std::{
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use clap::Args;
use everspan_admin_api::{BackupInfo, BackupPart};
use everspan_backup::{
    BackupError, BackupReader,
    restore_points::{LastingRows, RestorePointError, RestorePointPin, ShardRows, Timeline},
};
use everspan_backup_format::{Manifest, NUMBER_MASK, RestorePlan, names};
use everspan_client::{
    connect::{self, Client},
    terminal::escape,
};
use everspan_objects::ObjectStore;
use everspan_types::{Time, amount::rough_size};
use futures::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use tokio::sync::mpsc;
use tonic::{
    Code, Request, Status,
    metadata::{MetadataMap, MetadataValue},
};
use uuid::Uuid;

use super::{
    choice::{self, RestorePointChoice},
    progress::{BackupProgress, inform},
    settled,
    when::{self, LocalZone},
};
use crate::{plural::pluralize, store_args::StoreArgs};

/// Number of parts read ahead.
const PARTS_MAX: usize = 4;
/// How often a failed read of the store is repeated.
const RETRIES: u32 = 3;

/// Flags that name a backup.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct SourceArgs {
    /// URL or directory of a continuous backup, or the directory or file of a full backup [default: backup.to of
    /// --config]
    #[arg(long, value_name = "URL")]
    pub(crate) from: Option<PathBuf>,
    /// Use the newest restore point at or before this time: "2026-12-28 14:03" (local time), 2026-12-28T13:03:00Z,
    /// "10 minutes ago", or the number of a restore point [default: the newest]
    #[arg(long, value_name = "TIME")]
    pub(crate) at: Option<String>,
    #[command(flatten)]
    pub(crate) store: StoreArgs,
}

/// Where a backup is.
pub(super) enum Origin {
    OneTime(PathBuf),
    Store(ObjectStore),
}

impl Origin {
    pub(super) fn of(from: Option<&Path>, store: &StoreArgs) -> Result<Self, String> {
        let url = from.map(Path::to_string_lossy);
        if let (Some(from), Some(url)) = (from, &url) {
            let path = url.strip_prefix("file://").map_or(from, Path::new);
            let is_url = !path.exists() && url.contains(":/");
            if !is_url && !path.join(names::MANIFESTS).is_dir() {
                return Ok(Self::OneTime(path.to_owned()));
            }
        }
        store.open(url.as_deref()).map(Self::Store).map_err(|e| e.to_string())
    }
}

/// A reader for a store, which outlasts short failures.
pub(super) fn timeline(store: ObjectStore) -> Timeline {
    Timeline::new(store).with_retries(RETRIES)
}

enum SourceRows {
    OneTime(Arc<BackupReader>),
    RestorePoint(Timeline, Arc<RestorePlan>),
}

/// A backup all of whose files or objects were read and found whole.
pub(crate) struct BackupSource {
    rows: SourceRows,
    summary: SourceSummary,
    /// Lasts until the end of the restore.
    pin: tokio::sync::Mutex<Option<RestorePointPin>>,
    /// The encoded rows of the meta group that [`Self::check_erasures`] has passed.
    checked_meta: OnceLock<Bytes>,
}

/// A backup, as `--json` prints it.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct SourceSummary {
    #[serde(flatten)]
    info: BackupInfo,
    /// The path or URL.
    from: String,
    /// None for a full backup.
    #[serde(rename = "moment")]
    restore_point: Option<u64>,
    bytes: u64,
}

fn info_of(manifest: &Manifest) -> BackupInfo {
    BackupInfo {
        id: manifest.restore_point_id().to_string(),
        cluster: manifest.writer.name.clone(),
        cluster_id: manifest.writer.cluster_id.to_string(),
        founded_shards: manifest.founded_shards,
        shards: u32::try_from(manifest.shards.len()).unwrap_or(u32::MAX),
        taken_at: when::rfc3339(manifest.taken_at),
        version: manifest.writer.version.clone(),
        protocol: manifest.protocol.into(),
    }
}

async fn create_pin(store: ObjectStore, restore_point: u64) -> Option<RestorePointPin> {
    let pin = RestorePointPin::create(store, restore_point).await.ok();
    if pin.is_none() {
        inform(&format!(
            "warning: this command cannot write to the backup storage, so a cluster that still writes there may \
             delete restore point {restore_point} once it is older than backup.keep"
        ));
    }
    pin
}

/// The name of a cluster in a sentence.
pub(crate) fn cluster_name(name: &str) -> String {
    if name.is_empty() { "a single node".into() } else { escape(name).into_owned() }
}

impl BackupSource {
    /// Finds the backup, and reads all of it.
    ///
    /// # Errors
    /// The message for the user. After damage it offers an earlier restore point.
    pub(crate) async fn open(args: &SourceArgs, is_json: bool) -> Result<Self, String> {
        Self::read(args, is_json, false).await
    }

    /// Like [`Self::open`], and keeps the restore point from expiry until it is restored.
    pub(crate) async fn open_pinned(args: &SourceArgs, is_json: bool) -> Result<Self, String> {
        Self::read(args, is_json, true).await
    }

    async fn read(args: &SourceArgs, is_json: bool, pins: bool) -> Result<Self, String> {
        match Origin::of(args.from.as_deref(), &args.store)? {
            Origin::OneTime(path) => {
                let reader = BackupReader::open(&path).map_err(|error| match error {
                    BackupError::None { .. } => {
                        format!("{error}, and no folder {}", names::MANIFESTS)
                    }
                    other => other.to_string(),
                })?;
                let (info, bytes) = (reader.manifest.info.clone(), reader.manifest.bytes());
                let from = path.display().to_string();
                if args.at.is_some() {
                    let taken_at = escape(&info.taken_at);
                    return Err(format!(
                        "{from} is a full backup, with the single restore point {taken_at}: omit --at"
                    ));
                }
                reader.check().map_err(|e| e.to_string())?;
                let summary = SourceSummary { info, from, restore_point: None, bytes };
                Ok(Self {
                    rows: SourceRows::OneTime(Arc::new(reader)),
                    summary,
                    pin: None.into(),
                    checked_meta: OnceLock::new(),
                })
            }
            Origin::Store(store) => {
                let (timeline, zone) = (timeline(store.clone()), LocalZone::of_machine());
                let choice = RestorePointChoice { timeline: &timeline, zone: &zone, is_json };
                let restore_point = choice.choose(args.at.as_deref()).await?;
                let mut pin =
                    if pins { create_pin(store, restore_point.number).await } else { None };
                let checked = choice.verified_plan(restore_point).await;
                if let Some(pin) = pin.take_if(|_| checked.is_err()) {
                    pin.release().await;
                }
                let (plan, bytes) = checked?;
                let (info, restore_point) = (info_of(&plan.target), Some(plan.target.number));
                let summary =
                    SourceSummary { info, from: timeline.url().into(), restore_point, bytes };
                Ok(Self {
                    rows: SourceRows::RestorePoint(timeline, Arc::new(plan)),
                    summary,
                    pin: pin.into(),
                    checked_meta: OnceLock::new(),
                })
            }
        }
    }

    /// Its ID is the same for the same restore point.
    pub(crate) fn info(&self) -> &BackupInfo {
        &self.summary.info
    }

    /// The value of `--at` that names this restore point; None for a full backup.
    pub(crate) fn number(&self) -> Option<u64> {
        self.summary.restore_point
    }

    pub(crate) fn summary(&self) -> &SourceSummary {
        &self.summary
    }

    pub(crate) fn taken_at(&self) -> Option<Time> {
        when::from_rfc3339(&self.info().taken_at)
    }

    /// Describes the backup in one line.
    pub(crate) fn summary_line(&self) -> String {
        let SourceSummary { info, from, restore_point, bytes } = &self.summary;
        let time = match (restore_point, self.taken_at()) {
            (Some(number), Some(time)) => {
                format!("{}, restore point {number}", LocalZone::of_machine().show(time))
            }
            _ => escape(&info.taken_at).into_owned(),
        };
        let (name, size) = (cluster_name(&info.cluster), rough_size(*bytes));
        format!("{from}: {name} as of {time}, {}, {size}\n", pluralize(info.shards, "shard"))
    }

    /// Prints the restore point, and the command that repeats this restore whatever `--at` means later.
    pub(crate) fn announce(&self) {
        if let Some(number) = self.number() {
            let (what, again) = (self.summary_line(), choice::command_at(number));
            inform(&format!("restoring {what}If this is interrupted, run\n  {again}"));
        }
    }

    /// Checks that a continuous backup still has all erasures after the restore point, of one namespace or of all.
    ///
    /// # Errors
    /// The message for the user.
    pub(crate) async fn check_erasures(&self, namespace: Option<&str>) -> Result<(), String> {
        let SourceRows::RestorePoint(timeline, plan) = &self.rows else { return Ok(()) };
        let refusal = match lasting_rows(timeline, &plan.target).await {
            Ok(LastingRows { unreadable: Some(error), .. }) => format!(
                "erased runs may return and repeat their work, since the newest record of erasures is unreadable: \
                 {}\nThis command has changed nothing. Repeat it if the backup storage can recover. Or stop the \
                 workers, add --accept-erased-runs, and repeat the erasures and revocations of API keys since the \
                 restore point.",
                choice::failure(timeline, &error)
            ),
            Ok(LastingRows { rows, incomplete, .. }) => {
                let mut names: Vec<_> = incomplete.iter().map(String::as_str).collect();
                names.retain(|name| namespace.is_none_or(|only| only == *name));
                if names.is_empty() {
                    self.checked_meta.get_or_init(|| rows.encode());
                    return Ok(());
                }
                everspan_import::restore::unknown_erasures(&names)
            }
            Err(error) => {
                choice::failure(timeline, &timeline.explain(plan.target.number, error).await)
            }
        };
        if let Some(pin) = self.pin.lock().await.take() {
            pin.release().await;
        }
        Err(refusal)
    }

    /// Tells what to restore instead of this restore point, which is within a split or a merge.
    pub(crate) async fn offer_settled_restore_point(&self) -> String {
        let SourceRows::RestorePoint(timeline, plan) = &self.rows else {
            return "Restore another backup, or the whole cluster.".into();
        };
        inform("searching for a restore point outside the split or merge");
        match settled::restore_point_near(timeline, plan.target.number).await {
            Ok(Some(Manifest { number, taken_at, .. })) => format!(
                "No workflows were moving at the {} restore point {number} of {}:\n  {}",
                if number < plan.target.number { "earlier" } else { "later" },
                LocalZone::of_machine().show(taken_at),
                choice::command_at(number)
            ),
            Ok(None) => {
                "The search found no other restore point. Restore the whole cluster.".into()
            }
            Err(error) => {
                format!("The search for another failed: {}", choice::failure(timeline, &error))
            }
        }
    }

    /// Fills a new cluster. Returns false if it already had this backup.
    ///
    /// # Errors
    /// The message for the user. If the restore had begun, the cluster does nothing until the same backup is restored
    /// again.
    pub(crate) async fn restore(&self, client: Client, is_json: bool) -> Result<bool, String> {
        self.send(client, MetadataMap::new(), is_json, |_| {}).await
    }

    /// Like [`Self::restore`], for a temporary, frozen node. It shows each part to `observe`.
    pub(crate) async fn restore_observed(
        &self,
        client: Client,
        is_json: bool,
        observe: impl FnMut(&BackupPart),
    ) -> Result<bool, String> {
        let mut headers = MetadataMap::new();
        headers.insert(everspan_backup::KEEPS_ERASED_HEADER, MetadataValue::from_static("true"));
        self.send(client, headers, is_json, observe).await
    }

    async fn send(
        &self,
        mut client: Client,
        headers: MetadataMap,
        is_json: bool,
        mut observe: impl FnMut(&BackupPart),
    ) -> Result<bool, String> {
        let (parts, sent) = mpsc::channel(PARTS_MAX);
        let info = self.info().clone();
        let sending = async move {
            let info = || BackupPart { info: Some(info.clone()), ..BackupPart::default() };
            let mut all = stream::iter([Ok(info())])
                .chain(self.parts(is_json))
                .chain(stream::iter([Ok(info())]));
            // After an error the last part stays away, so the node does not take the rows for complete.
            while let Some(part) = all.try_next().await? {
                observe(&part);
                if parts.send(part).await.is_err() {
                    break;
                }
            }
            Ok::<_, String>(())
        };
        let sent = stream::unfold(sent, |mut sent| async { Some((sent.recv().await?, sent)) });
        let sent = Request::from_parts(headers, Default::default(), sent);
        let restoring = client.restore_frozen(sent);
        let (mut sending, mut restoring) = (std::pin::pin!(sending), std::pin::pin!(restoring));
        let restored = tokio::select! {
            biased;
            sent = &mut sending => match (sent, restoring.await) {
                (Err(error), _) => return Err(format!("{error}\n{UNFINISHED}")),
                (Ok(()), restored) => restored,
            },
            restored = &mut restoring => restored,
        };
        if let Some(pin) = self.pin.lock().await.take() {
            pin.release().await;
        }
        restored.map(|r| r.into_inner().shards > 0).map_err(|e| self.refusal(&e))
    }

    fn refusal(&self, status: &Status) -> String {
        let message = match status.code() {
            Code::Unimplemented => return "this server does not support backups".into(),
            _ => connect::message_of(status),
        };
        // The node names the backup of an unfinished restore by its ID.
        let own = Uuid::parse_str(&self.info().id).unwrap_or_default().as_u128();
        let ids = message.split([' ', ',', ':']).filter_map(|word| Uuid::parse_str(word).ok());
        let mut others =
            ids.map(|id| id.as_u128()).filter(|id| (1..=NUMBER_MASK).contains(&(id ^ own)));
        match others.next().and_then(|id| u64::try_from(id & NUMBER_MASK).ok()) {
            Some(number) => {
                format!(
                    "{message}\nThat is restore point {number}:\n  {}",
                    choice::command_at(number)
                )
            }
            None => message,
        }
    }

    fn parts(&self, is_json: bool) -> stream::BoxStream<'static, Result<BackupPart, String>> {
        let progress = BackupProgress::new(is_json);
        match &self.rows {
            SourceRows::OneTime(reader) => file_parts(reader.clone(), progress),
            SourceRows::RestorePoint(timeline, plan) => {
                let meta = self.checked_meta.get().cloned();
                restore_point_parts(timeline, plan, meta, progress)
            }
        }
    }
}

const UNFINISHED: &str = "The restore is unfinished. The cluster does nothing until you restore the same restore \
    point again. For another one, start it with empty data directories.";

fn file_parts(
    reader: Arc<BackupReader>,
    mut progress: BackupProgress,
) -> stream::BoxStream<'static, Result<BackupPart, String>> {
    let (parts, read) = mpsc::channel::<Result<_, BackupError>>(PARTS_MAX);
    let reading = tokio::task::spawn_blocking(move || {
        let (mut bytes, all) = (0, reader.manifest.bytes());
        let ended = reader.read(|part, length| {
            bytes += length;
            progress.print(|| format!("{} of {}", rough_size(bytes), rough_size(all)));
            parts.blocking_send(Ok(part)).is_ok()
        });
        if let Err(error) = ended {
            let _ = parts.blocking_send(Err(error));
        }
    });
    let read = stream::unfold(read, |mut read| async { Some((read.recv().await?, read)) });
    let panicked =
        stream::once(reading).filter_map(|ended| async { Some(Err(ended.err()?.to_string())) });
    read.map_err(|e| e.to_string()).chain(panicked).boxed()
}

async fn lasting_rows(
    timeline: &Timeline,
    restore_point: &Manifest,
) -> Result<LastingRows, RestorePointError> {
    let rows = timeline.meta_rows(restore_point).await?;
    let changed = timeline.with_lasting_changes(restore_point, rows.clone()).await;
    Ok(changed.unwrap_or_else(|error| LastingRows {
        rows,
        incomplete: Default::default(),
        unreadable: Some(error),
    }))
}

fn restore_point_parts(
    timeline: &Timeline,
    plan: &Arc<RestorePlan>,
    checked_meta: Option<Bytes>,
    mut progress: BackupProgress,
) -> stream::BoxStream<'static, Result<BackupPart, String>> {
    let part = |shard, rows| BackupPart { shard, rows, ..BackupPart::default() };
    let (number, all, mut bytes) = (plan.target.number, plan.objects(), 0);
    let rows =
        timeline.rows(plan.clone()).map_ok(move |ShardRows { shard, batch, objects_read }| {
            let rows = batch.encode();
            bytes += rows.len() as u64;
            progress.print(|| {
                format!("{objects_read} of {all} objects restored, {}", rough_size(bytes))
            });
            part(shard.0, rows)
        });
    let (reader, plan, timeline) = (timeline.clone(), plan.clone(), timeline.clone());
    let meta = async move {
        if let Some(rows) = checked_meta {
            return Ok(part(0, rows));
        }
        let lasting = lasting_rows(&reader, &plan.target).await?;
        if let Some(error) = &lasting.unreadable {
            let why = choice::failure(&reader, error);
            inform(&format!(
                "warning: API keys that were revoked after the restore point may work again, and erased runs may \
                 return: {why}"
            ));
        }
        Ok(part(0, lasting.rows.encode()))
    };
    let explained = move |error: RestorePointError| {
        let timeline = timeline.clone();
        async move { Err(choice::failure(&timeline, &timeline.explain(number, error).await)) }
    };
    stream::once(meta).chain(rows).or_else(explained).boxed()
}
