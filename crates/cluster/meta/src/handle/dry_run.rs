//! Dry runs: the usual handlers judge changes of the metadata, on a private copy of it.

use std::{cell::RefCell, sync::Arc};

use everspan_types::{Error, Result};

use super::MetaHandle;
use crate::{Meta, change::Change, state::Snapshot};

struct PrivateCopy {
    snapshot: RefCell<Arc<Snapshot>>,
    is_system: fn(&str) -> bool,
}

tokio::task_local! {
    static COPY: PrivateCopy;
}

/// The metadata of the current dry run, if there is one.
pub(super) fn snapshot() -> Option<Arc<Snapshot>> {
    COPY.try_with(|copy| copy.snapshot.borrow().clone()).ok()
}

/// Makes a change to the metadata of the current dry run. None outside of one.
pub(super) fn decide(change: &Change) -> Option<Result<()>> {
    let decide = |copy: &PrivateCopy| {
        let mut meta = Meta { snapshot: (**copy.snapshot.borrow()).clone() };
        let no_rows = || Err(Error::internal("a dry run has no rows"));
        change.clone().decide(&mut meta, copy.is_system, no_rows)?;
        copy.snapshot.replace(Arc::new(meta.snapshot));
        Ok(())
    };
    COPY.try_with(decide).ok()
}

impl MetaHandle {
    /// Runs `work` so that it alone sees its changes, through any handle, and then discards them. `work` must not spawn
    /// tasks, which would see and change the real metadata. `is_system` recognises system search attributes.
    ///
    /// # Errors
    /// See [`Self::snapshot_if_led`].
    pub async fn dry_run<T>(
        &self,
        is_system: fn(&str) -> bool,
        work: impl Future<Output = T>,
    ) -> Result<T> {
        let snapshot = RefCell::new(self.snapshot_if_led().await?);
        Ok(COPY.scope(PrivateCopy { snapshot, is_system }, work).await)
    }
}
