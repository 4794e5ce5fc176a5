//! A fixed view of the cluster's state, for tests and the simulator, which have no real cluster.

use std::{sync::Arc, time::Duration};

use everspan_proto::rules::WorkflowRule;
use everspan_types::{
    NamespaceId, RunId, ShardId, Time, notification::NotifyOn, retention::Retention,
    size_limits::SizeOverrides, wire::PROTOCOL,
};
use everspan_visibility::Record;
use uuid::Uuid;

use crate::{
    cluster_view::{Archival, ClusterView, FreezeOrder},
    run_spans::{RunSpan, SpanSampling},
};

type ByNamespace<T> = Box<dyn Fn(NamespaceId) -> T + Send + Sync>;

/// A [`ClusterView`] of a primary cluster without workflow rules and subscriptions. Each field supplies the result of
/// the method with the same name.
pub struct PlainView {
    pub protocol: Box<dyn Fn() -> u8 + Send + Sync>,
    pub retention: ByNamespace<Option<Retention>>,
    pub archival: ByNamespace<Archival>,
    pub is_suspended: ByNamespace<bool>,
    pub notifications_max: u64,
}

impl PlainView {
    /// The default view, with the same retention for every namespace.
    #[must_use]
    pub fn with_retention(retention: Duration) -> Self {
        Self {
            retention: Box::new(move |_| Some(Retention::uniform(retention))),
            ..Self::default()
        }
    }

    /// The default view of the cluster, except that `protocol` supplies the protocol version.
    #[must_use]
    pub fn with_protocol(protocol: impl Fn() -> u8 + Send + Sync + 'static) -> Self {
        Self { protocol: Box::new(protocol), ..Self::default() }
    }
}

impl Default for PlainView {
    /// Uses the newest protocol, and keeps closed runs forever.
    fn default() -> Self {
        Self {
            protocol: Box::new(|| PROTOCOL),
            retention: Box::new(|_| None),
            archival: Box::new(|_| Archival::None),
            is_suspended: Box::new(|_| false),
            notifications_max: u64::MAX,
        }
    }
}

impl From<PlainView> for Arc<dyn ClusterView> {
    fn from(view: PlainView) -> Self {
        Arc::new(view)
    }
}

impl ClusterView for PlainView {
    fn protocol(&self) -> u8 {
        (self.protocol)()
    }

    fn retention(&self, namespace: NamespaceId) -> Option<Retention> {
        (self.retention)(namespace)
    }

    fn size_overrides(&self, _: NamespaceId) -> SizeOverrides {
        SizeOverrides::default()
    }

    fn span_sampling(&self) -> Option<SpanSampling> {
        None
    }

    fn export_span(&self, _: RunSpan) {}

    fn archival(&self, namespace: NamespaceId) -> Archival {
        (self.archival)(namespace)
    }

    fn is_suspended(&self, namespace: NamespaceId) -> bool {
        (self.is_suspended)(namespace)
    }

    fn rules(&self, _: NamespaceId, _: Time) -> Vec<WorkflowRule> {
        Vec::new()
    }

    fn subscriptions(&self, _: NotifyOn, _: bool, _: &Record) -> Vec<Uuid> {
        Vec::new()
    }

    fn notifications_max(&self) -> u64 {
        self.notifications_max
    }

    fn freeze_order(&self) -> FreezeOrder {
        FreezeOrder::default()
    }

    fn permits_pauses(&self) -> bool {
        false
    }

    fn awaits_erasure(&self, _: NamespaceId, _: RunId) -> bool {
        false
    }

    fn is_refillable(&self, _: ShardId) -> bool {
        false
    }
}
