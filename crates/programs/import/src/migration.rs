//! The two servers of a migration, and the user's options.

use std::collections::HashSet;

use everspan_proto::enums::TaskQueueType;
use everspan_types::size_limits::SizeOverrides;
use parking_lot::Mutex;

use crate::{duplicate_runs::DuplicateRunPolicy, remote::Remote, source::Source, target::Target};

/// Which runs of a namespace move.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// A list filter; empty for all. Schedules move only with all workflows.
    pub query: String,
}

impl Selection {
    pub(crate) fn is_whole(&self) -> bool {
        self.query.trim().is_empty()
    }

    /// True if the filter depends on something that changes when a run ends.
    pub(crate) fn depends_on_end(&self) -> bool {
        let names = ["ExecutionStatus", "CloseTime", "ExecutionDuration"];
        names.iter().any(|name| self.query.contains(name))
    }
}

/// Options that override refusals of a migration.
#[derive(Clone, Debug, Default)]
pub struct Options {
    pub duplicate_runs: DuplicateRunPolicy,
    /// True to move runs without the fields that this release does not know.
    pub drops_unknown_fields: bool,
    /// Activity types that another service completes by token or ID. No worker runs their started attempts.
    pub async_activities: Vec<String>,
}

/// A migration of one namespace between two servers.
#[derive(Debug)]
pub struct Migration {
    /// The old server.
    pub from: Remote,
    /// This server.
    pub to: Remote,
    pub namespace: String,
    pub options: Options,
    /// Task queues whose settings this server has.
    pub(crate) settled_queues: Mutex<HashSet<(String, TaskQueueType)>>,
    /// The size limits that this server has once the settings are copied.
    pub(crate) size_limits: Mutex<SizeOverrides>,
}

impl Migration {
    /// Prepares a migration. It makes no call.
    #[must_use]
    pub fn new(from: Remote, to: Remote, namespace: String, options: Options) -> Self {
        Self {
            from,
            to,
            namespace,
            options,
            settled_queues: Mutex::default(),
            size_limits: Mutex::default(),
        }
    }

    pub(crate) fn source(&self) -> Source<'_> {
        Source { remote: &self.from, namespace: &self.namespace }
    }

    pub(crate) fn target(&self) -> Target<'_> {
        Target { remote: &self.to, namespace: &self.namespace, source: self.from.address() }
    }
}
