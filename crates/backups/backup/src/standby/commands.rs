//! The admin service's side of promotions and switch-overs. Any node stores the role that begins one, and then waits
//! for the metadata leader. So a command continues if its caller or its node fails.

mod promote;
mod status;
mod switch_over;

use std::time::Duration;

use everspan_objects::{ObjectStore, StoreError};
use everspan_types::{Error, Result, Time, duration::rough};
use tokio::time::{Instant, sleep};

use super::{
    check::CheckVerdict,
    service::{IDLE_SILENCE_MAX, StandbyService},
};
use crate::{
    ownership::BackupOwner,
    restore_points::{RestorePointError, Timeline},
    retry::{is_unavailable, retry_until},
    store_head::{StoreHead, list_head},
};

/// How long a promotion or a switchover waits for a standby that is behind, or for the election of a leader.
const CATCH_UP_MAX: Duration = Duration::from_secs(10);
/// Timeout for optional reads of the backup storage. A command continues without their result.
const OPTIONAL_READ_MAX: Duration = Duration::from_secs(3);
/// How long a command waits for an integrity check or a repair before it reports progress to its caller.
const CHECK_POLL_TIMEOUT: Duration = Duration::from_secs(3);
/// How much longer a promotion or a switchover waits, after its deadline, to learn whether it succeeded.
const OUTCOME_MAX: Duration = Duration::from_secs(20);
/// A standby is reported as behind if its primary, which normally writes heartbeats, has written nothing to the backup
/// storage for this long.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// How long a promotion or a switchover retries while the backup storage is unavailable.
const STORE_WAIT_MAX: Duration = Duration::from_secs(10);
const HAS_LEFT: &str = "the primary has moved or disabled its backup: start a new standby";
/// Delay between two retries or polls during a promotion or a switchover.
const RETRY_DELAY: Duration = Duration::from_millis(250);

fn unavailable(error: impl std::fmt::Display) -> Error {
    Error::unavailable(format!("the backup storage does not respond: {error}"))
}

/// Explains why a standby that has applied the whole backup may still lack the primary's changes. Empty if nothing
/// suggests that.
fn silence(primary: Option<&BackupOwner>, now: Time) -> String {
    let Some(primary) = primary else {
        return "the backup storage has no manifests any more".into();
    };
    let limit = if primary.heartbeat.is_some() { SILENCE_MAX } else { IDLE_SILENCE_MAX };
    match now.since(primary.last_wrote_at()) {
        _ if primary.has_left() => HAS_LEFT.into(),
        age if age > limit => {
            format!("the primary has written nothing to this storage for {}", rough(age))
        }
        _ => String::new(),
    }
}

/// Retries `read` for up to [`STORE_WAIT_MAX`] while the storage is unavailable.
async fn despite_failures<T, F: Future<Output = Result<T>>>(read: impl Fn() -> F) -> Result<T> {
    retry_until(Instant::now() + STORE_WAIT_MAX, RETRY_DELAY, is_unavailable, read).await
}

/// Polls an integrity check for a few seconds. Returns `None` once it has passed, or else what it is still waiting for.
/// `refusal` builds the error for a failed check.
async fn await_check<F: Future<Output = Result<CheckVerdict>>, E: From<Error>>(
    poll: impl Fn() -> F,
    refusal: impl Fn(String) -> E,
) -> Result<Option<String>, E> {
    let until = Instant::now() + CHECK_POLL_TIMEOUT;
    loop {
        match despite_failures(&poll).await? {
            CheckVerdict::Passed => return Ok(None),
            CheckVerdict::Failed(why) => return Err(refusal(why)),
            _ if Instant::now() < until => sleep(RETRY_DELAY).await,
            CheckVerdict::Busy(what) | CheckVerdict::Stalled(what) => return Ok(Some(what)),
        }
    }
}

/// Appends a note to an `UNAVAILABLE` error that the operator's command may still take effect. A role change that found
/// no majority may be committed later.
fn with_open_outcome(error: Error) -> Error {
    match error {
        Error::Unavailable(why) => Error::unavailable(format!(
            "{why}. The command may still take effect: see `everspan backup status`"
        )),
        other => other,
    }
}

fn restore_point_text(time: Time) -> String {
    if time == Time::ZERO { String::new() } else { time.to_proto().to_string() }
}

/// Reads the backup's newest manifest and highest manifest number. Fails if the storage is empty, or ignores the
/// conditional writes that fencing needs.
async fn fencing_head(store: &ObjectStore) -> Result<StoreHead> {
    if !store.honours_conditions().await.map_err(unavailable)? {
        return Err(Error::FailedPrecondition(format!(
            "the backup storage {} ignores conditional writes, so it cannot keep two clusters from both being the \
             primary",
            store.url()
        )));
    }
    let head = list_head(&Timeline::new(store.clone())).await.map_err(|error| match error {
        // A missing key is no reason to go on without fencing.
        RestorePointError::Store(StoreError::Invalid(what)) => Error::invalid(what),
        other => unavailable(other),
    })?;
    head.ok_or_else(|| {
        Error::FailedPrecondition("the backup storage is empty. Check that it is mounted".into())
    })
}

impl StandbyService {
    pub(super) fn store(&self) -> Result<&ObjectStore> {
        let none = || "this node has no backup storage: set backup.to or standby.of".into();
        self.backup.store().ok_or_else(|| Error::FailedPrecondition(none()))
    }

    /// Waits until this node knows the cluster's current role, even across an election of the metadata leader.
    ///
    /// # Errors
    /// `UNAVAILABLE` if a majority of nodes is unreachable.
    pub async fn catch_up(&self) -> Result<()> {
        let attempt = || self.placement.meta.catch_up();
        retry_until(Instant::now() + CATCH_UP_MAX, RETRY_DELAY, is_unavailable, attempt).await
    }
}
