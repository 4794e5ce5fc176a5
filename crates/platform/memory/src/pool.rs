//! The kinds of memory that a node counts, and how much of the budget each may take. Pure.

/// A kind of memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pool {
    /// Calls in progress, most of which wait for a task or a result.
    Calls,
    /// Large requests, with the copies that they become on their way to the log.
    Requests,
    /// Pages of histories while shards read them, and large tasks until their start is committed.
    Reads,
    /// Large responses that their clients have not received yet.
    Responses,
    /// Loaded runs.
    Runs,
    /// Task queues and their tasks.
    Queues,
    /// Rows that no checkpoint has written yet.
    Tables,
    /// Entries of the log that a checkpoint or another replica still needs.
    Log,
    /// What the archive's writer works on, and the cache of its readers.
    Archive,
    /// Rows on their way into a backup, or from one into a restored cluster or a standby.
    Backup,
}

/// How close a node is to its budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    None,
    /// Runs and queues leave memory.
    Evict,
    /// Large requests and responses wait longer, too.
    Throttle,
    /// New calls are refused, too.
    Refuse,
}

/// How much of its share a pool takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fill {
    Low,
    /// At least half of the share.
    Half,
    Full,
    /// At least one and a half shares.
    Over,
    /// At least two shares.
    Double,
}

impl Pool {
    /// All pools, in the order of their numbers.
    pub const ALL: [Pool; 10] = [
        Pool::Calls,
        Pool::Requests,
        Pool::Reads,
        Pool::Responses,
        Pool::Runs,
        Pool::Queues,
        Pool::Tables,
        Pool::Log,
        Pool::Archive,
        Pool::Backup,
    ];

    /// The pool's label in metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Pool::Calls => "calls",
            Pool::Requests => "requests",
            Pool::Reads => "reads",
            Pool::Responses => "responses",
            Pool::Runs => "runs",
            Pool::Queues => "queues",
            Pool::Tables => "tables",
            Pool::Log => "log",
            Pool::Archive => "archive",
            Pool::Backup => "backup",
        }
    }

    /// The pool's share of a budget, in bytes. Without pressure, the shares add up to more than the budget: a pool
    /// may use what the others leave.
    pub(crate) fn share(self, budget: usize, pressure: Pressure) -> usize {
        let (ample, scarce, from) = match self {
            Pool::Runs => (35, 4, Pressure::Evict),
            Pool::Queues => (25, 4, Pressure::Evict),
            Pool::Requests | Pool::Responses => (8, 4, Pressure::Throttle),
            Pool::Reads => (4, 2, Pressure::Throttle),
            Pool::Tables | Pool::Log => (6, 3, Pressure::Throttle),
            Pool::Archive => (8, 3, Pressure::Throttle),
            Pool::Backup => (6, 1, Pressure::Throttle),
            Pool::Calls => (50, 5, Pressure::Refuse),
        };
        budget / 100 * if pressure >= from { scarce } else { ample }
    }
}

impl Pressure {
    pub(crate) fn of(used: usize, budget: usize) -> Self {
        match used / (budget / 100).max(1) {
            0..55 => Pressure::None,
            55..68 => Pressure::Evict,
            68..80 => Pressure::Throttle,
            _ => Pressure::Refuse,
        }
    }
}

impl Fill {
    pub(crate) fn of(used: usize, share: usize) -> Self {
        match used / (share / 2).max(1) {
            0 => Fill::Low,
            1 => Fill::Half,
            2 => Fill::Full,
            3 => Fill::Over,
            _ => Fill::Double,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUDGET: usize = 100_000;

    #[test]
    fn rising_memory_pressure_first_evicts_runs_then_throttles_then_rejects_calls() {
        let shrinks_from = |pool: Pool| {
            let share = |used| pool.share(BUDGET, Pressure::of(used, BUDGET));
            (0..BUDGET).find(|used| share(*used) < share(0))
        };
        let order = [Pool::Runs, Pool::Requests, Pool::Calls].map(shrinks_from);
        assert!(order[0].is_some() && order[0] < order[1] && order[1] < order[2], "{order:?}");
    }

    #[test]
    fn pool_shares_leave_headroom_under_highest_pressure() {
        let shares = Pool::ALL.map(|pool| pool.share(BUDGET, Pressure::Refuse));
        assert!(shares.iter().all(|share| *share > 0));
        assert!(2 * shares.iter().sum::<usize>() < BUDGET * 2 / 3);
    }
}
