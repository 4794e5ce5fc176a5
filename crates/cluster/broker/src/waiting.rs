//! The tasks of one queue in memory, in the order in which workers get them: by priority, then in turns of
//! the fairness keys by weight, then by time.
//!
//! The turns use stride scheduling. Each key has a pass, and the key with the lowest pass is next. Each task
//! then advances the pass by the inverse of the key's weight. An idle key accumulates no credit: it returns
//! at the current pass of its level.
//!
//! Tasks without a row, such as queries, have a caller who cannot wait for a whole backlog. They go in the order of
//! their arrival, and alternate with older stored tasks of their key.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use everspan_types::{Offer, Time};

use crate::backlog::{BacklogPosition, Lane};

/// How far a task of a key with weight 0.001 advances the key's pass.
const STRIDE: u64 = 1_000_000_000;
/// Most keys remembered without tasks, beyond the number of keys with tasks.
const IDLE_KEYS_MAX: usize = 1_000;

/// A task in memory.
#[derive(Debug)]
pub(crate) struct WaitingTask {
    pub(crate) offer: Offer,
    /// When the task was offered.
    pub(crate) since: Time,
}

#[derive(Debug, Default)]
struct FairnessKeyTasks {
    pass: u64,
    stored: BTreeMap<BacklogPosition, WaitingTask>,
    /// The tasks without a row. The sequence in their positions is the time of their arrival.
    unstored: BTreeMap<BacklogPosition, WaitingTask>,
    was_last_unstored: bool,
}

impl FairnessKeyTasks {
    fn len(&self) -> usize {
        self.stored.len() + self.unstored.len()
    }

    fn tasks(&mut self, is_stored: bool) -> &mut BTreeMap<BacklogPosition, WaitingTask> {
        if is_stored { &mut self.stored } else { &mut self.unstored }
    }

    /// The task that goes next.
    fn first(&self) -> Option<(&BacklogPosition, &WaitingTask)> {
        match (self.stored.first_key_value(), self.unstored.first_key_value()) {
            (Some(stored), Some(unstored)) if self.was_last_unstored && stored.0 < unstored.0 => {
                Some(stored)
            }
            (stored, unstored) => unstored.or(stored),
        }
    }

    fn oldest(&self) -> Option<Time> {
        let firsts =
            [&self.stored, &self.unstored].into_iter().filter_map(BTreeMap::first_key_value);
        firsts.map(|(position, _)| Time::from_nanos(position.sequence)).min()
    }
}

#[derive(Debug, Default)]
struct PriorityLevel {
    keys: HashMap<Arc<str>, FairnessKeyTasks>,
    /// Keys with tasks, sorted by pass and first task: pass, sequence of the first task, key.
    turns: BTreeSet<(u64, u64, Arc<str>)>,
    /// Keys with several tasks, sorted by their number.
    lengths: BTreeSet<(usize, Arc<str>)>,
    /// The pass of the last key that had its turn.
    pass: u64,
}

impl PriorityLevel {
    /// Changes a key, and updates its position among the turns.
    fn with<T>(&mut self, key: &Arc<str>, change: impl FnOnce(&mut FairnessKeyTasks) -> T) -> T {
        let level_pass = self.pass;
        let state = self.keys.entry(key.clone()).or_default();
        match state.first() {
            Some((first, _)) => {
                self.turns.remove(&(state.pass, first.sequence, key.clone()));
            }
            None => state.pass = state.pass.max(level_pass),
        }
        if state.len() > 1 {
            self.lengths.remove(&(state.len(), key.clone()));
        }
        let value = change(state);
        if state.len() > 1 {
            self.lengths.insert((state.len(), key.clone()));
        }
        if let Some((first, _)) = state.first() {
            self.turns.insert((state.pass, first.sequence, key.clone()));
        } else if state.pass <= level_pass {
            self.keys.remove(key);
        }
        value
    }
}

/// The position of the next task.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct NextTask {
    /// For a task without a row, the position that a task scheduled at its arrival would have.
    pub(crate) position: BacklogPosition,
    pub(crate) key: Arc<str>,
    is_stored: bool,
}

#[derive(Debug, Default)]
pub(crate) struct WaitingTasks {
    levels: BTreeMap<u8, PriorityLevel>,
    lanes: HashMap<Lane, usize>,
    /// When each task without a row arrived, in nanoseconds since the epoch.
    arrivals: HashMap<BacklogPosition, u64>,
    count: usize,
}

