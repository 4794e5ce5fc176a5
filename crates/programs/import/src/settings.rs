//! Settings that runs need: the namespace, its size limits, search attributes, pauses, Nexus endpoints.

use std::collections::BTreeMap;

use everspan_admin_api::ImportOrder;
use everspan_proto::{
    enums::ArchivalState,
    enums::IndexedValueType,
    namespace::{NamespaceConfig, UpdateNamespaceInfo},
    nexus_api::{EndpointSpec, endpoint_target::Variant},
    operatorservice as operator, workflowservice as api,
};
use everspan_types::retention::{COMPLETED_KEY, Retention, period};
use tonic::Code;

use crate::{
    error::{Error, Result, none_if_missing},
    migration::Migration,
    pauses::Pauses,
    remote::Remote,
    report::Report,
    source::execution,
};

/// The namespace of a Temporal server's own workflows.
const SYSTEM: &str = "temporal-system";
/// IDs of a run that no server has: run IDs are random.
const MISSING_RUN: (&str, &str) = ("everspan-import", "00000000-0000-4000-8000-000000000000");

impl Remote {
    /// Names of the namespaces, without that of the server itself.
    ///
    /// # Errors
    /// If the server does not answer, or refuses the caller.
    pub async fn namespaces(&self) -> Result<Vec<String>> {
        let (mut names, mut token) = (Vec::new(), bytes::Bytes::new());
        loop {
            let request = api::ListNamespacesRequest {
                page_size: 100,
                next_page_token: token,
                ..Default::default()
            };
            let page = self.list_namespaces(request).await?;
            let infos = page.namespaces.into_iter().filter_map(|found| found.namespace_info);
            names.extend(infos.map(|info| info.name).filter(|name| name != SYSTEM));
            token = page.next_page_token;
            if token.is_empty() {
                return Ok(names);
            }
        }
    }
}

impl Migration {
    /// Checks that both servers can be used, before anything changes.
    ///
    /// # Errors
    /// If they are the same server, the old one lacks the namespace, or one refuses the caller.
    pub async fn check_servers(&self) -> Result<()> {
        let from = match self.from.get_cluster_info(api::GetClusterInfoRequest {}).await {
            // Some services do not tell. Whether the caller may use the namespace shows below.
            Err(error) if error.is_unsupported() => api::GetClusterInfoResponse::default(),
            from => from?,
        };
        let to = self.to.get_cluster_info(api::GetClusterInfoRequest {}).await?;
        if from.cluster_id == to.cluster_id && !from.cluster_id.is_empty() {
            return Err(Error::Invalid(format!(
                "{} and {} are the same server",
                self.from.address(),
                self.to.address()
            )));
        }
        if to.persistence_store != "everspan" {
            return Err(Error::Invalid(format!("{} is not Everspan", self.to.address())));
        }
        match self.namespace_of(&self.from).await? {
            Some(_) => Ok(()),
            None => Err(Error::Invalid(format!(
                "{} has no namespace {:?}",
                self.from.address(),
                self.namespace
            ))),
        }
    }

    /// Checks that the caller may move runs, before anything changes.
    ///
    /// # Errors
    /// If a server refuses the caller.
    pub async fn check_roles(&self) -> Result<()> {
        let (workflow_id, run_id) = MISSING_RUN;
        let missing_run = execution(workflow_id, run_id);
        let lookup = self.target().order(&missing_run, ImportOrder::Look).await.map(drop);
        let request = api::TerminateWorkflowExecutionRequest {
            namespace: self.namespace.clone(),
            workflow_execution: Some(missing_run),
            ..Default::default()
        };
        let ended = self.from.terminate_workflow_execution(request).await.map(drop);
        for answer in [lookup, ended] {
            match answer {
                // The namespace or the run is missing, and the caller may ask for it.
                Err(error) if error.is_not_found() => {}
                answer => answer?,
            }
        }
        Ok(())
    }

    /// Checks that the caller may reset runs on the old server, before any is stopped here.
    pub(crate) async fn check_may_reset(&self) -> Result<()> {
        let (workflow_id, run_id) = MISSING_RUN;
        let request = api::ResetWorkflowExecutionRequest {
            namespace: self.namespace.clone(),
            workflow_execution: Some(execution(workflow_id, run_id)),
            workflow_task_finish_event_id: 4,
            request_id: run_id.into(),
            ..Default::default()
        };
        none_if_missing(self.from.reset_workflow_execution(request).await).map(drop)
    }

    pub(crate) async fn namespace_of(
        &self,
        remote: &Remote,
    ) -> Result<Option<api::DescribeNamespaceResponse>> {
        let request = api::DescribeNamespaceRequest {
            namespace: self.namespace.clone(),
            ..Default::default()
        };
        match remote.describe_namespace(request).await {
            Err(error) if error.is_not_found() => Ok(None),
            found => found.map(Some),
        }
    }

