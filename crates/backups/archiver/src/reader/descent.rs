//! Reads one table of one day, latest close first. It fetches a row group only when its rows are next.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use everspan_archive_format::{
    ColumnSet, Day, DayCatalogue, Footer, FormatError, MicrosRange, Row, RunKey, Table, TableFile,
    names,
};

use super::source::{PartSource, ReadResult, unreadable};

/// Time after which a test leaves the rest of a row group for later. All namespaces share the threads that decode.
const TEST_TIME: Duration = Duration::from_millis(50);

/// Decides on a thread that may block whether a row is selected, and may trim it.
pub(super) type RowTest = Arc<dyn Fn(&mut Row) -> Result<bool, FormatError> + Send + Sync>;

/// The times of the runs that a read wants. Files and row groups outside them are skipped.
#[derive(Clone, Debug)]
pub(super) struct RequestedTimes {
    pub(super) closes: MicrosRange,
    pub(super) starts: MicrosRange,
    /// If present, the only close times of interest, latest first.
    pub(super) instants: Option<Vec<i64>>,
}

impl RequestedTimes {
    pub(super) fn has_close_in(&self, closes: MicrosRange) -> bool {
        let closes = self.closes.intersection(closes);
        let Some(instants) = &self.instants else { return closes != MicrosRange::EMPTY };
        let next = instants.get(instants.partition_point(|instant| *instant > closes.last));
        next.is_some_and(|instant| closes.contains(*instant))
    }

    /// Only the files of `workflows` record start times.
    pub(super) fn overlaps(&self, table: Table, closes: MicrosRange, starts: MicrosRange) -> bool {
        self.has_close_in(closes) && (table != Table::Workflows || self.starts.overlaps(starts))
    }
}

/// A row group, or its rows up to `last`.
#[derive(Clone)]
struct UnreadGroup {
    file: TableFile,
    footer: Arc<Footer>,
    group: usize,
    first: RunKey,
    last: RunKey,
}

struct ReadGroup {
    /// In ascending order, without a row if the test refused it.
    rows: Vec<(RunKey, Option<Row>)>,
    memory: usize,
}

fn key_of(table: Table, row: &Row) -> Result<RunKey, FormatError> {
    table
        .key(row)
        .ok_or_else(|| FormatError::Damaged { part: "a row", reason: "it has no key".into() })
}

/// A position in a table.
pub(super) struct Descent<'a> {
    source: &'a PartSource,
    day: Day,
    times: &'a RequestedTimes,
    columns: ColumnSet,
    test: Option<RowTest>,
    /// Both in ascending order of their last rows.
    files: Vec<TableFile>,
    unread: Vec<UnreadGroup>,
    /// In the order in which they were fetched. None is empty.
    read: Vec<ReadGroup>,
    /// Rows with higher keys are skipped.
    ceiling: Option<RunKey>,
    caches_groups: bool,
}

impl<'a> Descent<'a> {
    pub(super) fn new(
        source: &'a PartSource,
        (day, catalogue): (Day, &DayCatalogue),
        (table, columns): (Table, ColumnSet),
        times: &'a RequestedTimes,
        test: Option<RowTest>,
    ) -> Self {
        let is_selected = |file: &&TableFile| times.overlaps(table, file.closes, file.starts);
        let mut files: Vec<_> = catalogue.files_of(table).filter(is_selected).copied().collect();
        files.sort_by_key(|file| file.closes.last);
        let (unread, read) = (Vec::new(), Vec::new());
        Self {
            source,
            day,
            times,
            columns,
            test,
            files,
            unread,
            read,
            ceiling: None,
            caches_groups: false,
        }
    }

    /// Keeps the decoded row groups in the node's cache. It is for reads of single runs, whose neighbours often follow.
    pub(super) fn with_cache(self) -> Self {
        Self { caches_groups: true, ..self }
    }

    /// The memory of the row groups that it holds, in bytes.
    pub(super) fn memory(&self) -> usize {
        self.read.iter().map(|group| group.memory).sum()
    }

    /// Skips all rows above a key, without fetching them.
    pub(super) fn skip_to(&mut self, key: RunKey) {
        self.ceiling = Some(key);
        for group in &mut self.read {
            group.rows.truncate(group.rows.partition_point(|(known, _)| *known <= key));
        }
        self.read.retain(|group| !group.rows.is_empty());
    }

