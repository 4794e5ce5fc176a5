//! Pauses a namespace's concurrency limits during an import. So no new start takes the permit of a holder that has not
//! arrived yet, and all waiters are queued before the first one is served.
//!
//! If the command is interrupted, limits grant permits again after 30 s. No limit counts work on the other server, so a
//! running workflow that arrives later can exceed the limit.

use everspan_admin_api::SetConcurrencyLimitRequest;
use everspan_types::concurrency::{HOLD_LEASE, HOLD_REASON};
use tokio::{sync::Notify, time::timeout};
use tonic::Code;
use uuid::Uuid;

use crate::{
    claims::scope_of,
    error::{Error, Result, none_if_missing},
    source::IDENTITY,
    target::Target,
};

/// Renewals within one lease.
const RENEWALS: u32 = 6;

/// See [`HOLD_REASON`].
#[derive(Debug, Default)]
pub(crate) struct GateHold {
    /// The workflow type of its limit. None if nothing is held.
    name: Option<String>,
}

impl GateHold {
    /// Holds the gates, if there are limits. A repeated command has the same `selection`, and so takes its hold over.
    pub(crate) async fn begin(target: Target<'_>, selection: &str) -> Result<Self> {
        if none_if_missing(target.has_concurrency_limits().await)? != Some(true) {
            return Ok(Self::default());
        }
        let name = format!("{IDENTITY} {}", Uuid::new_v5(&Uuid::nil(), selection.as_bytes()));
        match renew(target, &name).await {
            // The namespace has no room for another limit. `await_claims` warns of that.
            Err(Error::Call { code: Code::FailedPrecondition, .. }) => Ok(Self::default()),
            renewed => renewed.map(|()| Self { name: Some(name) }),
        }
    }

    /// Renews the hold during `work`, and ends it afterwards. After an error, it ends with its lease.
    pub(crate) async fn renew_during(
        self,
        target: Target<'_>,
        work: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let Some(name) = self.name else { return work.await };
        let ended = Notify::new();
        // A renewal is not cut off: it could arrive after the removal.
        let renewals = async {
            while timeout(HOLD_LEASE / RENEWALS, ended.notified()).await.is_err() {
                // The work reports an outage.
                let _ = renew(target, &name).await;
            }
            Ok::<(), Error>(())
        };
        let work = async {
            work.await?;
            // This also waits for the requests of the waiters.
            target.await_claims(IDENTITY).await?;
            ended.notify_one();
            Ok::<(), Error>(())
        };
        futures::future::try_join(work, renewals).await?;
        target.remove_limit_of(&name).await
    }
}

async fn renew(target: Target<'_>, name: &str) -> Result<()> {
    let request = SetConcurrencyLimitRequest {
        namespace: target.namespace.into(),
        scope: Some(scope_of(name)),
        places: Some(0),
        reason: HOLD_REASON.into(),
        // The server ignores a request that changes nothing.
        identity: format!("{IDENTITY} {}", Uuid::new_v4()),
        ..Default::default()
    };
    target.remote.set_concurrency_limit(request).await.map(drop)
}
