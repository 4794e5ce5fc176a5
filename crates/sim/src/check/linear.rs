//! Checks that calls are linearizable, given the order of the writes among them.
//!
//! This is hard in general, but takes one pass if the order of the writes is known (Gibbons and Korach,
//! "Testing shared memories", 1997). Here it is: every write left an event in a history. Each answer is
//! true at some *places* in that order. A write has the place of its event. A read has all places from the
//! write that it saw to the next. A call that began after another had ended cannot have an earlier place.
//! So each call in turn gets its first possible place. If a call has none left, no order explains all
//! answers.

use std::{cmp::Reverse, collections::BinaryHeap};

use everspan_types::Time;

/// A call that was answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TimedCall {
    pub(crate) name: String,
    pub(crate) requested_at: Time,
    pub(crate) answered: Time,
    /// Ranges of places at which its answer is true, in order. The end is exclusive.
    pub(crate) places: Vec<(u64, u64)>,
}

/// Returns two calls that contradict each other, if there are any. The first ended before the second began,
/// but the second's answer was only true before the first.
pub(crate) fn contradiction(mut calls: Vec<TimedCall>) -> Option<(TimedCall, TimedCall)> {
    calls.sort_by_key(|call| (call.requested_at, call.answered));
    // Calls that have a place, the one that was answered first on top.
    let mut open: BinaryHeap<Reverse<(Time, u64, usize)>> = BinaryHeap::new();
    let (mut bound, mut by) = (0, None);
    for (number, call) in calls.iter().enumerate() {
        while let Some(Reverse((answered, place, other))) = open.peek().copied()
            && answered < call.requested_at
        {
            open.pop();
            if place > bound {
                (bound, by) = (place, Some(other));
            }
        }
        let Some((from, _)) = call.places.iter().find(|(_, to)| *to > bound) else {
            return Some((by.map_or(call, |other| &calls[other]).clone(), call.clone()));
        };
        open.push(Reverse((call.answered, bound.max(*from), number)));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(name: &str, requested_at: u64, answered: u64, places: &[(u64, u64)]) -> TimedCall {
        let (requested_at, answered) =
            (Time::from_millis(requested_at), Time::from_millis(answered));
        TimedCall { name: name.into(), requested_at, answered, places: places.to_vec() }
    }

    #[test]
    fn a_read_after_a_write_sees_it() {
        let write = call("write", 10, 20, &[(5, 6)]);
        let old = |requested_at, answered| call("read", requested_at, answered, &[(0, 5)]);
        assert_eq!(contradiction(vec![write.clone(), old(15, 30)]), None, "at the same time");
        let stale = old(21, 30);
        assert_eq!(contradiction(vec![stale.clone(), write.clone()]), Some((write, stale)));
    }

    #[test]
    fn what_one_read_saw_the_next_one_sees() {
        // The write's caller never got an answer.
        let new = call("new", 10, 20, &[(5, 9)]);
        let old = call("old", 30, 40, &[(0, 5)]);
        assert_eq!(contradiction(vec![old.clone(), new.clone()]), Some((new, old)));
        // The old value may return later.
        let new = call("new", 10, 20, &[(5, 9)]);
        let again = call("again", 30, 40, &[(0, 5), (12, 15)]);
        let last = call("last", 50, 60, &[(9, 12)]);
        assert_eq!(contradiction(vec![new.clone(), again.clone()]), None);
        assert_eq!(contradiction(vec![new, again.clone(), last.clone()]), Some((again, last)));
    }
}
