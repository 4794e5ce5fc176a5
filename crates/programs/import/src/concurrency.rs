//! Copies the concurrency limits of another Everspan server before its runs move.

use everspan_admin_api::{
    ConcurrencyLimit, ListConcurrencyLimitsRequest, SetConcurrencyLimitRequest,
};

use crate::{error::Result, migration::Migration, remote::Remote};

impl Migration {
    /// Creates the limits whose scopes the namespace lacks here, and adds a line for each to `made`.
    pub(crate) async fn make_concurrency_limits(
        &self,
        is_plan: bool,
        has_namespace: bool,
        made: &mut Vec<String>,
    ) -> Result<()> {
        let mut missing = self.concurrency_limits(&self.from).await?;
        if has_namespace && !missing.is_empty() {
            let own = self.concurrency_limits(&self.to).await?;
            missing.retain(|limit| own.iter().all(|other| other.scope != limit.scope));
        }
        for limit in missing {
            made.push(format!("concurrency limit {} of the old server", limit.number));
            if !is_plan {
                self.to.set_concurrency_limit(copy_of(limit, &self.namespace)).await?;
            }
        }
        Ok(())
    }

    async fn concurrency_limits(&self, remote: &Remote) -> Result<Vec<ConcurrencyLimit>> {
        let request = ListConcurrencyLimitsRequest {
            namespace: self.namespace.clone(),
            ..Default::default()
        };
        match remote.list_concurrency_limits(request).await {
            // A Temporal server has no such service.
            Err(error) if error.is_unsupported() => Ok(Vec::new()),
            listed => Ok(listed?.limits),
        }
    }
}

/// The request that gives a namespace the same limit.
pub(crate) fn copy_of(limit: ConcurrencyLimit, namespace: &str) -> SetConcurrencyLimitRequest {
    let rates = limit.start_rates();
    let copy = SetConcurrencyLimitRequest {
        namespace: namespace.into(),
        scope: limit.scope,
        places: limit.places,
        unlimited: limit.places.is_none(),
        overrides: limit.overrides,
        rate_overrides: limit.rate_overrides,
        keep_newest: limit.keep_newest.then_some(true),
        reason: limit.reason,
        identity: limit.identity,
        ..Default::default()
    };
    if rates.is_empty() { copy } else { copy.with_rates(&rates) }
}
