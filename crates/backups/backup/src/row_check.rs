//! Checks a standby node's database pages and rows, and limits how often it repairs them.

use std::{collections::VecDeque, time::Duration};

use bytes::Bytes;
use everspan_meta::ClusterRole;
use everspan_placement::Placement;
use everspan_types::{Error, Result, ShardId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use tracing::info;
use uuid::Uuid;

/// Maximum number of repairs from the backup within [`REFILL_WINDOW`]. A disk that needs more is considered faulty.
const REFILLS_MAX: usize = 3;
const REFILL_WINDOW: Duration = Duration::from_secs(24 * 3_600);
/// Maximum number of integrity check IDs that a node remembers. Polling a forgotten ID starts another check.
const REQUESTS_MAX: usize = 16;
/// Maximum retries of reading a page of rows. `READ_RETRY_DELAY` is the delay between them.
const READS_MAX: u32 = 200;
const READ_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Delay before an integrity check that could not finish is retried.
const CHECK_RETRY_DELAY: Duration = Duration::from_secs(30);

/// The progress of an integrity check on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum CheckProgress {
    Running,
    /// The check has finished, and the node's replicas have recorded any damage.
    Done,
    /// The check failed with this error. The node retries later.
    Failed(String),
}

/// A node's response to a poll of an integrity check.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CheckReport {
    pub(crate) progress: CheckProgress,
    /// Why repairs of damaged rows from the backup are not succeeding; see [`RepairState::blocker`]. Only the metadata
    /// leader reports this.
    pub(crate) repair_blocker: Option<String>,
}

/// The integrity checks requested from this node. A restart loses both these requests and the damage found so far, so
/// the node then checks again.
#[derive(Debug, Default)]
struct CheckRequests {
    is_due_after_start: bool,
    /// The IDs of recent requests for an integrity check, newest first.
    ids: VecDeque<Uuid>,
    /// How many of the newest requests in `ids` still wait for an integrity check to finish.
    pending: usize,
    failure: Option<String>,
}

impl CheckRequests {
    /// Records a request for a check. Returns true if its ID is new.
    fn add(&mut self, id: Uuid) -> bool {
        let is_new = !self.ids.contains(&id);
        if is_new {
            self.ids.push_front(id);
            self.ids.truncate(REQUESTS_MAX);
            (self.pending, self.failure) = (self.pending + 1, None);
        }
        is_new
    }

    fn progress(&self, id: Option<Uuid>) -> CheckProgress {
        let is_pending = self.ids.iter().take(self.pending).any(|pending| Some(*pending) == id);
        match is_pending || self.is_due_after_start {
            true => self.failure.clone().map_or(CheckProgress::Running, CheckProgress::Failed),
            false => CheckProgress::Done,
        }
    }

    /// Marks as done the `pending` requests that were already waiting when the integrity check began. Later requests
    /// need another check.
    fn finish(&mut self, pending: usize) {
        self.pending -= pending;
        (self.is_due_after_start, self.failure) = (false, None);
    }
}

/// Runs integrity checks of this node's database, after the node starts as a standby and on request.
#[derive(Debug)]
pub(crate) struct RowChecker {
    placement: Placement,
    requests: watch::Sender<CheckRequests>,
    pub(crate) repairs: Mutex<RepairState>,
}

impl RowChecker {
    pub(crate) fn new(placement: Placement) -> Self {
        let is_due_after_start =
            matches!(placement.meta.snapshot().role, ClusterRole::Standby { applied: 1.., .. });
        let requests = CheckRequests { is_due_after_start, ..CheckRequests::default() };
        Self { placement, requests: watch::Sender::new(requests), repairs: Mutex::default() }
    }

    /// Reports the progress of check `id`, and starts it if the ID is new. `None` refers to the check at startup.
    pub(crate) fn poll(&self, id: Option<Uuid>) -> CheckReport {
        self.requests.send_if_modified(|requests| id.is_some_and(|id| requests.add(id)));
        let blocker = self.repairs.lock().blocker(Instant::now());
        CheckReport {
            repair_blocker: blocker.filter(|_| self.placement.meta.leads()),
            progress: self.requests.borrow().progress(id),
        }
    }

    /// The error of the last failed integrity check. A successful check or a new request clears it.
    pub(crate) fn failure(&self) -> Option<String> {
        self.requests.borrow().failure.clone()
    }

    /// Runs the requested checks. A new request restarts the running check, which then serves both requests.
    pub(crate) async fn run(&self) {
        let mut requests = self.requests.subscribe();
        loop {
            let due = requests.wait_for(|all| all.is_due_after_start || all.pending > 0);
            let Ok(pending) = due.await.map(|all| all.pending) else { return };
            tokio::select! {
                () = self.check_until_done(pending > 0) => {
                    self.requests.send_modify(|all| all.finish(pending));
                }
                _ = requests.changed() => {}
            }
        }
    }

