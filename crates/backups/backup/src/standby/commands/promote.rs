//! Promotes a standby, with or without fencing its primary.

use std::time::Duration;

use everspan_admin_api::{PromoteRequest, Promoted};
use everspan_clock::now;
use everspan_meta::ClusterRole;
use everspan_objects::ObjectStore;
use everspan_types::{Error, Result};
use futures::future::BoxFuture;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::{info, warn};

use super::{
    CATCH_UP_MAX, OPTIONAL_READ_MAX, OUTCOME_MAX, RETRY_DELAY, STORE_WAIT_MAX, await_check,
    despite_failures, fencing_head, restore_point_text, silence, with_open_outcome,
};
use crate::{
    continuous::step_down_reply,
    ownership::{BackupOwner, GuardError, alive_refusal, check_archives_are_silent},
    restore_points::Timeline,
    retry::retry_until,
    standby::{
        apply::try_update_role,
        check::CommandCheck,
        decide::is_announced,
        head::{newest_restore_point, succession},
        orders::{PROMOTION_MAX, PromoteOrder},
        repair::{RowDamage, known_damage},
        service::{StandbyService, role_changed},
    },
    standby_record::StandbyRecord,
    store_head::{StoreHead, cluster_of, list_head},
};

/// A primary that has been silent this long has more likely moved to other storage than died unnoticed.
const STALE_AFTER: Duration = Duration::from_secs(60 * 60);

/// Checks that the primary has stopped, and only recently, so that a promotion loses at most its last seconds.
async fn check_primary_is_gone(
    store: &ObjectStore,
    head: &StoreHead,
    interval: Duration,
) -> Result<(), GuardError> {
    let is_transient = |outcome: &Result<(), GuardError>| {
        matches!(outcome, Err(GuardError::Other(Error::Unavailable(_))))
    };
    let attempt = || check_primary_once(store, head, interval);
    retry_until(Instant::now() + STORE_WAIT_MAX, RETRY_DELAY, is_transient, attempt).await
}

async fn check_primary_once(
    store: &ObjectStore,
    head: &StoreHead,
    interval: Duration,
) -> Result<(), GuardError> {
    let primary = BackupOwner::of(store, head.clone(), interval).await?;
    if primary.has_left() || now().since(primary.last_wrote_at()) > STALE_AFTER {
        return Err(GuardError::Overridable(format!(
            "{}. This standby lacks all that the primary has done since, and may be unable to fence it. If the \
             primary is stopped and has no newer backup, add --accept-loss to lose those changes",
            silence(Some(&primary), now())
        )));
    }
    if primary.is_alive(store).await? {
        let cluster = primary.cluster();
        let instead = format!(
            "To lose nothing, run `everspan cluster switch-over --address {}`",
            cluster.address
        );
        return Err(alive_refusal(&cluster, "the backup", &instead, "cluster promote"));
    }
    Ok(())
}

/// Builds the response to a promotion from the cluster's last role as a standby.
fn promotion_reply(standby: &ClusterRole) -> Promoted {
    let ClusterRole::Standby { applied, taken_at, primary, progress, .. } = standby else {
        return Promoted::default();
    };
    Promoted {
        moment: restore_point_text(*taken_at),
        moment_age_seconds: now().since(*taken_at).as_secs(),
        manifest: *applied,
        old_primary: primary.name.clone(),
        old_primary_address: primary.address.clone(),
        problem: progress.problem.clone(),
        ..Promoted::default()
    }
}

fn unapplied_refusal(problem: &str) -> GuardError {
    GuardError::Overridable(format!(
        "this standby cannot apply the newest restore point: {problem}. To continue from an earlier one, and lose \
         all changes after it, add --accept-loss"
    ))
}

/// Adds advice to `error` on how to promote without the backup storage, and mentions any `damage`.
fn with_last_resort(error: Error, damage: Option<RowDamage>) -> Error {
    const ADVICE: &str =
        "To promote anyway, make sure that the primary is stopped, and add --without-fencing";
    let also = damage
        .map(|damage| format!(". Also, {damage}, which a promotion does not repair"))
        .unwrap_or_default();
    match error {
        Error::Unavailable(what) => Error::Unavailable(format!(
            "{what}{also}. If the backup storage will be back, try again then. {ADVICE}"
        )),
        Error::FailedPrecondition(what) => {
            Error::FailedPrecondition(format!("{what}{also}. {ADVICE}"))
        }
        other => other,
    }
}