impl WaitingTasks {
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// The number of tasks in a lane.
    pub(crate) fn in_lane(&self, lane: Lane) -> usize {
        self.lanes.get(&lane).copied().unwrap_or(0)
    }

    /// The task at the position of this offer.
    pub(crate) fn get_mut(&mut self, offer: &Offer) -> Option<&mut WaitingTask> {
        let level = self.levels.get_mut(&offer.priority.key)?;
        let key = level.keys.get_mut(offer.priority.fairness_key.as_str())?;
        let mut position = BacklogPosition::of(offer);
        if offer.sequence == 0 {
            position.sequence = *self.arrivals.get(&position)?;
        }
        key.tasks(offer.sequence > 0).get_mut(&position)
    }

    /// Adds a task, or replaces the one at its position.
    pub(crate) fn insert(&mut self, held: WaitingTask) {
        let (mut position, is_stored) = (BacklogPosition::of(&held.offer), held.offer.sequence > 0);
        if !is_stored {
            position.sequence = *self.arrivals.entry(position).or_insert(held.since.as_nanos());
        }
        let key: Arc<str> = held.offer.priority.fairness_key.as_str().into();
        let level = self.levels.entry(position.lane.priority).or_default();
        if level.with(&key, |key| key.tasks(is_stored).insert(position, held)).is_none() {
            self.count += 1;
            *self.lanes.entry(position.lane).or_default() += 1;
        }
    }

    /// The next task among keys that `is_ready` accepts.
    pub(crate) fn next(&self, mut is_ready: impl FnMut(&str) -> bool) -> Option<NextTask> {
        for level in self.levels.values() {
            for (_, _, key) in &level.turns {
                if is_ready(key)
                    && let Some((position, held)) =
                        level.keys.get(key).and_then(FairnessKeyTasks::first)
                {
                    let is_stored = held.offer.sequence > 0;
                    return Some(NextTask { position: *position, key: key.clone(), is_stored });
                }
            }
        }
        None
    }

    /// The offer of the next task.
    pub(crate) fn peek(&self, next: &NextTask) -> Option<&Offer> {
        let key = self.levels.get(&next.position.lane.priority)?.keys.get(&next.key)?;
        let tasks = if next.is_stored { &key.stored } else { &key.unstored };
        tasks.get(&next.position).map(|held| &held.offer)
    }

    /// Removes a task and counts a turn of its key. `weight` is in thousandths.
    pub(crate) fn take(&mut self, next: &NextTask, weight: u32) -> Option<WaitingTask> {
        let level = self.levels.get_mut(&next.position.lane.priority)?;
        let mut turn = None;
        let held = level.with(&next.key, |key| {
            let held = key.tasks(next.is_stored).remove(&next.position)?;
            key.was_last_unstored = !next.is_stored;
            turn = Some(key.pass);
            key.pass += (STRIDE / u64::from(weight.max(1))).max(1);
            Some(held)
        })?;
        level.pass = level.pass.max(turn.unwrap_or(0));
        let keys_max = 2 * level.turns.len() + IDLE_KEYS_MAX;
        if level.keys.len() > keys_max {
            let pass = level.pass;
            level.keys.retain(|_, key| key.len() > 0 || key.pass > pass);
        }
        if level.keys.len() > keys_max {
            // Most of these keys were used only once, such as keys that name a request. They lose at most their
            // next turn.
            level.keys.retain(|_, key| key.len() > 0);
        }
        self.record_removal(&held.offer);
        Some(held)
    }

    fn record_removal(&mut self, offer: &Offer) {
        let position @ BacklogPosition { lane, .. } = BacklogPosition::of(offer);
        if offer.sequence == 0 {
            self.arrivals.remove(&position);
        }
        self.count -= 1;
        if let Some(count) = self.lanes.get_mut(&lane) {
            *count -= 1;
            if *count == 0 {
                self.lanes.remove(&lane);
            }
        }
        if self.levels.get(&lane.priority).is_some_and(|l| l.turns.is_empty() && l.pass == 0) {
            self.levels.remove(&lane.priority);
        }
    }