    /// The next row with its key, unless it is below `floor`. The row is absent if the test refused it.
    pub(super) async fn next(
        &mut self,
        floor: Option<RunKey>,
    ) -> ReadResult<Option<(RunKey, Option<Row>)>> {
        loop {
            let tops = self.read.iter().enumerate().filter_map(|(at, group)| {
                group.rows.last().map(|(key, _)| (*key, std::cmp::Reverse(at)))
            });
            let top = tops.max().filter(|(key, _)| Some(*key) >= floor);
            // Only what ends at or above this key can have the next row.
            let bar = top.map(|(key, _)| key).or(floor);
            let group_bar = bar.max(self.unread.last().map(|group| group.last));
            let may_be_next = |file: &mut TableFile| {
                group_bar.is_none_or(|bar| file.closes.last >= bar.close_micros)
            };
            if let Some(file) = self.files.pop_if(may_be_next) {
                self.open(file).await?;
            } else if let Some(group) = self.unread.pop_if(|group| Some(group.last) >= bar) {
                match self.caches_groups {
                    true => self.fetch_cached(group).await?,
                    false => self.fetch(group).await?,
                }
            } else {
                let Some((_, std::cmp::Reverse(at))) = top else { return Ok(None) };
                let row = self.read[at].rows.pop();
                if self.read[at].rows.is_empty() {
                    self.read.remove(at);
                }
                return Ok(row);
            }
        }
    }

    async fn open(&mut self, file: TableFile) -> ReadResult<()> {
        if self.ceiling.is_some_and(|ceiling| file.closes.first > ceiling.close_micros) {
            return Ok(());
        }
        let footer = self.source.footer(self.day, &file).await?;
        for (group, rows) in footer.groups().iter().enumerate() {
            if self.times.overlaps(file.table, rows.closes(), rows.starts) {
                let (footer, first, last) = (footer.clone(), rows.first, rows.last);
                self.unread.push(UnreadGroup { file, footer, group, first, last });
            }
        }
        self.unread.sort_by_key(|unread| (unread.last, unread.group));
        Ok(())
    }

    async fn fetch_cached(&mut self, unread: UnreadGroup) -> ReadResult<()> {
        let UnreadGroup { file, footer, group, first, last } = unread;
        let (columns, ceiling) = (self.columns, self.ceiling.unwrap_or(last));
        if first > ceiling {
            return Ok(());
        }
        let name = names::table_file(file.table, self.day, file.number);
        let (entry, memory) =
            (format!("{name} {group} {columns:?}"), footer.groups()[group].memory);
        let all = match self.source.get_cached::<Vec<(RunKey, Row)>>(&entry) {
            Some(all) => all,
            None => {
                let bytes =
                    self.source.part(&name, file.bytes, footer.range(group, columns)).await?;
                let decoded = self.source.decode(&name, move || {
                    let rows = footer.decode_group(group, columns, bytes)?.into_iter();
                    rows.map(|row| Ok((key_of(file.table, &row)?, row)))
                        .collect::<Result<Vec<_>, FormatError>>()
                });
                self.source.keep(&entry, decoded.await?, memory)
            }
        };
        let mut rows = Vec::new();
        for (key, row) in all.iter() {
            if *key <= ceiling && self.times.closes.contains(key.close_micros) {
                let mut row = row.clone();
                let is_selected = self.test.as_ref().map_or(Ok(true), |test| test(&mut row));
                rows.push((*key, is_selected.map_err(|e| unreadable(&name, &e))?.then_some(row)));
            }
        }
        if !rows.is_empty() {
            self.read.push(ReadGroup { rows, memory });
        }
        Ok(())
    }

    async fn fetch(&mut self, unread: UnreadGroup) -> ReadResult<()> {
        let UnreadGroup { file, footer, group, first, last } = unread.clone();
        let (columns, test) = (self.columns, self.test.clone());
        let ceiling = self.ceiling.map_or(last, |ceiling| ceiling.min(last));
        if first > ceiling {
            return Ok(());
        }
        let name = names::table_file(file.table, self.day, file.number);
        let bytes = self.source.part(&name, file.bytes, footer.range(group, columns)).await?;
        let memory = footer.groups()[group].memory;
        let tested = self.source.decode(&name, move || {
            let decoded = footer.decode_group(group, columns, bytes)?;
            let (mut rows, until) = (Vec::<(RunKey, _)>::new(), Instant::now() + TEST_TIME);
            for mut row in decoded.into_iter().rev() {
                let key = key_of(file.table, &row)?;
                if key > ceiling {
                    continue;
                }
                let has_advanced = rows.last().is_some_and(|(above, _)| key < *above);
                if test.is_some() && has_advanced && Instant::now() >= until {
                    return Ok((rows, Some(key)));
                }
                let is_selected = test.as_ref().map_or(Ok(true), |test| test(&mut row))?;
                rows.push((key, is_selected.then_some(row)));
            }
            Ok((rows, None))
        });
        let (mut rows, untested) = tested.await?;
        if let Some(last) = untested {
            self.unread.push(UnreadGroup { last, ..unread });
            self.unread.sort_by_key(|unread| (unread.last, unread.group));
        }
        if !rows.is_empty() {
            rows.reverse();
            self.read.push(ReadGroup { rows, memory });
        }
        Ok(())
    }
}
