//! Caches the timeline steps of recently viewed runs.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use bytes::Bytes;
use everspan_history::RunSteps;
use everspan_memory::{Claim, Pool, Pressure, Reservation, budget};
use everspan_proto::history::HistoryEvent;
use everspan_types::NamespaceId;
use hashlink::LinkedHashMap;

use super::{RunName, step_labels::WORDING};

/// Most runs whose steps are cached. One run can take several megabytes.
const KEPT_MAX: usize = 32;
/// The cache may use the node's memory budget divided by this number, plus the histories of open pages.
const BUDGET_PARTS: usize = 64;
/// How long after its last use a history counts as belonging to an open page. A page needs several renders to read a
/// long one.
const OPEN_TIME: Duration = Duration::from_secs(5);

/// The cached steps of the part of a history that has been read.
#[derive(Debug, Default)]
pub(crate) struct ReadHistory {
    pub(crate) steps: RunSteps,
    /// The positions from which reading the history can resume, each as the next event's ID and its page token.
    pub(crate) bookmarks: Vec<(i64, Bytes)>,
    /// The ID after the last event that the saved page tokens (`bookmarks`) can reach; 0 until it is known.
    pub(crate) end: i64,
    memory: Option<Reservation>,
}

impl ReadHistory {
    /// Saves a position from which reading the history can resume. Copies the page token, which would otherwise keep
    /// its whole page of events in memory.
    pub(crate) fn add_bookmark(&mut self, next_event: i64, token: &[u8]) {
        self.bookmarks.push((next_event, Bytes::copy_from_slice(token)));
    }

    /// Updates the run's cached steps (activities, timers and so on) with more history events, and charges their size
    /// to the node's memory budget for API calls.
    pub(crate) fn fold(&mut self, events: &[HistoryEvent]) {
        events.iter().for_each(|event| self.steps.fold_with(event, &WORDING));
        let memory = self.memory.get_or_insert_with(|| budget().force(Claim::new(Pool::Calls, 0)));
        memory.resize(self.steps.bytes());
    }
}

/// A cached history that concurrent requests share. Its lock is the standard one, since it must notice a panic.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedHistory(Arc<Mutex<ReadHistory>>);

impl SharedHistory {
    pub(crate) fn get(&self) -> MutexGuard<'_, ReadHistory> {
        self.0.lock().unwrap_or_else(|poisoned| {
            // A panic may have left an event half applied, so the history is read again.
            let mut history = poisoned.into_inner();
            *history = ReadHistory::default();
            self.0.clear_poison();
            history
        })
    }
}

/// The cache key. It includes the namespace ID, because a restored namespace may reuse the name and run IDs of a
/// deleted one.
type HistoryKey = (Option<NamespaceId>, RunName);

/// An LRU cache of recently viewed histories.
#[derive(Debug, Default)]
pub(crate) struct Histories {
    /// The cached histories, each with the time of its last use. The least recently used comes first.
    all: parking_lot::Mutex<LinkedHashMap<HistoryKey, (Instant, SharedHistory)>>,
    /// A lock held by the background task that repeats [`Self::shrink`], so that only one such task evicts histories.
    pub(crate) shrinking: tokio::sync::Mutex<()>,
}

impl Histories {
    /// Returns the cached history of a run; empty if none is cached.
    pub(crate) fn of(&self, run: &HistoryKey) -> SharedHistory {
        let mut all = self.all.lock();
        let history = all.remove(run).map(|(_, history)| history).unwrap_or_default();
        if all.len() >= KEPT_MAX {
            all.pop_front();
        }
        all.insert(run.clone(), (Instant::now(), history.clone()));
        history
    }

    /// Evicts the least recently used histories until the cache is within its memory budget. Histories that open pages
    /// show may exceed the budget, but only one of them while the node refuses calls for lack of memory. Returns true
    /// if a later call may evict more.
    pub(crate) fn shrink(&self) -> bool {
        let mut all = self.all.lock();
        let (now, mut sizes, mut held) = (Instant::now(), Vec::new(), Vec::new());
        for (run, (used, history)) in all.iter_mut() {
            match Arc::get_mut(&mut history.0).map(Mutex::get_mut) {
                Some(read) => {
                    let memory = read.unwrap_or_else(PoisonError::into_inner).memory.as_ref();
                    sizes.push((*used, memory.map_or(0, Reservation::bytes), run.clone()));
                }
                // A reader holds it, so dropping it would free nothing.
                None => {
                    *used = now;
                    held.push(run.clone());
                }
            }
        }
        for run in &held {
            all.to_back(run);
        }
        let (is_any_held, mut is_over) = (!held.is_empty(), false);
        let mut room = budget().limit() / BUDGET_PARTS;
        for (used, bytes, run) in sizes.into_iter().rev() {
            if let Some(left) = room.checked_sub(bytes) {
                room = left;
            } else if now - used < OPEN_TIME && (!is_over || budget().pressure() < Pressure::Refuse)
            {
                is_over = true;
            } else {
                all.remove(&run);
            }
        }
        is_any_held || is_over
    }
}
