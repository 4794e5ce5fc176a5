//! Messages between brokers and shards about waiting tasks.

use everspan_types::{Offer, PRIORITY_LAST, QueueKey, RunId, ShardId, TaskRef, Time};
use serde::{Deserialize, Serialize};

/// Most tasks that a broker requests from a shard at a time.
pub const BACKLOG_PAGE: usize = 1_000;

/// Part of a queue's backlog: one priority and one lane of fairness keys. Sorted in reading order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Lane {
    /// Priority key, 1 to 5.
    pub priority: u8,
    /// See [`everspan_types::lane`].
    pub lane: u16,
}

/// A position in a shard's backlog of one queue. Sorted like the shard's rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BacklogPosition {
    pub lane: Lane,
    /// The task's [`Offer::sequence`].
    pub sequence: u64,
    pub run: RunId,
    /// The task's event in the run.
    pub event: i64,
}

impl BacklogPosition {
    /// The start of the backlog.
    pub const FIRST: BacklogPosition = BacklogPosition::start_of(Lane { priority: 0, lane: 0 });

    /// The start of a lane.
    #[must_use]
    pub const fn start_of(lane: Lane) -> BacklogPosition {
        BacklogPosition { lane, sequence: 0, run: RunId::FIRST, event: 0 }
    }

    /// The position of a task.
    #[must_use]
    pub fn of(offer: &Offer) -> BacklogPosition {
        let event = match &offer.task {
            TaskRef::Workflow { scheduled_event_id, .. }
            | TaskRef::Activity { scheduled_event_id, .. }
            | TaskRef::Nexus { scheduled_event_id, .. } => *scheduled_event_id,
            TaskRef::Query { query_id } => i64::try_from(*query_id).unwrap_or(i64::MAX),
        };
        let lane = Lane { priority: offer.priority.key, lane: offer.priority.lane() };
        BacklogPosition { lane, sequence: offer.sequence, run: offer.run_id, event }
    }

    /// The position right after this one.
    #[must_use]
    pub fn next(self) -> BacklogPosition {
        BacklogPosition { event: self.event.saturating_add(1), ..self }
    }
}

/// A request for part of a shard's backlog.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BacklogRequest {
    pub queue: QueueKey,
    /// Known lanes to continue, each from its position.
    pub lanes: Vec<BacklogPosition>,
    /// Where the search for unknown lanes starts.
    pub lane_scan: Option<BacklogPosition>,
    /// Most tasks in the reply.
    pub limit: usize,
    /// Most tasks of one lane.
    pub lane_limit: usize,
}

/// Part of a shard's backlog of one queue.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct BacklogPage {
    pub offers: Vec<Offer>,
    /// Lanes with more tasks, and where each continues.
    pub more: Vec<BacklogPosition>,
    /// Where the search for lanes continues; none at the end of the backlog.
    pub lane_scan: Option<BacklogPosition>,
}

/// Waiting tasks of a shard by priority key: index 0 is priority 1.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BacklogCounts {
    pub counts: [u64; PRIORITY_LAST as usize],
    /// When the oldest task was scheduled.
    pub oldest: [Option<Time>; PRIORITY_LAST as usize],
    /// False while the shard is still counting: repeat the request.
    pub is_complete: bool,
}

impl BacklogCounts {
    /// Adds the counts of another shard.
    pub fn add(&mut self, other: &BacklogCounts) {
        for (mine, theirs) in self.counts.iter_mut().zip(other.counts) {
            *mine += theirs;
        }
        for (mine, theirs) in self.oldest.iter_mut().zip(other.oldest) {
            *mine = mine.iter().copied().chain(theirs).min();
        }
    }

    /// Scales all counts by `part`, from 0 to 1.
    pub fn keep_part(&mut self, part: f64) {
        for (count, oldest) in self.counts.iter_mut().zip(&mut self.oldest) {
            *count = (*count as f64 * part.clamp(0.0, 1.0)).round() as u64;
            *oldest = oldest.filter(|_| *count > 0);
        }
    }

    /// The sum over all priorities.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.counts.iter().sum()
    }
}

/// A read of a shard's backlog that a queue requests.
#[derive(Clone, Debug, PartialEq)]
pub struct BacklogRead {
    pub shard: ShardId,
    /// Known lanes to continue, each from its position.
    pub lanes: Vec<BacklogPosition>,
    /// Where the search for unknown lanes starts.
    pub lane_scan: Option<BacklogPosition>,
    /// Most tasks of one lane.
    pub lane_limit: usize,
}
