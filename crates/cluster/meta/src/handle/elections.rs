//! Retries a user's change if an election leaves its outcome unknown, so that the command does not fail.

use everspan_types::{Error, Result};
use tokio::time::{Instant, sleep};

use super::{LEADER_SEARCH_TIMEOUT, MetaHandle, RETRY_DELAY};
use crate::{
    change::Change,
    state::{Snapshot, subscriptions::SubscriptionChange},
};

const RETRIES_MAX: u32 = 2;

/// True if a user waits for the change and it is safe to retry: applying it again has the same result, or is refused.
fn is_repeatable(change: &Change) -> bool {
    use Change::*;
    is_removal(change)
        || matches!(
            change,
            Register(..)
                | Update(_)
                | UpdateNamespace(..)
                | AllowAnonymous(_)
                | Deprecate(_)
                | SoftDelete(..)
                | RestoreNamespace(..)
                | AddAttributes(..)
                | ConfigureQueue { .. }
                | SetQueueOptions(..)
                | UpdateBatch(..)
                | SetLimits(..)
                | ChangeConcurrency(..)
                | CreateApiKey(_)
                | CreateEndpoint(..)
                | Subscriptions(_)
                | StartBatch(..)
                | StartBatchAs(..)
                | StopBatch(..)
                | SetMember(..)
                | SetNodes(..)
                | Admit(_)
                | Place(..)
                | MoveSlots(..)
                | Cut
        )
}

fn is_removal(change: &Change) -> bool {
    match change {
        Change::ChangeConcurrency(_, change) => {
            change.action == crate::state::concurrency::ConcurrencyAction::Remove
        }
        Change::Subscriptions(SubscriptionChange::Remove(..))
        | Change::RevokeApiKey(_)
        | Change::RemoveAttributes(..)
        | Change::DeleteEndpoint(_)
        | Change::DeleteRule(..) => true,
        _ => false,
    }
}

/// True if a retried change was refused only because an earlier attempt had already succeeded.
fn has_taken_effect(change: &Change, refusal: &Error, state: &Snapshot) -> bool {
    match change {
        Change::Register(id, ..) => state.by_id.contains_key(id),
        Change::CreateEndpoint(_, id, _) => state.endpoints.contains_key(id),
        Change::MoveSlots(_, order, _) => state.moves.contains(order),
        Change::Subscriptions(SubscriptionChange::Add(added)) => {
            state.subscriptions.values().any(|known| known.id == added.id)
        }
        _ => is_removal(change) && matches!(refusal, Error::NotFound(_)),
    }
}

impl MetaHandle {
    pub(super) async fn decide_through_elections(&self, change: Change) -> Result<u64> {
        if self.peers.is_alone() || !is_repeatable(&change) {
            return self.decide(change).await;
        }
        let (began, mut retries) = (Instant::now(), 0);
        loop {
            match self.decide(change.clone()).await {
                Err(error @ Error::Unavailable(_)) => {
                    if retries == RETRIES_MAX || began.elapsed() >= LEADER_SEARCH_TIMEOUT {
                        return Err(error);
                    }
                    retries += 1;
                    sleep(RETRY_DELAY).await;
                }
                Err(refusal) if retries > 0 => {
                    self.catch_up().await?;
                    let is_done = has_taken_effect(&change, &refusal, &self.snapshot());
                    return if is_done { Ok(self.applied_index()) } else { Err(refusal) };
                }
                outcome => return outcome,
            }
        }
    }
}
