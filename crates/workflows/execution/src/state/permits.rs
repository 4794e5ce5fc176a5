//! The permits that a run has requested or holds under concurrency limits, and the search attributes that show its
//! waiters. No event records them.

use std::collections::BTreeSet;

use everspan_proto::common::SearchAttributes;
use everspan_types::{EnvelopeError, Priority, Time, decode, encode};
use serde::{Deserialize, Serialize};

use super::State;
use crate::{
    convert::{json_string, keyword_list},
    gate::GateId,
};

/// Name of the search attribute that lists the concurrency limits and keys for which a run or its activities are
/// queued.
pub const ATTRIBUTE: &str = "EverspanWaitsFor";
/// Name of the search attribute, shown in descriptions, with a JSON object for each workflow or activity that is queued
/// at a concurrency limit.
pub const WAITERS: &str = "EverspanWaiters";
/// Name of the search attribute with the workflow ID of the newer run that replaced this one. It is available only in
/// filters.
pub const REPLACED_BY: &str = "EverspanReplacedBy";
/// The key of the workflow's own permits in [`State::permits`].
pub const WORKFLOW: i64 = 0;
/// Maximum number of concurrency-limit keys that [`ATTRIBUTE`] lists.
const GATES_MAX: usize = 50;
/// Maximum number of queued workflows and activities that [`WAITERS`] lists.
const WAITERS_MAX: usize = 100;
/// Number of low bits in a permit's number that hold its owner's key in [`State::permits`].
const OWNER_BITS: u32 = 32;
/// Format version of a stored `Permits` record without a [`PermitStanding`].
const PLAIN: u8 = 2;
/// Format version of a stored `Permits` record with a [`PermitStanding`].
const DECLARED: u8 = 3;
/// Format version of a stored `Permits` record with [`Permits::reserved`].
const RESERVED: u8 = 4;

/// A permit (the right to run under one concurrency limit) that a run has requested or holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permit {
    pub gate: GateId,
    /// Identifies the permit within its run and gate. See [`crate::gate::PermitId::number`].
    pub number: u64,
    /// The pending request. None once the permit is granted.
    pub request: Option<PendingRequest>,
}

/// A request for a concurrency-limit permit that has not been granted yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingRequest {
    pub priority: Priority,
    /// When the run sent it, by the node's clock.
    pub time: Time,
}

/// The concurrency-limit permits of a workflow, or of an attempt of an activity.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permits {
    /// The held and requested permits. At most one of them is waiting for a grant.
    pub permits: Vec<Permit>,
    /// The activity attempt that the permits belong to; 0 for a workflow, or if that attempt is over.
    pub attempt: i32,
    /// When the last wait for a permit ended, by the node's clock. The task counts as waiting for a worker only since
    /// then.
    pub admitted_time: Time,
    /// The concurrency limits and keys under which an ancestor holds a permit. The workflow runs under those permits,
    /// and needs none of its own there.
    pub inherited: Vec<GateId>,
    /// The concurrency limits and keys whose permits the ancestors have given up. An entry stays until a change has
    /// decided whether the workflow needs its own permit there.
    pub lost: Vec<GateId>,
    /// The concurrency limits and keys whose permits the workflow last told its children to run under.
    pub shared: Vec<GateId>,
    /// True if the previous run passed its permits on to this one, which keeps them while its first task is delayed.
    pub is_successor: bool,
    /// True from a reset until a worker starts a task: the run has a history, but queues for permits like a new one.
    /// Not set if the reset point is in an open run that a worker had already started.
    pub is_reset: bool,
    #[serde(skip)]
    pub standing: PermitStanding,
    /// The numbers of the limits that have reserved a start for this work under a rate limit, and must be told when it
    /// starts. The permit itself may have been given up since.
    #[serde(skip)]
    pub reserved: BTreeSet<u64>,
}

/// The state that lets work give up its concurrency-limit permits until a worker starts it, and borrow those of
/// ancestors. Times are by the node's clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PermitStanding {
    pub phase: PermitPhase,
    /// The permits that were granted, and then given up to others until the work can start.
    pub yielded: Vec<Permit>,
    /// The hash that groups these permits with similar requests: see [`crate::gate::Declaration::cohort`]. None while
    /// the permits must be reported to their gates again.
    pub cohort: Option<u64>,
    /// The ancestor workflows whose permits this one may borrow. See [`crate::gate::Declaration::ancestors`].
    pub ancestors: Vec<u64>,
    /// The list of permit-holding ancestors that the workflow last sent to its children.
    pub sent_lineage: Vec<u64>,
    /// The time that orders the workflow in a concurrency limit's queue, if it was started together with others.
    pub ticket: Option<Time>,
    /// Until this time, the permit request of a workflow that has an earlier `ticket`, and so should go first, may
    /// still be on its way.
    pub contested_until: Option<Time>,
    /// How often a worker has timed out waiting for the yielded permits.
    pub misses: u8,
}

