//! What is stuck in a namespace, and why.

use everspan_types::Time;

/// Why executions are stuck.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StuckCause {
    /// Nobody polls the task queue that the subject names.
    NoWorker,
    /// The activity type that the subject names fails again and again.
    ActivityFails,
    /// The code of the workflow type that the subject names fails.
    CodeFails,
    /// The shard that the subject names has no leader.
    NoLeader,
}

impl StuckCause {
    /// Its name in metrics and in the admin service.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::NoWorker => "no_worker",
            Self::ActivityFails => "activity_fails",
            Self::CodeFails => "code_fails",
            Self::NoLeader => "no_leader",
        }
    }
}

/// Executions that are stuck for one cause.
#[derive(Clone, Debug, PartialEq)]
pub struct StuckGroup {
    pub cause: StuckCause,
    /// Name of the task queue, the activity type, the workflow type or the shard.
    pub subject: String,
    /// What one of the last failures said, in a few words; may be empty.
    pub detail: String,
    /// Number of these executions. 0 for a shard without a leader: nobody can count them.
    pub count: u64,
    /// Since when the first of them is stuck; now for a shard without a leader.
    pub since: Time,
    /// Filter of lists that leads to them; empty for a shard without a leader.
    pub filter: String,
}

/// The stuck executions of a namespace.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StuckListing {
    /// The largest first. Shards without a leader come last.
    pub groups: Vec<StuckGroup>,
    /// True if the namespace has more queues or causes than the server looks at. More executions may be stuck.
    pub is_cut: bool,
}
