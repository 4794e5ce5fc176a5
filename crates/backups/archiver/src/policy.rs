//! The writer's decisions: which files it merges, which days expire, and which objects it may delete. Pure.
//!
//! A file's number contains the number of the root that is to commit it, so a writer may delete any file of a past root
//! that its own root does not name.

use std::time::Duration;

use everspan_archive_format::{Day, DayCatalogue, DayExpiry, IndexFile, Root, Table, TableFile};
use everspan_types::Time;

/// The low bits of a file's number. The bits above them are the number of the root that is to commit the file.
const SERIAL_BITS: u32 = 28;
/// Files of about one size that are merged into one.
const FAN_IN: usize = 8;
/// Files up to this size count as equally small.
const SMALL_BYTES: u64 = 16 << 10;
/// Most files of one merge.
const INPUTS_MAX: usize = 32;
/// A past day's files are merged up to this size, however unequal they are.
const CHEAP_BYTES: u64 = 256 << 10;
/// Files of the index's level 0 that are merged into level 1. A lookup reads each of them.
const FRESH_FILES: usize = 4;
/// Entries of a file in level 1. Deeper levels have twice as many.
const INDEX_FILE_ENTRIES: usize = 16 << 10;
/// Most entries of level 1. Each further level has [`FAN_IN`] times as many.
const FIRST_LEVEL_ENTRIES: u64 = 64 << 10;
/// Most files of the next level that one merge of the index reads.
const OVERLAPS_MAX: usize = 16;

/// A new owner skips at least this many numbers of roots.
pub(crate) const ROOTS_SKIPPED_MIN: u64 = 1_000;
/// Numbers of roots for each second since the start of 2026. It is more than a writer commits over time.
const ROOTS_PER_SECOND: u64 = 16;
const START_OF_2026_SECONDS: u64 = 1_767_225_600;

/// The number of a new owner's first root. It is above `known`, and rises with the clock. So it is also above the roots
/// of an earlier take-over that the store lacks.
pub(crate) fn root_after_skip(known: u64, now: Time) -> u64 {
    let seconds = (now.as_nanos() / 1_000_000_000).saturating_sub(START_OF_2026_SECONDS);
    // A clock that is far ahead must not use up all numbers.
    let by_clock = (seconds * ROOTS_PER_SECOND).min(u64::MAX >> (SERIAL_BITS + 1));
    by_clock.max(known + ROOTS_SKIPPED_MIN)
}

/// The number of a file that root `root` is to commit. Writers begin their serials at random.
pub(crate) fn file_number(root: u64, serial: u64) -> u64 {
    root << SERIAL_BITS | serial & ((1 << SERIAL_BITS) - 1)
}

/// True if no root after `root` can add the object with this name. So it is garbage unless `root` names it.
pub(crate) fn is_settled(name: &str, root: u64) -> bool {
    root_of(name).is_some_and(|own| (1..=root).contains(&own))
}

fn number_of(name: &str) -> Option<u64> {
    name.rsplit('/').next()?.split_once('.')?.0.parse().ok()
}

/// The root for which an object was written.
fn root_of(name: &str) -> Option<u64> {
    Some(number_of(name)? >> SERIAL_BITS)
}

/// The number of an object, unless it was written for a later root than the file `last`.
pub(crate) fn number_up_to(name: &str, last: u64) -> Option<u64> {
    number_of(name).filter(|_| is_settled(name, last >> SERIAL_BITS))
}

/// True if garbage has runs, and a former owner may have committed it in a root that the store lacked.
pub(crate) fn is_orphan(name: &str, root: &Root) -> bool {
    let has_runs = name.starts_with("workflows/") || name.starts_with("histories/");
    has_runs && root_of(name).is_some_and(|own| root.skipped.iter().any(|gap| gap.contains(&own)))
}

pub(crate) fn micros_of(time: Time) -> i64 {
    i64::try_from(time.as_nanos() / 1_000).unwrap_or(i64::MAX)
}

