//! Stops a primary that has no lease, before another cluster replaces it.
//!
//! Such a primary keeps serving while it cannot reach the backup storage, so its silence there proves nothing. The
//! clusters have no credentials for each other, so the client of the promotion passes the request on.

use everspan_admin_api::{PromoteRequest, Promoted, StepDownRequest};
use everspan_meta::OtherCluster;
use everspan_types::{Error, Result};
use tracing::warn;

use super::ContinuousBackup;
use crate::ownership::block_for_successor;

/// The error for a takeover from `owner`, which may still accept writes.
#[must_use]
pub fn unstopped_refusal(owner: &OtherCluster) -> Error {
    Error::FailedPrecondition(format!(
        "{owner} has no lease, and may still be serving without its backup storage. Make sure that it is stopped, \
         and run `everspan cluster promote --old-primary-stopped`"
    ))
}

/// The response that a promotion must give instead of replacing `owner`, which has no lease. `None` if the caller
/// vouches that it has stopped.
#[must_use]
pub fn step_down_reply(owner: &OtherCluster, request: &PromoteRequest) -> Option<Result<Promoted>> {
    if request.old_primary_stopped || request.accept_loss {
        return None;
    }
    let reply = Promoted {
        old_primary: owner.name.clone(),
        old_primary_address: owner.address.clone(),
        must_step_down: Some(StepDownRequest { cluster_id: owner.cluster_id.to_string() }),
        ..Promoted::default()
    };
    Some(if request.can_request_step_down { Ok(reply) } else { Err(unstopped_refusal(owner)) })
}

impl ContinuousBackup {
    /// Makes this cluster reject writes until the backup storage shows who the primary is. Returns once all shards do.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if this cluster has another ID, or no backup storage. `UNAVAILABLE` if a majority of nodes
    /// is unreachable.
    pub async fn step_down(&self, cluster_id: &str) -> Result<()> {
        let placement = &self.context.placement;
        let meta = &placement.meta;
        let refuse = |what: &str| Err(Error::FailedPrecondition(what.to_owned()));
        meta.catch_up().await?;
        if meta.snapshot().cluster_id.to_string() != cluster_id {
            return refuse("another cluster answers at this address");
        }
        let role = meta.snapshot().role.clone();
        if role.is_primary() || role.writes().is_some() {
            block_for_successor(meta, &self.context.options).await?;
            if meta.snapshot().block().is_none() {
                return refuse("this cluster has no backup storage, or has just reached it again");
            }
            warn!("the cluster has stopped serving, so that another can be promoted");
        }
        placement.settle_role().await
    }
}
