//! Adds to, reads, moves and deletes the [rows of statistics](crate::rows::statistics).

use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};

use bytes::Bytes;
use everspan_storage::Batch;
use everspan_types::{
    Error, NamespaceId, Result, Slots, Time, decode, encode,
    statistics::{OTHER_TYPES, Resolution, TypeTotals},
    wire::Tagged,
};
use serde::de::DeserializeOwned;

use crate::{
    rows::{
        keys::past,
        statistics::{
            IntervalTotals, STATISTICS_ID, StatisticsBatch, StatisticsChange, StatisticsHead,
            StatisticsPage, StatisticsQuery, VERSION, head_key, interval_key, parse_series_key,
            resolution_key, series_key, slot_key,
        },
    },
    store::ShardStore,
};

/// Most names of one kind that a namespace counts separately on one day.
const NAMES_MAX: usize = 200;
/// Most senders whose last batch is remembered. Only a sender that repeats a batch needs its entry.
const SENDERS_MAX: usize = 32;
/// Most rows that one step reads, moves or deletes. Calls wait meanwhile.
const ROWS_MAX: usize = 600;

fn decode_row<T: DeserializeOwned>(raw: &[u8]) -> Result<T> {
    decode(VERSION, raw).map_err(|error| Error::internal(format!("statistics: {error}")))
}

impl ShardStore {
    /// The rows that make a change. An empty batch means that it is made already.
    pub(crate) fn change_statistics(&self, now: Time, change: &StatisticsChange) -> Result<Batch> {
        self.check_owns(change.namespace, STATISTICS_ID)?;
        let mut rows = Batch::default();
        match &change.batch {
            Some(batch) => self.add_statistics(now, change.namespace, batch, &mut rows)?,
            None => {
                let head = head_key(change.namespace);
                self.delete_some(&head, &past(&head), &mut rows)?;
            }
        }
        Ok(rows)
    }

    fn delete_some(&self, start: &[u8], end: &[u8], rows: &mut Batch) -> Result<()> {
        self.scan(start, end, ROWS_MAX)?.into_iter().for_each(|(key, _)| rows.delete(key));
        Ok(())
    }

    fn statistics_head(&self, namespace: NamespaceId) -> Result<Option<StatisticsHead>> {
        self.get(&head_key(namespace))?.map(|raw| decode_row(&raw)).transpose()
    }

    fn add_statistics(
        &self,
        now: Time,
        namespace: NamespaceId,
        batch: &StatisticsBatch,
        rows: &mut Batch,
    ) -> Result<()> {
        let new = StatisticsHead { since: now, senders: Vec::new(), extensions: Tagged(()) };
        let mut head = self.statistics_head(namespace)?.unwrap_or(new);
        if head.senders.iter().any(|(id, last)| *id == batch.sender && *last >= batch.sequence) {
            return Ok(());
        }
        head.senders.retain(|(id, _)| *id != batch.sender);
        head.senders.insert(0, (batch.sender, batch.sequence));
        head.senders.truncate(SENDERS_MAX);
        let (mut changed, mut names) = (BTreeMap::new(), BTreeMap::new());
        for row in &batch.rows {
            head.since = head.since.min(row.start);
            let name = self.admitted_name(namespace, row, &mut names)?;
            for resolution in Resolution::ALL.into_iter().filter(|r| row.start >= r.oldest(now)) {
                let interval = interval_key(namespace, resolution, row.start);
                let totals: &mut Tagged<TypeTotals> =
                    match changed.entry(series_key(&interval, row.kind, name)) {
                        Entry::Occupied(entry) => entry.into_mut(),
                        Entry::Vacant(entry) => {
                            let stored = self.get(entry.key())?.map(|raw| decode_row(&raw));
                            entry.insert(stored.transpose()?.unwrap_or_default())
                        }
                    };
                totals.0.add(&row.totals.0);
            }
        }
        for resolution in Resolution::ALL {
            let oldest = interval_key(namespace, resolution, resolution.oldest(now));
            self.delete_some(&resolution_key(namespace, resolution), &oldest, rows)?;
        }
        changed.into_iter().for_each(|(key, totals)| rows.put(key, encode(VERSION, &totals)));
        rows.put(head_key(namespace), encode(VERSION, &head));
        Ok(())
    }

    /// A row's own name, or [`OTHER_TYPES`] if its day has too many. `names` caches the keys of each day and kind.
    fn admitted_name<'r>(
        &self,
        namespace: NamespaceId,
        row: &'r IntervalTotals,
        names: &mut BTreeMap<Vec<u8>, BTreeSet<Bytes>>,
    ) -> Result<&'r str> {
        let day = interval_key(namespace, Resolution::Day, row.start);
        let key = Bytes::from(series_key(&day, row.kind, &row.name));
        if row.name == OTHER_TYPES || self.get(&key)?.is_some() {
            return Ok(&row.name);
        }
        let known = match names.entry(series_key(&day, row.kind, "")) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let stored = self.scan(entry.key(), &past(entry.key()), NAMES_MAX + 1)?;
                let others = series_key(&day, row.kind, OTHER_TYPES);
                let keys = stored.into_iter().map(|(key, _)| key);
                entry.insert(keys.filter(|key| *key != others).collect())
            }
        };
        if known.len() >= NAMES_MAX && !known.contains(&key) {
            return Ok(OTHER_TYPES);
        }
        known.insert(key);
        Ok(&row.name)
    }

    pub(crate) fn statistics(&self, query: &StatisticsQuery) -> Result<StatisticsPage> {
        self.check_owns(query.namespace, STATISTICS_ID)?;
        let prefix = resolution_key(query.namespace, query.resolution);
        let found = self.scan(query.from.as_ref().max(&prefix[..]), &past(&prefix), ROWS_MAX)?;
        let last = found.last().filter(|_| found.len() == ROWS_MAX);
        let next = last.map(|(key, _)| [key.as_ref(), &[0]].concat().into());
        let row = |(key, raw): &(Bytes, Bytes)| {
            let series = parse_series_key(key);
            let (start, kind, name) =
                series.ok_or_else(|| Error::internal("a key of statistics"))?;
            Ok(IntervalTotals { start, kind, name: name.to_owned(), totals: decode_row(raw)? })
        };
        Ok(StatisticsPage {
            since: self.statistics_head(query.namespace)?.map(|head| head.since),
            rows: found.iter().map(row).collect::<Result<_>>()?,
            next,
            extensions: Tagged(()),
        })
    }

    /// Adds to `rows` some of the statistics in hash slots that move to another shard. Returns true if that was all.
    pub(crate) fn take_statistics(&self, slots: Slots, rows: &mut Batch) -> Result<bool> {
        let found = self.scan(&slot_key(slots.start), &slot_key(slots.end), ROWS_MAX)?;
        let is_all = found.len() < ROWS_MAX;
        found.into_iter().for_each(|(key, value)| rows.put(key, value));
        Ok(is_all)
    }
}

#[cfg(test)]
mod tests;
