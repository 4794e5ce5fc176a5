//! Decides how a cluster that is not a primary handles each RPC. The table of RPCs decides, so a new RPC needs nothing
//! here.

use std::time::Duration;

use everspan_meta::{ChangeRule, ClusterMode};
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

/// Age at which a connection to a cluster that sheds its clients ends. A balancer or a name may have been outdated.
const SHED_CONNECTION_AGE: Duration = Duration::from_secs(2);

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

/// True if an RPC can stop the server's own work. The handler of patches checks that it does nothing else.
fn may_stop_work(rpc: &Rpc) -> bool {
    [api::StopBatchOperationRequest::RPC, api::PatchScheduleRequest::RPC].contains(&rpc)
}

impl Frontend {
    /// The cluster's mode now.
    #[must_use]
    pub fn mode(&self) -> ClusterMode {
        self.meta().snapshot().mode_at(everspan_clock::now)
    }

    /// Why the cluster takes no changes now, in words.
    #[must_use]
    pub fn mode_reason(&self) -> Option<String> {
        self.meta().snapshot().reason(self.mode())
    }

    pub(super) fn decide_by_role(&self, rpc: &Rpc) -> RoleDecision {
        let snapshot = self.meta().snapshot();
        let mode = snapshot.mode_at(everspan_clock::now);
        match mode.rules().changes {
            ChangeRule::Serve => RoleDecision::Serve,
            _ if is_for_any_role(rpc) => RoleDecision::Serve,
            ChangeRule::OnlyStops if may_stop_work(rpc) => RoleDecision::Serve,
            ChangeRule::OnlyStops if is_task_poll(rpc) => RoleDecision::WaitEmpty,
            ChangeRule::RetryLater => RoleDecision::RefuseLater,
            ChangeRule::OnlyStops | ChangeRule::Retry => {
                snapshot.refusal_in(mode).map_or(RoleDecision::Serve, RoleDecision::Refuse)
            }
        }
    }

    /// True if another cluster is the primary, or may be soon.
    fn has_other_primary(&self) -> bool {
        let rules = self.meta().snapshot().mode().rules();
        rules.sheds_clients || rules.changes == ChangeRule::RetryLater
    }

    /// Sets whether this node reaches no shard that accepts changes, by the health verdict. It then fails `/quorumz`,
    /// and sends its clients and workers to the other nodes.
    pub fn set_outage(&self, has_outage: bool) {
        self.inner
            .has_outage
            .send_if_modified(|was| std::mem::replace(was, has_outage) != has_outage);
        if self.defers_to_peers() {
            self.inner.polls_ended.send_replace(());
        }
    }

    pub(crate) fn has_outage(&self) -> bool {
        *self.inner.has_outage.borrow()
    }

    fn defers_to_peers(&self) -> bool {
        self.has_outage() && self.inner.peers.has_others()
    }

    /// True if clients should try another node, or another cluster.
    pub(crate) fn redirects_clients(&self) -> bool {
        self.defers_to_peers() || self.has_other_primary()
    }

    /// Returns when a connection that opens now should end, so that its client finds a node that serves it.
    pub(crate) async fn await_shedding(&self) {
        let mut sheds = self.inner.sheds_clients.subscribe();
        if *sheds.borrow() {
            sleep(SHED_CONNECTION_AGE).await;
        }
        // The sender lives as long as `self`.
        let _ = sheds.wait_for(|sheds| *sheds).await;
    }

    /// Waits as long as a poll with this timeout, or until the thaw.
    pub(super) async fn wait_empty(&self, timeout: Option<Duration>) -> Result<()> {
        let wait = timeout.unwrap_or_default().saturating_sub(POLL_MARGIN);
        let wait = wait.max(POLL_MARGIN / 2).min(self.inner.poll_max);
        let thawed = async {
            loop {
                let changed = self.meta().changed();
                if self.mode() != ClusterMode::Frozen {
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
                if self.mode() != ClusterMode::HandingOver {
                    return;
                }
                changed.await;
            }
        };
        self.unless_stopping(async {
            let _ = tokio::time::timeout(wait.min(HAND_OVER_WAIT_MAX), ended).await;
            let refusal = self.meta().snapshot().refusal();
            Err(refusal.unwrap_or_else(|| Error::unavailable("the cluster's role has changed")))
        })
        .await
    }

    /// Ends a poll once another cluster is the primary, or this node serves nothing, so that its worker goes elsewhere.
    pub(super) async fn while_primary<T>(
        &self,
        poll: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let mut ended = self.inner.polls_ended.subscribe();
        tokio::select! {
            biased;
            answer = poll => answer,
            _ = ended.changed() => {
                let reason = match self.has_outage() {
                    true => "this node reaches no shard that accepts changes",
                    false => "the cluster's role has changed",
                };
                Err(self.meta().snapshot().refusal().unwrap_or_else(|| Error::unavailable(reason)))
            }
        }
    }

    /// Ends the waiting polls and the connections each time another cluster becomes the primary. Never returns.
    pub(crate) async fn follow_mode(self) {
        tokio::join!(self.end_polls(), self.shed_clients(), self.await_workers());
    }

    /// Gives workers time to arrive whenever this cluster begins to take changes, as after a node's start.
    async fn await_workers(&self) {
        let mut took_changes = true;
        loop {
            let changed = self.meta().changed();
            let takes_changes = self.meta().snapshot().mode().takes_changes();
            if !std::mem::replace(&mut took_changes, takes_changes) && takes_changes {
                self.diagnosis().sightings().restart(everspan_clock::now());
                self.diagnosis().instances().disturb(everspan_clock::unskipped_time());
            }
            changed.await;
        }
    }

    async fn shed_clients(&self) {
        let mut outages = self.inner.has_outage.subscribe();
        loop {
            let changed = self.meta().changed();
            let sheds =
                self.meta().snapshot().mode().rules().sheds_clients || self.defers_to_peers();
            self.inner.sheds_clients.send_if_modified(|was| std::mem::replace(was, sheds) != sheds);
            tokio::select! {
                () = changed => {}
                _ = outages.changed() => {}
            }
        }
    }

    async fn end_polls(&self) {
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
