//! Memory for what clients send and receive: who gets it at once, and who waits.
//!
//! A pool that is full still has room for a client that holds nothing of it, and for a call that finishes work. The
//! waiting client that holds least is next. So the node first slows down the clients with the most traffic.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{
            AtomicUsize,
            Ordering::{Relaxed, SeqCst},
        },
    },
};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::Budget;
use crate::{Fill, Pool};

/// The pools in which claims may wait.
const WAITING_POOLS: [Pool; 4] = [Pool::Requests, Pool::Reads, Pool::Responses, Pool::Backup];
/// Bytes of calls in progress up to which a connection counts as holding none.
const FEW_CALLS_BYTES: usize = 512 << 10;
/// Use of the budget, in percent, below which a node takes the calls of such connections, and the polls of workers.
const MODEST_CALLS_PERCENT: usize = 90;
const POLLS_PERCENT: usize = 85;

/// A connection or a namespace, and how much it holds of each pool.
#[derive(Debug, Default)]
pub struct Holder {
    held: [AtomicUsize; Pool::ALL.len()],
}

impl Holder {
    /// Bytes of its reservations in a pool.
    #[must_use]
    pub fn held_bytes(&self, pool: Pool) -> usize {
        self.held[pool as usize].load(Relaxed)
    }

    fn is_modest(&self, pool: Pool) -> bool {
        self.held_bytes(pool) <= if pool == Pool::Calls { FEW_CALLS_BYTES } else { 0 }
    }
}

/// What a call does to the work of a node, most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Urgency {
    FinishesWork,
    Normal,
}

/// A wish for memory.
#[derive(Clone, Debug)]
pub struct Claim {
    pub pool: Pool,
    pub bytes: usize,
    pub urgency: Urgency,
    pub connection: Option<Arc<Holder>>,
    /// Absent while the request is unread.
    pub namespace: Option<Arc<Holder>>,
}

impl Claim {
    /// A normal claim that belongs to nobody.
    #[must_use]
    pub fn new(pool: Pool, bytes: usize) -> Self {
        Self { pool, bytes, urgency: Urgency::Normal, connection: None, namespace: None }
    }

    fn holders(&self) -> impl Iterator<Item = &Arc<Holder>> {
        self.namespace.iter().chain(&self.connection)
    }

    fn queue(&self) -> ClaimQueue {
        let id =
            |holder: &Option<Arc<Holder>>| holder.as_ref().map_or(0, |h| Arc::as_ptr(h).addr());
        (self.pool, self.urgency, id(&self.namespace), id(&self.connection))
    }

    /// The lowest is served first.
    fn rank(&self) -> (Urgency, usize, usize) {
        let held =
            |holder: &Option<Arc<Holder>>| holder.as_ref().map_or(0, |h| h.held_bytes(self.pool));
        (self.urgency, held(&self.namespace), held(&self.connection))
    }
}

/// A granted claim. Dropping it releases the memory.
#[derive(Debug)]
pub struct Reservation {
    budget: &'static Budget,
    claim: Claim,
}

impl Reservation {
    /// The reserved size.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.claim.bytes
    }

    /// Corrects the size, whether there is room or not.
    pub fn resize(&mut self, bytes: usize) {
        let Claim { pool, bytes: before, .. } = self.claim;
        self.claim.bytes = bytes;
        for holder in self.claim.holders() {
            holder.held[pool as usize].fetch_add(bytes.wrapping_sub(before), Relaxed);
        }
        if bytes >= before {
            self.budget.add(pool, bytes - before);
        } else {
            self.budget.release(pool, before - bytes);
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if self.claim.pool == Pool::Requests && self.claim.urgency == Urgency::FinishesWork {
            self.budget.waiters.finishing.fetch_sub(1, SeqCst);
        }
        self.resize(0);
    }
}

/// Claims of the same pool, urgency and holders wait in one queue, by arrival.
type ClaimQueue = (Pool, Urgency, usize, usize);

#[derive(Debug, Default)]
struct ClaimQueues {
    queues: BTreeMap<ClaimQueue, BTreeMap<u64, (Claim, oneshot::Sender<Reservation>)>>,
    arrivals: u64,
}

/// The claims that wait for memory.
#[derive(Debug)]
pub(crate) struct Waiters {
    queues: Mutex<ClaimQueues>,
    counts: [AtomicUsize; Pool::ALL.len()],
    /// Number of granted requests that finish work.
    finishing: AtomicUsize,
}

impl Waiters {
    pub(crate) const fn new() -> Self {
        Self {
            queues: Mutex::new(ClaimQueues { queues: BTreeMap::new(), arrivals: 0 }),
            counts: [const { AtomicUsize::new(0) }; Pool::ALL.len()],
            finishing: AtomicUsize::new(0),
        }
    }

    fn remove(
        &self,
        queues: &mut ClaimQueues,
        (queue, arrival): (ClaimQueue, u64),
    ) -> Option<(Claim, oneshot::Sender<Reservation>)> {
        let waiting = queues.queues.get_mut(&queue)?;
        let removed = waiting.remove(&arrival)?;
        if waiting.is_empty() {
            queues.queues.remove(&queue);
        }
        self.counts[queue.0 as usize].fetch_sub(1, SeqCst);
        Some(removed)
    }
}

