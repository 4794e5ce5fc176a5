//! The last phase of a start: the node accepts calls, and starts its jobs.

use std::sync::Arc;

use everspan_admin::{AdminService, drills::DrillMember, faults};
use everspan_admin_api::DESCRIPTORS;
use everspan_backup::continuous::ContinuousBackup;
use everspan_broker::Brokers;
use everspan_config::Config;
use everspan_gateway::{Backend, ExtraServices, Frontend, Gateway};
use everspan_jobs::{JobContext, Jobs};
use everspan_outbound::{HttpClient, Policy};
use everspan_peers::Peers;
use everspan_placement::Placement;
use everspan_rpcs::HttpRoutes;
use everspan_types::Limits;
use everspan_web::{PageNodes, PageOptions};
use everspan_worker_faults::FaultPlan;
use tracing::warn;

use super::StartContext;
use crate::{
    node::{Error, notify, security, standby, threads::run_on},
    traces,
};

impl StartContext<'_> {
    /// The routes of the web UI.
    fn web_ui(&self, peers: Peers, has_faults: bool) -> HttpRoutes {
        let Config { cluster, http, .. } = self.config;
        let nodes =
            self.parts.web_ui.get_or_init(|| PageNodes::new(peers, self.ports.provider.clone()));
        everspan_web::routes(PageOptions {
            cluster_name: cluster.name.as_str().to_owned(),
            codec: http.codec_url.get().map(|url| everspan_web::CodecOptions {
                url: url.clone(),
                passes_token: http.codec_pass_token,
                includes_credentials: http.codec_include_credentials,
            }),
            public_url: http.public_url.get().cloned(),
            provider: self.ports.provider.clone(),
            nodes: nodes.clone(),
            form_bytes_max: http.body_bytes_max,
            has_faults,
        })
    }

    /// Starts to accept calls, and the jobs that make their own.
    pub(super) async fn serve(
        &self,
        brokers: &Brokers,
        placement: Placement,
        limits: Arc<Limits>,
        (drills, backup, injected): (DrillMember, ContinuousBackup, Option<FaultPlan>),
    ) -> Result<(Gateway, Jobs), Error> {
        let has_faults = injected.is_some();
        if let Some(faults) = &injected {
            warn!(%faults, "this server injects faults into the calls and tasks of its clients and workers");
        }
        let Config { cluster, grpc, http, nexus, queues, .. } = self.config;
        if !nexus.use_system_callback_url && nexus.public_url.get().is_none() {
            warn!("nexus.use_system_callback_url = false has no effect without nexus.public_url");
        }
        let Placement { meta, shards, peers, founded, .. } = placement.clone();
        let client = HttpClient::new(Policy::new(nexus.allowed_addresses.clone()));
        let frontend = Frontend::new(Backend {
            shards: shards.clone(),
            brokers: brokers.clone(),
            meta: meta.clone(),
            peers: peers.clone(),
            limits: limits.clone(),
            shard_count: founded,
            archive_stores: self.archive_stores.clone(),
            policy: client.policy().clone(),
            calls: self.calls.clone(),
            callback_base: nexus
                .public_url
                .get()
                .filter(|_| !nexus.use_system_callback_url)
                .cloned(),
            poll_max: queues.poll_ms_max,
            spans: traces::call_spans(),
            observer: faults::observer(),
            faults: injected,
        });
        let notifier =
            notify::notifier(self.config, &placement, client.clone(), self.ports.tls.is_some());
        let shared = everspan_config::shared_settings(self.config);
        let admin = AdminService {
            shared_settings: shared.lines,
            secret_settings: shared.secret_names,
            notifier: notifier.clone(),
            standby: standby::start(&self.threads.grpc, self.config, &placement, &backup),
            name: if cluster.is_set() { cluster.name.as_str().to_owned() } else { String::new() },
            initial_members: cluster
                .nodes
                .iter()
                .filter(|node| !node.address.is_empty())
                .map(ToString::to_string)
                .collect(),
            peer_tls: cluster.tls.path().map(|dir| dir.display().to_string()).unwrap_or_default(),
            warns_if_backup_ended: self.config.backup.warn_if_ended,
            is_peer_tls_optional: cluster.tls_optional,
            placement,
            frontend: frontend.clone(),
            limits: limits.clone(),
            configured_limits: crate::concurrency::configured_scopes(self.config),
            drills,
            backup,
        };
        self.tasks.spawn_loop("health report", admin.clone().watch_health());
        let others = ExtraServices {
            routes: admin.into_routes(),
            descriptors: DESCRIPTORS,
            needs: everspan_admin_api::needs,
            json_methods: everspan_admin_api::JSON_METHODS,
        };
        let _ = self.parts.frontend.set(frontend.clone());
        let options = everspan_gateway::Options {
            grpc: grpc.address.clone(),
            http: http.address.clone(),
            tls: self.ports.tls.clone(),
            access: self.ports.access.clone(),
            audit: security::audit(self.config),
            connection_age_max: grpc.connection_age_ms_max,
            connection_grace: grpc.connection_grace_ms,
            http_idle_max: http.idle_ms_max,
            allowed_hosts: http.allowed_hosts.clone(),
            own_hosts: self.config.own_hosts(),
            public_url: http.public_url.get().cloned(),
            message_bytes_max: grpc.message_bytes_max,
            body_bytes_max: http.body_bytes_max,
            pages: http.page.then(|| self.web_ui(peers, has_faults)),
            http_threads: self.threads.counts.http,
            is_ready: !cluster.is_set(),
        };
        let port = self.ports.http.clone();
        let (brokers, drainage_interval) = (brokers.clone(), queues.drainage_interval_ms);
        let public_url = nexus.public_url.get().cloned();
        let (measured, tasks) = (frontend.clone(), self.tasks.on(&self.threads.calls));
        let starting = async move {
            let gateway = Gateway::start(frontend, &options, others, port).await?;
            notifier.start(notify::stuck_source(measured.clone()));
            tasks.spawn_loop("workers", measured.clone().watch_workers());
            tasks.spawn_loop("metrics", measured.measure());
            let rpcs = gateway.services().clone();
            let jobs = Jobs::start(JobContext {
                rpcs,
                meta,
                shards,
                brokers,
                limits,
                client,
                public_url,
                drainage_interval,
            });
            Ok::<_, everspan_types::Error>((gateway, jobs))
        };
        run_on(&self.threads.calls, starting).await?.map_err(|e| Error::Listen(e.to_string()))
    }
}
