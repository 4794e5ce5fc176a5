//! The messages between runs and gates. A gate tracks the running and the queued work of one concurrency limit for one
//! key. It lives on the shard that its address hashes to.
//!
//! The messages of one workflow ID reach a gate in order. A gate's grants may reach runs in any order.

use everspan_types::{
    Priority, RunId, Time,
    concurrency::{ConcurrencyLimits, ConcurrencyScope, PermitCount},
};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// Identifies a gate within its namespace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct GateId {
    /// Number of the concurrency limit.
    pub limit: u64,
    /// The fairness key or the attribute's value. Empty for the limit of a whole queue or type.
    pub key: String,
}

impl GateId {
    /// The gate's address, which messages use as the workflow ID, and which so determines its slot. It is stored, so
    /// the format must not change.
    #[must_use]
    pub fn address(&self) -> String {
        format!("{}/{}", self.limit, self.key)
    }

    /// The gate's position in the order of acquisition: see [`everspan_types::concurrency::GateName::rank`].
    pub(crate) fn rank(&self) -> (bool, u64) {
        (self.key.is_empty(), self.limit)
    }

    /// How many permits this gate may grant. None if its limit does not exist.
    pub(crate) fn permit_count(&self, limits: &ConcurrencyLimits) -> Option<PermitCount> {
        Some(limits.limits.get(&self.limit)?.permits_of(&self.key))
    }
}

/// Identifies a permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PermitId {
    pub run_id: RunId,
    /// Unique within the run and the gate, so the run recognizes a late grant for a permit that it has released.
    pub number: u64,
}

/// The workflow or activity that holds a permit, or waits for one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PermitOwner {
    pub permit: PermitId,
    /// The workflow ID in its internal form, which has a prefix for a standalone activity.
    pub workflow_id: String,
    /// None for a workflow.
    pub activity_id: Option<String>,
}

/// A request for a permit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PermitRequest {
    pub owner: PermitOwner,
    pub priority: Priority,
    /// Requests of equal priority are granted in the order of this time. It is by the server's clock, without skipped
    /// time.
    pub time: Time,
    /// True if fairness keys take weighted turns within a priority, as at the gate of a whole task queue or type.
    pub takes_turns: bool,
}

/// A share of a closed workflow's permit. The shares pass through its descendants, after the message that makes those
/// claim their own permits. The permit is free once all shares have returned to the gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PermitPart {
    pub permit: PermitId,
    /// The sizes of all parts add up to [`Self::WHOLE`].
    pub size: u64,
}

impl PermitPart {
    /// The size of an undivided permit.
    pub const WHOLE: u64 = u64::MAX;
}

/// A run's message to a gate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GateCall {
    /// Queue for a permit. The gate answers with a grant. It ignores a permit ID that it already knows.
    Request(PermitRequest),
    /// Take a permit immediately, even if that exceeds the limit. The gate does not answer.
    Claim {
        /// The new holder. Its permit may already be in the queue.
        owner: PermitOwner,
        /// A permit of the same workflow ID that ends, and is replaced by this one.
        replaces: Option<PermitId>,
    },
    /// Release the permit, or leave the queue. The gate ignores a permit that it does not know.
    Release(PermitId),
    /// Return one share of a permit; the last share releases it. The gate ignores a permit that is not held.
    ReleasePart(PermitPart),
    /// Describe a permit and what to do with it. Replaces `Request` and most uses of `Claim` since
    /// [`everspan_types::wire::PROVISIONAL_PERMITS`].
    Declare(Box<Declaration>),
    /// Handle the relay's first stop, and forward the rest. Sent since [`everspan_types::wire::PROVISIONAL_PERMITS`].
    Relay(Box<ReleaseRelay>),
    /// Register a run as a debounce candidate: it replaces older candidates, and newer ones replace it. Sent since
    /// [`everspan_types::wire::DEBOUNCE`].
    Announce(DebounceCandidate),
    /// The run is no longer a debounce candidate. The gate ignores a run that it does not know.
    Withdraw(RunId),
    /// A worker has started the work, which uses up its reservation under the rate limit. The gate ignores a permit
    /// without a reservation. Sent since [`everspan_types::wire::RATE_LIMITS`].
    Started(PermitId),
}

/// A run that no worker has started yet, under a limit that keeps only the newest run. A newer run compares as greater.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DebounceCandidate {
    pub start_time: Time,
    pub run_id: RunId,
    pub workflow_id: String,
}

