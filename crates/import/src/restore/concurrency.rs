//! Copies concurrency limits. Runs begin in any order, so a limit has no places until all holders have claimed theirs.

use std::time::Duration;

use everspan_admin_api::{
    ConcurrencyLimit, ConcurrencyScope, ListConcurrencyLimitsRequest,
    RemoveConcurrencyLimitRequest, SetConcurrencyLimitRequest,
};
use tokio::time::{Instant, sleep};
use tonic::Code;

use super::{Copying, IDENTITY, ReportItem};
use crate::error::{Error, Result, found};

/// How long a restore waits for the claims.
const CLAIMS_WAIT: Duration = Duration::from_secs(600);
const CLAIMS_POLL: Duration = Duration::from_millis(200);
const UNFINISHED: &str = "it gets its places when the restore from a backup ends";

impl Copying<'_> {
    async fn original_limits(&self) -> Result<Vec<ConcurrencyLimit>> {
        let namespace = self.from.namespace.into();
        let request = ListConcurrencyLimitsRequest { namespace, include_usage: false };
        Ok(self.from.remote.list_concurrency_limits(request).await?.limits)
    }

    fn without_places(&self, scope: Option<ConcurrencyScope>) -> SetConcurrencyLimitRequest {
        SetConcurrencyLimitRequest {
            namespace: self.to.namespace.into(),
            scope,
            places: Some(0),
            reason: UNFINISHED.into(),
            identity: IDENTITY.into(),
            ..Default::default()
        }
    }

    pub(super) async fn copy_limits_without_places(&self) -> Result<()> {
        for limit in self.original_limits().await? {
            self.to.remote.set_concurrency_limit(self.without_places(limit.scope)).await?;
        }
        Ok(())
    }

    /// Gives the limits their places and overrides. Call it once all runs have begun.
    pub(super) async fn copy_places(&self) -> Result<()> {
        let limits = self.original_limits().await?;
        if !limits.is_empty() {
            self.await_claims().await?;
        }
        for limit in limits {
            let request = SetConcurrencyLimitRequest {
                namespace: self.to.namespace.into(),
                scope: limit.scope,
                places: limit.places,
                unlimited: limit.places.is_none(),
                overrides: limit.overrides,
                reason: limit.reason,
                identity: limit.identity,
                ..Default::default()
            };
            self.to.remote.set_concurrency_limit(request).await?;
        }
        Ok(())
    }

    /// Waits until the gates have all that the runs have sent. A new limit counts until all shards have delivered their
    /// messages, so it sets one on a type that no workflow has.
    async fn await_claims(&self) -> Result<()> {
        let scope = Some(ConcurrencyScope { workflow_type: IDENTITY.into(), ..Default::default() });
        let until = Instant::now() + CLAIMS_WAIT;
        loop {
            match self.to.remote.set_concurrency_limit(self.without_places(scope.clone())).await {
                Ok(limit) if !limit.is_counting => break,
                Ok(_) if Instant::now() < until => sleep(CLAIMS_POLL).await,
                Ok(_) => {
                    return Err(Error::Invalid(
                        "the concurrency limits still count their holders: repeat the command once every \
                         shard has a leader"
                            .into(),
                    ));
                }
                // The namespace has no room for another limit.
                Err(Error::Call { code: Code::FailedPrecondition, message, .. }) => {
                    let reason = format!("a key may exceed its places at first: {message}");
                    let item = ReportItem::new("namespace", self.to.namespace, reason);
                    self.record(|report| report.warn(item));
                    return Ok(());
                }
                Err(error) => return Err(error),
            }
        }
        let namespace = self.to.namespace.into();
        let request = RemoveConcurrencyLimitRequest { namespace, scope, number: 0 };
        found(self.to.remote.remove_concurrency_limit(request).await).map(drop)
    }
}
