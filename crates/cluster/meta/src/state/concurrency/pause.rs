//! Pauses and resumes the work that a concurrency limit counts. A scope without a limit gets one while it is paused.

use everspan_storage::Batch;
use everspan_types::{
    Error, NamespaceId, Result,
    concurrency::{ConcurrencyLimit, LimitPause, PermitCount, StartRate},
};
use serde::{Deserialize, Serialize};

use super::{ConcurrencyChange, Meta, check_length};

/// A change of a limit's pause. Each is idempotent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PauseAction {
    /// Holds all work that has not started.
    Pause,
    /// Ends the pause, or releases its backlog at a rate. Does nothing without a pause.
    Resume(Option<StartRate>),
    /// Ends a pause whose backlog was released at a rate. Does nothing if the work has been paused again.
    FinishResume,
}

/// What remains of a limit whose settings are removed.
pub(super) fn only_pause(limit: &ConcurrencyLimit) -> Option<ConcurrencyLimit> {
    let pause = limit.pause.clone()?;
    let empty = ConcurrencyLimit::new(limit.number, limit.scope.clone(), PermitCount::Unlimited);
    Some(ConcurrencyLimit { state: limit.state, time: pause.time(), pause: Some(pause), ..empty })
}

impl Meta {
    pub(super) fn change_pause(
        &mut self,
        namespace: NamespaceId,
        limit: ConcurrencyLimit,
        action: PauseAction,
        change: &ConcurrencyChange,
    ) -> Result<Batch> {
        if limit.scope.is_by_key() {
            return Err(Error::invalid(
                "only an activity type, a workflow type or a task queue can be paused, not single keys",
            ));
        }
        check_length("the reason", &change.reason)?;
        check_length("the identity", &change.identity)?;
        let held = limit.pause.clone().filter(|_| limit.is_paused());
        let pause = match action {
            PauseAction::Pause if held.is_some() && change.reason.is_empty() => held,
            PauseAction::Pause => {
                let time = held.map_or(change.time, |held| held.time());
                Some(LimitPause::new(time, change.identity.clone(), change.reason.clone()))
            }
            PauseAction::Resume(Some(rate)) => {
                let rate = rate.validate()?;
                limit.pause.clone().map(|pause| pause.resumed_at(rate))
            }
            PauseAction::Resume(None) => None,
            PauseAction::FinishResume => held,
        };
        if pause == limit.pause {
            return Ok(Batch::default());
        }
        let (number, new) = (limit.number, ConcurrencyLimit { pause, ..limit });
        let new = if new.has_settings() { Some(new) } else { only_pause(&new) };
        Ok(self.put_concurrency_limit(namespace, number, new))
    }
}
