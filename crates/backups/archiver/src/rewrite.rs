//! Makes the writer's files: from closed runs, and from other files. Pure.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use everspan_archive_format::{
    ColumnSet, Footer, FormatError, HistoriesObject, HistoriesWriter, HistoryLocation, MicrosRange,
    Result, Row, RowGroup, RunKey, Steps, Table, TableFile, TableWriter, decode_block,
    encode_description, history_location, set_history_location, workflow_row,
};
use everspan_proto::{
    workflow::PendingActivityInfo, workflowservice::DescribeWorkflowExecutionResponse,
};
use everspan_shard::RunName;
use everspan_types::RunId;
use everspan_visibility::Record;

/// Objects of histories below this size are joined when their tables are merged.
const SMALL_OBJECT_BYTES: u64 = 512 << 10;
/// Most objects that are joined at a time.
const JOINED_MAX: usize = 64;

/// A closed run on its way to the archive.
#[derive(Clone, Debug)]
pub struct ClosedRun {
    pub record: Record,
    /// Encoded: a batch holds thousands of runs, and a decoded description takes kilobytes.
    description: Bytes,
    pending_activities: Vec<PendingActivityInfo>,
    /// Consecutive encoded `History` messages.
    pub history: Vec<Bytes>,
}

impl ClosedRun {
    /// A run with what lists show, what a description shows, and its history.
    #[must_use]
    pub fn new(
        record: Record,
        description: DescribeWorkflowExecutionResponse,
        history: Vec<Bytes>,
    ) -> Self {
        let pending_activities = description.pending_activities.clone();
        Self { record, description: encode_description(description), pending_activities, history }
    }

    pub(crate) fn name(&self) -> RunName {
        RunName { workflow_id: self.record.workflow_id.clone(), run_id: self.record.run_id }
    }
}

/// The objects for new runs of one day.
#[derive(Debug, Default)]
pub(crate) struct NewFiles {
    pub(crate) tables: Vec<(Bytes, TableFile)>,
    pub(crate) histories: Option<(Bytes, HistoriesObject)>,
    /// Runs with an event that does not decode. Their histories are whole, but their steps end there.
    pub(crate) undecoded: Vec<RunId>,
}

/// Writes the histories of runs. Returns the object, and the location of each run in it.
pub(crate) fn histories_of(
    runs: &BTreeMap<RunKey, Box<ClosedRun>>,
    number: u64,
) -> Result<((Bytes, HistoriesObject), Vec<HistoryLocation>)> {
    let mut histories = HistoriesWriter::new(number);
    runs.values().try_for_each(|run| histories.push(&run.history))?;
    let (body, locations) = histories.finish()?;
    let closes = runs.keys().map(|key| MicrosRange::at(key.close_micros));
    let closes = closes.fold(MicrosRange::EMPTY, MicrosRange::union);
    let (runs, bytes) = (runs.len() as u64, body.len() as u64);
    Ok(((body, HistoriesObject { number, runs, bytes, closes }), locations))
}

/// Writes runs of one day. The files are in different folders, so they share one number.
pub(crate) fn files_of(
    runs: BTreeMap<RunKey, Box<ClosedRun>>,
    number: u64,
    keeps_histories: bool,
) -> Result<NewFiles> {
    let (mut new, mut locations) = (NewFiles::default(), Vec::new());
    if keeps_histories {
        let histories;
        (histories, locations) = histories_of(&runs, number)?;
        new.histories = Some(histories);
    }
    let mut writers = Table::ALL.into_iter().map(TableWriter::new).collect::<Result<Vec<_>>>()?;
    for (at, run) in runs.into_values().enumerate() {
        let mut steps = Steps::new(&run.record);
        if run.history.iter().try_for_each(|piece| steps.add_encoded(piece)).is_err() {
            new.undecoded.push(run.record.run_id);
        }
        steps.add_pending(&run.pending_activities);
        let mut steps = steps.finish();
        for (table, writer) in Table::ALL.into_iter().zip(&mut writers) {
            if table == Table::Workflows {
                let location = locations.get(at).copied();
                writer.push(workflow_row(&run.record, Some(run.description.clone()), location))?;
            }
            steps.take(table).into_iter().try_for_each(|row| writer.push(row))?;
        }
    }
    let filled = writers.into_iter().filter(|writer| writer.rows() > 0);
    new.tables = filled.map(|writer| writer.finish(number)).collect::<Result<_>>()?;
    Ok(new)
}

fn part(whole: &Bytes, start: u64, end: u64) -> Result<Bytes> {
    let range = usize::try_from(start).ok().zip(usize::try_from(end).ok());
    let found = range.and_then(|(start, end)| whole.get(start..end));
    found.map(|found| whole.slice_ref(found)).ok_or_else(|| damage_error("it is too short"))
}

