//! Validates an operator's commands, and maps each to the cluster role that starts it.

use std::time::Duration;

use everspan_meta::{ClusterRole, OtherCluster, Promotion, StandbyProgress, TimelineEpoch};
use everspan_types::{Error, Result, Time};

use super::{decide::with_progress, repair::is_transient};
use crate::{ownership::GuardError, standby_record::StandbyRecord, store_head::StoreHead};

/// A promotion that has not chosen the number of its takeover manifest within this time is abandoned, so that it cannot
/// take effect unexpectedly later.
pub(super) const PROMOTION_MAX: Duration = Duration::from_secs(60);
/// Allowance for slow requests, and for the difference between two sites' clocks.
const SLACK: Duration = Duration::from_secs(2);

fn refuse<T>(what: String) -> Result<T> {
    Err(Error::FailedPrecondition(what))
}

fn wait<T>(what: String) -> Result<T> {
    Err(Error::Unavailable(what))
}

pub(super) fn describe_cluster(cluster: &OtherCluster) -> String {
    match cluster.name.as_str() {
        "" => format!("at {}", cluster.address),
        name => format!("{name} at {}", cluster.address),
    }
}

fn refuse_as_frozen<T>() -> Result<T> {
    refuse(
        "this cluster is a frozen restore: `everspan cluster promote` makes it the primary".into(),
    )
}

fn refuse_as_fenced<T>(by: &OtherCluster) -> Result<T> {
    refuse(format!(
        "this cluster is permanently fenced: the primary is {}. See `everspan cluster unshipped`",
        describe_cluster(by)
    ))
}

/// The parameters of `everspan cluster promote`.
#[derive(Clone, Copy, Debug)]
pub struct PromoteOrder {
    pub now: Time,
    /// True if the operator accepts that the primary may be running, or that the standby lacks part of the backup.
    pub accepts_loss: bool,
}

impl PromoteOrder {
    /// Checks that `role` allows a promotion, without reading the storage. Returns the standby's progress.
    pub(super) fn check_role(role: &ClusterRole) -> Result<&StandbyProgress> {
        match role {
            ClusterRole::Standby { applied: 0, progress, .. } => refuse(format!(
                "this standby has no complete restore point yet{}",
                if progress.problem.is_empty() {
                    ": see `everspan backup status`".into()
                } else {
                    format!(": {}", progress.problem)
                }
            )),
            ClusterRole::Standby { progress, .. } => Ok(progress),
            ClusterRole::Primary { .. } => refuse("this cluster is the primary".into()),
            ClusterRole::HandingOver { to, .. } => refuse(format!(
                "this cluster is handing over to the standby {}: wait for that, or promote the standby",
                describe_cluster(to)
            )),
            ClusterRole::Frozen => refuse_as_frozen(),
            ClusterRole::Fenced { by, .. } => refuse_as_fenced(by),
        }
    }

    /// Returns the cluster role that starts a promotion.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` with the reason, and what to do instead.
    pub fn begin(&self, role: &ClusterRole, head: &StoreHead) -> Result<ClusterRole, GuardError> {
        let progress = Self::check_role(role)?;
        let is_foreign = matches!(role, ClusterRole::Standby { timeline, applied, .. }
            if *timeline != Some(head.newest.timeline) || head.number < *applied);
        if is_foreign {
            return refuse(
                "the backup storage no longer has the backup that this standby has followed, so it cannot fence \
                 the primary. Make sure that the primary is stopped, and add --without-fencing"
                    .into(),
            ).map_err(GuardError::Other);
        }
        if !self.accepts_loss && progress.promotion.is_none() && !progress.problem.is_empty() {
            return Err(GuardError::Overridable(format!(
                "this standby cannot apply the newest restore point: {}. To continue from an earlier one, and lose \
                 all changes after it, add --accept-loss",
                progress.problem
            )));
        }
        let until = self.now + PROMOTION_MAX;
        let claim = progress.promotion.and_then(|promotion| promotion.claim);
        Ok(with_progress(role, |progress| {
            let (accepts_loss, epoch) = (self.accepts_loss, head.newest.epoch);
            progress.promotion = Some(Promotion { until, accepts_loss, chases: 0, claim, epoch });
            // The standby tries once more to get further.
            progress.problem.clear();
        }))
    }

    /// If one of the `others` has applied a newer restore point than this standby, returns advice to promote the
    /// standby with the newest.
    pub(super) fn further_standby(role: &ClusterRole, others: &[StandbyRecord]) -> Option<String> {
        let ClusterRole::Standby { timeline, applied, taken_at, .. } = role else { return None };
        let further = others.iter().filter(|r| r.timeline == *timeline && r.applied > *applied);
        let best = further.max_by_key(|record| record.applied)?;
        Some(format!(
            "The standby {} has a restore point that is {} s newer: promote that one if it works",
            describe_cluster(&best.cluster),
            best.taken_at.since(*taken_at).as_secs()
        ))
    }

    /// Returns the cluster role after a promotion that writes nothing to the backup storage.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the cluster has no fully applied restore point, or is fenced.
    pub fn without_fencing(role: &ClusterRole, now: Time) -> Result<ClusterRole> {
        // Until then, the standby may take the offer.
        if let ClusterRole::HandingOver { writes, until, .. } = role
            && now >= *until
        {
            return Ok(ClusterRole::Primary { writes: Some(*writes) });
        }
        match Self::check_role(role)?.applying {
            Some(applying) => refuse(format!(
                "this standby has applied only a part of manifest {}, and needs the backup storage for the rest",
                applying.manifest
            )),
            None => Ok(ClusterRole::Primary { writes: None }),
        }
    }
}

