//! Finds damaged rows of which a standby has no other replica, and paces their repair from the store.

use std::{collections::BTreeMap, fmt, time::Duration};

use bytes::Bytes;
use everspan_placement::Placement;
use everspan_types::{Error, ShardId, wire::STORE_OWNERS};
use tokio::time::{Instant, sleep};

/// The most refills within [`WINDOW`]. A disk that needs more keeps damaging rows.
const REFILLS_MAX: usize = 3;
const WINDOW: Duration = Duration::from_secs(24 * 3_600);
/// Nodes of earlier protocols cannot wipe a damaged shard.
const PROTOCOL_MIN: u8 = STORE_OWNERS;

/// Problems in a standby's record that pass by themselves. A switch-over waits for their end.
pub(super) const CHECKING: &str = "it checks its rows after a start";
pub(super) const REFILLING: &str = "it fills its shards again";

/// Damage that no other replica can repair.
#[derive(Clone, Copy, Debug)]
pub(super) struct RowDamage {
    /// None for the meta group.
    shard: Option<ShardId>,
    pub(super) is_refillable: bool,
}

impl fmt::Display for RowDamage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.shard {
            Some(shard) => write!(f, "shard {shard} has damaged rows"),
            None => f.write_str("the meta group has damaged rows"),
        }
    }
}

/// The shards with one replica.
pub(super) fn unreplicated(placement: &Placement) -> Vec<ShardId> {
    let routes = &placement.routes;
    routes.shards().filter(|shard| routes.replicas(*shard).len() <= 1).collect()
}

/// The worst damage that reads have found.
pub(super) async fn known_damage(placement: &Placement) -> Option<RowDamage> {
    let Placement { meta, peers, routes, .. } = placement;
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
    let can_wipe = !peers.has_others() || peers.protocol() >= PROTOCOL_MIN;
    let damaged = shards.into_iter().filter(|(_, is_damaged)| *is_damaged);
    let in_shards = damaged.map(|(shard, _)| RowDamage {
        shard: Some(shard),
        is_refillable: can_wipe && routes.replicas(shard).len() <= 1,
    });
    in_shards.chain(in_meta).min_by_key(|damage| damage.is_refillable)
}

/// Reads all rows of this node's replica of a shard, or of the meta group, which then knows of any damage.
pub(super) async fn check_rows(placement: &Placement, shard: Option<ShardId>) {
    let (mut next, mut has_failed) = (Some(Bytes::new()), false);
    while let Some(from) = next.clone() {
        let began = Instant::now();
        let page = match shard {
            Some(shard) => placement.shards.local_rows(shard, from).await,
            None => placement.meta.local_rows(0, from).await,
        };
        match page {
            Ok(page) => next = page.into_rows().1,
            Err(_) if has_failed => return,
            // A shard reports the damage when it gets its next request.
            Err(_) => has_failed = true,
        }
        sleep(began.elapsed()).await;
    }
}

/// This node's check of its rows, and its repairs.
#[derive(Debug, Default)]
pub(super) struct RepairState {
    /// A restart forgets damage, and no call would find it before the standby takes over.
    pub(super) is_checking: bool,
    /// Why the last attempt failed, and when the next one is due.
    pub(super) failure: Option<(String, Instant)>,
    /// The times of the last refills, newest first.
    refills: Vec<Instant>,
}

impl RepairState {
    pub(super) fn new(is_checking: bool) -> Self {
        Self { is_checking, ..Self::default() }
    }

    pub(super) fn record_refill(&mut self, now: Instant) {
        self.refills.insert(0, now);
        self.refills.truncate(REFILLS_MAX);
    }

    pub(super) fn is_exhausted(&self, now: Instant) -> bool {
        self.refills.get(REFILLS_MAX - 1).is_some_and(|oldest| now < *oldest + WINDOW)
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        !self.is_exhausted(now) && self.failure.as_ref().is_none_or(|(_, due)| now >= *due)
    }

    /// Why waiting may not help, if so.
    pub(super) fn obstacle(&self, damage: RowDamage, now: Instant) -> Option<String> {
        if !damage.is_refillable {
            return Some("start the standby with empty data directories".into());
        }
        if self.is_exhausted(now) {
            return Some(format!(
                "replace the disk, which has needed {REFILLS_MAX} repairs in a day"
            ));
        }
        self.failure.as_ref().map(|(why, _)| format!("their repair from the store fails: {why}"))
    }

    /// The damage, and what happens about it.
    pub(super) fn describe(&self, damage: RowDamage, now: Instant) -> String {
        let obstacle = self.obstacle(damage, now);
        format!(
            "{damage}: {}",
            obstacle.as_deref().unwrap_or("the standby repairs them from the store")
        )
    }
}
