//! Decides the metadata leader's next step, from the cluster's recorded role and the backup storage.
//!
//! The caller reads the role first, and the store after it. Either may be outdated when the step takes effect: a role
//! changes only from the value that was read, and a manifest is created only if its number is free.
//!
//! A standby and its clone distinguish their takeovers by a time with a random part, which each commits beforehand. The
//! manifest thus needs no new field, and still fences a primary of release 0.4.0.

use everspan_backup_format::{
    LogPosition, Manifest, ManifestKind, ShardPosition, ShardSnapshot, Writer, names,
};
use everspan_meta::{
    Applying, ClusterRole, OtherCluster, Promotion, StandbyProgress, TakeOverClaim, TimelineEpoch,
};
use everspan_types::{ShardId, Time};
use uuid::Uuid;

use crate::store_head::{StoreHead, cluster_of};

/// A promotion races a primary that is still running for the next manifest number. After losing this many times, the
/// standby stops catching up with the primary's new manifests before each attempt.
const CHASES_MAX: u32 = 3;

/// The manifests that show how another cluster took over from this one. Each is `None` if it has expired or is damaged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Succession {
    /// The first manifest that the other cluster wrote, which began the epoch after this cluster's.
    pub take_over: Option<Manifest>,
    /// The last manifest whose changes the new primary inherited. The manifest `take_over` continues from it.
    pub previous: Option<Manifest>,
}

impl Succession {
    /// The takeover manifest, if a promoted standby wrote it. Only such a manifest is a restore point: any other
    /// cluster has different data, so it cannot reuse the existing snapshots.
    pub(super) fn standby_take_over(&self) -> Option<&Manifest> {
        self.take_over.as_ref().filter(|take_over| take_over.is_restore_point())
    }
}

/// The inputs from which the metadata leader decides its next step in following a primary, a switchover or a promotion.
#[derive(Clone, Copy, Debug)]
pub struct Observation<'a> {
    pub now: Time,
    /// This cluster's ID.
    pub me: Uuid,
    /// The protocol version that all of this cluster's nodes speak.
    pub protocol: u8,
    pub role: &'a ClusterRole,
    /// The timestamp that this standby chose for its latest takeover manifest, which distinguishes that manifest from a
    /// clone's. See [`everspan_meta::StoreClaim::take_over_at`].
    pub take_over_at: Option<Time>,
    /// The backup's newest readable manifest and highest manifest number. `None` if the storage is empty or does not
    /// respond.
    pub head: Option<&'a StoreHead>,
    /// On a standby, the newest restore point.
    pub restore_point: Option<&'a Manifest>,
    /// How another cluster took over. Only meaningful if [`StoreHead::succeeds`] is true for this cluster.
    pub succession: &'a Succession,
}

/// The metadata leader's next action in following a primary, a switchover or a promotion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextStep {
    Wait,
    /// Replaces the cluster's role, unless it has changed since it was observed.
    SetRole(ClusterRole),
    /// Applies the primary's changes, between calls of [`before_applying`] and [`after_applying`].
    Follow,
    /// Waits until all shards have stopped accepting writes, creates a restore point, and writes it as manifest
    /// `number`, marked as a switchover offer to the standby `to`.
    Offer {
        to: Uuid,
        number: u64,
    },
    /// Cancels a switchover offer by writing the [`withdrawal`] manifest after the newest one.
    Withdraw,
    /// Writes the [`take_over`] manifest, which makes this standby the primary.
    TakeOver(TakeOverClaim),
}

impl StoreHead {
    /// True if a cluster other than `me` has taken over the backup: it writes the timeline named in `writes`, but in a
    /// later epoch.
    #[must_use]
    pub fn succeeds(&self, me: Uuid, writes: &TimelineEpoch) -> bool {
        let Manifest { timeline, epoch, writer, .. } = &self.newest;
        *timeline == writes.timeline && *epoch > writes.epoch && writer.cluster_id != me
    }

    /// The manifest number and epoch that a takeover should use. It skips one epoch per unreadable manifest, since each
    /// of those might have begun an epoch.
    fn claim(&self) -> TakeOverClaim {
        let unreadable = self.number - self.newest.number;
        TakeOverClaim { number: self.number + 1, epoch: self.newest.epoch + unreadable + 1 }
    }
}