/// The parameters of `everspan cluster switch-over`.
#[derive(Clone, Copy, Debug)]
pub struct SwitchOverOrder<'a> {
    pub now: Time,
    /// The time between two restore points (`backup.interval_ms`). It determines how far behind the standby may be.
    pub interval: Duration,
    /// Cluster ID, name or address of the standby. May be empty if there is only one standby.
    pub to: &'a str,
    /// How long the standby has to take over.
    pub timeout: Duration,
}

impl SwitchOverOrder<'_> {
    /// Checks that `role` allows a switchover, without reading the storage.
    pub(super) fn check_role(role: &ClusterRole) -> Result<()> {
        match role {
            ClusterRole::Primary { .. } => Ok(()),
            ClusterRole::Standby { primary, .. } if primary.address.is_empty() => {
                refuse("this cluster is a standby: send the command to its primary".into())
            }
            ClusterRole::Standby { primary, .. } => refuse(format!(
                "this cluster is a standby: send the command to its primary, with --address {}",
                primary.address
            )),
            ClusterRole::HandingOver { to, .. } => refuse(format!(
                "this cluster is already handing over to the standby {}",
                describe_cluster(to)
            )),
            ClusterRole::Frozen => refuse_as_frozen(),
            ClusterRole::Fenced { by, .. } => refuse_as_fenced(by),
        }
    }

    /// Returns the cluster role that starts a switchover.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` with the reason; `UNAVAILABLE` if the standby or the backup is merely behind.
    pub fn begin(
        &self,
        role: &ClusterRole,
        head: &StoreHead,
        records: &[StandbyRecord],
    ) -> Result<ClusterRole> {
        let (writes, standby) = self.candidate(role, head, records)?;
        let name = describe_cluster(&standby.cluster);
        if !standby.problem.is_empty() {
            return wait(format!("the standby {name} is not ready yet: {}", standby.problem));
        }
        let lag = head.newest.taken_at.since(standby.taken_at);
        if lag > self.interval * 4 + SLACK {
            return wait(format!("the standby {name} is {} s behind", lag.as_secs()));
        }
        let (to, until) = (standby.cluster.clone(), self.now + self.timeout);
        Ok(ClusterRole::HandingOver { writes, to, until, offer: 0 })
    }

    /// Returns the backup epoch that this cluster writes, and the standby to switch over to. Fails if that standby
    /// cannot take over yet, so that an integrity check of its data would be pointless.
    pub(super) fn candidate<'r>(
        &self,
        role: &ClusterRole,
        head: &StoreHead,
        records: &'r [StandbyRecord],
    ) -> Result<(TimelineEpoch, &'r StandbyRecord)> {
        Self::check_role(role)?;
        let newest = &head.newest;
        let writes = match role {
            ClusterRole::Primary { writes: Some(writes) }
                if (writes.timeline, writes.epoch) == (newest.timeline, newest.epoch) =>
            {
                *writes
            }
            ClusterRole::Primary { writes: None } => {
                return Err(Error::unavailable(
                    "this cluster's backup has not begun: see `everspan backup status`",
                ));
            }
            _ => {
                return refuse(
                    "the newest manifest in the backup storage is not this cluster's: see `everspan backup status`"
                        .into(),
                );
            }
        };
        let standby = self.choose(head, records)?;
        let name = describe_cluster(&standby.cluster);
        if !standby.problem.is_empty() && !is_transient(&standby.problem) {
            return refuse(format!(
                "the standby {name} does not follow the primary: {}",
                standby.problem
            ));
        }
        if !newest.is_restore_point() {
            return wait(
                "the backup is still copying snapshots: see `everspan backup status`".into(),
            );
        }
        if standby.applied == 0 {
            return wait(format!("the standby {name} has no complete restore point yet"));
        }
        Ok((writes, standby))
    }

    fn choose<'r>(
        &self,
        head: &StoreHead,
        records: &'r [StandbyRecord],
    ) -> Result<&'r StandbyRecord> {
        let is_meant = |record: &&StandbyRecord| {
            let OtherCluster { cluster_id, name, address } = &record.cluster;
            record.timeline.is_none_or(|timeline| timeline == head.newest.timeline)
                && ["", &cluster_id.to_string(), name, address].contains(&self.to)
        };
        let silence = |record: &StandbyRecord| self.now.since(record.written_at);
        let (alive, silent): (Vec<_>, Vec<_>) =
            records.iter().filter(is_meant).partition(|r| !r.is_silent(self.now));
        match (&alive[..], silent.into_iter().min_by_key(|record| silence(record))) {
            ([only], _) => Ok(only),
            ([], Some(last)) => refuse(format!(
                "the standby {} has not reported for {} s",
                describe_cluster(&last.cluster),
                silence(last).as_secs()
            )),
            ([], None) if self.to.is_empty() => {
                Err(Error::unavailable("no standby follows this cluster"))
            }
            ([], None) => refuse(format!("no standby {} follows this cluster", self.to)),
            (several, _) => {
                let one = |r: &&StandbyRecord| {
                    format!("{} ({})", r.cluster.cluster_id, describe_cluster(&r.cluster))
                };
                let all: Vec<String> = several.iter().map(one).collect();
                refuse(format!(
                    "this cluster has several standbys: choose one with --to: {}",
                    all.join(", ")
                ))
            }
        }
    }
}