    async fn check_until_done(&self, is_requested: bool) {
        if !is_requested && unreplicated_shards(&self.placement).is_empty() {
            return;
        }
        let began = Instant::now();
        // Nothing rests while an operator waits.
        while let Err(error) = self.check(u32::from(!is_requested)).await {
            self.requests.send_if_modified(|all| {
                all.failure = Some(error.to_string());
                false
            });
            sleep(CHECK_RETRY_DELAY).await;
            while self.placement.meta.snapshot().role.is_primary() {
                sleep(CHECK_RETRY_DELAY).await;
            }
        }
        info!(took = ?began.elapsed(), "the standby has checked this node's records");
    }

    async fn check(&self, rest_factor: u32) -> Result<()> {
        let shards = &self.placement.shards;
        shards.drop_cached_pages().await?;
        if !shards.check_structure(rest_factor).await {
            return Err(Error::unavailable("the check of the database's pages failed"));
        }
        check_rows(&self.placement, None, rest_factor).await?;
        for replica in shards.local_statuses().await {
            check_rows(&self.placement, Some(replica.shard), rest_factor).await?;
        }
        Ok(())
    }
}

/// The shards that have only one replica, so that no other node can repair them.
pub(crate) fn unreplicated_shards(placement: &Placement) -> Vec<ShardId> {
    let routes = &placement.routes;
    routes.shards().filter(|shard| routes.replicas(*shard).len() <= 1).collect()
}

/// Reads all rows of this node's replica of `shard`, or of the metadata Raft group if `None`, so that the replica
/// detects any damage. After each read it pauses `rest_factor` times as long. Fails if rows cannot be read for a reason
/// other than damage.
pub(crate) async fn check_rows(
    placement: &Placement,
    shard: Option<ShardId>,
    rest_factor: u32,
) -> Result<()> {
    let (mut next, mut failures) = (Some(Bytes::new()), 0);
    while let Some(from) = next.clone() {
        let began = Instant::now();
        let page = match shard {
            Some(shard) => placement.shards.local_rows(shard, from).await,
            None => placement.meta.local_rows(0, from).await,
        };
        match page {
            Ok(page) => {
                (next, failures) = (page.into_rows().1, 0);
                sleep(began.elapsed() * rest_factor).await;
            }
            Err(_) if is_damaged_or_gone(placement, shard).await => break,
            Err(error) if failures == READS_MAX => return Err(error),
            // A shard reports the damage when it gets its next request.
            Err(_) => {
                failures += 1;
                sleep(READ_RETRY_DELAY).await;
            }
        }
    }
    Ok(())
}

async fn is_damaged_or_gone(placement: &Placement, shard: Option<ShardId>) -> bool {
    let Some(shard) = shard else {
        let known = placement.meta.check_known_damage().await;
        return matches!(known, Err(Error::Damaged(_) | Error::Internal(_)));
    };
    let replicas = placement.shards.local_statuses().await;
    replicas.iter().all(|replica| replica.shard != shard || replica.is_damaged)
}

/// Tracks the repairs from the backup that this node runs as a standby's metadata leader, to limit how often they run.
#[derive(Debug, Default)]
pub(crate) struct RepairState {
    /// Why the last repair failed, and when the next attempt is due.
    pub(crate) failure: Option<(String, Instant)>,
    /// The times of the most recent repairs from the backup, newest first.
    refills: Vec<Instant>,
}

impl RepairState {
    pub(crate) fn record_refill(&mut self, now: Instant) {
        self.refills.insert(0, now);
        self.refills.truncate(REFILLS_MAX);
    }

    pub(crate) fn is_exhausted(&self, now: Instant) -> bool {
        self.refills.get(REFILLS_MAX - 1).is_some_and(|oldest| now < *oldest + REFILL_WINDOW)
    }

    pub(crate) fn is_due(&self, now: Instant) -> bool {
        !self.is_exhausted(now) && self.failure.as_ref().is_none_or(|(_, due)| now >= *due)
    }

    /// Why repairs are not succeeding, if so: there were too many in a day, or the last one failed.
    pub(crate) fn blocker(&self, now: Instant) -> Option<String> {
        if self.is_exhausted(now) {
            return Some(format!(
                "replace the disk, which has needed {REFILLS_MAX} repairs in a day"
            ));
        }
        self.failure
            .as_ref()
            .map(|(why, _)| format!("their repair from the backup storage fails: {why}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_check_completes_only_requests_made_before_it_started() {
        let (mut requests, [early, late]) = (CheckRequests::default(), [1, 2].map(Uuid::from_u128));
        assert!(requests.add(early) && requests.add(late) && !requests.add(early));
        requests.finish(1);
        assert_eq!(requests.progress(Some(early)), CheckProgress::Done);
        assert_eq!(requests.progress(Some(late)), CheckProgress::Running);
        assert_eq!(requests.progress(None), CheckProgress::Done);
    }
}