impl StandbyService {
    /// Makes this standby the primary. Returns once its shards serve requests, or earlier with `waits_for` set if a
    /// check is still running, or with `must_step_down`.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the request needs a flag, or the cluster is not a standby. `UNAVAILABLE` if the storage
    /// or a majority is unreachable; the message says whether the promotion continues.
    pub fn promote(&self, request: PromoteRequest) -> BoxFuture<'_, Result<Promoted>> {
        Box::pin(async move {
            let check = CommandCheck::parse(&request.check_id)?;
            let mut reply = match request.without_fencing {
                true => self.promote_without_fencing().await?,
                false => match self.promote_with_fencing(&request, check).await {
                    Err(error) => {
                        let error = self.with_all_overrides(error).await;
                        return Err(self.with_further_standby(error).await);
                    }
                    Ok(reply) if !reply.waits_for.is_empty() || reply.must_step_down.is_some() => {
                        return Ok(reply);
                    }
                    Ok(reply) => reply,
                },
            };
            self.placement.settle_role().await.map_err(|error| {
                Error::unavailable(format!(
                    "this cluster is the primary now, but not all shards are serving requests yet: {error}"
                ))
            })?;
            if reply.problem.is_empty() {
                let damage = known_damage(&self.placement).await;
                reply.problem = damage.map(|damage| damage.to_string()).unwrap_or_default();
            }
            Ok(reply)
        })
    }

    /// If `error` suggests `--accept-loss`, extends its message with all other checks and problems that this flag would
    /// override.
    async fn with_all_overrides(&self, error: GuardError) -> Error {
        let mut what = match error {
            GuardError::Overridable(what) => what,
            GuardError::Other(other) => return other,
        };
        let damage = known_damage(&self.placement).await.map(|damage| damage.to_string());
        for problem in [damage.unwrap_or_default(), promotion_reply(&self.role()).problem] {
            if !what.contains(&problem) {
                what = format!("{what}. Also, {problem}");
            }
        }
        Error::FailedPrecondition(format!(
            "{what}. --accept-loss skips all checks: that the primary has stopped writing its backup and its \
             archives, that this standby has the newest restore point, and that its records are intact. Stop the \
             primary first, or both clusters serve until it is fenced"
        ))
    }

    /// If this standby cannot follow its primary and another has a newer restore point, recommends that one in `error`.
    async fn with_further_standby(&self, error: Error) -> Error {
        let role = self.role();
        let (Error::FailedPrecondition(what), Some(store)) = (&error, self.backup.store()) else {
            return error;
        };
        if promotion_reply(&role).problem.is_empty() {
            return error;
        }
        let read = timeout(OPTIONAL_READ_MAX, StandbyRecord::read_all(store, self.me())).await;
        let others = read.ok().and_then(Result::ok).unwrap_or_default();
        match PromoteOrder::further_standby(&role, &others) {
            Some(advice) => Error::FailedPrecondition(format!("{what}. {advice}")),
            None => error,
        }
    }

    /// Checks that the primary has stopped, and that this standby's rows are intact. If the client polls and the
    /// integrity check is unfinished, returns what that check is waiting for.
    async fn guard_promotion(
        &self,
        store: &ObjectStore,
        head: &StoreHead,
        check: CommandCheck,
    ) -> Result<Option<String>, GuardError> {
        // The nodes check their rows while this one watches the primary.
        let (_, in_backup, in_archives) = tokio::join!(
            self.poll_nodes(Some(check.id)),
            check_primary_is_gone(store, head, self.interval),
            check_archives_are_silent(
                &self.backup.options().archive_stores,
                head.newest.writer.cluster_id
            )
        );
        in_backup.and(in_archives)?;
        let poll = || async move { Ok(self.command_verdict(check.id).await) };
        let refusal = |why| {
            GuardError::Overridable(format!(
                "{why}. A standby with empty data directories would copy the records from the backup storage. To \
                 continue without this check, and lose any records that are damaged or missing, add --accept-loss"
            ))
        };
        while let Some(what) = await_check(poll, refusal).await? {
            if check.is_polled {
                return Ok(Some(what));
            }
        }
        // The primary may have returned meanwhile.
        let primary = BackupOwner::of(store, head.clone(), self.interval).await;
        if primary.is_ok_and(|primary| primary.has_written_lately()) {
            check_primary_is_gone(store, head, self.interval).await?;
        }
        Ok(None)
    }

    async fn promote_with_fencing(
        &self,
        request: &PromoteRequest,
        check: CommandCheck,
    ) -> Result<Promoted, GuardError> {
        let (meta, accepts_loss) = (&self.placement.meta, request.accept_loss);
        PromoteOrder::check_role(&self.role())?;
        let store = self.store().map_err(|error| with_last_resort(error, None))?;
        let head = match despite_failures(|| fencing_head(store)).await {
            Ok(head) => head,
            Err(error) => {
                return Err(with_last_resort(error, known_damage(&self.placement).await).into());
            }
        };
        // A repeated command may find the take-over of the first.
        let (role, take_over_at) = (self.role(), meta.snapshot().take_over_at());
        let is_own = head.newest.writer.cluster_id == self.me()
            && (role.is_primary()
                || (role.is_taking_over() && is_announced(take_over_at, &head.newest)));
        if !accepts_loss && !is_own {
            if let Some(waits_for) = self.guard_promotion(store, &head, check).await? {
                return Ok(Promoted { waits_for, ..Promoted::default() });
            }
            // Last, so that no primary stops for a promotion that another check refuses.
            let primary = despite_failures(|| BackupOwner::of(store, head.clone(), self.interval));
            let primary = primary.await?.unleased();
            if let Some(reply) = primary.and_then(|primary| step_down_reply(&primary, request)) {
                let problem = promotion_reply(&self.role()).problem;
                return if problem.is_empty() {
                    Ok(reply?)
                } else {
                    Err(unapplied_refusal(&problem))
                };
            }
        }
        let order = PromoteOrder { now: now(), accepts_loss };
        let begun = try_update_role(meta, |role| order.begin(role, &head)).await;
        let mut last = begun.map_err(|error| match error {
            GuardError::Other(error) => with_open_outcome(error).into(),
            refusal => refusal,
        })?;
        info!("promoting this standby");
        let until = Instant::now() + PROMOTION_MAX + OUTCOME_MAX;
        let epoch = loop {
            if timeout_at(until, role_changed(meta, &last)).await.is_err() {
                return Err(Error::unavailable(
                    "the promotion has not finished yet, and may still succeed: see `everspan backup status`",
                ).into());
            }
            let role = self.role();
            match &role {
                ClusterRole::Primary { writes } => break writes.map_or(0, |writes| writes.epoch),
                ClusterRole::Standby { progress, .. } if progress.promotion.is_some() => {
                    last = role
                }
                _ => {
                    if let Ok(Some(later)) = list_head(&Timeline::new(store.clone())).await
                        && later.newest.epoch > head.newest.epoch
                    {
                        return Err(Error::FailedPrecondition(format!(
                            "{} has become the primary meanwhile, and this cluster stays a standby",
                            cluster_of(&later.newest.writer)
                        ))
                        .into());
                    }
                    let problem = promotion_reply(&role).problem;
                    if !accepts_loss && !problem.is_empty() {
                        return Err(unapplied_refusal(&problem));
                    }
                    let why =
                        if problem.is_empty() { "see `everspan backup status`" } else { &problem };
                    return Err(Error::unavailable(format!(
                        "this standby did not reach a complete restore point in {} s, and stays a standby: {why}",
                        PROMOTION_MAX.as_secs()
                    )).into());
                }
            }
        };
        let mut reply = Promoted { epoch, ..promotion_reply(&last) };
        // This node may have missed the standby's last state, which the take-over names.
        let timeline = Timeline::new(store.clone());
        let read = async {
            let head = list_head(&timeline).await.ok()??;
            let ended = succession(&timeline, &head, epoch.checked_sub(1)?).await.ok()?;
            ended.take_over.zip(ended.previous)
        };
        if let Ok(Some((take_over, previous))) = timeout(OPTIONAL_READ_MAX, read).await {
            reply.moment = restore_point_text(previous.taken_at);
            reply.moment_age_seconds = now().since(previous.taken_at).as_secs();
            reply.manifest = previous.number;
            reply.skipped_manifests = take_over.number.saturating_sub(previous.number + 1);
        }
        Ok(reply)
    }

    async fn promote_without_fencing(&self) -> Result<Promoted> {
        let meta = &self.placement.meta;
        let read = async {
            let timeline = Timeline::new(self.backup.store()?.clone());
            let head = list_head(&timeline).await.ok()??;
            Some((head.number, newest_restore_point(&timeline, &head).await.ok()??.number))
        };
        let (newest, restore_point) =
            timeout(OPTIONAL_READ_MAX, read).await.ok().flatten().unwrap_or_default();
        let until = Instant::now() + CATCH_UP_MAX;
        loop {
            let role = self.role();
            let is_busy = matches!(&role, ClusterRole::Standby { applied, progress, .. }
                if progress.problem.is_empty() && (*applied < restore_point || progress.applying.is_some()));
            if is_busy && timeout_at(until, role_changed(meta, &role)).await.is_ok() {
                continue;
            }
            let primary = PromoteOrder::without_fencing(&role, now())?;
            self.placement.settle_role().await?;
            self.placement.shards.record_rewind().await?;
            self.backup.serve_unconfirmed().await?;
            match meta.set_role(role.clone(), primary).await {
                Err(Error::FailedPrecondition(_)) if Instant::now() < until => {
                    meta.catch_up().await?
                }
                Err(error) => return Err(error),
                Ok(()) => {
                    warn!("this cluster is the primary now, and has not fenced the other cluster");
                    let reply = promotion_reply(&role);
                    let skipped_manifests =
                        if reply.manifest == 0 { 0 } else { newest.saturating_sub(reply.manifest) };
                    return Ok(Promoted { skipped_manifests, ..reply });
                }
            }
        }
    }
}
