use std::{collections::BTreeMap, time::Duration};

use everspan_proto::{
    enums::{ArchivalState, NamespaceState, ReplicationState},
    namespace::{NamespaceConfig, NamespaceInfo, namespace_info},
    replication::{ClusterReplicationConfig, NamespaceReplicationConfig},
    workflowservice as api,
};
use everspan_types::{
    Error, NamespaceId, Result, Time, expected_duration,
    link_template::{self, LINKS_MAX},
    retention::{COMPLETED_KEY, RETENTION_HINT, RETENTION_MAX, RETENTION_MIN, Retention},
};
use serde::{Deserialize, Serialize};

/// Retention of the namespaces that the server creates itself.
pub(crate) const RETENTION_DEFAULT: Duration = Duration::from_secs(24 * 3600);
/// Maximum length of a namespace's name, in bytes.
const NAME_MAX: usize = 1_000;
/// The cluster name that namespace descriptions report. Clients expect this value.
pub const CLUSTER: &str = "active";

/// Custom search attributes and their types.
pub type AttributeTypes = BTreeMap<String, i32>;

/// The state of a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NamespaceLifecycle {
    Registered,
    /// The namespace is still in use, but accepts no new work.
    Deprecated,
    /// The namespace no longer exists for callers. The server deletes its data in the background.
    Deleted,
    /// The namespace rejects calls, and its executions are suspended. All data is kept for a restore.
    SoftDeleted,
}

/// A namespace.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Namespace {
    /// Identifies the namespace inside the server.
    pub id: NamespaceId,
    /// Identifies the namespace to clients.
    pub name: String,
    pub description: String,
    pub owner_email: String,
    pub data: BTreeMap<String, String>,
    /// How long closed runs are kept.
    pub retention: Duration,
    pub state: NamespaceLifecycle,
    /// Custom search attributes.
    pub attributes: AttributeTypes,
    /// A deleted namespace can be described at least until this time.
    pub kept_until: Option<Time>,
}

impl Namespace {
    /// Checks that the namespace's state allows a call. Calls that start new work need a namespace that is not
    /// deprecated.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` with the namespace's state.
    pub fn check(&self, begins_work: bool) -> Result<()> {
        let can_lead = match self.state {
            NamespaceLifecycle::Registered => true,
            NamespaceLifecycle::Deprecated => !begins_work,
            NamespaceLifecycle::Deleted => false,
            NamespaceLifecycle::SoftDeleted => {
                return Err(Error::NamespaceSoftDeleted(self.name.clone()));
            }
        };
        if can_lead {
            return Ok(());
        }
        Err(Error::NamespaceInvalidState {
            namespace: self.name.clone(),
            is_deleted: self.state == NamespaceLifecycle::Deleted,
            takes_deprecated: !begins_work,
        })
    }

    /// Creates a namespace from a registration.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`, with the messages of the Temporal server.
    pub(crate) fn register(
        id: NamespaceId,
        r: &api::RegisterNamespaceRequest,
    ) -> Result<Namespace> {
        if r.is_global_namespace {
            return Err(Error::invalid("Cannot register global namespace when not enabled"));
        }
        if r.namespace.is_empty() {
            return Err(Error::invalid("Namespace not set on request."));
        }
        if r.namespace.len() > NAME_MAX {
            return Err(Error::invalid("Namespace length exceeds limit."));
        }
        let new = Namespace {
            id,
            name: r.namespace.clone(),
            description: r.description.clone(),
            owner_email: r.owner_email.clone(),
            data: r.data.clone().into_iter().collect(),
            retention: retention(r.workflow_execution_retention_period.as_ref())?,
            state: NamespaceLifecycle::Registered,
            attributes: AttributeTypes::new(),
            kept_until: None,
        };
        new.with_checked_links(&r.data)?
            .with_checked_durations(&r.data)?
            .with_checked_retention(Retention::default(), r.data.get(COMPLETED_KEY))
    }

    /// How long closed runs are kept, by their outcome.
    pub(crate) fn retention_by_outcome(&self) -> Retention {
        Retention::from_stored(self.retention, self.data.get(COMPLETED_KEY))
    }

