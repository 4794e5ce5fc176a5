//! The check of all nodes' rows before a standby takes over.
//!
//! A command fails after a minute without a readable replica, or after two minutes without a report from the standby.
//! Interrupting the wait changes no role. If a forced promotion keeps damage in the metadata Raft group, the new
//! primary cannot restart.
//!
//! ```text
//!  switch-over ─▶ store: checks/CLUSTER_ID ◀─▶ the standby's meta leader ─┬─▶ each node: RowChecker
//!                                                                promote ─┘
//! ```
//!
//! Each command has an ID, and all parties repeat their request until it has an outcome. So any of them may restart.
//! Both clusters write the one object: if a late response replaces a request, the primary writes that again.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use everspan_clock::now;
use everspan_meta::ClusterRole;
use everspan_objects::{ObjectStore, StoreError};
use everspan_types::{EnvelopeError, Error, Result, ShardId, Time, decode, encode};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tracing::info;
use uuid::Uuid;

use super::{
    repair::{REFILLING, RowDamage, known_damage},
    service::StandbyService,
};
use crate::row_check::{CheckProgress, CheckReport};

const VERSION: u8 = 1;
/// How long a check waits for a node that is unreachable or cannot read its rows.
const STALL_MAX: Duration = Duration::from_secs(60);

/// Whether a standby's rows are intact, so that it can take over.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CheckVerdict {
    Passed,
    /// The standby is still checking or repairing its rows. The text says which.
    Busy(String),
    /// The check is making no progress, but a node may still come back.
    Stalled(String),
    Failed(String),
}

/// The object through which a primary requests an integrity check, and its standby responds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckRecord {
    pub id: Uuid,
    /// When the integrity check was requested, by the primary's clock.
    pub requested_at: Time,
    /// The standby's verdict on whether its data is intact. `None` until it responds.
    pub verdict: Option<CheckVerdict>,
}

fn name(standby: Uuid) -> String {
    format!("checks/{standby}")
}

impl CheckRecord {
    /// Encodes the record for the backup storage.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        encode(VERSION, self)
    }

    /// Decodes a record from the backup storage.
    ///
    /// # Errors
    /// If it is damaged, or was written by a newer release.
    pub fn from_bytes(raw: &[u8]) -> Result<Self, EnvelopeError> {
        decode(VERSION, raw)
    }

    fn has_ended(&self) -> bool {
        matches!(self.verdict, Some(CheckVerdict::Passed | CheckVerdict::Failed(_)))
    }

    /// Reads a standby's check record. An unreadable one counts as missing, so that the next request replaces it.
    async fn read(store: &ObjectStore, standby: Uuid) -> Result<Option<Self>, StoreError> {
        match store.get(&name(standby)).await {
            Err(error @ StoreError::Unavailable(_)) => Err(error),
            read => Ok(read.ok().and_then(|raw| Self::from_bytes(&raw).ok())),
        }
    }

    async fn write(&self, store: &ObjectStore, standby: Uuid) -> Result<(), StoreError> {
        store.put(&name(standby), self.to_bytes().into()).await.map(drop)
    }

    /// Requests check `id` from a standby, unless the storage already has that request, and returns the verdict so far.
    /// The standby must first respond within `limit`.
    pub(super) async fn poll(
        store: &ObjectStore,
        standby: Uuid,
        id: Uuid,
        limit: Duration,
    ) -> Result<CheckVerdict, StoreError> {
        let unanswered = CheckVerdict::Stalled("it has not begun to check its records".into());
        let (read_at, found) = (now(), Self::read(store, standby).await?);
        let is_overdue =
            |record: &Self| record.verdict.is_none() && read_at.since(record.requested_at) > limit;
        // Another command's check must end first, or the two would keep replacing each other's requests.
        let stays = |record: &Self| record.id == id || !(record.has_ended() || is_overdue(record));
        let Some(mut record) = found.filter(stays) else {
            Self { id, requested_at: now(), verdict: None }.write(store, standby).await?;
            return Ok(unanswered);
        };
        if is_overdue(&record) {
            let why = format!("it has not responded for {} s", limit.as_secs());
            record.verdict = Some(CheckVerdict::Failed(why));
        }
        if record.has_ended() {
            // A record that stays is harmless, since the next command has another ID.
            let _ = store.delete(vec![name(standby)]).await;
        }
        Ok(record.verdict.unwrap_or(unanswered))
    }
}

/// Identifies the integrity check for which a promotion or a switchover waits.
#[derive(Clone, Copy, Debug)]
pub(super) struct CommandCheck {
    pub(super) id: Uuid,
    /// True if the client polls: instead of blocking until the check ends, the command reports what it is waiting for,
    /// and the client repeats its request.
    pub(super) is_polled: bool,
}

impl CommandCheck {
    pub(super) fn parse(check_id: &str) -> Result<Self> {
        let id = match check_id {
            "" => Uuid::new_v4(),
            text => text.parse().map_err(|_| Error::invalid("check_id must be a UUID"))?,
        };
        Ok(Self { id, is_polled: !check_id.is_empty() })
    }
}

