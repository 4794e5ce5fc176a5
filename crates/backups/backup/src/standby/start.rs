//! Resolves the cluster's role when a node starts, before it serves requests.

use std::time::Duration;

use everspan_clock::now;
use everspan_meta::{ClusterRole, MetaHandle, OtherCluster, StandbyProgress};
use everspan_objects::ObjectStore;
use everspan_placement::Placement;
use everspan_types::{Error, Result, Time};
use futures::future::BoxFuture;
use tokio::time::{sleep, timeout};

use super::{
    decide::{NextStep, Observation, Succession, decide},
    head::succession,
    service::set_role,
};
use crate::{
    ownership::STORE_WAIT_MAX, restore::has_workflows, restore_points::Timeline,
    store_head::list_head,
};

/// Delay before a failed storage read or role change is retried.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Fences this primary if another cluster took over while it was down. Call it before the shards open. Returns the
/// error text if the storage did not respond.
///
/// # Errors
/// If the role cannot be stored. Unresponsive storage is not an error.
pub fn check_take_over(
    meta: MetaHandle,
    store: ObjectStore,
) -> BoxFuture<'static, Result<Option<String>>> {
    Box::pin(async move {
        let (role, me) = (meta.snapshot().role.clone(), meta.snapshot().cluster_id);
        let ClusterRole::Primary { writes: Some(writes) } = &role else { return Ok(None) };
        let (timeline, mut failure) = (Timeline::new(store), None);
        let read = async {
            loop {
                match list_head(&timeline).await {
                    Ok(head) => return head,
                    Err(error) => failure = Some(error.to_string()),
                }
                sleep(RETRY_DELAY).await;
            }
        };
        let Ok(head) = timeout(STORE_WAIT_MAX, read).await else {
            return Ok(Some(failure.unwrap_or_else(|| "no answer".into())));
        };
        let Some(head) = head.filter(|head| head.succeeds(me, writes)) else { return Ok(None) };
        let ended = timeout(STORE_WAIT_MAX, succession(&timeline, &head, writes.epoch)).await;
        let ended: Succession = ended.ok().and_then(std::result::Result::ok).unwrap_or_default();
        let (head, succession) = (Some(&head), &ended);
        let seen = Observation {
            now: now(),
            me,
            protocol: 0,
            role: &role,
            take_over_at: None,
            head,
            restore_point: None,
            succession,
        };
        let NextStep::SetRole(fenced) = decide(&seen) else { return Ok(None) };
        let fence = async || {
            match set_role(&meta, &role, fenced.clone()).await {
                // This node had an outdated role.
                Ok(()) | Err(Error::FailedPrecondition(_)) => meta.catch_up().await,
                Err(error) => Err(error),
            }
        };
        loop {
            match fence().await {
                Err(Error::Unavailable(_)) => sleep(RETRY_DELAY).await,
                other => return other.map(|()| None),
            }
        }
    })
}

/// Makes a cluster without a recorded role a standby. Call it before the node serves requests. `configured` lists the
/// namespaces that the settings create.
///
/// # Errors
/// `FAILED_PRECONDITION` if the cluster has been used, and `UNAVAILABLE` while a group has no leader.
pub fn become_standby(
    placement: Placement,
    configured: Vec<String>,
) -> BoxFuture<'static, Result<()>> {
    let standby = ClusterRole::Standby {
        timeline: None,
        applied: 0,
        taken_at: Time::ZERO,
        primary: OtherCluster::default(),
        progress: StandbyProgress::default(),
    };
    take_first_role(placement, configured, standby)
}

/// Makes a new cluster frozen (read-only) for a restore, in the way that [`become_standby`] makes it a standby. A
/// cluster that has been used is left unchanged.
///
/// # Errors
/// `UNAVAILABLE` while a group has no leader.
pub fn start_frozen(
    placement: Placement,
    configured: Vec<String>,
) -> BoxFuture<'static, Result<()>> {
    Box::pin(async move {
        match take_first_role(placement, configured, ClusterRole::Frozen).await {
            Err(Error::FailedPrecondition(_)) => Ok(()),
            other => other,
        }
    })
}

fn take_first_role(
    placement: Placement,
    configured: Vec<String>,
    role: ClusterRole,
) -> BoxFuture<'static, Result<()>> {
    Box::pin(async move {
        let meta = &placement.meta;
        if meta.snapshot().has_stored_role() {
            return Ok(());
        }
        let unused = check_unused(&placement, &configured).await;
        // Another node may have been faster, and its follower may have filled shards.
        meta.catch_up().await?;
        if meta.snapshot().has_stored_role() {
            return Ok(());
        }
        unused?;
        // The refusal of a changed role, or of a protocol that the nodes have not agreed on yet, passes.
        set_role(meta, &ClusterRole::default(), role).await.map_err(|error| match error {
            Error::FailedPrecondition(what) => Error::Unavailable(what),
            other => other,
        })
    })
}

async fn check_unused(placement: &Placement, configured: &[String]) -> Result<()> {
    let used = |what: &str| {
        Error::FailedPrecondition(format!(
            "standby.of is set, but this cluster has {what}, which a standby would lose. Nothing was changed: \
             remove the setting, or start with empty data directories"
        ))
    };
    let snapshot = placement.meta.snapshot().clone();
    if snapshot.by_name.values().any(|namespace| !configured.contains(&namespace.name)) {
        return Err(used("namespaces of its own"));
    }
    if !snapshot.endpoints.is_empty() {
        return Err(used("Nexus endpoints"));
    }
    if has_workflows(placement).await? { Err(used("workflows")) } else { Ok(()) }
}
