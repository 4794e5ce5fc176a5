//! Progress of a split or a merge.

use std::collections::BTreeMap;

use everspan_admin_api::SlotMove;

use crate::plural::pluralize;

/// Remaining slots of each move, over several checks. The number only falls: a shard that does not answer in
/// time seems to have no slots, and a finished move is in no list any more.
#[derive(Debug, Default)]
pub(super) struct SlotProgress(BTreeMap<(u32, u32, u32), SlotCounts>);

#[derive(Debug)]
struct SlotCounts {
    count: u32,
    left: u32,
}

impl SlotProgress {
    /// Records the current moves, and describes the remaining slots of all.
    pub(super) fn update(&mut self, moves: &[SlotMove]) -> String {
        let mut under_way = BTreeMap::new();
        for one in moves {
            under_way.insert((one.from, one.to, one.first), one);
            let seen = SlotCounts { count: one.count, left: one.count };
            self.0.entry((one.from, one.to, one.first)).or_insert(seen);
        }
        for (id, known) in &mut self.0 {
            known.left = under_way.get(id).map_or(0, |now| now.left.min(known.left));
        }
        let sum = |of: fn(&SlotCounts) -> u32| self.0.values().map(of).sum::<u32>();
        let (left, all) = (sum(|one| one.left), sum(|one| one.count));
        format!(
            "{left} of {all} hash slots left to move, from {}\n",
            pluralize(self.0.len(), "shard")
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remaining_slot_count_never_increases() {
        let one = |from, left| SlotMove { from, to: from + 4, first: from * 8, count: 8, left };
        let mut progress = SlotProgress::default();
        for (moves, expected) in [
            (vec![one(1, 8), one(2, 8)], 16),
            (vec![one(1, 0), one(2, 5)], 5),
            // The first shard does not answer.
            (vec![one(1, 8), one(2, 4)], 4),
            // The first move has finished.
            (vec![one(2, 8)], 4),
            (vec![], 0),
        ] {
            let line = format!("{expected} of 16 hash slots left to move, from 2 shards\n");
            assert_eq!(progress.update(&moves), line);
        }
    }
}
