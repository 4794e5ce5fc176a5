//! The pure shard: its parts, and the work that spans them. Each part gets the other parts that it needs as parameters.

mod finish;
pub(crate) mod follow;
pub(crate) mod lifecycle;
pub(crate) mod renewal;
mod reports;
pub(crate) mod restore;
mod scans;
pub(crate) mod transfer;

use std::{borrow::Cow, sync::Arc};

use everspan_execution::{Ctx, nexus::Endpoints};
use everspan_storage::Table;
use everspan_types::{
    Limits, NamespaceId, Principal, Routing, ShardId, Time,
    concurrency::{ConcurrencyLookup, KnownLimits},
};

use crate::{
    alarm::InvariantAlarm,
    cluster_view::ClusterView,
    gates::Gates,
    messages::MessageState,
    mode::ShardMode,
    reset_history::UnfinishedResets,
    run::completion_pages::Budget,
    slots::ShardMap,
    store::{ShardStore, derived::ListEpochs},
    summaries::Summaries,
    unconfirmed_tasks::UnconfirmedTasks,
    usage::admission::Admission,
    wait_checks::{WaitChecks, rewinds::Rewinds},
    wakes::Wakes,
};

/// The state and the logic of one shard, without threads or clocks. Its leader makes decisions with it.
#[derive(Debug)]
pub struct Shard {
    pub id: ShardId,
    pub limits: Arc<Limits>,
    pub store: ShardStore,
    pub mode: ShardMode,
    pub messages: MessageState,
    pub summaries: Summaries,
    pub wakes: Wakes,
    pub gates: Gates,
    pub(crate) wait_checks: WaitChecks,
    pub(crate) unconfirmed: UnconfirmedTasks,
    pub alarm: InvariantAlarm,
    pub(crate) endpoints: Endpoints,
    /// The authenticated caller on whose behalf the current decision is made: see [`Shard::on_behalf_of`].
    pub(crate) principal: Option<Arc<Principal>>,
    /// True if the shard has only this replica, so that no other can repair damaged rows.
    pub(crate) is_alone: bool,
    /// Memory used by pages of workflow task completions.
    pub(crate) completion_bytes: Budget,
    pub(crate) resets: UnfinishedResets,
}

impl Shard {
    /// Opens a shard over its rows. Call [`Shard::load_to_lead`] once the log is replayed.
    #[must_use]
    pub fn new(id: ShardId, table: Table, limits: Arc<Limits>, map: ShardMap) -> Self {
        Self {
            id,
            limits,
            store: ShardStore::new(id, table, map),
            mode: ShardMode::default(),
            messages: MessageState::default(),
            summaries: Summaries::new(id),
            wakes: Wakes::default(),
            gates: Gates::default(),
            wait_checks: WaitChecks::default(),
            unconfirmed: UnconfirmedTasks::default(),
            alarm: InvariantAlarm::default(),
            endpoints: Endpoints::default(),
            principal: None,
            is_alone: false,
            completion_bytes: Budget::default(),
            resets: UnfinishedResets::default(),
        }
    }

    /// Sets the view of the cluster. By default, it is [`crate::PlainView::default`].
    #[must_use]
    pub fn with_view(mut self, view: impl Into<Arc<dyn ClusterView>>) -> Self {
        self.store.view = view.into();
        self
    }

    /// Sets the lookup of Nexus endpoints. By default, there are none.
    #[must_use]
    pub fn with_endpoints(self, endpoints: Endpoints) -> Self {
        Self { endpoints, ..self }
    }

    /// Sets the lookup of concurrency limits. By default, there are none.
    #[must_use]
    pub fn with_concurrency(self, concurrency: ConcurrencyLookup) -> Self {
        Self { gates: self.gates.with_concurrency(concurrency), ..self }
    }

    /// Sets the lookup of worker versions for tasks. By default, tasks have no version.
    #[must_use]
    pub fn with_routing(mut self, routing: Routing) -> Self {
        self.store.routing = routing;
        self
    }

    /// Sets the admission check for starts. By default, clients may start anything.
    #[must_use]
    pub fn with_admission(mut self, admission: Admission) -> Self {
        self.summaries.usage = self.summaries.usage.with_admission(admission);
        self
    }

    /// The limits of a namespace: the server's, with that namespace's overrides of sizes.
    pub(crate) fn limits_of(&self, namespace: NamespaceId) -> Arc<Limits> {
        match self.limits.with_sizes(self.store.view.size_overrides(namespace)) {
            Cow::Borrowed(_) => self.limits.clone(),
            Cow::Owned(own) => Arc::new(own),
        }
    }

    /// The context of a change in a namespace. `limits` comes from [`Self::limits_of`], and `concurrency` from
    /// [`Gates::limits`].
    pub(crate) fn ctx<'a>(
        &'a self,
        now: Time,
        namespace: NamespaceId,
        limits: &'a Limits,
        concurrency: &'a KnownLimits,
    ) -> Ctx<'a> {
        Ctx {
            now,
            limits,
            retention: self.store.view.retention(namespace).unwrap_or_default(),
            endpoints: &self.endpoints,
            routing: &self.store.routing,
            concurrency,
            principal: self.principal.as_deref(),
            protocol: self.store.view.protocol(),
        }
    }

    /// Runs `decide` on behalf of an authenticated caller, so that the new events name that caller.
    pub(crate) fn on_behalf_of<T>(
        &mut self,
        principal: Option<Arc<Principal>>,
        decide: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let outer = std::mem::replace(&mut self.principal, principal);
        let value = decide(self);
        self.principal = outer;
        value
    }

    /// Sets the epochs of the counts and indexes derived from visibility records. The shard rebuilds those that were
    /// stored with another epoch. A node without a cluster begins a new epoch after an earlier release has used its
    /// data, since that release changes records but not these rows.
    #[must_use]
    pub fn with_list_epochs(mut self, list_epochs: ListEpochs) -> Self {
        self.store.list_epochs = list_epochs;
        self
    }

    /// Sets when `everspan recover`, or the recreation of the shard, last changed this replica. By default, neither
    /// did.
    #[must_use]
    pub fn with_recovery(mut self, recovered_at: Option<Time>) -> Self {
        self.wait_checks.rewinds = Rewinds::new(recovered_at);
        self
    }
}
