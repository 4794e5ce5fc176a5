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

/// Identifies a gate, the state of one concurrency limit for one key, within its namespace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct GateId {
    /// Number of the concurrency limit.
    pub limit: u64,
    /// The key that the limit counts separately: a fairness key or a search attribute's value. Empty for the limit of a
    /// whole task queue or type.
    pub key: String,
}

impl GateId {
    /// The address of this gate (the queue of one concurrency-limit key). Messages use it in place of a workflow ID, so
    /// it determines the gate's shard. It is stored, so the format must not change.
    #[must_use]
    pub fn address(&self) -> String {
        format!("{}/{}", self.limit, self.key)
    }

    /// The sort key that fixes the order in which work acquires permits from several concurrency limits: see
    /// [`everspan_types::concurrency::GateName::rank`].
    pub(crate) fn rank(&self) -> (bool, u64) {
        (self.key.is_empty(), self.limit)
    }

    /// How many permits the concurrency limit allows for this key. None if the limit does not exist.
    pub(crate) fn permit_count(&self, limits: &ConcurrencyLimits) -> Option<PermitCount> {
        Some(limits.limits.get(&self.limit)?.permits_of(&self.key))
    }
}

/// Identifies a permit: the right of one workflow or activity to run under a concurrency limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PermitId {
    pub run_id: RunId,
    /// The permit's number. It is unique within the run and the concurrency-limit key, so the run recognizes a late
    /// grant of a permit that it has released.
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
    /// True if fairness keys take weighted turns within a priority, as they do under the concurrency limit of a whole
    /// task queue or type.
    pub takes_turns: bool,
}

/// A share of a closed workflow's concurrency-limit permit. Each share is passed down through the workflow's
/// descendants, behind the message that makes them claim their own permits. The permit becomes free only once all
/// shares have returned.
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
        /// The work that takes the permit. It may already be queued for that permit.
        owner: PermitOwner,
        /// Another permit of the same workflow ID, which is released as the claimed permit takes its place.
        replaces: Option<PermitId>,
    },
    /// Release the permit, or leave the queue. The gate ignores a permit that it does not know.
    Release(PermitId),
    /// Return one share of a permit; the last share releases it. The gate ignores a permit that is not held.
    ReleasePart(PermitPart),
    /// Describe a permit in full, and say whether to queue, hold or yield it. Replaces `Request` and most uses of
    /// `Claim`.
    Declare(Box<Declaration>),
    /// Release the relay's permit at this gate, if it has one here, and forward the relay to its next gate.
    Relay(Box<ReleaseRelay>),
    /// Register a run as a debounce candidate: it replaces older candidates, and newer ones replace it.
    Announce(DebounceCandidate),
    /// The run is no longer a debounce candidate. The gate ignores a run that it does not know.
    Withdraw(RunId),
    /// A worker has started the work, which uses up its reservation under the rate limit. The gate ignores a permit
    /// without a reservation.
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
    /// The start time that a retried run reports as a debounce candidate. It is the earliest possible time, so any
    /// other candidate replaces the retry, and the retry replaces none.
    pub const RETRY: Time = Time::ZERO;
}

/// A message that releases one owner's permits under several concurrency limits, by visiting their gates (one queue per
/// limit and key) in the order of acquisition. It travels behind the messages of the waiter that gets the first permit,
/// so that this waiter is queued at the next gate before the permit there is free.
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
    /// True if the relay is routed through the workflow that held the permits, so that it reaches its first gate only
    /// after all of that workflow's earlier messages.
    pub is_from_owner: bool,
}

/// A run's full description of one of its concurrency-limit permits, and whether it wants to queue for, hold or yield
/// that permit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Declaration {
    pub request: PermitRequest,
    pub intent: PermitIntent,
    /// A hash that groups permits which would all be blocked by the same things: those with the same gates, task queue,
    /// side of a version ramp, priority, fairness key and ancestors. See also [`ROUTE_MASK`].
    pub cohort: u64,
    /// The [`fingerprint`] of the first run ID of a workflow's chain. None for an activity.
    pub chain: Option<u64>,
    /// The [`Self::chain`] values of the ancestor workflows whose permits this one may borrow.
    pub ancestors: Vec<u64>,
    /// True if the gate must notify the run when it queues this request, because the run holds other permits meanwhile.
    pub wants_notice: bool,
    /// True for a run created by a reset. Such a run gets its permit back from a descendant that has kept it.
    pub is_reset: bool,
}

/// What a [`Declaration`] asks the gate to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PermitIntent {
    /// Queue for the permit. Work that has yielded the permit before goes to the front of its priority. A grant that
    /// was already sent stays valid.
    Wait,
    /// Take the permit immediately, even if that exceeds the limit.
    Hold,
    /// Give the permit up for now to work of other cohorts (see `Declaration::cohort`), because this work is waiting
    /// for something else.
    Yield,
    /// Return the permit, and queue again behind earlier waiters of the same cohort (see `Declaration::cohort`).
    Requeue,
    /// Give the permit up for now, as with `Yield`, because no worker has taken the task.
    Standby,
    /// Like `Yield`, but keep the reservation under the gate's rate limit until the next `Wait` or `Yield`.
    KeepStart,
}

/// A message in a queued workflow's search for distant ancestors that could lend it their concurrency-limit permit. The
/// search finds those that do not fit into [`Declaration::ancestors`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LenderSearch {
    /// The gate tells a workflow to start a search, because it is still queued after it declared its permit with this
    /// `cohort`.
    Due { gate: GateId, cohort: u64 },
    /// The waiter's request, which each ancestor forwards to its parent.
    Request(Box<LenderRequest>),
    /// The result for the waiter: the chain fingerprints of ancestors that may lend a permit.
    Answer(Vec<u64>),
}

/// A queued workflow's question to its ancestors: which of them may hold a permit of one concurrency limit and key, and
/// so could lend it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LenderRequest {
    pub gate: GateId,
    /// The scope of the gate's limit. It is included because an ancestor's node may not know the limit yet.
    pub scope: ConcurrencyScope,
    /// The ancestor run that is asked next. If it no longer exists, a later run of its chain answers.
    pub asked: RunId,
    /// The ancestors found so far that may hold the permit, nearest first. Each is a hash of its first run ID.
    pub lenders: Vec<u64>,
    /// The ancestors known to the last open run that was asked. They are added to the answer, because the search may
    /// end before it reaches them.
    pub remembered: Vec<u64>,
    pub closed_in_row: u8,
    pub hops: u64,
    /// A run visited earlier, for Brent's cycle detection. Adoptions after resets can create a cycle of parents.
    pub landmark: RunId,
}

/// The bits of a permit's `Declaration::cohort` hash that identify where its task is routed: the task queue and the
/// side of a version ramp. The hashes are stored, so the mask must not change.
pub const ROUTE_MASK: u64 = 0xffff << 48;

/// Computes the 64-bit hash that identifies a chain of runs, or a group of similar permit requests (a cohort). The
/// result is stored, so the algorithm must not change.
#[must_use]
pub fn fingerprint(bytes: &[u8]) -> u64 {
    let (high, low) = Uuid::new_v5(&Uuid::nil(), bytes).as_u64_pair();
    high ^ low
}
