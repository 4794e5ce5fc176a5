//! Caches the status of the continuous backup for all users, because each status request reads the backup storage.

use std::time::Duration;

use everspan_admin_api::{BackupStatus, GetBackupStatusRequest};
use everspan_rpcs::LocalChannel;
use everspan_types::panics::Contained;
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

/// Timeout of a request for the backup's status.
const CALL_MAX: Duration = Duration::from_secs(15);
/// Age after which a cached status is not shown, even if there is no newer one.
const STATUS_AGE_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
struct CachedStatus {
    /// The time and result of the last request for the backup status. The result is `None` if the request failed.
    last: Option<(Instant, Option<BackupStatus>)>,
    is_loading: bool,
}

impl CachedStatus {
    fn younger_than(&self, age: Duration) -> Option<&Option<BackupStatus>> {
        self.last.as_ref().filter(|(at, _)| at.elapsed() < age).map(|(_, status)| status)
    }
}

/// The most recently fetched status of the continuous backup.
#[derive(Debug, Default)]
pub(crate) struct BackupCache(watch::Sender<CachedStatus>);

impl BackupCache {
    /// Returns the cached backup status if it is younger than `age`, and otherwise fetches a new one. If fetching takes
    /// longer than `wait`, returns the older status, unless it has reached `STATUS_AGE_MAX`. The caller must check the
    /// user's role.
    pub(crate) async fn get(
        &self,
        mut admin: everspan_admin_api::AdminClient<LocalChannel>,
        age: Duration,
        wait: Duration,
    ) -> Option<BackupStatus> {
        if let Some(status) = self.0.borrow().younger_than(age) {
            return status.clone();
        }
        if self.0.send_if_modified(|state| !std::mem::replace(&mut state.is_loading, true)) {
            let state = self.0.clone();
            // The call outlives a page that does not wait for it.
            actix_rt::spawn(async move {
                let call = Contained(Box::pin(admin.get_backup_status(GetBackupStatusRequest {})));
                let reply = timeout(CALL_MAX, call).await.ok().and_then(Result::ok);
                let status = reply.and_then(Result::ok).map(tonic::Response::into_inner);
                let last = Some((Instant::now(), status));
                state.send_replace(CachedStatus { last, is_loading: false });
            });
        }
        let _ = timeout(wait, self.0.subscribe().wait_for(|state| !state.is_loading)).await;
        self.0.borrow().younger_than(STATUS_AGE_MAX)?.clone()
    }
}
