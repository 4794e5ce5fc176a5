//! What runs and gates send each other. A gate has the holders and the waiters of one concurrency limit for one key.
//! It is on the shard whose slot its name hashes to.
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
    /// Takes the place of the workflow ID in messages, and so determines the gate's slot. Stored: never changes.
    #[must_use]
    pub fn address(&self) -> String {
        format!("{}/{}", self.limit, self.key)
    }

    /// See [`everspan_types::concurrency::GateName::rank`].
    pub(crate) fn rank(&self) -> (bool, u64) {
        (self.key.is_empty(), self.limit)
    }

    /// None unless its limit exists.
    pub(crate) fn permit_count(&self, limits: &ConcurrencyLimits) -> Option<PermitCount> {
        Some(limits.limits.get(&self.limit)?.permits_of(&self.key))
    }
}

/// Identifies a permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PermitId {
    pub run_id: RunId,
    /// A run never uses a number twice at one gate, so it recognises a grant for a permit that it has released.
    pub number: u64,
}

/// The workflow or activity that holds a permit, or waits for one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PermitOwner {
    pub permit: PermitId,
    /// The run's ID as its shard knows it. That of a standalone activity has its prefix.
    pub workflow_id: String,
    /// None for a workflow.
    pub activity_id: Option<String>,
}

/// A request for a permit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PermitRequest {
    pub owner: PermitOwner,
    pub priority: Priority,
    /// Waiters of one priority get their permits in the order of this time. It is the server's, without skipped time.
    pub time: Time,
    /// True if fairness keys take weighted turns within a priority, as at the gate of a whole task queue or type.
    pub takes_turns: bool,
}

/// A part of a closed workflow's permit. The parts travel through its descendants, behind the message on which those
/// claim permits of their own. The permit is free once the gate has all parts.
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
    /// Wait for a permit. The gate answers with a grant. It ignores a permit that it has already.
    Request(PermitRequest),
    /// Hold a permit at once, even beyond the limit. The gate does not answer.
    Claim {
        /// It may be a waiter.
        owner: PermitOwner,
        /// A permit of the same workflow ID that passes its permit on, and ends.
        replaces: Option<PermitId>,
    },
    /// Free the permit, or stop waiting. The gate ignores a permit that it does not have.
    Release(PermitId),
    /// Free the permit if this is its last part. The gate ignores a permit that holds no permit.
    ReleasePart(PermitPart),
    /// Replaces requests and most claims since [`everspan_types::wire::PROVISIONAL_PERMITS`].
    Declare(Box<Declaration>),
    /// Do the first stop, and pass the rest on. Sent since the same protocol.
    Relay(Box<ReleaseRelay>),
    /// The run replaces older candidates, and newer ones replace it. Sent since [`everspan_types::wire::DEBOUNCE`].
    Announce(DebounceCandidate),
    /// The run is no longer a candidate. The gate ignores a run that it does not have.
    Withdraw(RunId),
    /// A worker has started the work. The gate ignores a permit without a reserved start. Sent since
    /// [`everspan_types::wire::RATE_LIMITS`].
    Started(PermitId),
}

/// A run that has not begun, under a limit that keeps only the newest run. A newer run compares as greater.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DebounceCandidate {
    pub start_time: Time,
    pub run_id: RunId,
    pub workflow_id: String,
}

impl DebounceCandidate {
    /// The start time of a retry. Any other candidate replaces it, and it replaces none.
    pub const RETRY: Time = Time::ZERO;
}

/// Releases permits at several gates in the order of acquisition. It travels behind the messages of the waiter that
/// gets the first permit. So that waiter is in the queue at the next gate before the permit there is free.
///
/// It must not overtake the owner's earlier messages. So the owner releases a [`PermitPart`] at each later gate, and a
/// gate that lacks the part sends the relay through the owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseRelay {
    pub workflow_id: String,
    pub run_id: RunId,
    /// The gates that are left, each with the number of the permit to release, if any.
    pub stops: Vec<(GateId, Option<u64>)>,
    /// The workflow ID of the latest waiter that got one of the permits.
    pub recipient: Option<String>,
    /// True if it reaches the first stop behind all messages of the owner.
    pub is_from_owner: bool,
}

/// A run's statement of what one of its permits is for, and of what it wants from the gate now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Declaration {
    pub request: PermitRequest,
    pub intent: PermitIntent,
    /// Equal for permits with the same gates, task queue, side of a ramp, priority, fairness key and ancestors. What
    /// holds up one of them would hold up the others. See also [`ROUTE_MASK`].
    pub cohort: u64,
    /// The [`fingerprint`] of the first run ID of a workflow's chain. None for an activity.
    pub chain: Option<u64>,
    /// The chains from which it may borrow a permit.
    pub ancestors: Vec<u64>,
    /// True if the gate must tell the run that the permit has to wait, because the run holds other permits meanwhile.
    pub wants_notice: bool,
    /// True for a reset run. It gets back a permit that its descendant has kept.
    pub is_reset: bool,
}

/// What a [`Declaration`] wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PermitIntent {
    /// Wait for a grant. After a yield, wait at the front of the priority. A permit whose grant is on its way keeps it.
    Wait,
    /// Hold a permit at once, even beyond the limit.
    Hold,
    /// Leave the permit to other cohorts, since the work waits for something else.
    Yield,
    /// Return the permit, and wait behind the earlier waiters of the cohort.
    Requeue,
    /// Yield, since no worker has taken the task.
    Standby,
    /// Yield, but keep the start that the gate's rate has reserved, until the next `Wait` or `Yield`. Sent since
    /// [`everspan_types::wire::KEPT_STARTS`].
    KeepStart,
}

/// A step in the search for the lenders that a waiter's [`Declaration::ancestors`] have no room for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LenderSearch {
    /// From the gate: the receiver's declaration with this cohort has left it in the queue.
    Due { gate: GateId, cohort: u64 },
    /// From the waiter, by way of each of its ancestors.
    Question(Box<LenderRequest>),
    /// To the waiter: chains of its ancestors.
    Answer(Vec<u64>),
}

/// Asks which ancestors may hold a permit at a gate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LenderRequest {
    pub gate: GateId,
    /// That of the gate's limit, which an ancestor's node may not know yet.
    pub scope: ConcurrencyScope,
    /// The ancestor's run. If it is gone, a later run of its chain answers.
    pub asked: RunId,
    /// The chains found so far, nearest first.
    pub lenders: Vec<u64>,
    /// The ancestors of the last open run. The search may end before it reaches them.
    pub remembered: Vec<u64>,
    pub closed_in_row: u8,
    pub hops: u64,
    /// A run on the way, for Brent's detection of cycles. Adoptions after resets can make a circle of parents.
    pub landmark: RunId,
}

/// The bits of a cohort that name its *route*: the task queue and the side of a ramp. Stored: never changes.
pub const ROUTE_MASK: u64 = 0xffff << 48;

/// A short name for a chain of runs or a cohort. Stored: never changes.
#[must_use]
pub fn fingerprint(bytes: &[u8]) -> u64 {
    let (high, low) = Uuid::new_v5(&Uuid::nil(), bytes).as_u64_pair();
    high ^ low
}