pub(super) fn shard_count(manifest: &Manifest) -> u32 {
    u32::try_from(manifest.shards.len()).unwrap_or(u32::MAX)
}

/// Decides the metadata leader's next step from the cluster's role and the state of the backup storage.
#[must_use]
pub fn decide(seen: &Observation<'_>) -> NextStep {
    let successor = |writes| seen.head.filter(|head| head.succeeds(seen.me, writes));
    match seen.role {
        ClusterRole::Primary { writes: Some(writes) } => match successor(writes) {
            Some(head) => NextStep::SetRole(fenced_role(*writes, head, seen.succession)),
            None => NextStep::Wait,
        },
        ClusterRole::HandingOver { writes, to, until, offer } => match successor(writes) {
            Some(head) => {
                NextStep::SetRole(role_after_hand_over(*writes, *offer, head, seen.succession))
            }
            None => hand_over(seen, *writes, to, *until, *offer),
        },
        ClusterRole::Standby { timeline, applied, progress, .. } => {
            follow(seen, *timeline, *applied, progress)
        }
        ClusterRole::Primary { writes: None }
        | ClusterRole::Frozen
        | ClusterRole::Fenced { .. } => NextStep::Wait,
    }
}

fn fenced_role(writes: TimelineEpoch, head: &StoreHead, succession: &Succession) -> ClusterRole {
    let last_own = succession.standby_take_over().map_or(0, |take_over| take_over.previous);
    ClusterRole::Fenced { writes, by: cluster_of(&head.newest.writer), last_own }
}

/// The new role of a primary that was replaced during its switchover: standby or fenced. It can keep its data as a
/// standby only if the new primary continued from the manifest that offered the switchover, since no other manifest has
/// exactly that data.
fn role_after_hand_over(
    writes: TimelineEpoch,
    offer: u64,
    head: &StoreHead,
    succession: &Succession,
) -> ClusterRole {
    let is_offer = |previous: &&Manifest| {
        previous.number == offer && matches!(previous.kind, ManifestKind::HandOver { .. })
    };
    let Some(offered) =
        succession.standby_take_over().and(succession.previous.as_ref()).filter(is_offer)
    else {
        return fenced_role(writes, head, succession);
    };
    ClusterRole::Standby {
        timeline: Some(writes.timeline),
        applied: offer,
        taken_at: offered.taken_at,
        primary: cluster_of(&head.newest.writer),
        progress: StandbyProgress { shards: shard_count(offered), ..StandbyProgress::default() },
    }
}

fn hand_over(
    seen: &Observation<'_>,
    writes: TimelineEpoch,
    to: &OtherCluster,
    until: Time,
    offer: u64,
) -> NextStep {
    let is_late = seen.now >= until;
    let serve = NextStep::SetRole(ClusterRole::Primary { writes: Some(writes) });
    if offer == 0 && is_late {
        return serve;
    }
    // An unreadable manifest may be the standby's take-over.
    let is_own = |head: &&StoreHead| {
        let Manifest { timeline, epoch, number, .. } = head.newest;
        (TimelineEpoch { timeline, epoch }) == writes && number == head.number
    };
    let Some(head) = seen.head.filter(is_own) else { return NextStep::Wait };
    let is_offered = offer > 0 && matches!(head.newest.kind, ManifestKind::HandOver { .. });
    if head.number + 1 == offer {
        return if is_late {
            NextStep::Withdraw
        } else {
            NextStep::Offer { to: to.cluster_id, number: offer }
        };
    }
    if is_offered || head.number < offer {
        return if is_late && head.number == offer { NextStep::Withdraw } else { NextStep::Wait };
    }
    // No offer is open, and none can land any more.
    if is_late {
        return serve;
    }
    let offer = head.number + 1;
    NextStep::SetRole(ClusterRole::HandingOver { writes, to: to.clone(), until, offer })
}

/// Returns a copy of a standby's `role` with `change` applied to its progress.
pub(super) fn with_progress(
    role: &ClusterRole,
    change: impl FnOnce(&mut StandbyProgress),
) -> ClusterRole {
    let mut role = role.clone();
    if let ClusterRole::Standby { progress, .. } = &mut role {
        change(progress);
    }
    role
}

