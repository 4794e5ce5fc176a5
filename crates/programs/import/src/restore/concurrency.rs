//! Copies concurrency limits. Runs begin in any order, so a limit has no permits until all holders and waiters are
//! there.

use everspan_admin_api::{
    ConcurrencyLimit, ConcurrencyScope, ListConcurrencyLimitsRequest, SetConcurrencyLimitRequest,
};

use super::{Copying, IDENTITY, ReportItem};
use crate::{concurrency::copy_of, error::Result};

const UNFINISHED: &str = "it gets its places when the restore from a backup ends";

impl Copying<'_> {
    async fn original_limits(&self) -> Result<Vec<ConcurrencyLimit>> {
        let namespace = self.from.namespace.into();
        let request = ListConcurrencyLimitsRequest { namespace, ..Default::default() };
        Ok(self.from.remote.list_concurrency_limits(request).await?.limits)
    }

    fn without_permits(&self, scope: Option<ConcurrencyScope>) -> SetConcurrencyLimitRequest {
        SetConcurrencyLimitRequest {
            namespace: self.to.namespace.into(),
            scope,
            places: Some(0),
            reason: UNFINISHED.into(),
            identity: IDENTITY.into(),
            ..Default::default()
        }
    }

    pub(super) async fn copy_limits_without_permits(&self) -> Result<()> {
        let limits = self.original_limits().await?;
        for limit in limits {
            self.to.remote.set_concurrency_limit(self.without_permits(limit.scope)).await?;
        }
        Ok(())
    }

    /// Gives the limits their permits and overrides. Call it once all runs have begun.
    pub(super) async fn copy_permits(&self) -> Result<()> {
        let limits = self.original_limits().await?;
        if !limits.is_empty()
            && let Some(warning) = self.to.await_claims(IDENTITY).await?
        {
            let item = ReportItem::new("namespace", self.to.namespace, warning);
            self.record(|report| report.warn(item));
        }
        for limit in limits {
            let request = copy_of(limit, self.to.namespace);
            self.to.remote.set_concurrency_limit(request).await?;
        }
        Ok(())
    }
}
