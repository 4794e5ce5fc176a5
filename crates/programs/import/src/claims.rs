//! Ensures that imported permit holders are counted before queued work starts. An imported run claims its permits once
//! it is ready, and requests further ones when it begins.

use std::time::Duration;

use everspan_admin_api::{
    BARRIER_REASON, ConcurrencyScope, ListConcurrencyLimitsRequest, RemoveConcurrencyLimitRequest,
    SetConcurrencyLimitRequest,
};
use tokio::time::{Instant, sleep};
use tonic::Code;

use crate::{
    error::{Error, Result, none_if_missing},
    target::Target,
};

/// How long a command waits for the claims.
const CLAIMS_TIMEOUT: Duration = Duration::from_secs(600);
const CLAIMS_POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) fn scope_of(command: &str) -> ConcurrencyScope {
    ConcurrencyScope { workflow_type: command.into(), ..Default::default() }
}

impl Target<'_> {
    /// True if the namespace has a concurrency limit.
    pub(crate) async fn has_concurrency_limits(&self) -> Result<bool> {
        let namespace = self.namespace.into();
        let request = ListConcurrencyLimitsRequest { namespace, ..Default::default() };
        match self.remote.list_concurrency_limits(request).await {
            Err(error) if error.is_unsupported() => Ok(false),
            listed => Ok(!listed?.limits.is_empty()),
        }
    }

    /// Removes the limit of [`Self::await_claims`], if it is there.
    pub(crate) async fn remove_limit_of(&self, command: &str) -> Result<()> {
        let (namespace, scope) = (self.namespace.into(), Some(scope_of(command)));
        let request = RemoveConcurrencyLimitRequest { namespace, scope, number: 0 };
        none_if_missing(self.remote.remove_concurrency_limit(request).await).map(drop)
    }

    /// Waits until the gates have the claims of all runs that are ready or have begun. A new limit counts until then,
    /// so it sets one on the type `command`, which no workflow has. Returns a warning if the namespace has no room for
    /// another limit.
    pub(crate) async fn await_claims(&self, command: &str) -> Result<Option<String>> {
        // That of an interrupted command has finished counting too early.
        self.remove_limit_of(command).await?;
        let request = SetConcurrencyLimitRequest {
            namespace: self.namespace.into(),
            scope: Some(scope_of(command)),
            places: Some(0),
            reason: BARRIER_REASON.into(),
            identity: command.into(),
            ..Default::default()
        };
        let until = Instant::now() + CLAIMS_TIMEOUT;
        loop {
            match self.remote.set_concurrency_limit(request.clone()).await {
                Ok(limit) if !limit.is_counting => {
                    return self.remove_limit_of(command).await.map(|()| None);
                }
                Ok(_) if Instant::now() < until => sleep(CLAIMS_POLL_INTERVAL).await,
                Ok(_) => {
                    return Err(Error::Invalid(
                        "the concurrency limits are still counting running work: repeat the command once every \
                         shard has a leader"
                            .into(),
                    ));
                }
                Err(Error::Call { code: Code::FailedPrecondition, message, .. }) => {
                    return Ok(Some(format!(
                        "a concurrency limit may be exceeded at first: {message}"
                    )));
                }
                Err(error) => return Err(error),
            }
        }
    }
}