/// The phase of a workflow's or an activity attempt's concurrency-limit permits. It determines what happens to them at
/// the deadline `until`, such as being given up or released.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PermitPhase {
    /// No deadline is pending.
    #[default]
    Steady,
    /// The work is queued for one permit. At the deadline, it gives up the permits that it already holds.
    Queued { until: Time },
    /// The work holds all its permits. It gives them up at the deadline, unless a worker takes the task.
    Offered { until: Time },
    /// The work has given up all its permits, but its task is still offered to workers.
    Standby,
    /// A worker waits for the task to get back the permits that it gave up. The task leaves the task queue unless they
    /// are granted by the deadline.
    Confirming { until: Time },
    /// The awaited permit was granted, but the work must not use it. At the deadline, the work returns it and queues
    /// again.
    Returning { until: Time },
    /// The run has closed while a worker was running the attempt. The permits are released at the deadline.
    Lingering { until: Time },
    /// No deadline is pending, but other work waits for the permits, so the next [`Self::Offered`] phase will be short.
    Hurried,
    /// The work is queued for one permit and has given up the others, but keeps their rate-limit reservations until the
    /// deadline.
    Keeping { until: Time },
    /// No deadline is pending, but the work has given up a rate-limit reservation. The next time that it waits for a
    /// rate limit, it keeps its permits from earlier limits instead.
    Missed,
}

impl PermitPhase {
    pub(crate) fn deadline(self) -> Option<Time> {
        match self {
            Self::Steady | Self::Standby | Self::Hurried | Self::Missed => None,
            Self::Queued { until }
            | Self::Offered { until }
            | Self::Confirming { until }
            | Self::Returning { until }
            | Self::Keeping { until }
            | Self::Lingering { until } => Some(until),
        }
    }
}

/// Which of a run's concurrency-limit permits are brought up to date at the end of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PermitCheck {
    /// Only the permits of the work that the change touches.
    Touched,
    /// All permits of the run. Running work also claims permits under new limits that are still counting the work
    /// already in progress.
    All,
}

impl Permit {
    /// Builds the number of a new permit from the run's transition count and its owner's key in [`State::permits`].
    pub(crate) fn number(transitions: i64, owner: i64) -> u64 {
        transitions.unsigned_abs() << OWNER_BITS | owner.unsigned_abs()
    }

    /// The key in [`State::permits`] of the permit with this number.
    #[must_use]
    pub fn owner(number: u64) -> i64 {
        i64::from(number as u32)
    }

    /// True if the permit has been granted.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.request.is_none()
    }
}

impl Permits {
    /// The permit that was requested and is not granted yet, if any.
    #[must_use]
    pub fn waiting_permit(&self) -> Option<&Permit> {
        self.permits.iter().find(|permit| !permit.is_held())
    }

    /// All permits of this workflow or activity: requested, held and temporarily given up.
    pub fn all(&self) -> impl Iterator<Item = &Permit> {
        self.permits.iter().chain(&self.standing.yielded)
    }

    /// True if these permits are managed with `Declare` messages.
    /// They never revert to the older `Request` and `Claim` messages.
    pub(crate) fn is_declared(&self) -> bool {
        self.standing != PermitStanding::default()
    }

    /// True if the invariants hold: at most one permit is awaited, and the phase is `Lingering` if and only if the run
    /// is closed. See [`State::broken_invariants`].
    pub(crate) fn is_sound(&self, is_closed: bool) -> bool {
        self.permits.iter().filter(|permit| !permit.is_held()).count() <= 1
            && is_closed == matches!(self.standing.phase, PermitPhase::Lingering { .. })
    }

