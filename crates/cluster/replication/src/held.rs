//! Buffers the committed entries of a busy follower, so that its shard applies many entries at a time. Pure.
//!
//! No caller waits for a follower to apply entries. Waking its shard for each entry would cost more than applying the
//! entry.

use std::time::{Duration, Instant};

use foldhash::{HashMap, HashSet};

use crate::LogEvent;

/// Longest time for which an event is buffered.
const HOLD_PERIOD: Duration = Duration::from_millis(20);

/// Log events by Raft group ID, each list in the order in which the events occurred.
pub(crate) type GroupEvents = HashMap<u64, Vec<LogEvent>>;

/// Buffered log events that are not delivered to their shards yet.
#[derive(Debug, Default)]
pub(crate) struct HeldEvents {
    /// The groups whose committed entries may be buffered.
    holdable: HashSet<u64>,
    /// The groups that received entries as followers in the current buffering period, each with the events buffered
    /// since then.
    groups: GroupEvents,
    /// When the current buffering period ends.
    until: Option<Instant>,
}

impl HeldEvents {
    pub(crate) fn allow(&mut self, group: u64) {
        self.holdable.insert(group);
    }

    /// Buffers new events, and returns those to deliver now. A group's first entries after an idle period are delivered
    /// at once.
    pub(crate) fn pass(&mut self, now: Instant, mut incoming: GroupEvents) -> GroupEvents {
        incoming.retain(|group, events| {
            let may_wait = events.iter().all(is_entry_of_another) && self.holdable.contains(group);
            match self.groups.get_mut(group) {
                Some(held) => {
                    held.append(events);
                    if !may_wait {
                        *events = std::mem::take(held);
                    }
                }
                None if may_wait => drop(self.groups.insert(*group, Vec::new())),
                None => {}
            }
            !events.is_empty()
        });
        if self.until.is_none_or(|until| until <= now) {
            self.groups.retain(|group, held| {
                if !held.is_empty() {
                    incoming.insert(*group, std::mem::take(held));
                }
                incoming.contains_key(group)
            });
            self.until = (!self.groups.is_empty()).then(|| now + HOLD_PERIOD);
        }
        incoming
    }

    /// When the buffered events are due for delivery, so that [`HeldEvents::pass`] must be called.
    pub(crate) fn due(&self) -> Option<Instant> {
        self.until
    }

    /// Removes and returns all buffered events.
    pub(crate) fn release(&mut self) -> GroupEvents {
        self.until = None;
        let mut groups = std::mem::take(&mut self.groups);
        groups.retain(|_, held| !held.is_empty());
        groups
    }
}

fn is_entry_of_another(event: &LogEvent) -> bool {
    matches!(event, LogEvent::Committed { seq: None, .. })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn entry(index: u64) -> LogEvent {
        LogEvent::Committed { index, term: 1, seq: None, data: Bytes::new() }
    }

    fn holdable() -> HeldEvents {
        let mut held = HeldEvents::default();
        held.allow(7);
        held.allow(8);
        held
    }

    fn of(group: u64, events: impl IntoIterator<Item = LogEvent>) -> GroupEvents {
        GroupEvents::from_iter([(group, Vec::from_iter(events))])
    }

    #[test]
    fn busy_follower_receives_buffered_entries_once_per_period() {
        let (mut held, start, none) = (holdable(), Instant::now(), GroupEvents::default);
        assert_eq!(held.pass(start, of(7, [entry(1)])), of(7, [entry(1)]));
        assert_eq!(held.pass(start, of(7, [entry(2)])), none());
        assert_eq!(held.pass(start + HOLD_PERIOD / 2, of(7, [entry(3)])), none());
        assert_eq!(held.pass(start + HOLD_PERIOD / 2, of(8, [entry(1)])), of(8, [entry(1)]));
        assert_eq!(held.due(), Some(start + HOLD_PERIOD));
        assert_eq!(held.pass(start + HOLD_PERIOD, none()), of(7, [entry(2), entry(3)]));
        assert_eq!(held.pass(start + HOLD_PERIOD, of(7, [entry(4)])), none());
        assert_eq!(held.pass(start + 2 * HOLD_PERIOD, none()), of(7, [entry(4)]));
        assert_eq!(held.pass(start + 3 * HOLD_PERIOD, none()), none());
        assert_eq!(held.due(), None, "a quiet log sleeps");
    }

    #[test]
    fn entries_are_not_buffered_for_groups_that_do_not_allow_it() {
        let (mut held, now) = (holdable(), Instant::now());
        for index in 1..4 {
            assert_eq!(held.pass(now, of(0, [entry(index)])), of(0, [entry(index)]));
        }
    }

    #[test]
    fn urgent_event_flushes_buffered_entries_in_order() {
        let own = LogEvent::Committed { index: 3, term: 2, seq: Some(1), data: Bytes::new() };
        for urgent in [own, LogEvent::Leader { term: 2 }, LogEvent::Follows { leader: 0 }] {
            let (mut held, now) = (holdable(), Instant::now());
            held.pass(now, of(7, [entry(1)]));
            held.pass(now, of(7, [entry(2)]));
            assert_eq!(held.pass(now, of(7, [urgent.clone()])), of(7, [entry(2), urgent]));
            held.pass(now, of(7, [entry(4)]));
            assert_eq!(held.release(), of(7, [entry(4)]));
            assert_eq!(held.due(), None);
        }
    }
}
