//! The cluster's state, as the shards of this node see it.

use everspan_clock::{expiry, now};
use everspan_meta::{ChangeRule, ClusterMode, MetaHandle};
use everspan_peers::Peers;
use everspan_proto::rules::WorkflowRule;
use everspan_shard::{
    Archival, ClusterView, FreezeOrder, ListRecord, Routes, RunSpan, SpanSampling,
};
use everspan_types::{
    NamespaceId, RunId, ShardId, Time, notification::NotifyOn, retention::Retention,
    size_limits::SizeOverrides,
};
use uuid::Uuid;

use crate::{suspensions::MetaCatchUp, traces};

/// Answers from this node's latest copy of the meta group's state.
pub(crate) struct LiveClusterView {
    pub(crate) meta: MetaHandle,
    pub(crate) routes: Routes,
    pub(crate) peers: Peers,
    pub(crate) catch_up: MetaCatchUp,
    pub(crate) notifications_max: u64,
}

impl ClusterView for LiveClusterView {
    fn protocol(&self) -> u8 {
        self.peers.protocol()
    }

    /// A retention applies again only some time after a restore or a jump of the clock.
    fn retention(&self, namespace: NamespaceId) -> Option<Retention> {
        let (snapshot, now) = (self.meta.snapshot(), now());
        let expires = expiry::is_allowed(now) && !snapshot.is_just_restored(namespace, now);
        let own = snapshot.kept_for(namespace).filter(|_| expires)?;
        Some(snapshot.delayed_retention(namespace, now).map_or(own, |(kept, _)| kept))
    }

    fn size_overrides(&self, namespace: NamespaceId) -> SizeOverrides {
        self.meta.snapshot().size_overrides(namespace)
    }

    fn span_sampling(&self) -> Option<SpanSampling> {
        traces::span_sampling()
    }

    fn export_span(&self, span: RunSpan) {
        traces::export(span);
    }

    fn archival(&self, namespace: NamespaceId) -> Archival {
        let snapshot = self.meta.snapshot();
        match snapshot.archives.get(&namespace) {
            None => Archival::None,
            Some(_) if snapshot.is_archive_removed(namespace) => Archival::Removed,
            Some(archive) if archive.is_on() => Archival::On(archive.generation),
            Some(_) => Archival::Off,
        }
    }

    fn is_suspended(&self, namespace: NamespaceId) -> bool {
        !self.catch_up.has_ended() || !self.meta.snapshot().mode_of(namespace).rules().advances
    }

    fn rules(&self, namespace: NamespaceId, now: Time) -> Vec<WorkflowRule> {
        let snapshot = self.meta.snapshot();
        let in_force = snapshot.rules_of(namespace).filter(|rule| !rule.is_expired(now));
        in_force.map(|rule| rule.rule.clone()).collect()
    }

    fn subscriptions(&self, kind: NotifyOn, will_retry: bool, record: &ListRecord) -> Vec<Uuid> {
        everspan_notify::matching_subscriptions(&self.meta.snapshot(), kind, will_retry, record)
    }

    fn notifications_max(&self) -> u64 {
        self.notifications_max
    }

    fn freeze_order(&self) -> FreezeOrder {
        everspan_placement::freeze_order(&self.meta.snapshot())
    }

    fn permits_pauses(&self) -> bool {
        self.meta.snapshot().mode().rules().changes == ChangeRule::OnlyStops
    }

    fn awaits_erasure(&self, namespace: NamespaceId, run: RunId) -> bool {
        self.meta.snapshot().awaits_erasure(namespace, run)
    }

    fn is_refillable(&self, shard: ShardId) -> bool {
        self.meta.snapshot().mode() == ClusterMode::Standby
            && self.routes.replicas(shard).len() <= 1
    }
}
