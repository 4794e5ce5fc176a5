//! The tasks of one queue in memory, in the order in which workers get them: by priority, then in turns of
//! the fairness keys by weight, then by time.
//!
//! The turns use stride scheduling. Each key has a pass, and the key with the lowest pass is next. Each task
//! then advances the pass by the inverse of the key's weight. An idle key accumulates no credit: it returns
//! at the current pass of its level.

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
    tasks: BTreeMap<BacklogPosition, WaitingTask>,
}

#[derive(Debug, Default)]
struct PriorityLevel {
    keys: HashMap<Arc<str>, FairnessKeyTasks>,
    /// Keys with tasks, sorted by pass and first task: pass, sequence of the first task, key.
    turns: BTreeSet<(u64, u64, Arc<str>)>,
    /// The pass of the last key that had its turn.
    pass: u64,
}

impl PriorityLevel {
    /// Changes a key, and updates its position among the turns.
    fn with<T>(&mut self, key: &Arc<str>, change: impl FnOnce(&mut FairnessKeyTasks) -> T) -> T {
        let level_pass = self.pass;
        let state = self.keys.entry(key.clone()).or_default();
        match state.tasks.first_key_value() {
            Some((first, _)) => {
                self.turns.remove(&(state.pass, first.sequence, key.clone()));
            }
            None => state.pass = state.pass.max(level_pass),
        }
        let value = change(state);
        if let Some((first, _)) = state.tasks.first_key_value() {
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
    pub(crate) position: BacklogPosition,
    pub(crate) key: Arc<str>,
}

#[derive(Debug, Default)]
pub(crate) struct WaitingTasks {
    levels: BTreeMap<u8, PriorityLevel>,
    lanes: HashMap<Lane, usize>,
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
        key.tasks.get_mut(&BacklogPosition::of(offer))
    }

    /// Adds a task, or replaces the one at its position.
    pub(crate) fn insert(&mut self, held: WaitingTask) {
        let position = BacklogPosition::of(&held.offer);
        let key: Arc<str> = held.offer.priority.fairness_key.as_str().into();
        let level = self.levels.entry(position.lane.priority).or_default();
        if level.with(&key, |key| key.tasks.insert(position, held)).is_none() {
            self.count += 1;
            *self.lanes.entry(position.lane).or_default() += 1;
        }
    }

    /// The next task among keys that `is_ready` accepts.
    pub(crate) fn next(&self, mut is_ready: impl FnMut(&str) -> bool) -> Option<NextTask> {
        for level in self.levels.values() {
            for (_, _, key) in &level.turns {
                if is_ready(key)
                    && let Some((position, _)) =
                        level.keys.get(key).and_then(|k| k.tasks.first_key_value())
                {
                    return Some(NextTask { position: *position, key: key.clone() });
                }
            }
        }
        None
    }

    /// The offer of the next task.
    pub(crate) fn peek(&self, next: &NextTask) -> Option<&Offer> {
        let level = self.levels.get(&next.position.lane.priority)?;
        level.keys.get(&next.key)?.tasks.get(&next.position).map(|held| &held.offer)
    }

    /// Removes a task and counts a turn of its key. `weight` is in thousandths.
    pub(crate) fn take(&mut self, next: &NextTask, weight: u32) -> Option<WaitingTask> {
        let level = self.levels.get_mut(&next.position.lane.priority)?;
        let mut turn = None;
        let held = level.with(&next.key, |key| {
            let held = key.tasks.remove(&next.position)?;
            turn = Some(key.pass);
            key.pass += (STRIDE / u64::from(weight.max(1))).max(1);
            Some(held)
        })?;
        level.pass = level.pass.max(turn.unwrap_or(0));
        let keys_max = 2 * level.turns.len() + IDLE_KEYS_MAX;
        if level.keys.len() > keys_max {
            let pass = level.pass;
            level.keys.retain(|_, key| !key.tasks.is_empty() || key.pass > pass);
        }
        if level.keys.len() > keys_max {
            // Most of these keys were used only once, such as keys that name a request. They lose at most their
            // next turn.
            level.keys.retain(|_, key| !key.tasks.is_empty());
        }
        self.record_removal(next.position.lane);
        Some(held)
    }

    fn record_removal(&mut self, lane: Lane) {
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
        let (key, state) = level.keys.iter().max_by_key(|(_, k)| k.tasks.len())?;
        Some((*priority, key.clone(), state.tasks.len()))
    }

    /// The number of a key's tasks.
    pub(crate) fn of_key(&self, priority: u8, key: &str) -> usize {
        self.levels.get(&priority).and_then(|l| l.keys.get(key)).map_or(0, |k| k.tasks.len())
    }

    /// The position of a key's last task that has a row in its shard.
    pub(crate) fn last_of(&self, priority: u8, key: &str) -> Option<BacklogPosition> {
        let key = self.levels.get(&priority)?.keys.get(key)?;
        key.tasks
            .last_key_value()
            .map(|(position, _)| *position)
            .filter(|position| position.sequence > 0)
    }

    /// Removes up to `count` of a key's last tasks that have rows.
    pub(crate) fn take_last(&mut self, priority: u8, key: &Arc<str>, count: usize) -> Vec<Offer> {
        let mut taken = Vec::new();
        let Some(level) = self.levels.get_mut(&priority) else { return taken };
        level.with(key, |key| {
            while taken.len() < count
                && key.tasks.last_key_value().is_some_and(|(position, _)| position.sequence > 0)
            {
                taken.extend(key.tasks.pop_last().map(|(_, held)| held.offer));
            }
        });
        for offer in &taken {
            self.record_removal(BacklogPosition::of(offer).lane);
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
                    let (meant, rest) = std::mem::take(&mut key.tasks)
                        .into_iter()
                        .partition(|(_, held)| is_meant(&held.offer));
                    key.tasks = rest;
                    let meant: BTreeMap<BacklogPosition, WaitingTask> = meant;
                    taken.extend(meant.into_values().map(|held| held.offer));
                });
            }
        }
        for offer in &taken {
            self.record_removal(BacklogPosition::of(offer).lane);
        }
        taken
    }

    /// True if the tasks are from a sticky queue. A queue is sticky as a whole.
    pub(crate) fn is_sticky(&self) -> bool {
        let first = |level: &PriorityLevel| {
            let (_, _, key) = level.turns.first()?;
            let (_, held) = level.keys.get(key)?.tasks.first_key_value()?;
            Some(held.offer.sticky)
        };
        self.levels.values().filter_map(first).any(|sticky| sticky)
    }

    /// True if there are tasks that no shard's backlog has, such as queries. They come first among those of their key.
    pub(crate) fn has_tasks_without_row(&self) -> bool {
        self.levels.values().flat_map(|level| &level.turns).any(|(_, sequence, _)| *sequence == 0)
    }

    /// When the oldest task was scheduled. For queries, when they were offered.
    pub(crate) fn oldest(&self) -> Option<Time> {
        let keys = self.levels.values().flat_map(|level| level.keys.values());
        keys.filter_map(|key| key.tasks.first_key_value())
            .map(|(position, held)| match position.sequence {
                0 => held.since,
                nanos => Time::from_nanos(nanos),
            })
            .min()
    }
}