fn damage_error(reason: &str) -> FormatError {
    FormatError::Damaged { part: "an object", reason: reason.into() }
}

/// Reads a whole file in order. It decodes a row group only when its first row is needed.
#[derive(Debug)]
pub(crate) struct FileRows {
    table: Table,
    whole: Bytes,
    footer: Footer,
    /// The groups that are not read yet.
    groups: VecDeque<usize>,
    rows: VecDeque<Row>,
}

impl FileRows {
    pub(crate) fn new(file: &TableFile, whole: Bytes) -> Result<Self> {
        let range = file.footer_range();
        let footer = Footer::decode(file, part(&whole, range.start, range.end)?)?;
        let groups = (0..footer.groups().len()).collect();
        Ok(Self { table: file.table, whole, footer, groups, rows: VecDeque::new() })
    }

    /// Leaves out damaged groups. None if the footer is damaged.
    pub(crate) fn without_damage(file: &TableFile, whole: Bytes) -> Result<Option<Self>> {
        let rows = match Self::new(file, whole) {
            Err(FormatError::Damaged { .. }) => return Ok(None),
            rows => rows?,
        };
        let mut groups = rows.groups.clone();
        groups.retain(|at| rows.group(*at, ColumnSet::ALL).is_ok());
        Ok(Some(Self { groups, ..rows }))
    }

    fn group(&self, group: usize, columns: ColumnSet) -> Result<Vec<Row>> {
        let range = self.footer.range(group, columns);
        self.footer.decode_group(group, columns, part(&self.whole, range.start, range.end)?)
    }

    pub(crate) fn pick<T>(
        &self,
        columns: ColumnSet,
        pick: impl Fn(&Row) -> Option<T>,
    ) -> Result<Vec<T>> {
        let mut found = Vec::new();
        for &at in &self.groups {
            found.extend(self.group(at, columns)?.iter().filter_map(&pick));
        }
        Ok(found)
    }

    /// The selected rows of the selected groups.
    pub(crate) fn find(
        &self,
        may_have: impl Fn(&RowGroup) -> bool,
        is_selected: impl Fn(&Row) -> bool,
    ) -> Result<Vec<Row>> {
        let mut found = Vec::new();
        for (at, _) in self.footer.groups().iter().enumerate().filter(|(_, g)| may_have(g)) {
            found.extend(self.group(at, ColumnSet::ALL)?.into_iter().filter(&is_selected));
        }
        Ok(found)
    }

    fn next_key(&self) -> Option<RunKey> {
        match self.rows.front() {
            Some(row) => self.table.key(row),
            None => self.footer.groups().get(*self.groups.front()?).map(|group| group.first),
        }
    }

    fn pop(&mut self) -> Result<Option<Row>> {
        if self.rows.is_empty()
            && let Some(at) = self.groups.pop_front()
        {
            self.rows = self.group(at, ColumnSet::ALL)?.into();
        }
        Ok(self.rows.pop_front())
    }
}

/// Merges files of one table. `keep` may change a row, and returns false to drop it. None if no row is left.
pub(crate) fn merge(
    table: Table,
    mut files: Vec<FileRows>,
    number: u64,
    mut keep: impl FnMut(&mut Row) -> bool,
) -> Result<Option<(Bytes, TableFile)>> {
    let mut writer = TableWriter::new(table)?;
    let mut keys: BTreeSet<(RunKey, usize)> =
        files.iter().enumerate().filter_map(|(at, file)| Some((file.next_key()?, at))).collect();
    while let Some((_, at)) = keys.pop_first() {
        if let Some(mut row) = files[at].pop()?
            && keep(&mut row)
        {
            writer.push(row)?;
        }
        keys.extend(files[at].next_key().map(|key| (key, at)));
    }
    (writer.rows() > 0).then(|| writer.finish(number)).transpose()
}

/// Joins small objects of histories while the file of `workflows` that names them is merged. No other file names them.
#[derive(Debug)]
pub(crate) struct Joining {
    small: BTreeMap<u64, HistoriesObject>,
    bytes_max: u64,
    offsets: BTreeMap<u64, u64>,
    /// The objects in the order of their bytes.
    pub(crate) parts: Vec<HistoriesObject>,
    pub(crate) joined: HistoriesObject,
}

