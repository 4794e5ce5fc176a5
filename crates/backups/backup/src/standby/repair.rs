//! Repairs a standby's damaged rows from the backup when it has no other replica of them.
//!
//! A repair validates a whole restore point before deleting local data, and runs at most three times in 24 hours,
//! unless the node restarts. It cannot recover the standby's own ID and role, or a shard with several replicas that are
//! all damaged. Those need empty data directories.

use std::{collections::BTreeMap, fmt};

use everspan_backup_format::Manifest;
use everspan_meta::ClusterRole;
use everspan_placement::Placement;
use everspan_types::{Error, ShardId};
use tokio::time::Instant;
use tracing::warn;

use super::{
    apply::{Applier, StepError},
    service::{FAULT_POLLS, StandbyService, accepts_loss},
};
use crate::row_check::{check_rows, unreplicated_shards};

/// After a failed repair, the standby waits this many times the repair's duration before the next. It keeps following
/// meanwhile.
const REPAIR_REST_FACTOR: u32 = 4;

/// This and the next three texts describe transient problems in a standby's record. A switchover waits until these
/// problems clear.
pub(super) const CHECKING: &str = "it checks its rows after a start";
pub(super) const REFILLING: &str = "it fills its shards again";
pub(super) const RECHECKING: &str = "it tries again";
const REPAIRING: &str = "the standby repairs them from the store";

/// True if a standby's `problem` will clear by itself. Problems are identified by their text, since earlier releases
/// read the same status records.
pub(super) fn is_transient(problem: &str) -> bool {
    [CHECKING, RECHECKING, REFILLING, REPAIRING].iter().any(|end| problem.ends_with(end))
}

/// Damage to a standby's database rows that no other replica can repair.
#[derive(Clone, Copy, Debug)]
pub(super) struct RowDamage {
    /// The damaged shard, or `None` for the metadata Raft group.
    shard: Option<ShardId>,
    pub(super) is_refillable: bool,
}

impl fmt::Display for RowDamage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.shard {
            Some(shard) => write!(f, "shard {shard} has damaged records"),
            None => f.write_str("the metadata Raft group has damaged records"),
        }
    }
}

impl RowDamage {
    /// Describes the damage, and how it will or must be repaired. `blocker` is why repairs are not succeeding.
    pub(super) fn describe(self, blocker: Option<String>) -> String {
        match blocker {
            _ if !self.is_refillable => {
                format!("{self}: start the standby with empty data directories")
            }
            Some(blocker) => format!("{self}: {blocker}"),
            None => format!("{self}: {REPAIRING}"),
        }
    }
}

/// Returns damaged rows that reads have found on this standby, and that no other replica can repair. If there are
/// several cases, it prefers one that the backup cannot repair either.
pub(super) async fn known_damage(placement: &Placement) -> Option<RowDamage> {
    let Placement { meta, routes, .. } = placement;
    let in_meta = match meta.check_known_damage().await {
        Err(Error::Damaged(_)) => Some(RowDamage { shard: None, is_refillable: true }),
        Err(Error::Internal(_)) => Some(RowDamage { shard: None, is_refillable: false }),
        _ => None,
    };
    let (statuses, mut shards) = (placement.statuses().await, BTreeMap::new());
    for replica in statuses.values().flatten() {
        // A voter that does not answer may have sound rows.
        let do_all_answer = replica.voters.iter().all(|node| statuses.contains_key(node));
        *shards.entry(replica.shard).or_insert(true) &= replica.is_damaged && do_all_answer;
    }
    let damaged = shards.into_iter().filter(|(_, is_damaged)| *is_damaged);
    let in_shards = damaged.map(|(shard, _)| RowDamage {
        shard: Some(shard),
        is_refillable: routes.replicas(shard).len() <= 1,
    });
    in_shards.chain(in_meta).min_by_key(|damage| damage.is_refillable)
}

impl StandbyService {
    /// Repairs a standby's damaged rows from the backup, if a repair is needed and due. Returns `None` if the caller
    /// should go on following the primary as usual. Otherwise returns whether the caller's next step is due
    /// immediately.
    pub(super) async fn repair(
        &self,
        role: &ClusterRole,
        applier: &mut Applier,
        restore_point: Option<&Manifest>,
    ) -> Option<bool> {
        let (placement, repairs) = (&self.placement, &self.backup.checker.repairs);
        let ClusterRole::Standby { progress, .. } = role else { return None };
        let is_torn = progress.applying.is_some();
        if role.is_taking_over()
            || (accepts_loss(role) && !is_torn)
            || unreplicated_shards(placement).is_empty()
        {
            return None;
        }
        if known_damage(placement).await.is_none() {
            (repairs.lock().failure, applier.repair_fault) = (None, None);
            return None;
        }
        let began = Instant::now();
        // Without a refill, a promotion would never reach a whole restore point.
        let is_needed = is_torn && accepts_loss(role) && repairs.lock().failure.is_none();
        if !is_needed && !repairs.lock().is_due(began) {
            // An ordinary step would begin the refill again.
            let must_rest = self.is_refilling() && progress.promotion.is_none();
            return (must_rest && repairs.lock().is_exhausted(began)).then_some(false);
        }
        let restore_point = restore_point?;
        // A refill cannot end if the meta group's own rows are damaged.
        let _ = check_rows(placement, None, 1).await;
        let damage = known_damage(placement).await.filter(|damage| damage.is_refillable)?;
        if repairs.lock().failure.is_none() {
            warn!(%damage, "the standby is repairing damaged records from the backup storage");
        }
        let outcome = applier.repair(restore_point).await;
        let (mut repairs, ended) = (repairs.lock(), Instant::now());
        if matches!(outcome, Ok(()) | Err(StepError::Cluster(Error::Damaged(_)))) {
            repairs.record_refill(ended);
        }
        let rest = (began.elapsed() * REPAIR_REST_FACTOR).max(self.poll_interval() * FAULT_POLLS);
        repairs.failure = outcome.err().map(|error| (error.to_string(), ended + rest));
        Some(true)
    }
}
