//! Checks for settings that contradict each other.

use everspan_types::wire::{PREVIOUS_RELEASE, PROTOCOL, PROTOCOL_OLDEST};

use super::{Cluster, Config};

/// The smallest budget of memory of a node, in bytes.
pub const MEMORY_BYTES_MIN: usize = 128 << 20;

/// Shortest retention that a namespace may have.
pub(crate) const RETENTION_MIN: std::time::Duration = std::time::Duration::from_secs(3600);
pub(crate) const SHORT_RETENTION: &str = "the shortest retention is 1h";

impl Cluster {
    fn conflict(&self) -> Option<(&'static str, String)> {
        let ids = self.node_ids();
        if self.speaks() < PROTOCOL_OLDEST {
            let what = format!(
                "this release speaks protocols {PROTOCOL_OLDEST} to {PROTOCOL}. Set it to {PROTOCOL_OLDEST} to allow a downgrade \
                 to {PREVIOUS_RELEASE}, or remove it. If nodes run an older release, first upgrade all nodes to \
                 {PREVIOUS_RELEASE}, or stop all nodes"
            );
            return Some(("cluster.protocol_max", what));
        }
        if self.replicas.is_multiple_of(2) {
            let what = format!(
                "{0} replicas tolerate no more node failures than {1}",
                self.replicas,
                self.replicas - 1
            );
            return Some(("cluster.replicas", what));
        }
        if !self.is_set() {
            return (!ids.is_empty()).then(|| {
                ("cluster.nodes", "cluster.node_id must be this node's ID in the list".into())
            });
        }
        if ids.is_empty() {
            let what = "list the initial members of the cluster; this node need not be one of them";
            return Some(("cluster.nodes", what.into()));
        }
        if !ids.contains(&self.node_id)
            && self.address.is_unspecified()
            && self.advertised_address.get().is_none()
        {
            let what = "a joining node needs an address that other nodes can reach, here or in \
                        cluster.advertised_address";
            return Some(("cluster.address", what.into()));
        }
        let twice = ids.windows(2).find(|pair| pair[0] == pair[1]);
        twice.map(|pair| ("cluster.nodes", format!("node {} is listed twice", pair[0])))
    }
}

impl Config {
    /// Returns a setting that contradicts another one, with the reason.
    pub(crate) fn conflict(&self) -> Option<(&'static str, String)> {
        let (storage, limits) = (&self.storage, &self.limits);
        let above = |name, value: i128, other: &str, bound: i128| {
            (value > bound).then(|| (name, format!("{value} is more than {other}, {bound}")))
        };
        // The ranges of these sizes make the casts safe.
        above(
            "storage.checkpoint_bytes",
            storage.checkpoint_bytes as i128,
            "storage.table_bytes_max",
            storage.table_bytes_max as i128,
        )
        .or_else(|| {
            above(
                "storage.log_file_bytes",
                i128::from(storage.log_file_bytes),
                "storage.log_purge_bytes",
                i128::from(storage.log_purge_bytes),
            )
        })
        .or_else(|| {
            above(
                "limits.workflow_task_timeout_ms_default",
                limits.workflow_task_timeout_ms_default.as_millis() as i128,
                "limits.workflow_task_timeout_ms_max",
                limits.workflow_task_timeout_ms_max.as_millis() as i128,
            )
        })
        .or_else(|| {
            (self.grpc.address == self.http.address && self.grpc.address.port() != 0)
                .then(|| ("http.address", format!("{} is also grpc.address", self.http.address)))
        })
        .or_else(|| {
            let bytes = self.node.memory_bytes;
            (1..MEMORY_BYTES_MIN).contains(&bytes).then(|| {
                (
                    "node.memory_bytes",
                    format!("{bytes} bytes are too few: a node needs {MEMORY_BYTES_MIN}"),
                )
            })
        })
        .or_else(|| {
            (self.namespaces.retention.get() < RETENTION_MIN)
                .then(|| ("namespaces.retention", SHORT_RETENTION.into()))
        })
        .or_else(|| self.security_conflict())
        .or_else(|| self.store_conflict())
        .or_else(|| self.cluster.conflict())
    }
}