impl DebounceCandidate {
    /// The start time that a retried run reports. Any other candidate replaces it, and it replaces none.
    pub const RETRY: Time = Time::ZERO;
}

/// A message that releases permits at several gates, in the order of acquisition. It is routed behind the messages of
/// the waiter that gets the first permit, so that this waiter is queued at the next gate before the permit there is
/// free.
///
/// It must not overtake the owner's earlier messages. So the owner releases a [`PermitPart`] at each later gate, and a
/// gate that lacks the part sends the relay through the owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseRelay {
    pub workflow_id: String,
    pub run_id: RunId,
    /// The gates still to visit, each with the number of the permit to release there, if any.
    pub stops: Vec<(GateId, Option<u64>)>,
    /// The workflow ID of the waiter that most recently got one of the released permits.
    pub recipient: Option<String>,
    /// True if the relay is routed through the owner, so that it reaches the first stop after all of the owner's
    /// messages.
    pub is_from_owner: bool,
}

/// A run's full description of one of its permits, and what it asks the gate to do with it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Declaration {
    pub request: PermitRequest,
    pub intent: PermitIntent,
    /// A hash that is equal for permits with the same gates, task queue, side of a version ramp, priority, fairness key
    /// and ancestors. Whatever blocks one permit of a cohort would block the others. See also [`ROUTE_MASK`].
    pub cohort: u64,
    /// The [`fingerprint`] of the first run ID of a workflow's chain. None for an activity.
    pub chain: Option<u64>,
    /// The [`Self::chain`] values of the ancestor workflows whose permits this one may borrow.
    pub ancestors: Vec<u64>,
    /// True if the gate must notify the run when it queues this request, because the run holds other permits meanwhile.
    pub wants_notice: bool,
    /// True for a run created by a reset. It gets back a permit that its descendant has kept.
    pub is_reset: bool,
}

/// What a [`Declaration`] asks the gate to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PermitIntent {
    /// Queue for a grant. A permit that has yielded goes to the front of its priority. A grant that was already sent
    /// stays valid.
    Wait,
    /// Take the permit immediately, even if that exceeds the limit.
    Hold,
    /// Give the permit up to other cohorts, because the work is waiting for something else.
    Yield,
    /// Return the permit, and queue behind the earlier waiters of the same cohort.
    Requeue,
    /// Like `Yield`, because no worker has taken the task.
    Standby,
    /// Like `Yield`, but keep the reservation under the gate's rate limit until the next `Wait` or `Yield`. Sent since
    /// [`everspan_types::wire::KEPT_STARTS`].
    KeepStart,
}

/// A message in the search for ancestors that could lend a waiter their permit, but do not fit into its
/// [`Declaration::ancestors`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LenderSearch {
    /// From the gate: the receiver is still queued after its declaration with this cohort, so it should start a search.
    Due { gate: GateId, cohort: u64 },
    /// The waiter's request, which each ancestor forwards to its parent.
    Request(Box<LenderRequest>),
    /// The result for the waiter: the chain fingerprints of ancestors that may lend a permit.
    Answer(Vec<u64>),
}

/// Asks which ancestors may hold a permit at a gate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LenderRequest {
    pub gate: GateId,
    /// The scope of the gate's limit. It is included because an ancestor's node may not know the limit yet.
    pub scope: ConcurrencyScope,
    /// The ancestor run that is asked next. If it no longer exists, a later run of its chain answers.
    pub asked: RunId,
    /// The chain fingerprints of the possible lenders found so far, nearest first.
    pub lenders: Vec<u64>,
    /// The ancestors known to the last open run that was asked. They are added to the answer, because the search may
    /// end before it reaches them.
    pub remembered: Vec<u64>,
    pub closed_in_row: u8,
    pub hops: u64,
    /// A run visited earlier, for Brent's cycle detection. Adoptions after resets can create a cycle of parents.
    pub landmark: RunId,
}

/// The bits of a cohort that identify its *route*: the task queue and the side of a version ramp. Cohorts are stored,
/// so the mask must not change.
pub const ROUTE_MASK: u64 = 0xffff << 48;

/// A 64-bit hash that identifies a chain of runs or a cohort. The result is stored, so the algorithm must not change.
#[must_use]
pub fn fingerprint(bytes: &[u8]) -> u64 {
    let (high, low) = Uuid::new_v5(&Uuid::nil(), bytes).as_u64_pair();
    high ^ low
}