    /// The key with the most tasks in the last priority, and their number.
    pub(crate) fn longest_of_last(&self) -> Option<(u8, Arc<str>, usize)> {
        let (priority, level) = self.levels.iter().rev().find(|(_, l)| !l.turns.is_empty())?;
        let single = || level.turns.last().map(|(_, _, key)| (1, key.clone()));
        let (count, key) = level.lengths.last().cloned().or_else(single)?;
        Some((*priority, key, count))
    }

    /// The number of a key's tasks.
    pub(crate) fn of_key(&self, priority: u8, key: &str) -> usize {
        self.levels.get(&priority).and_then(|l| l.keys.get(key)).map_or(0, FairnessKeyTasks::len)
    }

    /// The position of a key's last task that has a row in its shard.
    pub(crate) fn last_of(&self, priority: u8, key: &str) -> Option<BacklogPosition> {
        let key = self.levels.get(&priority)?.keys.get(key)?;
        key.stored.last_key_value().map(|(position, _)| *position)
    }

    /// Removes up to `count` of a key's last tasks that have rows.
    pub(crate) fn take_last(&mut self, priority: u8, key: &Arc<str>, count: usize) -> Vec<Offer> {
        let mut taken = Vec::new();
        let Some(level) = self.levels.get_mut(&priority) else { return taken };
        level.with(key, |key| {
            taken.extend(
                std::iter::from_fn(|| key.stored.pop_last())
                    .take(count)
                    .map(|(_, held)| held.offer),
            );
        });
        for offer in &taken {
            self.record_removal(offer);
        }
        taken
    }

    /// Removes the tasks that match.
    pub(crate) fn take_all(&mut self, is_meant: impl Fn(&Offer) -> bool) -> Vec<Offer> {
        let mut taken = Vec::new();
        for level in self.levels.values_mut() {
            let keys: Vec<Arc<str>> = level.turns.iter().map(|(_, _, key)| key.clone()).collect();
            for key in keys {
                level.with(&key, |key| {
                    for tasks in [&mut key.unstored, &mut key.stored] {
                        let meant = tasks.extract_if(.., |_, held| is_meant(&held.offer));
                        taken.extend(meant.map(|(_, held)| held.offer));
                    }
                });
            }
        }
        for offer in &taken {
            self.record_removal(offer);
        }
        taken
    }

    /// True if the tasks are from a sticky queue. A queue is sticky as a whole.
    pub(crate) fn is_sticky(&self) -> bool {
        let first = |level: &PriorityLevel| {
            let (_, _, key) = level.turns.first()?;
            let (_, held) = level.keys.get(key)?.first()?;
            Some(held.offer.sticky)
        };
        self.levels.values().filter_map(first).any(|sticky| sticky)
    }

    /// True if there are tasks that no shard's backlog has, such as queries.
    pub(crate) fn has_tasks_without_row(&self) -> bool {
        !self.arrivals.is_empty()
    }

    /// True if the task whose turn it is in some priority was scheduled before this time. It visits no other key.
    pub(crate) fn has_next_from_before(&self, time: Time) -> bool {
        let oldest = |level: &PriorityLevel| level.keys.get(&level.turns.first()?.2)?.oldest();
        self.levels.values().filter_map(oldest).any(|at| at < time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{T0, offer};

    #[test]
    fn longest_key_is_known_after_each_change_and_single_tasks_need_no_entry() {
        let mut waiting = WaitingTasks::default();
        let mut add =
            |n, key: &str| waiting.insert(WaitingTask { offer: offer(1, n, 3, key), since: T0 });
        (0..1_000).for_each(|n| add(n, &n.to_string()));
        (0..5).for_each(|n| add(1_000 + n, ["long", "short"][usize::from(n > 2)]));
        let longest = |waiting: &WaitingTasks| {
            waiting.longest_of_last().map(|(_, key, n)| format!("{key} {n}"))
        };
        assert_eq!(
            (longest(&waiting).as_deref(), waiting.levels[&3].lengths.len()),
            (Some("long 3"), 2)
        );
        assert_eq!(waiting.take_last(3, &"long".into(), 2).len(), 2);
        assert_eq!(longest(&waiting).as_deref(), Some("short 2"));
        waiting.take_all(|offer| offer.priority.fairness_key.len() > 3);
        assert_eq!(longest(&waiting).as_deref(), Some("999 1"));
    }
}
