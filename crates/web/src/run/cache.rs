//! The lanes of the runs that readers opened last.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use everspan_history::RunSteps;
use everspan_types::NamespaceId;

use super::RunName;

/// Most runs whose lanes stay in memory. A run has up to some megabytes of them.
const KEPT_MAX: usize = 32;

/// What was read of a history.
#[derive(Debug, Default)]
pub(crate) struct ReadHistory {
    pub(crate) lanes: RunSteps,
    /// Places to read on from: the next event, and its page token.
    pub(crate) places: Vec<(i64, Bytes)>,
    /// The event after the last that these places lead to; 0 until it is known.
    pub(crate) end: i64,
}

/// A history that several readers share.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedHistory(Arc<Mutex<ReadHistory>>);

impl SharedHistory {
    pub(crate) fn get(&self) -> MutexGuard<'_, ReadHistory> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A restored namespace may have the name and the run IDs of a deleted one.
type HistoryKey = (Option<NamespaceId>, RunName);

/// The histories that people looked at last.
#[derive(Debug, Default)]
pub(crate) struct Histories(Mutex<HashMap<HistoryKey, (u64, SharedHistory)>>);

impl Histories {
    /// The history of a run; empty if none is in memory.
    pub(crate) fn of(&self, run: &HistoryKey) -> SharedHistory {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let latest = all.values().map(|(used, _)| *used).max().unwrap_or(0) + 1;
        if !all.contains_key(run) && all.len() >= KEPT_MAX {
            let oldest = all.iter().min_by_key(|(_, (used, _))| *used).map(|(run, _)| run.clone());
            oldest.and_then(|run| all.remove(&run));
        }
        let entry = all.entry(run.clone()).or_default();
        entry.0 = latest;
        entry.1.clone()
    }
}
