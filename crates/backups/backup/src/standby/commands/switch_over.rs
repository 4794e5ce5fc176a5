//! Hands a primary's role to one of its standbys.

use std::time::Duration;

use everspan_admin_api::{SwitchOverRequest, SwitchedOver};
use everspan_clock::now;
use everspan_meta::{ClusterRole, OtherCluster};
use everspan_shard::VoidCut;
use everspan_types::{Error, Result};
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::info;

use super::{
    CATCH_UP_MAX, OPTIONAL_READ_MAX, OUTCOME_MAX, RETRY_DELAY, await_check, despite_failures,
    fencing_head, unavailable, with_open_outcome,
};
use crate::{
    restore_points::Timeline,
    standby::{
        check::{CheckRecord, CommandCheck},
        orders::{SwitchOverOrder, describe_cluster},
        service::{StandbyService, role_changed},
    },
    standby_record::StandbyRecord,
};

/// Default time that a standby has to take over in a switchover. It keeps the outage for clients below 10 s.
const TAKE_OVER_DEFAULT: Duration = Duration::from_secs(8);
/// Maximum takeover timeout that a request may specify.
const TAKE_OVER_MAX: Duration = Duration::from_secs(300);
/// Number of sequential storage requests that a switchover may need, with a margin.
const HAND_OVER_REQUESTS: u32 = 50;

/// The result of trying to start a switchover: it is waiting for a check, or has begun.
enum HandOverStart {
    WaitsFor(String),
    Begun { role: Box<ClusterRole>, at: Instant },
}

impl StandbyService {
    /// Hands the primary role to a standby. Returns once this cluster follows the new primary, or earlier with
    /// `waits_for` set if a check is still running.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` or `UNAVAILABLE`. If the switchover had begun, the message says which cluster is the
    /// primary.
    pub fn switch_over(&self, request: SwitchOverRequest) -> BoxFuture<'_, Result<SwitchedOver>> {
        Box::pin(async move {
            let limit = match Duration::from_secs(request.timeout_seconds.into()) {
                Duration::ZERO => self.default_limit().await,
                limit if limit <= TAKE_OVER_MAX => limit,
                _ => {
                    let max = TAKE_OVER_MAX.as_secs();
                    return Err(Error::invalid(format!("the timeout may be at most {max} s")));
                }
            };
            self.catch_up().await?;
            let check = CommandCheck::parse(&request.check_id)?;
            let (role, began) = match self.begin_hand_over(&request.to, limit, check).await? {
                HandOverStart::Begun { role, at } => (*role, at),
                HandOverStart::WaitsFor(waits_for) => {
                    return Ok(SwitchedOver { waits_for, ..SwitchedOver::default() });
                }
            };
            let primary = self.await_hand_over(role, began + limit + OUTCOME_MAX).await?;
            Ok(SwitchedOver {
                primary: primary.name,
                primary_address: primary.address,
                took_ms: u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX),
                waits_for: String::new(),
                checked_rows: true,
            })
        })
    }

    /// The default timeout for the standby's takeover. It grows with the measured latency of the storage.
    async fn default_limit(&self) -> Duration {
        let began = Instant::now();
        if let Some(store) = self.backup.store() {
            let _ = timeout(OPTIONAL_READ_MAX / 3, Timeline::new(store.clone()).kept_from()).await;
        }
        TAKE_OVER_DEFAULT.max(began.elapsed() * HAND_OVER_REQUESTS)
    }

    async fn begin_hand_over(
        &self,
        to: &str,
        limit: Duration,
        check: CommandCheck,
    ) -> Result<HandOverStart> {
        let patience = CATCH_UP_MAX.min(self.interval * 10);
        let (mut until, mut checked) = (Instant::now() + patience, None);
        SwitchOverOrder::check_role(&self.role())?;
        let store = self.store()?;
        loop {
            let head = despite_failures(|| fencing_head(store)).await?;
            let records = StandbyRecord::read_all(store, self.me()).await.map_err(unavailable)?;
            // Without a leader of each shard there is no cut, and callers would wait in vain.
            self.placement.shards.report_logs(&[]).await.map_err(VoidCut::into_error)?;
            let order = SwitchOverOrder { now: now(), interval: self.interval, to, timeout: limit };
            let (before, began) = (self.role(), Instant::now());
            if let Ok((_, StandbyRecord { cluster, .. })) =
                order.candidate(&before, &head, &records)
                && checked != Some(cluster.cluster_id)
            {
                let (standby, name, limit) =
                    (cluster.cluster_id, describe_cluster(cluster), limit.max(TAKE_OVER_DEFAULT));
                let poll = || async move {
                    CheckRecord::poll(store, standby, check.id, limit).await.map_err(unavailable)
                };
                let refusal = |why| {
                    Error::FailedPrecondition(format!("the standby {name} cannot take over: {why}"))
                };
                match await_check(poll, refusal).await? {
                    Some(what) if check.is_polled => return Ok(HandOverStart::WaitsFor(what)),
                    Some(_) => {}
                    None => checked = Some(standby),
                }
                until = Instant::now() + patience;
                continue;
            }
            match order.begin(&before, &head, &records) {
                Err(Error::Unavailable(_)) if began < until => sleep(RETRY_DELAY).await,
                Err(error) => return Err(error),
                Ok(after) => {
                    self.placement
                        .meta
                        .set_role(before, after.clone())
                        .await
                        .map_err(with_open_outcome)?;
                    info!("starting a switchover to a standby");
                    return Ok(HandOverStart::Begun { role: Box::new(after), at: began });
                }
            }
        }
    }

    /// Waits for the switchover to end, and returns the new primary.
    async fn await_hand_over(&self, mut role: ClusterRole, until: Instant) -> Result<OtherCluster> {
        loop {
            if timeout_at(until, role_changed(&self.placement.meta, &role)).await.is_err() {
                return Err(Error::unavailable(
                    "this cluster cannot tell whether the standby has taken over, and accepts no changes until the \
                     backup storage responds. If the standby is stopped, `everspan cluster promote \
                     --without-fencing` lets this cluster continue",
                ));
            }
            role = self.role();
            return match role {
                ClusterRole::HandingOver { .. } => continue,
                ClusterRole::Standby { primary, .. } => Ok(primary),
                ClusterRole::Fenced { by, .. } => Err(Error::FailedPrecondition(format!(
                    "{by} was promoted meanwhile, and this cluster is fenced: see `everspan cluster unshipped`"
                ))),
                ClusterRole::Primary { .. } | ClusterRole::Frozen => {
                    // A shard that does not thaw now does so once it has a leader.
                    let _ = self.placement.settle_role().await;
                    Err(Error::unavailable(
                        "the standby did not take over in time. This cluster is the primary again, and nothing \
                         is lost",
                    ))
                }
            };
        }
    }
}
