//! The requests between the nodes of a continuous backup, and their responses. Their encoding never changes: only
//! append variants.

use std::time::Duration;

use everspan_admin_api::BackupStatus;
use everspan_backup_format::{LogPosition, ShippedRange, SnapshotOrder, is_in_future};
use everspan_types::{Error, ShardId, Time, golden::MessageSamples, wire};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::row_check::{CheckProgress, CheckReport};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum BackupPeerRequest {
    /// Starts an upload unless it is already running, and waits briefly for it. Response: `Option<Result<Uploaded>>`,
    /// which is `None` while the upload runs.
    Upload(UploadOrder),
    /// Tells the node how up to date the backup is. Response: [`NodeReport`].
    Announce(Option<Freshness>),
    /// Asks which metadata leader the node follows. Response: the leader's node ID.
    Leader,
    /// Asks for the backup status. Response: [`EncodedStatus`].
    Status,
    /// Asks the coordinator to take over the backup storage. Response: `Result<()>`.
    TakeOver,
    /// Asks for a restore point ahead of schedule, because the sender's log is filling up or the sender is stopping.
    /// Response: `()`.
    EarlyCut,
    /// Asks the coordinator to take over the backup storage, unless the storage has a later epoch than this one.
    TakeOverEpoch(u64),
    /// Starts an integrity check of the node's database, unless the node already knows this ID. Response:
    /// [`CheckReport`].
    CheckRows(Option<Uuid>),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct UploadOrder {
    /// The ID of the timeline (sequence of backup manifests) that the upload belongs to. The node uploads only if its
    /// backup storage contains this timeline.
    pub(super) timeline: Uuid,
    /// The number of a manifest that the uploading node can read to verify that it uses the same backup storage as the
    /// coordinator.
    pub(super) manifest: u64,
    pub(super) work: UploadWork,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum UploadWork {
    /// Uploads one log segment with as much of `ranges` as fits. The size limit is halved `halvings` times, because of
    /// earlier failures.
    Segment {
        name: String,
        ranges: Vec<RangeOrder>,
        halvings: u32,
    },
    ShardSnapshot(SnapshotOrder),
}

/// A range of a shard's log to upload: the entries following `after`, up to and including `last`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct RangeOrder {
    pub(super) shard: ShardId,
    pub(super) after: LogPosition,
    pub(super) last: LogPosition,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Uploaded {
    /// The result of uploading a log segment. `shipped` has the log ranges in it, and is empty if no segment was
    /// written. `lacking` has the shards whose requested entries this node's log does not have.
    Segment {
        shipped: Vec<ShippedRange>,
        lacking: Vec<ShardId>,
    },
    ShardSnapshot(StoredParts),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct StoredParts {
    pub(super) parts: u32,
    /// Total size of the keys and values in all parts of the snapshot, in bytes.
    pub(super) bytes: u64,
}

/// How up to date the backup is. All nodes keep a copy, so it survives a change of coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Freshness {
    /// When the cluster began to write backups. Until there is a restore point, the backup's age is measured from this
    /// time.
    pub(super) began_at: Time,
    /// The newest restore point covers everything that was acknowledged before this time.
    pub(super) whole_at: Option<Time>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct NodeReport {
    pub(super) freshness: Option<Freshness>,
    pub(super) kept_log_bytes: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct EncodedStatus(#[serde(with = "wire::message")] pub(super) BackupStatus);

impl UploadOrder {
    pub(super) fn name(&self) -> &str {
        match &self.work {
            UploadWork::Segment { name, .. }
            | UploadWork::ShardSnapshot(SnapshotOrder { name, .. }) => name,
        }
    }
}

impl Freshness {
    /// Combines what two nodes know about how up to date the backup is. A restore point time (`whole_at`) far in the
    /// future comes from a wrong clock and is ignored, since it would keep the backup's age at 0.
    pub(super) fn merge(self, other: Self, now: Time) -> Self {
        let times = self.whole_at.into_iter().chain(other.whole_at);
        Self {
            began_at: self.began_at.min(other.began_at),
            whole_at: times.filter(|time| !is_in_future(*time, now)).max(),
        }
    }

    pub(super) fn age(self, now: Time) -> Duration {
        now.since(self.whole_at.unwrap_or(self.began_at))
    }
}

/// Samples of each backup request between nodes and of each response, for the golden-file tests of their encoding.
#[must_use]
pub fn message_samples() -> (MessageSamples, MessageSamples) {
    let (shard, name) = (ShardId(3), "name".to_owned());
    let at = |index| LogPosition { index, fingerprint: index + 100 };
    let upload = |work| {
        BackupPeerRequest::Upload(UploadOrder { timeline: Uuid::from_u128(1), manifest: 2, work })
    };
    let ranges = vec![RangeOrder { shard, after: at(4), last: at(5) }];
    let freshness =
        Some(Freshness { began_at: Time::from_millis(6), whole_at: Some(Time::from_millis(7)) });
    let requests = MessageSamples::default().and([
        upload(UploadWork::Segment { name: name.clone(), ranges, halvings: 1 }),
        upload(UploadWork::ShardSnapshot(SnapshotOrder { shard, name, index: 8 })),
        BackupPeerRequest::Announce(freshness),
        BackupPeerRequest::Leader,
        BackupPeerRequest::Status,
        BackupPeerRequest::TakeOver,
        BackupPeerRequest::EarlyCut,
        BackupPeerRequest::TakeOverEpoch(2),
        BackupPeerRequest::CheckRows(Some(Uuid::from_u128(1))),
    ]);
    let shipped = vec![ShippedRange { shard, last: at(5), bytes: 9 }];
    let checks =
        [CheckProgress::Running, CheckProgress::Done, CheckProgress::Failed("full".into())];
    let answers = MessageSamples::default()
        .and([
            None,
            Some(Err(Error::unavailable("full"))),
            Some(Ok(Uploaded::Segment { shipped, lacking: vec![ShardId(4)] })),
            Some(Ok(Uploaded::ShardSnapshot(StoredParts { parts: 1, bytes: 2 }))),
        ])
        .and([NodeReport { freshness, kept_log_bytes: 10 }])
        .and([2_u64])
        .and([EncodedStatus(BackupStatus { state: "off".into(), ..BackupStatus::default() })])
        .and([Ok::<(), Error>(())])
        .and(checks.map(|progress| CheckReport { progress, repair_blocker: Some("disk".into()) }));
    (requests, answers)
}