fn follow(
    seen: &Observation<'_>,
    timeline: Option<Uuid>,
    applied: u64,
    progress: &StandbyProgress,
) -> NextStep {
    let promote =
        |promotion| NextStep::SetRole(with_progress(seen.role, |p| p.promotion = promotion));
    let report = |problem: String| match problem == progress.problem {
        true => NextStep::Wait,
        false => NextStep::SetRole(with_progress(seen.role, |p| p.problem = problem)),
    };
    let promotion = progress.promotion;
    let would_lose = |p: &Promotion| !p.accepts_loss && !progress.problem.is_empty();
    if promotion.is_some_and(|p| p.claim.is_none() && (seen.now >= p.until || would_lose(&p))) {
        return promote(None);
    }
    let Some(head) = seen.head else { return NextStep::Wait };
    if timeline.is_some_and(|timeline| timeline != head.newest.timeline) {
        return report(
            "the backup storage has another timeline than the one that this standby follows".into(),
        );
    }
    if head.number < applied {
        return report(format!(
            "the backup storage ends at manifest {}, before {applied}",
            head.number
        ));
    }
    if let Some(promotion @ Promotion { claim: Some(claim), .. }) = promotion {
        let Manifest { timeline, epoch, writer, .. } = &head.newest;
        // The primary may serve again by now. A withdrawal also defeats a take-over that is still on its way.
        let has_lapsed = promotion.is_offered()
            && matches!(head.newest.kind, ManifestKind::HandOver { until, .. } if seen.now >= until);
        return if head.number < claim.number && has_lapsed {
            NextStep::Withdraw
        } else if head.number < claim.number {
            NextStep::TakeOver(claim)
        } else if writer.cluster_id == seen.me
            && *epoch == claim.epoch
            && is_announced(seen.take_over_at, &head.newest)
        {
            let writes = Some(TimelineEpoch { timeline: *timeline, epoch: *epoch });
            NextStep::SetRole(ClusterRole::Primary { writes })
        } else {
            promote(Some(Promotion { claim: None, chases: promotion.chases + 1, ..promotion }))
        };
    }
    if promotion.is_some_and(|promotion| head.newest.epoch > promotion.epoch) {
        return promote(None);
    }
    let is_whole = applied > 0 && progress.applying.is_none();
    let is_far_enough = is_whole
        && promotion.is_some_and(|p| p.chases >= CHASES_MAX || !progress.problem.is_empty());
    if let Some(restore_point) =
        seen.restore_point.filter(|restore_point| restore_point.number > applied && !is_far_enough)
    {
        if restore_point.protocol <= seen.protocol || progress.applying.is_some() {
            return NextStep::Follow;
        }
        return report(newer_protocol(restore_point, seen.protocol));
    }
    if !is_whole {
        return if progress.applying.is_some() { NextStep::Follow } else { NextStep::Wait };
    }
    let is_offered = head.number == applied
        && head.newest.number == applied
        && matches!(head.newest.kind, ManifestKind::HandOver { to, until } if to == seen.me && seen.now < until);
    // An offer is good for one attempt.
    let offered = is_offered.then_some(Promotion {
        until: Time::ZERO,
        accepts_loss: false,
        chases: 0,
        claim: None,
        epoch: head.newest.epoch,
    });
    match promotion.or(offered) {
        Some(promotion) => promote(Some(Promotion { claim: Some(head.claim()), ..promotion })),
        None => report(head.fault.clone()),
    }
}

pub(super) fn newer_protocol(restore_point: &Manifest, own: u8) -> String {
    format!(
        "the primary writes protocol {}, and this cluster speaks protocol {own}: upgrade the standby first",
        restore_point.protocol
    )
}

/// True if a standby has applied exactly this manifest, and not another one with the same number.
pub(super) fn is_applied(role: &ClusterRole, manifest: &Manifest) -> bool {
    matches!(role, ClusterRole::Standby { applied, taken_at, .. }
        if (*applied, *taken_at) == (manifest.number, manifest.taken_at))
}

