//! Keeps `temporal workflow delete --query` from deleting more than it has asked about.
//!
//! Its question shows an ordinary count, which has no archived runs. The server cannot tell that count from others.

use std::{collections::HashSet, sync::Arc, time::Duration};

use everspan_archiver::RunScope;
use everspan_meta::Namespace;
use everspan_types::{Error, Result};
use tokio::time::timeout;

use super::{CallContext, Frontend, erasure::PAGE_RUNS};

/// Longest comparison of the shards with the archive.
const COMPARISON_MAX: Duration = Duration::from_secs(5);

impl Frontend {
    /// Refuses a deletion by that command if its filter matches a run that only the archive has.
    pub(super) async fn check_deletion_is_counted(
        &self,
        cx: &CallContext,
        namespace: &Namespace,
        filter: &str,
    ) -> Result<()> {
        let has_archive = self.meta().snapshot().archives.contains_key(&namespace.id);
        if !has_archive || !cx.client.is_named("temporal-cli") {
            return Ok(());
        }
        let compared =
            timeout(COMPARISON_MAX.min(cx.wait() / 2), self.has_uncounted(namespace, filter));
        let matches = match compared.await {
            Ok(Ok(false)) => return Ok(()),
            Ok(Ok(true)) => "matches",
            Ok(Err(_)) | Err(_) => "may match",
        };
        Err(Error::FailedPrecondition(format!(
            "nothing was deleted: the filter {matches} archived runs, which `temporal` does not count. Narrow it by \
             CloseTime, or use `everspan workflow delete --query`, which counts and deletes them"
        )))
    }

    async fn has_uncounted(&self, namespace: &Namespace, filter: &str) -> Result<bool> {
        let (query, mut counted) = (Arc::new(self.parse(namespace, filter)?), HashSet::new());
        let mut next = Some(None);
        while let Some(after) = next {
            let page =
                self.inner.shards.list(namespace.id, query.clone(), after, PAGE_RUNS).await?;
            counted.extend(page.records.iter().map(|run| run.run_id));
            next = page.next.map(Some);
        }
        let mut next = Some(None);
        while let Some(before) = next {
            let query = self.parse(namespace, filter)?;
            let (runs, rest) =
                self.archived_names(namespace, RunScope::Visible, query, before).await?;
            for run in runs {
                // The archive lists a deleted run until its writer's next turn.
                if !counted.contains(&run.run_id)
                    && !self.inner.shards.is_erasure_pending(namespace.id, run).await?
                {
                    return Ok(true);
                }
            }
            next = rest.map(Some);
        }
        Ok(false)
    }
}
