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

/// Name of the search attribute with the limits and the gates at which a run or its activities wait.
pub const ATTRIBUTE: &str = "EverspanWaitsFor";
/// Name of the attribute in descriptions that has a JSON object for each waiter.
pub const WAITERS: &str = "EverspanWaiters";
/// Name of the search attribute with the workflow ID of the newer run that replaced this one. Only filters know it.
pub const REPLACED_BY: &str = "EverspanReplacedBy";
/// The key of the workflow's own permits in [`State::permits`].
pub const WORKFLOW: i64 = 0;
/// Most gates in [`ATTRIBUTE`].
const GATES_MAX: usize = 50;
/// Most waiters in [`WAITERS`].
const WAITERS_MAX: usize = 100;
/// The low bits of a permit's number are its key in [`State::permits`].
const OWNER_BITS: u32 = 32;
/// Version of a row without a [`PermitStanding`].
const PLAIN: u8 = 2;
/// Version of a row with one.
const DECLARED: u8 = 3;
/// Version of a row with [`Permits::reserved`].
const RESERVED: u8 = 4;

/// A run's record that it has requested or holds a permit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permit {
    pub gate: GateId,
    /// See [`crate::gate::PermitId::number`].
    pub number: u64,
    /// None once it holds the permit.
    pub request: Option<PendingRequest>,
}

/// A request that its gate has not granted yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingRequest {
    pub priority: Priority,
    /// When the run sent it, by the node's clock.
    pub time: Time,
}

/// The permits of a workflow, or of an attempt of an activity.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permits {
    /// At most one of them waits.
    pub permits: Vec<Permit>,
    /// The attempt of the activity; 0 for a workflow, or if they belong to no attempt any more.
    pub attempt: i32,
    /// When the last wait ended, by the node's clock. The task waits for a worker only since then.
    pub admitted_time: Time,
    /// The gates at which an ancestor holds a permit. The workflow runs within those permits.
    pub inherited: Vec<GateId>,
    /// The gates at which the ancestors gave up their permits, until a change knows whether the workflow needs them.
    pub lost: Vec<GateId>,
    /// The gates that the workflow last sent to its children.
    pub shared: Vec<GateId>,
    /// True if the previous run passed its permits on. They stay during the delay of the first task.
    pub is_successor: bool,
    /// True from a reset until a worker starts a task. The run has a history, but waits like a new one. A reset within
    /// an open run that has begun does not set it.
    pub is_reset: bool,
    #[serde(skip)]
    pub standing: PermitStanding,
    /// The numbers of the limits whose gates have reserved a start, and must be told when it happens. The permit may
    /// have yielded since.
    #[serde(skip)]
    pub reserved: BTreeSet<u64>,
}

/// What [`Permits`] has since [`everspan_types::wire::PROVISIONAL_PERMITS`]. Times are by the node's clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PermitStanding {
    pub phase: PermitPhase,
    /// The permits that have left their permits to others.
    pub yielded: Vec<Permit>,
    /// See [`crate::gate::Declaration::cohort`]. None while the gates need a new declaration.
    pub cohort: Option<u64>,
    /// See [`crate::gate::Declaration::ancestors`].
    pub ancestors: Vec<u64>,
    /// The ancestors that the workflow last sent to its children.
    pub sent_lineage: Vec<u64>,
    /// The time in the queue of a workflow that was started together with others.
    pub ticket: Option<Time>,
    /// Until when an earlier ticket may be on its way to the gates.
    pub contested_until: Option<Time>,
    /// How often a worker has waited for the permits in vain.
    pub misses: u8,
}

/// What the permits of a workflow or an attempt do next by themselves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PermitPhase {
    /// Nothing.
    #[default]
    Steady,
    /// One waits, and the others will yield.
    Queued { until: Time },
    /// All hold their permits, and will yield unless a worker takes the task.
    Offered { until: Time },
    /// All have yielded, and the task is still offered.
    Standby,
    /// A worker waits for the permits. The task will leave the backlog unless they come.
    Confirming { until: Time },
    /// The one that waits has a grant that it must not use, and will join the queue again.
    Returning { until: Time },
    /// The run has closed while a worker had the attempt. They will end.
    Lingering { until: Time },
    /// Nothing, but [`Self::Offered`] will be short.
    Hurried,
    /// One waits, and the others have yielded. Those that have kept a reserved start will give it up. This phase and
    /// the next exist since [`everspan_types::wire::KEPT_STARTS`].
    Keeping { until: Time },
    /// Nothing, but a kept start was given up. The next wait for a rate keeps the earlier permits instead.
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

