//! Decides whether clients may start executions in a namespace.

use std::{fmt, sync::Arc};

use everspan_types::{NamespaceId, Result, Time};
use uuid::Uuid;

type Check = dyn Fn(Time, NamespaceId, StartEffect) -> Result<()> + Send + Sync;

/// The effect of a start on the number of open executions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartEffect {
    /// The start adds an open execution.
    Another,
    /// The new execution replaces one that it ends.
    Replacement,
}

/// Checks whether a namespace may start another execution now. It applies only to starts by
/// clients; work of existing executions is never refused.
#[derive(Clone)]
pub struct Admission {
    check: Arc<Check>,
    epoch: Uuid,
}

impl Admission {
    /// Calls `check` at each start.
    #[must_use]
    pub fn new(
        check: impl Fn(Time, NamespaceId, StartEffect) -> Result<()> + Send + Sync + 'static,
    ) -> Self {
        Self { check: Arc::new(check), epoch: Uuid::nil() }
    }

    /// Sets the epoch that identifies valid usage totals. A shard whose totals were stored with another epoch counts
    /// its runs again. A node without a cluster starts a new epoch after an earlier release has used its data, since
    /// that release does not update totals.
    #[must_use]
    pub fn with_epoch(self, epoch: Uuid) -> Self {
        Self { epoch, ..self }
    }

    pub(crate) fn epoch(&self) -> Uuid {
        self.epoch
    }

    /// Charges a start to a namespace.
    ///
    /// # Errors
    /// `RESOURCE_EXHAUSTED` if the namespace is over a limit.
    pub(crate) fn check(
        &self,
        now: Time,
        namespace: NamespaceId,
        begins: StartEffect,
    ) -> Result<()> {
        (self.check)(now, namespace, begins)
    }
}

impl Default for Admission {
    /// Allows every start.
    fn default() -> Self {
        Self::new(|_, _, _| Ok(()))
    }
}

impl fmt::Debug for Admission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Admission")
    }
}
