//! Gray faults: nodes and links that fail partially. `world/healing.rs` has the cluster's reaction to them.

use std::{collections::BTreeMap, time::Duration};

use everspan_peers::{RouteTrial, SlowCause};
use everspan_types::Time;

use crate::message::PollId;

/// How much longer a slow disk, processor or link takes.
const SLOWDOWN_DELAY: Duration = Duration::from_millis(300);

/// A link that was down, and its route.
#[derive(Debug, Default)]
pub(crate) struct TroubledLink {
    /// The relay on trial; 0 before the first.
    pub(crate) via: u64,
    pub(crate) trial: RouteTrial,
    pub(crate) is_relayed: bool,
}

/// The gray faults of a seed.
#[derive(Debug, Default)]
pub(crate) struct GrayFaults {
    /// When the first one struck.
    pub(crate) since: Option<Time>,
    /// What is or was slow on a node, and until when.
    pub(crate) lags: BTreeMap<u64, (SlowCause, Time)>,
    /// By their ends, the lower one first.
    pub(crate) links: BTreeMap<(u64, u64), TroubledLink>,
    /// True if the next broker that has started an activity for another node's poll dies before it replies.
    pub(crate) kills_broker: bool,
    /// The node and the number of that poll's request, and then the poll itself.
    pub(crate) lost_reply: Option<(u64, u64)>,
    pub(crate) owed_poll: Option<PollId>,
}

impl GrayFaults {
    pub(crate) fn lag(&self, node: u64, of: SlowCause, now: Time) -> Duration {
        let lag = self.lags.get(&node).filter(|(cause, until)| *cause == of && *until > now);
        lag.map_or(Duration::ZERO, |_| SLOWDOWN_DELAY)
    }

    pub(crate) fn relay(&self, one: u64, other: u64) -> Option<u64> {
        let link = self.links.get(&(one.min(other), one.max(other)))?;
        link.is_relayed.then_some(link.via)
    }
}

/// The error of a machine's clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WrongClock {
    pub(crate) by: Duration,
    pub(crate) is_ahead: bool,
    pub(crate) until: Time,
}