/// The day of a time.
pub(crate) fn day_of(time: Time) -> Day {
    Day::of_micros(micros_of(time))
}

/// The expiries of a root whose days before `first_day` have expired, and how many days it must drop. The grace period
/// is over for expiries up to `overdue_micros`.
pub(crate) fn expiries(
    root: &Root,
    first_day: Day,
    now_micros: i64,
    overdue_micros: i64,
) -> (Vec<DayExpiry>, usize) {
    let (mut kept, mut expired, mut dropped) = (Vec::new(), 0, 0);
    let new = DayExpiry { before: first_day, micros: now_micros };
    for expiry in root.expiries.iter().copied().chain([new]) {
        let before = expiry.before.min(first_day);
        let count = root.days.partition_point(|entry| entry.day < before);
        if expiry.micros <= overdue_micros && kept.is_empty() {
            dropped = count;
        } else if count > expired {
            kept.push(DayExpiry { before, ..expiry });
        }
        expired = count;
    }
    (kept, dropped)
}

/// The earliest day that has runs within a retention.
#[must_use]
pub fn first_kept_day(now: Time, retention: Option<Duration>) -> Day {
    let Some(retention) = retention else { return Day(i32::MIN) };
    let nanos = u64::try_from(retention.as_nanos()).unwrap_or(u64::MAX);
    day_of(Time::from_nanos(now.as_nanos().saturating_sub(nanos)))
}

/// Files of one table that should become one, with `bytes_max` in all at most. Only files of about one size are merged,
/// so a row is rewritten a few times at most. Once the day `is_over`, what is left is merged too.
pub(crate) fn files_to_merge(
    catalogue: &DayCatalogue,
    is_over: bool,
    bytes_max: u64,
) -> Option<Vec<TableFile>> {
    Table::ALL.into_iter().find_map(|table| {
        let mut files: Vec<TableFile> = catalogue.files_of(table).copied().collect();
        files.retain(|file| file.bytes <= bytes_max / 4);
        // Neighbours in time stay together, so that readers skip whole files.
        let tier = |file: &TableFile| (file.bytes / SMALL_BYTES).max(1).ilog(FAN_IN as u64);
        files.sort_by_key(|file| (tier(file), file.closes.first));
        let fitting = |files: &[TableFile]| -> Vec<TableFile> {
            let mut sum = 0;
            let fits = |file: &&TableFile| {
                sum += file.bytes;
                sum <= bytes_max
            };
            files.iter().take(INPUTS_MAX).take_while(fits).copied().collect()
        };
        let mut tiers = files.chunk_by(|a, b| tier(a) == tier(b));
        if let Some(full) = tiers.find(|files| files.len() >= FAN_IN) {
            return Some(fitting(full));
        }
        let mut rest = if is_over { fitting(&files) } else { Vec::new() };
        rest.sort_by_key(|file| file.bytes);
        // A large file is not rewritten for each late run.
        while let [others @ .., largest] = &rest[..] {
            let others: u64 = others.iter().map(|file| file.bytes).sum();
            if largest.bytes <= CHEAP_BYTES.max(others * FAN_IN as u64) {
                break;
            }
            rest.pop();
        }
        (rest.len() > 1).then_some(rest)
    })
}

/// Most entries of a file in a level of the index.
pub(crate) fn index_file_entries(level: u8) -> usize {
    INDEX_FILE_ENTRIES << u8::from(level > 1)
}

/// One hash of each file of a level, ascending, with the entries of the files up to that one.
struct RunningEntries(Vec<(u64, u64)>);

impl RunningEntries {
    fn new(files: impl Iterator<Item = (u64, u64)>) -> Self {
        let (mut files, mut sum) = (Vec::from_iter(files), 0);
        files.sort_unstable();
        for (_, entries) in &mut files {
            sum += *entries;
            *entries = sum;
        }
        Self(files)
    }

