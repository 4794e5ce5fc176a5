//! What a cluster that is not a primary does with calls. The table of RPCs decides, so a new RPC needs nothing here.

use std::time::Duration;

use everspan_meta::ClusterRole;
use everspan_proto::workflowservice as api;
use everspan_types::{
    Error, Result,
    rpc::{Needs, Request, Rpc, RpcEffect, WaitMode},
};
use tokio::time::sleep;

use super::{Frontend, polls::POLL_MARGIN};

/// How long a poll still waits after the cluster has stopped taking changes. A shard may have started its task.
const POLL_GRACE: Duration = Duration::from_secs(1);

/// The longest that a call waits for the end of a hand-over. SDKs retry a call for ten seconds.
const HAND_OVER_WAIT_MAX: Duration = Duration::from_secs(8);

/// What happens to a call.
pub(super) enum RoleDecision {
    Serve,
    Refuse(Error),
    /// The cluster hands over. SDKs would use up their retries while no cluster is the primary.
    RefuseLater,
    /// The call is a poll of a frozen restore. Workers would end on an error that is not worth a retry.
    WaitEmpty,
}

/// True for a worker's poll for tasks.
fn is_task_poll(rpc: &Rpc) -> bool {
    matches!(
        (rpc.effect, rpc.waits, rpc.needs),
        (RpcEffect::Changes, WaitMode::Always, Needs::Worker)
    )
}

/// True if an RPC stores nothing and needs no task.
fn is_for_any_role(rpc: &Rpc) -> bool {
    match rpc.effect {
        RpcEffect::Reads => rpc != api::QueryWorkflowRequest::RPC,
        _ => {
            [api::RecordWorkerHeartbeatRequest::RPC, api::ShutdownWorkerRequest::RPC].contains(&rpc)
        }
    }
}

impl Frontend {
    pub(super) fn decide_by_role(&self, rpc: &Rpc) -> RoleDecision {
        let role = &self.meta().snapshot().role;
        if role.takes_changes() || is_for_any_role(rpc) {
            return RoleDecision::Serve;
        }
        if *role == ClusterRole::Frozen && is_task_poll(rpc) {
            return RoleDecision::WaitEmpty;
        }
        if matches!(role, ClusterRole::HandingOver { .. }) {
            return RoleDecision::RefuseLater;
        }
        role.refusal().map_or(RoleDecision::Serve, RoleDecision::Refuse)
    }

    pub(crate) fn is_fenced(&self) -> bool {
        matches!(self.meta().snapshot().role, ClusterRole::Fenced { .. })
    }

    /// True if another cluster is the primary, or is about to be.
    pub(crate) fn has_other_primary(&self) -> bool {
        !matches!(self.meta().snapshot().role, ClusterRole::Primary { .. } | ClusterRole::Frozen)
    }

    /// Waits as long as a poll with this timeout, or until the thaw.
    pub(super) async fn wait_empty(&self, timeout: Option<Duration>) -> Result<()> {
        let wait = timeout.unwrap_or_default().saturating_sub(POLL_MARGIN);
        let wait = wait.max(POLL_MARGIN / 2).min(self.inner.poll_max);
        let thawed = async {
            loop {
                let changed = self.meta().changed();
                if self.meta().snapshot().role != ClusterRole::Frozen {
                    return;
                }
                changed.await;
            }
        };
        self.unless_stopping(async {
            let _ = tokio::time::timeout(wait, thawed).await;
            Ok(())
        })
        .await
    }

    /// Fails a call with this timeout once the hand-over has ended, so that its retry finds a primary.
    pub(super) async fn refuse_after_hand_over<T>(&self, timeout: Option<Duration>) -> Result<T> {
        let wait =
            timeout.map_or(HAND_OVER_WAIT_MAX, |timeout| timeout.saturating_sub(POLL_MARGIN));
        let ended = async {
            loop {
                let changed = self.meta().changed();
                if !matches!(self.meta().snapshot().role, ClusterRole::HandingOver { .. }) {
                    return;
                }
                changed.await;
            }
        };
        self.unless_stopping(async {
            let _ = tokio::time::timeout(wait.min(HAND_OVER_WAIT_MAX), ended).await;
            let refusal = self.meta().snapshot().role.refusal();
            Err(refusal.unwrap_or_else(|| Error::unavailable("the cluster's role has changed")))
        })
        .await
    }

    /// Ends a poll once another cluster is the primary, so that its worker goes there.
    pub(super) async fn while_primary<T>(
        &self,
        poll: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let mut ended = self.inner.polls_ended.subscribe();
        tokio::select! {
            biased;
            answer = poll => answer,
            _ = ended.changed() => {
                let refusal = self.meta().snapshot().role.refusal();
                Err(refusal.unwrap_or_else(|| Error::unavailable("the cluster's role has changed")))
            }
        }
    }

    /// Ends the waiting polls each time another cluster becomes the primary. Never returns.
    pub(crate) async fn end_polls_by_role(self) {
        let mut had_other = self.has_other_primary();
        loop {
            let changed = self.meta().changed();
            let has_other = self.has_other_primary();
            if has_other && !had_other {
                sleep(POLL_GRACE).await;
                had_other = self.has_other_primary();
                if had_other {
                    self.inner.polls_ended.send_replace(());
                }
                continue;
            }
            had_other = has_other;
            changed.await;
        }
    }
}