/// Which permits a change checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PermitCheck {
    /// Those of what it touches.
    Touched,
    /// All. What runs already claims permits under the limits that still count.
    All,
}

impl Permit {
    /// The number of a permit that the run's change number `transitions` creates for `owner`.
    pub(crate) fn number(transitions: i64, owner: i64) -> u64 {
        transitions.unsigned_abs() << OWNER_BITS | owner.unsigned_abs()
    }

    /// The key in [`State::permits`] of the permit with this number.
    #[must_use]
    pub fn owner(number: u64) -> i64 {
        i64::from(number as u32)
    }

    /// True if it holds its permit.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.request.is_none()
    }
}

impl Permits {
    /// The permit that waits, if any.
    #[must_use]
    pub fn waiting(&self) -> Option<&Permit> {
        self.permits.iter().find(|permit| !permit.is_held())
    }

    /// All that their gates know: those that wait, hold or have yielded.
    pub fn all(&self) -> impl Iterator<Item = &Permit> {
        self.permits.iter().chain(&self.standing.yielded)
    }

    /// True if they follow the rules of [`everspan_types::wire::PROVISIONAL_PERMITS`]. They never go back.
    pub(crate) fn is_declared(&self) -> bool {
        self.standing != PermitStanding::default()
    }

    /// See [`State::broken_invariants`].
    pub(crate) fn is_sound(&self, is_closed: bool) -> bool {
        self.permits.iter().filter(|permit| !permit.is_held()).count() <= 1
            && is_closed == matches!(self.standing.phase, PermitPhase::Lingering { .. })
    }

    /// True if the task may be in the backlog.
    pub(crate) fn admits_offer(&self) -> bool {
        self.waiting().is_none() || matches!(self.standing.phase, PermitPhase::Confirming { .. })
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

    /// True if it needs no row.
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
    /// The permit for which the workflow ([`WORKFLOW`]) or the activity of a scheduled event waits.
    #[must_use]
    pub fn awaited_permit(&self, owner: i64) -> Option<&Permit> {
        self.permits.get(&owner)?.waiting()
    }

    /// True if the run has this permit, whether it waits or holds its permit.
    #[must_use]
    pub fn has_permit(&self, gate: &GateId, number: u64) -> bool {
        let own = self.permits.get(&Permit::owner(number));
        own.is_some_and(|own| {
            own.all().any(|permit| permit.number == number && permit.gate == *gate)
        })
    }

    /// The permits among which this one waits.
    pub(crate) fn waiter_mut(&mut self, gate: &GateId, number: u64) -> Option<&mut Permits> {
        let owner = Permit::owner(number);
        self.awaited_permit(owner)
            .filter(|permit| permit.number == number && permit.gate == *gate)?;
        self.permits.get_mut(&owner)
    }

    /// Since when a task that is due at `due` waits for a worker, by the node's clock. None while it waits for a
    /// permit.
    pub(crate) fn admitted_time(&self, owner: i64, due: Time) -> Option<Time> {
        let due = self.wall_clock(due);
        match self.permits.get(&owner) {
            None => Some(due),
            Some(own) => own.admits_offer().then(|| due.max(own.admitted_time)),
        }
    }

    /// The values of [`ATTRIBUTE`]: the number of each limit, and the address of each gate.
    #[must_use]
    pub fn awaited_gates(&self) -> Vec<String> {
        let waiting = self.permits.unfinished().filter_map(Permits::waiting);
        let gates: BTreeSet<&GateId> = waiting.map(|permit| &permit.gate).collect();
        let limits: BTreeSet<u64> = gates.iter().map(|gate| gate.limit).collect();
        let addresses = gates.into_iter().take(GATES_MAX).map(GateId::address);
        limits.iter().map(u64::to_string).chain(addresses).collect()
    }

    /// Adds [`ATTRIBUTE`] and [`WAITERS`] to the attributes of a description, if something waits.
    pub(crate) fn show_waiters(&self, shown: &mut SearchAttributes) {
        let waiters = self.permits.iter().filter_map(|(owner, own)| {
            let gate = &own.waiting()?.gate;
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