    /// Validates the retention settings after a request has changed them. `entry` is the retention of completed runs in
    /// the request's `data` map, if it had one. Removes that setting from the namespace's `data` if it has no effect.
    fn with_checked_retention(mut self, old: Retention, entry: Option<&String>) -> Result<Self> {
        if old.with_update(Some(self.retention), entry)?.completed.is_none() {
            self.data.remove(COMPLETED_KEY);
        }
        Ok(self)
    }

    /// Validates the link templates among the `changed` entries of its data. An empty template removes its link.
    fn with_checked_links<'d>(
        mut self,
        changed: impl IntoIterator<Item = (&'d String, &'d String)>,
    ) -> Result<Self> {
        let mut is_set = false;
        for (key, template) in changed {
            let Some(name) = link_template::name_of(key) else { continue };
            if template.is_empty() {
                self.data.remove(key);
            } else {
                link_template::check(name, template)?;
                is_set = true;
            }
        }
        let links = self.data.keys().filter_map(|key| link_template::name_of(key));
        if is_set && links.count() > LINKS_MAX {
            return Err(Error::invalid(format!("a namespace can have at most {LINKS_MAX} links")));
        }
        Ok(self)
    }

    /// Validates the expected durations among the `changed` entries of its data. An empty one is removed.
    fn with_checked_durations<'d>(
        mut self,
        changed: impl IntoIterator<Item = (&'d String, &'d String)>,
    ) -> Result<Self> {
        let mut is_set = false;
        for (key, text) in changed {
            let Some(workflow_type) = expected_duration::type_of(key) else { continue };
            if text.is_empty() {
                self.data.remove(key);
            } else {
                expected_duration::parse(workflow_type, text)?;
                is_set = true;
            }
        }
        let max = expected_duration::TYPES_MAX;
        if is_set
            && self.data.keys().filter_map(|key| expected_duration::type_of(key)).count() > max
        {
            return Err(Error::invalid(format!(
                "a namespace can have at most {max} expected durations"
            )));
        }
        Ok(self)
    }

    /// Returns this namespace marked as deleted and renamed to `name`, so that a new namespace can take the old name.
    pub(crate) fn as_deleted(&self, name: String, kept_until: Time) -> Namespace {
        Namespace {
            name,
            state: NamespaceLifecycle::Deleted,
            kept_until: Some(kept_until),
            ..self.clone()
        }
    }

    /// Returns this namespace with an UpdateNamespace request applied.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`, or `UNIMPLEMENTED` for bad binaries and for features that need several clusters.
    pub(crate) fn with_update(&self, r: &api::UpdateNamespaceRequest) -> Result<Namespace> {
        if r.promote_namespace
            || r.replication_config.as_ref().is_some_and(|c| !c.clusters.is_empty())
        {
            return Err(Error::Unimplemented(
                "replication between clusters is not implemented by Everspan".into(),
            ));
        }
        if r.replication_config.as_ref().is_some_and(|c| c.state() == ReplicationState::Handover) {
            return Err(Error::invalid("Handover can only be set for global namespace"));
        }
        let bad_binaries = r.config.as_ref().and_then(|config| config.bad_binaries.as_ref());
        if bad_binaries.is_some_and(|bad| !bad.binaries.is_empty()) {
            return Err(Error::Unimplemented(
                "bad binaries are not implemented by Everspan: roll back the worker deployment, and reset the \
                 workflows by build ID"
                    .into(),
            ));
        }
        let mut new = self.clone();
        if let Some(info) = &r.update_info {
            if !info.description.is_empty() {
                new.description.clone_from(&info.description);
            }
            if !info.owner_email.is_empty() {
                new.owner_email.clone_from(&info.owner_email);
            }
            new.data.extend(info.data.clone());
            new = new.with_checked_links(&info.data)?.with_checked_durations(&info.data)?;
            match NamespaceState::try_from(info.state) {
                Ok(NamespaceState::Unspecified) => {}
                _ if self.state == NamespaceLifecycle::SoftDeleted => self.check(false)?,
                Ok(NamespaceState::Registered) if self.state == NamespaceLifecycle::Registered => {}
                Ok(NamespaceState::Deprecated) => new.state = NamespaceLifecycle::Deprecated,
                _ => return Err(Error::invalid("Invalid namespace state update.")),
            }
        }
        if let Some(config) = &r.config
            && config.workflow_execution_retention_ttl.is_some()
        {
            new.retention = retention(config.workflow_execution_retention_ttl.as_ref())?;
        }
        let entry = r.update_info.as_ref().and_then(|info| info.data.get(COMPLETED_KEY));
        new.with_checked_retention(self.retention_by_outcome(), entry)
    }

    pub(crate) fn info(&self) -> NamespaceInfo {
        NamespaceInfo {
            name: self.name.clone(),
            state: match self.state {
                NamespaceLifecycle::Registered => NamespaceState::Registered as i32,
                NamespaceLifecycle::Deprecated => NamespaceState::Deprecated as i32,
                NamespaceLifecycle::Deleted => NamespaceState::Deleted as i32,
                NamespaceLifecycle::SoftDeleted => NamespaceState::SoftDeleted as i32,
            },
            description: self.description.clone(),
            owner_email: self.owner_email.clone(),
            data: self.data.clone().into_iter().collect(),
            id: self.id.to_string(),
            // List every field, so that new ones in the API need a decision here.
            capabilities: Some(namespace_info::Capabilities {
                sync_update: true,
                async_update: true,
                eager_workflow_start: true,
                workflow_pause: true,
                worker_heartbeats: true,
                reported_problems_search_attribute: true,
                worker_poll_complete_on_shutdown: true,
                poller_autoscaling: true,
                standalone_activities: false,
                worker_commands: false,
                standalone_nexus_operation: false,
                workflow_update_callbacks: true,
                poller_autoscaling_auto_enroll: false,
                workflow_task_completion_pagination: false,
                standalone_activity_start_delay: false,
                standalone_activity_batch_operations: false,
                standalone_activity_operator_commands: false,
                standalone_nexus_operation_batch_operations: false,
                standalone_nexus_operation_nexus_handler_callbacks: false,
            }),
            supports_schedules: true,
            ..Default::default()
        }
    }

    pub(crate) fn config(&self) -> NamespaceConfig {
        NamespaceConfig {
            workflow_execution_retention_ttl: Some(prost_types::Duration {
                // Earlier releases stored longer ones, which clients cannot decode.
                seconds: self.retention.min(RETENTION_MAX).as_secs().cast_signed(),
                nanos: 0,
            }),
            history_archival_state: ArchivalState::Disabled as i32,
            visibility_archival_state: ArchivalState::Disabled as i32,
            ..NamespaceConfig::default()
        }
    }

    /// The response of DescribeNamespace.
    #[must_use]
    pub fn describe(&self) -> api::DescribeNamespaceResponse {
        api::DescribeNamespaceResponse {
            namespace_info: Some(self.info()),
            config: Some(self.config()),
            replication_config: Some(replication()),
            ..Default::default()
        }
    }

    /// The response of UpdateNamespace.
    #[must_use]
    pub fn updated_response(&self) -> api::UpdateNamespaceResponse {
        api::UpdateNamespaceResponse {
            namespace_info: Some(self.info()),
            config: Some(self.config()),
            replication_config: Some(replication()),
            ..Default::default()
        }
    }
}

fn replication() -> NamespaceReplicationConfig {
    NamespaceReplicationConfig {
        active_cluster_name: CLUSTER.into(),
        clusters: vec![ClusterReplicationConfig {
            cluster_name: CLUSTER.into(),
            ..Default::default()
        }],
        state: ReplicationState::Normal as i32,
    }
}

fn retention(d: Option<&prost_types::Duration>) -> Result<Duration> {
    let bad = || {
        Error::invalid(format!("A valid retention period is not set on request. {RETENTION_HINT}."))
    };
    let seconds = d.ok_or_else(bad)?.seconds;
    let retention = Duration::from_secs(u64::try_from(seconds).map_err(|_| bad())?);
    if (RETENTION_MIN..=RETENTION_MAX).contains(&retention) { Ok(retention) } else { Err(bad()) }
}