/// True if `manifest` has the takeover time that this standby recorded, or it recorded none. False for the takeover of
/// a clone, which has the same cluster ID.
pub(super) fn is_announced(take_over_at: Option<Time>, manifest: &Manifest) -> bool {
    take_over_at.is_none_or(|own| own == manifest.taken_at)
}

/// The cluster role that a standby records before it applies a manifest. It marks the standby's data as inconsistent,
/// and keeps writers with a lower fencing number than `follower` from declaring it consistent. `None` if this writer
/// must stop.
#[must_use]
pub fn before_applying(role: &ClusterRole, follower: u64, next: Applying) -> Option<ClusterRole> {
    let ClusterRole::Standby { applied, progress, .. } = role else { return None };
    // Rows of another manifest may be anywhere.
    let covers = |torn: Applying| next == torn || next.is_refill;
    let may = progress.follower <= follower
        && !role.is_taking_over()
        && (next.manifest > *applied || (next.is_refill && next.manifest == *applied))
        && progress.applying.is_none_or(covers);
    may.then(|| with_progress(role, |p| (p.follower, p.applying) = (follower, Some(next))))
}

/// The cluster role that a standby records once it has fully applied `manifest`. `None` if a writer other than the one
/// with the fencing number `follower` has begun applying meanwhile.
#[must_use]
pub fn after_applying(
    role: &ClusterRole,
    follower: u64,
    manifest: &Manifest,
) -> Option<ClusterRole> {
    let ClusterRole::Standby { progress, .. } = role else { return None };
    let is_own = progress.follower == follower
        && progress.applying.is_some_and(|applying| applying.manifest == manifest.number);
    is_own.then(|| ClusterRole::Standby {
        timeline: Some(manifest.timeline),
        applied: manifest.number,
        taken_at: manifest.taken_at,
        primary: cluster_of(&manifest.writer),
        progress: StandbyProgress {
            shards: shard_count(manifest),
            applying: None,
            problem: String::new(),
            ..progress.clone()
        },
    })
}

/// Builds the manifest that cancels a switchover offer: it either follows the offer, or takes the offer's manifest
/// number before that is written. It repeats the log positions of `newest`.
#[must_use]
pub fn withdrawal(newest: &Manifest) -> Manifest {
    Manifest {
        number: newest.number + 1,
        previous: newest.number,
        kind: ManifestKind::Cut,
        segments: Vec::new(),
        ..newest.clone()
    }
}

/// Builds the first manifest of a promoted standby. It describes the same data and snapshots as the manifest `applied`,
/// but with the positions of the standby's own `logs`. `taken_at` must not be before that of the newest manifest.
#[must_use]
pub fn take_over(
    applied: &Manifest,
    claim: TakeOverClaim,
    writer: Writer,
    taken_at: Time,
    logs: &[LogPosition],
) -> Manifest {
    let position = |(at, (shard, log)): (usize, (ShardId, &LogPosition))| {
        let LogPosition { index, fingerprint } = *log;
        if let Some(known) = applied.shards.get(at) {
            return ShardPosition { index, fingerprint, ..known.clone() };
        }
        // The timeline lacks this shard, so it is empty.
        let name = names::snapshot(claim.number, shard, Uuid::nil());
        let snapshot = Some(ShardSnapshot {
            name,
            parts: 0,
            bytes: 0,
            began_at: taken_at,
            after: claim.number,
        });
        let continuous_since = claim.number;
        ShardPosition { shard, index, fingerprint, continuous_since, snapshot, changed_bytes: 0 }
    };
    Manifest {
        number: claim.number,
        previous: applied.number,
        epoch: claim.epoch,
        writer,
        kind: ManifestKind::TakeOver,
        taken_at,
        shards: (1..).map(ShardId).zip(logs).enumerate().map(position).collect(),
        segments: Vec::new(),
        ..applied.clone()
    }
}

/// Removes the snapshots from a takeover manifest, for a standby whose restore point is no longer in the storage. Its
/// backup then starts over with new snapshots.
pub(super) fn without_snapshots(mut take_over: Manifest) -> Manifest {
    for shard in &mut take_over.shards {
        (shard.snapshot, shard.continuous_since, shard.changed_bytes) = (None, take_over.number, 0);
    }
    take_over
}
