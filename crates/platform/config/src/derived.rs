//! Values that follow from the settings.

use everspan_types::{Limits, wire::PROTOCOL};

use super::{Cluster, ClusterNode, Config, HostPort};

impl Cluster {
    /// True if the node belongs to a cluster, or may.
    #[must_use]
    pub fn is_set(&self) -> bool {
        self.node_id != 0
    }

    /// The numbers of all nodes, in order.
    #[must_use]
    pub fn node_ids(&self) -> Vec<u64> {
        let mut ids: Vec<u64> = self.nodes.iter().map(|node| node.id).collect();
        ids.sort_unstable();
        ids
    }

    /// Replaces the initial members. The former ones become seeds. An initial member whose address no setting has gets
    /// an empty one.
    pub fn set_initial_members(&mut self, initial_members: &[u64]) {
        let address = self.own_address();
        self.advertised_address = HostPort::parse(&address).unwrap_or_default();
        let mut known = vec![ClusterNode { id: self.node_id, address }];
        known.append(&mut self.nodes);
        known.append(&mut self.seeds);
        for &id in initial_members {
            let found = known.iter().find(|node| node.id == id).cloned();
            self.nodes.push(found.unwrap_or(ClusterNode { id, address: String::new() }));
        }
        known.retain(|node| node.id != self.node_id && !initial_members.contains(&node.id));
        self.seeds = known;
    }

    /// Address of this node for other nodes.
    #[must_use]
    pub fn own_address(&self) -> String {
        let own = self.nodes.iter().find(|node| node.id == self.node_id);
        let own = own.map(|node| node.address.as_str()).or_else(|| self.advertised_address.get());
        own.map_or_else(|| self.address.to_string(), ToOwned::to_owned)
    }

    /// The newest protocol that the node may use.
    #[must_use]
    pub fn speaks(&self) -> u8 {
        if self.protocol_max == 0 { PROTOCOL } else { self.protocol_max }
    }
}

impl Config {
    /// The number of shards, if the user has chosen one.
    #[must_use]
    pub fn chosen_shards(&self) -> Option<u32> {
        Some(self.shards.count).filter(|count| *count > 0)
    }

    /// The host names by which the settings say that others reach this node.
    #[must_use]
    pub fn own_hosts(&self) -> Vec<String> {
        let Self { grpc, http, cluster, nexus, .. } = self;
        let own = cluster.own_address();
        let public = grpc.public_address.get().into_iter().chain([own.as_str()]);
        let public = public.filter_map(|address| Some(address.rsplit_once(':')?.0));
        let urls = [&http.public_url, &nexus.public_url].into_iter();
        let hosts = urls.filter_map(|url| url.get()?.host_str()).chain(public);
        hosts.chain([grpc.address.host(), http.address.host()]).map(str::to_owned).collect()
    }

    /// Converts the limits to the type that the other crates use.
    #[must_use]
    pub fn limits(&self) -> Limits {
        let from = &self.limits;
        // List every field, so that a limit without a setting does not compile.
        Limits {
            id_length_max: from.id_bytes_max,
            blob_size_max: from.blob_bytes_max,
            blob_size_warn: from.blob_bytes_warn,
            memo_size_max: from.memo_bytes_max,
            memo_size_warn: from.memo_bytes_warn,
            history_events_warn: from.history_events_warn,
            history_bytes_warn: from.history_bytes_warn,
            history_events_max: from.history_events_max,
            history_bytes_max: from.history_bytes_max,
            state_bytes_max: from.state_bytes_max,
            time_skips_default: from.time_skips_default,
            suggest_continue_as_new_events: from.suggest_continue_as_new_events,
            suggest_continue_as_new_bytes: from.suggest_continue_as_new_bytes,
            pending_activities_max: from.pending_activities_max,
            pending_children_max: from.pending_children_max,
            pending_nexus_operations_max: from.pending_nexus_operations_max,
            pending_external_signals_max: from.pending_external_signals_max,
            pending_external_cancels_max: from.pending_external_cancels_max,
            signals_max: from.signals_max,
            updates_in_flight_max: from.updates_in_flight_max,
            updates_in_flight_bytes_max: from.updates_in_flight_bytes_max,
            updates_max: from.updates_max,
            suggest_continue_as_new_updates: from.suggest_continue_as_new_updates,
            buffered_events_max: from.buffered_events_max,
            buffered_bytes_max: from.buffered_bytes_max,
            activity_failure_bytes_max: from.activity_failure_bytes_max,
            workflow_task_timeout_default: from.workflow_task_timeout_ms_default,
            workflow_task_timeout_max: from.workflow_task_timeout_ms_max,
            workflow_task_heartbeat_max: from.workflow_task_heartbeat_ms_max,
            workflow_task_completion_bytes_max: from.workflow_task_completion_bytes_max,
            user_metadata_summary_max: from.user_metadata_summary_bytes_max,
            user_metadata_details_max: from.user_metadata_details_bytes_max,
            history_page_default: from.history_page_events_default,
            visibility_page_max: from.visibility_page_executions_max,
            namespaces_max: from.namespaces_max,
            requests_per_second_max: from.requests_per_second_max,
            visibility_requests_per_second_max: from.visibility_requests_per_second_max,
            long_polls_max: from.long_polls_max,
            starts_per_second_max: from.starts_per_second_max,
            open_executions_max: from.open_executions_max,
            stored_bytes_max: from.stored_bytes_max,
            queue_tasks_per_second_max: from.queue_tasks_per_second_max,
            unpolled_task_wait_max: from.unpolled_task_wait_ms_max,
            queue_stall_max: from.line_stall_ms_max,
            batches_max: from.batch_operations_max,
            batch_executions_per_second_max: from.batch_executions_per_second_max,
            batch_executions_at_once_max: from.batch_executions_at_once_max,
            cross_namespace_commands: self.namespaces.cross_commands,
            worker_commands: self.queues.worker_commands,
        }
    }
}