    /// Creates the settings that this server lacks, and begins a report with them. With `is_plan`, it only lists them.
    ///
    /// # Errors
    /// If a server does not answer or refuses the caller, or if a search attribute has another type here.
    pub(crate) async fn settings(&self, is_plan: bool) -> Result<Report> {
        let mut report = Report { namespace: self.namespace.clone(), ..Report::default() };
        let on_target = self.namespace_of(&self.to).await?;
        let on_source = self.namespace_of(&self.from).await?.unwrap_or_default();
        if is_archived(&on_source) && !on_target.as_ref().is_some_and(is_archived) {
            let line = "the old server archives closed workflows, and this one deletes them after the retention";
            report.differing_settings.push(line.into());
        }
        if let Some(on_target) = &on_target {
            let (old, new) = (retention_hours(&on_source), retention_hours(on_target));
            if retention_seconds(on_target) < retention_seconds(&on_source) {
                if !is_plan {
                    self.copy_retention(&on_source).await?;
                }
                report.settings.push(format!(
                    "the retention {old} h instead of {new} h, which would delete copied workflows"
                ));
            } else if old != new {
                let line = format!(
                    "the retention is {new} h on the new server, and {old} h on the old server"
                );
                report.differing_settings.push(line);
            }
            let both = [&on_source, on_target].map(Retention::from_description);
            self.compare_completed_retention(both, is_plan, &mut report).await?;
        } else {
            report.settings.push(self.make_namespace(is_plan).await?);
        }
        self.copy_size_limits(is_plan, &mut report).await?;
        self.make_search_attributes(is_plan, on_target.is_some(), &mut report.settings).await?;
        self.make_concurrency_limits(is_plan, on_target.is_some(), &mut report.settings).await?;
        let pauses = Pauses::missing(self.source(), self.target()).await?;
        report.settings.extend(pauses.descriptions());
        if !is_plan {
            pauses.copy_to(self.target()).await?;
        }
        self.make_endpoints(is_plan, &mut report).await?;
        Ok(report)
    }

    /// Extends the retention of completed runs if it would delete copies. Otherwise only reports a difference.
    async fn compare_completed_retention(
        &self,
        [source, target]: [Retention; 2],
        is_plan: bool,
        report: &mut Report,
    ) -> Result<()> {
        let (old, new) = (source.completed_entry(), target.completed_entry());
        if target.completed.is_some_and(|kept| kept < source.shortest()) {
            report.settings.push(format!(
                "the retention of completed runs {old} instead of {new}, which would delete copied workflows"
            ));
            if !is_plan {
                let data = [(COMPLETED_KEY.to_owned(), old)].into_iter().collect();
                let request = api::UpdateNamespaceRequest {
                    namespace: self.namespace.clone(),
                    update_info: Some(UpdateNamespaceInfo { data, ..Default::default() }),
                    ..Default::default()
                };
                self.to.update_namespace(request).await?;
            }
        } else if old != new {
            report.differing_settings.push(format!(
                "the retention of completed runs is {new} on the new server, and {old} on the old server"
            ));
        }
        Ok(())
    }

    async fn copy_retention(&self, from: &api::DescribeNamespaceResponse) -> Result<()> {
        let retention = from.config.as_ref().and_then(|c| c.workflow_execution_retention_ttl);
        let config =
            NamespaceConfig { workflow_execution_retention_ttl: retention, ..Default::default() };
        let request = api::UpdateNamespaceRequest {
            namespace: self.namespace.clone(),
            config: Some(config),
            ..Default::default()
        };
        self.to.update_namespace(request).await.map(drop)
    }

    async fn make_namespace(&self, is_plan: bool) -> Result<String> {
        let found = self.namespace_of(&self.from).await?.unwrap_or_default();
        let hours = retention_hours(&found);
        let completed = Retention::from_description(&found).completed;
        let completed = completed
            .map(|kept| format!(" ({} for completed runs)", period(kept)))
            .unwrap_or_default();
        let (info, config) =
            (found.namespace_info.unwrap_or_default(), found.config.unwrap_or_default());
        let retention = config.workflow_execution_retention_ttl;
        if !is_plan {
            let request = api::RegisterNamespaceRequest {
                namespace: self.namespace.clone(),
                description: info.description,
                owner_email: info.owner_email,
                workflow_execution_retention_period: retention,
                data: info.data,
                ..Default::default()
            };
            self.to.register_namespace(request).await?;
        }
        Ok(format!("namespace {} with a retention of {hours} h{completed}", self.namespace))
    }

    /// The line of a report for settings that the old server does not show.
    fn unlisted(&self, settings: &str) -> String {
        format!("{settings}: {} does not list them; add them yourself", self.from.address())
    }

