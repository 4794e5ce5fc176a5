//! The workflow IDs of standalone executions. A prefix identifies the type; the client's ID follows.

use everspan_types::Error;

/// ID of the event that schedules a standalone activity or operation, always the first in its history.
pub const SCHEDULED_EVENT_ID: i64 = 1;
/// ID of the standalone activity that acts as a lock with a timeout while a migration is undone. It is exempt from
/// quotas, which could otherwise block the undo, so only callers who may change quotas can use this ID.
pub const UNDO_LEASE_ID: &str = "everspan-import-undo";

/// Type of a standalone execution.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StandaloneKind {
    Activity,
    Operation,
}

impl StandaloneKind {
    /// Prefix of the workflow ID, before the client's ID.
    #[must_use]
    pub const fn id_prefix(self) -> &'static str {
        match self {
            StandaloneKind::Activity => "temporal-sys-activity:",
            StandaloneKind::Operation => "temporal-sys-nexus-operation:",
        }
    }

    /// The namespace division that separates these executions from workflows in lists.
    #[must_use]
    pub const fn division(self) -> &'static str {
        match self {
            StandaloneKind::Activity => "TemporalActivity",
            StandaloneKind::Operation => "TemporalNexusOperation",
        }
    }

    /// Name in error messages.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            StandaloneKind::Activity => "activity",
            StandaloneKind::Operation => "operation",
        }
    }

    /// The kind whose prefix the workflow ID has, if any. An ordinary workflow may also have such an ID.
    #[must_use]
    pub fn of(workflow_id: &str) -> Option<StandaloneKind> {
        let has_prefix = |kind: &StandaloneKind| workflow_id.starts_with(kind.id_prefix());
        [StandaloneKind::Activity, StandaloneKind::Operation].into_iter().find(has_prefix)
    }

    /// The workflow ID for a client's ID.
    #[must_use]
    pub fn workflow_id(self, id: &str) -> String {
        format!("{}{id}", self.id_prefix())
    }
}

/// Strips the prefix from a standalone execution's workflow ID, which gives the ID that the client chose.
#[must_use]
pub fn id_of(workflow_id: &str) -> &str {
    let prefix = StandaloneKind::of(workflow_id).map_or("", StandaloneKind::id_prefix);
    workflow_id.strip_prefix(prefix).unwrap_or(workflow_id)
}

/// The `NOT_FOUND` error for a standalone execution with this workflow ID.
#[must_use]
pub fn not_found_error(workflow_id: &str) -> Error {
    let name = StandaloneKind::of(workflow_id).map_or("workflow", StandaloneKind::name);
    Error::not_found(format!("{name} not found for ID: {}", id_of(workflow_id)))
}