/// The results of an integrity check across a standby's nodes.
struct CheckFindings {
    /// The report of each live node, or `None` if it did not respond.
    reports: BTreeMap<u64, Option<CheckReport>>,
    damage: Option<RowDamage>,
    /// A shard that has no intact replica on any of the live nodes, if there is such a shard.
    uncovered: Option<ShardId>,
    is_refilling: bool,
}

impl CheckFindings {
    fn verdict(&self) -> CheckVerdict {
        if let Some(damage) = self.damage {
            let blocker = self.reports.values().flatten().find_map(|r| r.repair_blocker.clone());
            return match damage.is_refillable && blocker.is_none() {
                true => CheckVerdict::Busy(damage.describe(None)),
                false => CheckVerdict::Failed(damage.describe(blocker)),
            };
        }
        let mut busy = self.is_refilling.then(|| REFILLING.to_owned());
        for (node, report) in &self.reports {
            match report.as_ref().map(|report| &report.progress) {
                Some(CheckProgress::Done) => {}
                Some(CheckProgress::Running) => {
                    busy = Some(format!("node {node} is checking its records"))
                }
                Some(CheckProgress::Failed(why)) => {
                    return CheckVerdict::Stalled(format!(
                        "node {node} cannot check its records: {why}"
                    ));
                }
                None => return CheckVerdict::Stalled(format!("node {node} does not respond")),
            }
        }
        match self.uncovered {
            Some(shard) => {
                CheckVerdict::Stalled(format!("no healthy replica of shard {shard} responds"))
            }
            None => busy.map_or(CheckVerdict::Passed, CheckVerdict::Busy),
        }
    }
}

impl StandbyService {
    /// Polls all live nodes for check `id`, which starts if the ID is new. `None` refers to each node's check at
    /// startup.
    pub(super) async fn poll_nodes(&self, id: Option<Uuid>) -> BTreeMap<u64, Option<CheckReport>> {
        let nodes: Vec<u64> = self.placement.peers.view().nodes().collect();
        let poll = |node| async move { (node, self.backup.poll_check(node, id).await.ok()) };
        join_all(nodes.into_iter().map(poll)).await.into_iter().collect()
    }

    /// True while any node's integrity check at startup is unfinished.
    pub(super) async fn is_checking(&self) -> bool {
        let reports = self.poll_nodes(None).await;
        reports.values().flatten().any(|report| report.progress != CheckProgress::Done)
    }

    /// Polls all live nodes for the integrity check `id`, and combines their reports into one verdict. See
    /// [`Self::poll_nodes`].
    pub(super) async fn verdict(&self, id: Option<Uuid>) -> CheckVerdict {
        // The order matters: a check leaves damage behind, and damage a refill.
        let reports = self.poll_nodes(id).await;
        let damage = known_damage(&self.placement).await;
        let nodes: Vec<u64> = reports.keys().copied().collect();
        let statuses = self.placement.shards.statuses(nodes).await;
        let mut uncovered: BTreeSet<_> = self.placement.routes.shards().collect();
        for (node, replicas) in &statuses {
            for sound in replicas.iter().filter(|r| !r.is_damaged && !r.learners.contains(node)) {
                uncovered.remove(&sound.shard);
            }
        }
        // The commands refuse a standby with a problem themselves.
        let is_refilling = self.is_refilling()
            && matches!(self.role(), ClusterRole::Standby { progress, .. } if progress.problem.is_empty());
        CheckFindings { reports, damage, uncovered: uncovered.pop_first(), is_refilling }.verdict()
    }

    /// The verdict of the integrity check for which a promotion or a switchover waits. A check that makes no progress
    /// for [`STALL_MAX`] counts as failed.
    pub(super) async fn command_verdict(&self, id: Uuid) -> CheckVerdict {
        let verdict = self.verdict(Some(id)).await;
        let mut stall = self.stall.lock();
        let earlier = stall.take().filter(|(stalled, _)| *stalled == id);
        let CheckVerdict::Stalled(why) = &verdict else { return verdict };
        let (_, since) = stall.insert(earlier.unwrap_or((id, Instant::now())));
        if since.elapsed() < STALL_MAX { verdict } else { CheckVerdict::Failed(why.clone()) }
    }

    /// Reads the primary's request for an integrity check from the backup storage. Returns the request with this
    /// standby's verdict, if there is a new verdict to write back.
    pub(super) async fn next_answer(&self, store: &ObjectStore) -> Option<CheckRecord> {
        let ClusterRole::Standby { .. } = self.led_role()? else { return None };
        let record = CheckRecord::read(store, self.me()).await.ok()?.filter(|r| !r.has_ended())?;
        let verdict = Some(self.command_verdict(record.id).await);
        (verdict != record.verdict).then_some(CheckRecord { verdict, ..record })
    }

    pub(super) async fn answer(
        &self,
        store: &ObjectStore,
        answer: &CheckRecord,
    ) -> Result<(), StoreError> {
        answer.write(store, self.me()).await?;
        if answer.verdict == Some(CheckVerdict::Passed) {
            info!("the standby is ready for a switch-over");
        }
        Ok(())
    }
}