    /// True if the task may be on its task queue: it waits for no permit, or a worker is waiting for it to get its
    /// permits back.
    pub(crate) fn admits_offer(&self) -> bool {
        self.waiting_permit().is_none()
            || matches!(self.standing.phase, PermitPhase::Confirming { .. })
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        if !self.reserved.is_empty() {
            encode(RESERVED, &(self, &self.standing, &self.reserved))
        } else if self.is_declared() {
            encode(DECLARED, &(self, &self.standing))
        } else {
            encode(PLAIN, self)
        }
    }

    pub(super) fn from_bytes(raw: &[u8]) -> Result<Self, EnvelopeError> {
        if raw.first() == Some(&PLAIN) {
            return decode(PLAIN, raw);
        }
        if raw.first() == Some(&RESERVED) {
            let (plain, standing, reserved): (Self, _, _) = decode(RESERVED, raw)?;
            return Ok(Self { standing, reserved, ..plain });
        }
        let (plain, standing): (Self, _) = decode(DECLARED, raw)?;
        Ok(Self { standing, ..plain })
    }

    /// True if there is nothing to store, so that no row is needed.
    pub(crate) fn is_empty(&self) -> bool {
        self.all().next().is_none()
            && self.standing.ancestors.is_empty()
            && self.inherited.is_empty()
            && self.lost.is_empty()
            && self.shared.is_empty()
            && !self.is_reset
    }
}

impl State {
    /// The concurrency-limit permit that `owner` waits for. `owner` is [`WORKFLOW`], or an activity's scheduled event
    /// ID.
    #[must_use]
    pub fn awaited_permit(&self, owner: i64) -> Option<&Permit> {
        self.permits.get(&owner)?.waiting_permit()
    }

    /// True if the run has this concurrency-limit permit, whether it is waiting, held or yielded.
    #[must_use]
    pub fn has_permit(&self, gate: &GateId, number: u64) -> bool {
        let own = self.permits.get(&Permit::owner(number));
        own.is_some_and(|own| {
            own.all().any(|permit| permit.number == number && permit.gate == *gate)
        })
    }

    /// The permits of the workflow or activity that waits for this permit. None if nothing waits for it.
    pub(crate) fn waiter_mut(&mut self, gate: &GateId, number: u64) -> Option<&mut Permits> {
        let owner = Permit::owner(number);
        self.awaited_permit(owner)
            .filter(|permit| permit.number == number && permit.gate == *gate)?;
        self.permits.get_mut(&owner)
    }

    /// When a task that is due at `due` became available to workers, by the node's clock. None while it waits for a
    /// permit.
    pub(crate) fn admitted_time(&self, owner: i64, due: Time) -> Option<Time> {
        let due = self.wall_clock(due);
        match self.permits.get(&owner) {
            None => Some(due),
            Some(own) => own.admits_offer().then(|| due.max(own.admitted_time)),
        }
    }

    /// The values of the search attribute [`ATTRIBUTE`]: the number of each concurrency limit at which the run's work
    /// is queued, and the address of each such gate (limit and key).
    #[must_use]
    pub fn awaited_gates(&self) -> Vec<String> {
        let waiting = self.permits.unfinished_values().filter_map(Permits::waiting_permit);
        let gates: BTreeSet<&GateId> = waiting.map(|permit| &permit.gate).collect();
        let limits: BTreeSet<u64> = gates.iter().map(|gate| gate.limit).collect();
        let addresses = gates.into_iter().take(GATES_MAX).map(GateId::address);
        limits.iter().map(u64::to_string).chain(addresses).collect()
    }

    /// Adds [`ATTRIBUTE`] and [`WAITERS`] to the attributes of a description, if the workflow or an activity is queued
    /// at a concurrency limit.
    pub(crate) fn show_waiters(&self, shown: &mut SearchAttributes) {
        let waiters = self.permits.iter().filter_map(|(owner, own)| {
            let gate = &own.waiting_permit()?.gate;
            let activity = self.activities.get(owner);
            let activity =
                activity.map(|a| format!(",\"activity\":{}", json_string(&a.activity_id)));
            let (limit, key, activity) =
                (gate.limit, json_string(&gate.key), activity.unwrap_or_default());
            Some(format!("{{\"limit\":{limit},\"key\":{key}{activity}}}"))
        });
        let waiters: Vec<String> = waiters.take(WAITERS_MAX).collect();
        if !waiters.is_empty() {
            shown.indexed_fields.insert(ATTRIBUTE.to_owned(), keyword_list(&self.awaited_gates()));
            shown.indexed_fields.insert(WAITERS.to_owned(), keyword_list(&waiters));
        }
    }
}
