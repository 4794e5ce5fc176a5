//! Compares a segmented store with a `BTreeMap`, with a fault at every step.

use std::sync::Arc;

use bytes::Bytes;
use everspan_storage::{Error, Result, SegmentSizes, SegmentedStore, Store, remove_rows};

use crate::{
    Dice, MANIFEST, ROWS, Rows, SHARD, all_rows, apply, empty_segments, faulty_store::FaultyStore,
    is_block, wrap,
};

const NUMBERS: u64 = 150;

/// `EVERSPAN_SEGMENT_SEEDS` asks for more seeds.
fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("EVERSPAN_SEGMENT_SEEDS").map_or(12, |count| count.parse().unwrap())
}

struct ModelRun {
    dice: Dice,
    disk: Arc<FaultyStore>,
    store: Arc<SegmentedStore>,
    model: Rows,
    /// How many reads have reported damage.
    damaged_reads: usize,
}

impl ModelRun {
    fn new(seed: u64) -> Self {
        let disk = Arc::new(FaultyStore::default());
        let store = wrap(disk.clone(), SegmentSizes::TINY);
        Self { dice: Dice(seed << 32), disk, store, model: Rows::new(), damaged_reads: 0 }
    }

    fn restart(&mut self) {
        self.store = wrap(self.disk.clone(), SegmentSizes::TINY);
    }

    /// Loses some of the unflushed writes, and the process's memory.
    fn crash(&mut self) {
        self.disk
            .rows
            .crash_keeping(self.dice.below(self.disk.rows.unflushed() as u64 + 1) as usize);
        self.restart();
    }

    /// Writes like a checkpoint: in sorted parts, and all again after a failure.
    fn checkpoint(&mut self, mut fault: impl FnMut(&mut Self)) {
        let count = 1 + self.dice.below(60);
        let mut ops = self.dice.changes(count, NUMBERS);
        ops.sort_by(|(a, _), (b, _)| a.cmp(b));
        apply(&mut self.model, &ops);
        let part = 1 + self.dice.below(40) as usize;
        let write = |store: &dyn Store| {
            ops.chunks(part).try_for_each(|part| store.write(part)).and_then(|()| store.flush())
        };
        self.disk.rows.fail_after(Some(self.dice.below(12)));
        if write(&*self.store).is_err() {
            fault(self);
            self.disk.rows.fail_after(None);
            write(&*self.store).unwrap();
        }
        self.disk.rows.fail_after(None);
    }

    fn check<T: PartialEq + std::fmt::Debug>(&mut self, read: Result<T>, expected: &T) {
        match read {
            Err(Error::Corrupt(_)) if !self.disk.damaged.lock().is_empty() => {
                self.damaged_reads += 1
            }
            read => assert_eq!(read.as_ref(), Ok(expected)),
        }
    }

    /// Every read must return the model's rows, or report damage that exists.
    fn check_reads(&mut self) {
        for _ in 0..6 {
            let key = self.dice.key(NUMBERS);
            self.check(self.store.get(&key), &self.model.get(&key).cloned());
            let mut bounds = [key, self.dice.key(NUMBERS)];
            bounds.sort_unstable();
            let ([start, end], limit) = (bounds, [1, 3, 70][self.dice.below(3) as usize]);
            let reverse = self.dice.below(2) == 0;
            let rows = self.model.range(start.clone()..end.clone());
            let mut rows: Vec<_> = rows.map(|(k, v)| (k.clone(), v.clone())).collect();
            if reverse {
                rows.reverse();
            }
            rows.truncate(limit);
            self.check(self.store.scan(&start, &end, limit, reverse), &rows);
            if self.disk.damaged.lock().is_empty() {
                let keys: Vec<Bytes> = rows.into_iter().map(|(key, _)| key).collect();
                assert_eq!(self.store.keys(&start, &end, limit, reverse), Ok(keys));
            }
        }
        let all = self.store.scan(ROWS.0, ROWS.1, usize::MAX, false);
        self.check(all.map(Rows::from_iter), &self.model.clone());
    }

    fn blocks(&self) -> Vec<Bytes> {
        self.disk.rows.rows().into_iter().map(|(key, _)| key).filter(|key| is_block(key)).collect()
    }

    /// Runs checkpoints, and passes each background step to `step`. Then empties the segments.
    fn run(seed: u64, fault: impl Fn(&mut Self), step: impl Fn(&mut Self) -> bool) -> Self {
        let (mut run, mut segments_max) = (Self::new(seed), 0);
        for _ in 0..60 {
            run.checkpoint(&fault);
            run.check_reads();
            segments_max = segments_max.max(run.store.backlog(SHARD).unwrap().0);
            // Sometimes the background work falls behind.
            for _ in 0..[0, 1, 2, 8][run.dice.below(4) as usize] {
                let has_more = step(&mut run);
                run.check_reads();
                if !has_more {
                    break;
                }
            }
        }
        assert!((4..=24).contains(&segments_max), "seed {seed} had {segments_max} segments");
        empty_segments(&*run.store);
        assert_eq!(run.blocks(), [""; 0], "seed {seed}");
        assert_eq!(all_rows(&*run.disk), run.model, "seed {seed}");
        let manifest = run.disk.get(MANIFEST).unwrap().unwrap();
        let has_key = manifest.windows(4).any(|part| part == SHARD.0.to_be_bytes());
        assert!(!has_key, "seed {seed} left a key in the manifest");
        run
    }
}

#[test]
fn rows_match_the_model_with_a_crash_after_every_step() {
    for seed in seeds() {
        ModelRun::run(seed, ModelRun::crash, |run| {
            let has_more = run.store.tidy().unwrap();
            run.crash();
            has_more
        });
    }
}

#[test]
fn rows_match_the_model_if_every_step_fails_once() {
    for seed in seeds() {
        let keep_running = |_: &mut ModelRun| {};
        ModelRun::run(seed, keep_running, |run| {
            run.disk.rows.fail_after(Some(0));
            let _ = run.store.tidy();
            run.disk.rows.fail_after(None);
            run.check_reads();
            run.store.tidy().unwrap()
        });
    }
}

/// If a step skipped the block, or overwrote it unread, the rows would be wrong once it is readable again.
#[test]
fn reads_are_right_or_report_damage_with_a_damaged_block_at_every_step() {
    for seed in seeds() {
        let run = ModelRun::run(seed, ModelRun::crash, |run| {
            let blocks = run.blocks();
            let block = blocks.get(run.dice.below(blocks.len().max(1) as u64) as usize);
            run.disk.damaged.lock().extend(block.cloned());
            let has_more = run.store.tidy().unwrap();
            run.check_reads();
            assert_eq!(run.disk.damaged.lock().pop_first().as_ref(), block, "seed {seed}");
            run.restart();
            has_more
        });
        assert!(run.damaged_reads > 0, "seed {seed}");
    }
}

#[test]
fn removed_shard_leaves_no_row_and_starts_empty() {
    let mut run = ModelRun::new(1);
    for _ in 0..2 {
        (0..5).for_each(|_| run.checkpoint(ModelRun::crash));
        run.check_reads();
        assert!(!run.blocks().is_empty());
        remove_rows(&*run.store, SHARD).unwrap();
        assert_eq!(run.disk.rows.rows(), []);
        run.model.clear();
    }
}