/// A claim's position in its queue. Dropping it leaves the queue.
struct QueuedClaim(&'static Budget, (ClaimQueue, u64));

impl Drop for QueuedClaim {
    fn drop(&mut self) {
        let waiters = &self.0.waiters;
        let left = waiters.remove(&mut waiters.queues.lock(), self.1);
        if left.is_some() {
            // The claim behind it may be smaller.
            self.0.grant();
        }
    }
}

impl Budget {
    /// Number of claims that wait in a pool.
    #[must_use]
    pub fn waiting_claims(&self, pool: Pool) -> usize {
        self.waiters.counts[pool as usize].load(SeqCst)
    }

    /// Grants a claim whether there is room or not: for memory that is already in use.
    #[must_use]
    pub fn force(&'static self, mut claim: Claim) -> Reservation {
        if claim.pool == Pool::Requests && claim.urgency == Urgency::FinishesWork {
            self.waiters.finishing.fetch_add(1, SeqCst);
        }
        let bytes = std::mem::take(&mut claim.bytes);
        let mut reservation = Reservation { budget: self, claim };
        reservation.resize(bytes);
        reservation
    }

    /// Grants a claim if there is room for it, and no claim that ranks as high waits.
    ///
    /// # Errors
    /// The claim.
    pub fn try_reserve(&'static self, claim: Claim) -> Result<Reservation, Claim> {
        let is_next = || {
            let queues = self.waiters.queues.lock();
            queues.next(claim.pool).is_none_or(|(_, next)| claim.rank() < next.rank())
        };
        if self.has_room(&claim) && (self.waiting_claims(claim.pool) == 0 || is_next()) {
            Ok(self.force(claim))
        } else {
            Err(claim)
        }
    }

    /// Waits until a claim is granted. Claims in [`Pool::Calls`] do not wait: use [`Budget::try_reserve`].
    pub async fn reserve(&'static self, claim: Claim) -> Reservation {
        let claim = match self.try_reserve(claim) {
            Ok(reservation) => return reservation,
            Err(claim) => claim,
        };
        let (grant, granted) = oneshot::channel();
        let _queued = {
            let (mut queues, queue) = (self.waiters.queues.lock(), claim.queue());
            queues.arrivals += 1;
            let arrival = queues.arrivals;
            queues.queues.entry(queue).or_default().insert(arrival, (claim, grant));
            self.waiters.counts[queue.0 as usize].fetch_add(1, SeqCst);
            QueuedClaim(self, (queue, arrival))
        };
        // Memory may have been released before the claim was in its queue.
        self.grant();
        match granted.await {
            Ok(reservation) => reservation,
            // Only the queued claim drops the sender unused, and it lasts as long as this future.
            Err(_) => std::future::pending().await,
        }
    }

    fn has_room(&self, claim: &Claim) -> bool {
        let (pool, finishes) = (claim.pool, claim.urgency == Urgency::FinishesWork);
        if pool == Pool::Requests {
            // Requests become rows, so they wait for the checkpoints.
            if self.fill(Pool::Tables) >= if finishes { Fill::Double } else { Fill::Full } {
                return false;
            }
            // The requests that hold the pool may wait for this one.
            if finishes && self.waiters.finishing.load(SeqCst) == 0 {
                return true;
            }
        }
        let used = self.used_bytes(pool);
        if used + claim.bytes <= self.least_share(pool) {
            return true;
        }
        let modest = claim.holders().filter(|holder| holder.is_modest(pool)).count();
        // Waiting calls may be far beyond a share that has shrunk, and they end only if workers get through.
        let percent_max = if modest > 0 { MODEST_CALLS_PERCENT } else { POLLS_PERCENT };
        if pool == Pool::Calls && (modest > 0 || finishes) && self.percent() < percent_max {
            return true;
        }
        let quarter = self.share(pool) / 4;
        let quarters = 4 + modest + if finishes { 2 } else { 0 };
        // A claim beyond the share would never fit, and a large one would wait long behind small ones.
        let bytes = if modest > 0 { 0 } else { claim.bytes.min(quarter) };
        used + bytes <= quarter * quarters
    }

    /// Grants waiting claims while there is room.
    pub(crate) fn grant(&'static self) {
        for pool in WAITING_POOLS {
            while self.waiting_claims(pool) > 0 {
                let mut queues = self.waiters.queues.lock();
                let next = queues.next(pool).filter(|(_, claim)| self.has_room(claim));
                let Some(position) = next.map(|(position, _)| position) else { break };
                let Some((claim, grant)) = self.waiters.remove(&mut queues, position) else {
                    break;
                };
                let reservation = self.force(claim);
                // If the waiter has just left, dropping the reservation grants again.
                drop(queues);
                drop(grant.send(reservation));
            }
        }
    }
}

impl ClaimQueues {
    /// The claim of a pool that is served next, and its position.
    fn next(&self, pool: Pool) -> Option<((ClaimQueue, u64), &Claim)> {
        let queues = self.queues.range((pool, Urgency::FinishesWork, 0, 0)..);
        let queues = queues.take_while(|(queue, _)| queue.0 == pool);
        let firsts = queues.filter_map(|(queue, waiting)| {
            waiting.first_key_value().map(|(arrival, (claim, _))| ((*queue, *arrival), claim))
        });
        firsts.min_by_key(|((_, arrival), claim)| (claim.rank(), *arrival))
    }
}

#[cfg(test)]
mod tests;