    /// The entries of the first files, as long as their hashes pass a test.
    fn sum_while(&self, test: impl Fn(u64) -> bool) -> u64 {
        let count = self.0.partition_point(|(hash, _)| test(*hash));
        self.0[..count].last().map_or(0, |(_, sum)| *sum)
    }
}

/// Files of the index that should be merged, and the level of the result.
pub(crate) fn index_to_merge(index: &[IndexFile]) -> Option<(Vec<IndexFile>, u8)> {
    let of = |level: u8| index.iter().filter(move |file| file.level == level);
    let below = |upper: &IndexFile| {
        let (first, last) = (upper.first_hash(), upper.last_hash);
        of(upper.level + 1).filter(move |file| file.first_hash() <= last && first <= file.last_hash)
    };
    // The deepest level comes first, so that no merge finds a level that is far too large.
    for level in (1..=index.iter().map(|file| file.level).max()?.min(u8::MAX - 1)).rev() {
        let room = (FAN_IN as u64).saturating_pow(u32::from(level) - 1);
        if of(level).map(|f| f.entries).sum::<u64>() > FIRST_LEVEL_ENTRIES.saturating_mul(room) {
            let firsts = RunningEntries::new(of(level + 1).map(|f| (f.first_hash(), f.entries)));
            let lasts = RunningEntries::new(of(level + 1).map(|f| (f.last_hash, f.entries)));
            let cost = |file: &&IndexFile| {
                let begun = firsts.sum_while(|first| first <= file.last_hash);
                let ended = lasts.sum_while(|last| last < file.first_hash());
                begun.saturating_sub(ended) * 16 / file.entries.max(1)
            };
            let cheapest = of(level).min_by_key(cost)?;
            let files = [cheapest].into_iter().chain(below(cheapest).take(OVERLAPS_MAX));
            return Some((files.cloned().collect(), level + 1));
        }
    }
    let files = of(0).take(OVERLAPS_MAX).chain(of(1).take(OVERLAPS_MAX));
    (of(0).count() >= FRESH_FILES).then(|| (files.cloned().collect(), 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_counts_as_settled_only_if_written_for_current_or_earlier_commit() {
        let name = |root| format!("index/{}.idx", file_number(root, u64::MAX));
        assert_eq!([6, 7, 8].map(|root| is_settled(&name(root), 7)), [true, true, false]);
        assert!(!is_settled("index/notes.txt", 7) && !is_settled("index/2026.parquet", 7));
    }

    /// Files with evenly spread hashes stand in for the entries.
    #[test]
    fn index_lookup_among_ten_million_runs_reads_few_files() {
        let file = |number, level, entries, (first, last_hash)| IndexFile {
            number,
            level,
            entries,
            last_hash,
            fences: vec![first],
        };
        let (mut index, mut written) = (Vec::new(), 0);
        for batch in 0..2_000 {
            index.push(file(batch, 0, 5_000, (0, u64::MAX)));
            while let Some((inputs, level)) = index_to_merge(&index) {
                index.retain(|other| !inputs.contains(other));
                let entries: u64 = inputs.iter().map(|input| input.entries).sum();
                assert!(entries < 600_000, "a merge of {entries} entries");
                written += entries;
                let first = inputs.iter().map(IndexFile::first_hash).min().unwrap_or(0);
                let last = inputs.iter().map(|input| input.last_hash).max().unwrap_or(0);
                let count = entries.div_ceil(index_file_entries(level) as u64);
                let width = (last - first) / count;
                let range = |n| (first + n * width, first + (n + 1) * width - 1);
                index.extend(
                    (0..count).map(|n| file(written + n, level, entries / count, range(n))),
                );
            }
        }
        for hash in (0..100).map(|n| n * (u64::MAX / 100)) {
            assert!(index.iter().filter(|file| !file.pages_of(hash).is_empty()).count() <= 8);
        }
        assert!(written < 40 * 10_000_000, "{written} entries were rewritten");
    }
}