    /// The custom search attributes of a server, by name.
    async fn search_attributes(&self, remote: &Remote) -> Result<BTreeMap<String, i32>> {
        let namespace = self.namespace.clone();
        let request = operator::ListSearchAttributesRequest { namespace };
        let found = remote.list_search_attributes(request).await?;
        Ok(found.custom_attributes.into_iter().collect())
    }

    async fn make_search_attributes(
        &self,
        is_plan: bool,
        exists_on_target: bool,
        made: &mut Vec<String>,
    ) -> Result<()> {
        let desired = match self.search_attributes(&self.from).await {
            // Some services have no operator API.
            Err(error) if error.is_unsupported() => {
                made.push(self.unlisted("search attributes"));
                return Ok(());
            }
            desired => desired?,
        };
        let known = match exists_on_target || !is_plan {
            true => self.search_attributes(&self.to).await?,
            false => BTreeMap::new(),
        };
        let mut missing = BTreeMap::new();
        for (name, kind) in desired {
            match known.get(&name) {
                None => drop(missing.insert(name, kind)),
                Some(other) if *other == kind => {}
                Some(other) => {
                    return Err(Error::Invalid(format!(
                        "the search attribute {name} is {} on {}, and {} on {}",
                        kind_name(kind),
                        self.from.address(),
                        kind_name(*other),
                        self.to.address()
                    )));
                }
            }
        }
        made.extend(
            missing
                .iter()
                .map(|(name, kind)| format!("search attribute {name} ({})", kind_name(*kind))),
        );
        if !is_plan && !missing.is_empty() {
            let request = operator::AddSearchAttributesRequest {
                search_attributes: missing.into_iter().collect(),
                namespace: self.namespace.clone(),
            };
            self.to.add_search_attributes(request).await?;
        }
        Ok(())
    }

    /// Creates the Nexus endpoints whose workers are in the namespace, and those outside the cluster.
    async fn make_endpoints(&self, is_plan: bool, report: &mut Report) -> Result<()> {
        let list = async |remote: &Remote| {
            let (mut specs, mut token): (Vec<EndpointSpec>, _) = (Vec::new(), bytes::Bytes::new());
            loop {
                let request = operator::ListNexusEndpointsRequest {
                    page_size: 100,
                    next_page_token: token,
                    ..Default::default()
                };
                let page = remote.list_nexus_endpoints(request).await?;
                specs.extend(page.endpoints.into_iter().filter_map(|endpoint| endpoint.spec));
                token = page.next_page_token;
                if token.is_empty() {
                    return Ok::<_, Error>(specs);
                }
            }
        };
        let desired = match list(&self.from).await {
            Err(Error::Call { code: Code::PermissionDenied, .. }) => {
                report.settings.push(self.unlisted("Nexus endpoints"));
                return Ok(());
            }
            // Older servers have no endpoints.
            Err(error) if error.is_unsupported() => return Ok(()),
            desired => desired?,
        };
        let is_own = |spec: &EndpointSpec| match spec
            .target
            .as_ref()
            .and_then(|target| target.variant.as_ref())
        {
            Some(Variant::Worker(worker)) => worker.namespace == self.namespace,
            Some(Variant::External(_)) => true,
            None => false,
        };
        let desired: Vec<EndpointSpec> = desired.into_iter().filter(is_own).collect();
        if desired.is_empty() {
            return Ok(());
        }
        let known = list(&self.to).await?;
        for spec in desired {
            if let Some(other) = known.iter().find(|other| other.name == spec.name) {
                if other.target != spec.target {
                    let line = format!(
                        "the Nexus endpoint {} has a different target on the new server",
                        spec.name
                    );
                    report.differing_settings.push(line);
                }
                continue;
            }
            report.settings.push(format!("Nexus endpoint {}", spec.name));
            if !is_plan {
                let spec = Some(spec);
                self.to
                    .create_nexus_endpoint(operator::CreateNexusEndpointRequest { spec })
                    .await?;
            }
        }
        Ok(())
    }
}

fn is_archived(namespace: &api::DescribeNamespaceResponse) -> bool {
    namespace.config.as_ref().is_some_and(|c| c.history_archival_state() == ArchivalState::Enabled)
}

fn retention_hours(namespace: &api::DescribeNamespaceResponse) -> i64 {
    retention_seconds(namespace) / 3600
}

fn retention_seconds(namespace: &api::DescribeNamespaceResponse) -> i64 {
    let retention = namespace.config.as_ref().and_then(|c| c.workflow_execution_retention_ttl);
    retention.map_or(0, |retention| retention.seconds)
}

fn kind_name(kind: i32) -> String {
    let name = IndexedValueType::try_from(kind).map_or("?", |kind| kind.as_str_name());
    name.trim_start_matches("INDEXED_VALUE_TYPE_").to_lowercase()
}
