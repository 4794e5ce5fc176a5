//! Chooses the names that get their own label in a metric: the first ones, until they are idle or busier ones replace
//! them. Pure.

use std::{cmp::Reverse, time::Duration};

use everspan_types::Time;
use foldhash::HashMap;

/// The choice is reviewed after this many uses of names without a label, or at their first use after an interval.
const REVIEW_USES: u64 = 500;
const REVIEW_INTERVAL: Duration = Duration::from_mins(1);
/// To take a label, a name needs twice the uses of its holder since the last review, and this many more. So equally
/// light names do not take turns, which would break their series.
const MARGIN_USES: u64 = 50;
/// Any name can take the label of one that was not used for this long.
const IDLE: Duration = Duration::from_hours(1);

#[derive(Debug, Default)]
pub(super) struct BusyNames {
    named: HashMap<String, Holder>,
    /// The uses of names without a label since the last review, and their sum.
    others: HashMap<String, u64>,
    other_uses: u64,
    reviewed_at: Time,
}

#[derive(Debug)]
struct Holder {
    /// Since the last review.
    uses: u64,
    used_at: Time,
}

impl BusyNames {
    pub(super) fn has(&self, name: &str) -> bool {
        self.named.contains_key(name)
    }

    pub(super) fn len(&self) -> usize {
        self.named.len()
    }

    pub(super) fn retain(&mut self, keeps: impl Fn(&str) -> bool) {
        self.named.retain(|name, _| keeps(name));
    }

    /// Counts a use of a name. Returns true if that takes the label from some other name.
    pub(super) fn count(&mut self, name: &str, names_max: usize, now: Time) -> bool {
        if let Some(holder) = self.named.get_mut(name) {
            *holder = Holder { uses: holder.uses + 1, used_at: now };
            return false;
        }
        if self.named.len() < names_max {
            self.others.remove(name);
            self.named.insert(name.into(), Holder { uses: 1, used_at: now });
            return false;
        }
        *self.others.entry(name.into()).or_default() += 1;
        self.other_uses += 1;
        let is_due =
            self.other_uses >= REVIEW_USES || now.since(self.reviewed_at) >= REVIEW_INTERVAL;
        is_due && self.review(now)
    }

    /// Gives the labels of idle and light names to busy ones. Returns true if it did.
    fn review(&mut self, now: Time) -> bool {
        let price = |holder: &Holder| match now.since(holder.used_at) >= IDLE {
            true => 0,
            false => 2 * holder.uses + MARGIN_USES,
        };
        let mut holders: Vec<_> = self.named.drain().collect();
        let mut others: Vec<_> = self.others.drain().collect();
        holders.sort_unstable_by_key(|(_, holder)| (price(holder), holder.used_at));
        others.sort_unstable_by_key(|(_, uses)| Reverse(*uses));
        let mut has_changed = false;
        for (holder, (name, uses)) in holders.iter_mut().zip(others) {
            if uses >= price(&holder.1) {
                (*holder, has_changed) = ((name, Holder { uses, used_at: now }), true);
            }
        }
        self.named.extend(holders.into_iter().map(|(name, old)| (name, Holder { uses: 0, ..old })));
        (self.other_uses, self.reviewed_at) = (0, now);
        has_changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Time = Time::from_millis(1_800_000_000_000);

    #[test]
    fn flooding_name_takes_the_label_of_the_least_busy_one() {
        let mut names = BusyNames::default();
        (0..100_000).for_each(|_| assert!(!names.count("once busy", 2, NOW)));
        let uses = (0..2 * REVIEW_USES).flat_map(|_| ["steady", "flood"]);
        assert_eq!(uses.filter(|name| names.count(name, 2, NOW)).count(), 1);
        assert!(names.has("flood") && names.has("steady") && !names.has("once busy"));
    }

    #[test]
    fn equally_light_names_keep_their_labels() {
        let mut names = BusyNames::default();
        let at = |n: u64| NOW + Duration::from_secs(n);
        assert!((0..100_000).all(|n| !names.count(&(n % 1_000).to_string(), 200, at(n))));
        assert!(names.has("199") && !names.has("200"));
    }

    #[test]
    fn idle_name_keeps_its_label_until_another_name_needs_it() {
        let (mut names, later) = (BusyNames::default(), NOW + 2 * IDLE);
        assert!(!names.count("daily", 2, NOW) && !names.count("steady", 2, later));
        assert!(names.has("daily"));
        assert!(names.count("new", 2, later));
        assert!(names.has("new") && names.has("steady") && !names.has("daily"));
    }
}