impl Joining {
    pub(crate) fn new(objects: &[HistoriesObject], number: u64, bytes_max: u64) -> Self {
        let small = objects.iter().filter(|object| object.bytes < SMALL_OBJECT_BYTES);
        Self {
            small: small.map(|object| (object.number, *object)).collect(),
            bytes_max,
            offsets: BTreeMap::new(),
            parts: Vec::new(),
            joined: HistoriesObject { number, ..HistoriesObject::default() },
        }
    }

    /// Points a row at the joined object, if its own is part of it.
    pub(crate) fn relocate(&mut self, row: &mut Row) {
        let Some(location) = history_location(row) else { return };
        let joined = &mut self.joined;
        if let Some(object) = self.small.remove(&location.object)
            && joined.bytes + object.bytes <= self.bytes_max
            && self.parts.len() < JOINED_MAX
        {
            self.offsets.insert(object.number, joined.bytes);
            self.parts.push(object);
            (joined.bytes, joined.runs) = (joined.bytes + object.bytes, joined.runs + object.runs);
            joined.closes = joined.closes.union(object.closes);
        }
        if let Some(start) = self.offsets.get(&location.object) {
            let moved = HistoryLocation {
                object: joined.number,
                offset: start + location.offset,
                ..location
            };
            set_history_location(row, Some(moved));
        }
    }
}

/// Where the other histories of an object are after some were cut out.
#[derive(Debug, Default)]
pub(crate) struct Relocation {
    number: u64,
    /// The new locations of histories in rewritten blocks, by their old offsets and items.
    rewritten: BTreeMap<(u64, u32), HistoryLocation>,
    /// The new start of each stretch of untouched blocks, by its old start.
    stretches: BTreeMap<u64, u64>,
}

impl Relocation {
    pub(crate) fn of(&self, old: HistoryLocation) -> HistoryLocation {
        if let Some(new) = self.rewritten.get(&(old.offset, old.item)) {
            return *new;
        }
        let (before, after) = self.stretches.range(..=old.offset).next_back().unwrap_or((&0, &0));
        HistoryLocation { object: self.number, offset: old.offset - before + after, ..old }
    }
}

/// An object of histories without some of them. Only their blocks are compressed again.
pub(crate) fn without_histories(
    whole: &Bytes,
    erased: &[HistoryLocation],
    number: u64,
) -> Result<(Bytes, Relocation)> {
    let mut blocks = BTreeMap::<(u64, u64), BTreeSet<u32>>::new();
    for location in erased {
        blocks.entry((location.offset, location.length)).or_default().insert(location.item);
    }
    let (mut new, mut read) = (Vec::new(), 0);
    let mut relocation = Relocation { number, ..Relocation::default() };
    for ((offset, length), items) in blocks {
        new.extend_from_slice(&part(whole, read, offset)?);
        read = offset.saturating_add(length);
        let histories = (0..).zip(decode_block(&part(whole, offset, read)?)?);
        let kept: Vec<(u32, Bytes)> = histories.filter(|(item, _)| !items.contains(item)).collect();
        let mut writer = HistoriesWriter::new(number);
        kept.iter().try_for_each(|(_, history)| writer.push(&[history]))?;
        let (block, locations) = writer.finish()?;
        for ((item, _), location) in kept.iter().zip(locations) {
            let moved = HistoryLocation { offset: new.len() as u64 + location.offset, ..location };
            relocation.rewritten.insert((offset, *item), moved);
        }
        new.extend_from_slice(&block);
        relocation.stretches.insert(read, new.len() as u64);
    }
    new.extend_from_slice(&part(whole, read, whole.len() as u64)?);
    Ok((new.into(), relocation))
}

/// The histories at these locations, except those in damaged blocks.
pub(crate) fn readable_histories(
    whole: &Bytes,
    locations: &[HistoryLocation],
) -> impl Iterator<Item = (HistoryLocation, Bytes)> {
    locations.chunk_by(|a, b| a.offset == b.offset).flat_map(move |same| {
        let block = part(whole, same[0].offset, same[0].offset.saturating_add(same[0].length));
        let histories = block.and_then(|block| decode_block(&block)).unwrap_or_default();
        same.iter().filter_map(move |at| Some((*at, histories.get(at.item as usize)?.clone())))
    })
}

/// An object with only the [`readable_histories`], and the old and the new location of each.
pub(crate) fn with_histories(
    whole: &Bytes,
    locations: &[HistoryLocation],
    number: u64,
) -> Result<(Bytes, Vec<(HistoryLocation, HistoryLocation)>)> {
    let (mut writer, mut old) = (HistoriesWriter::new(number), Vec::new());
    for (location, history) in readable_histories(whole, locations) {
        writer.push(&[history])?;
        old.push(location);
    }
    let (body, new) = writer.finish()?;
    Ok((body, old.into_iter().zip(new).collect()))
}
