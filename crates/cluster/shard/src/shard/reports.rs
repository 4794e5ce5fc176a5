//! Reports that read a shard's rows, for operators and for checks.

use everspan_types::{Error, Result, RunId, Usage};

use crate::{
    gates::reports::{GateQuery, GateReport},
    rows::{history, keys},
    shard::Shard,
    summaries::usage::{UsageByNamespace, read_total},
    usage::of_run,
};

impl Shard {
    /// The permit holders and waiters of one concurrency-limit key. None if the shard does not own that key.
    ///
    /// # Errors
    /// If rows cannot be read.
    pub fn gate_report(&self, query: &GateQuery) -> Result<Option<GateReport>> {
        GateReport::read(&self.store.table, self.store.slot_record().slots, query)
    }

    /// The stored totals and the actual usage of all runs, by namespace. For checks: it reads every
    /// run.
    ///
    /// # Errors
    /// If rows cannot be read.
    pub fn compare_usage(&self) -> Result<(UsageByNamespace, UsageByNamespace)> {
        let (mut stored, mut real) = (UsageByNamespace::new(), UsageByNamespace::new());
        for (key, raw) in self.store.scan(keys::USAGE, &keys::past(keys::USAGE), usize::MAX)? {
            stored.insert(keys::parse_usage(&key)?, read_total(&raw)?);
        }
        let (mut last, end) = (RunId::FIRST, keys::past(b"r"));
        while let Some((key, _)) = self.store.scan(&keys::past(&keys::run(last)), &end, 1)?.pop() {
            last = keys::parse_run(&key).ok_or_else(|| Error::internal("a run's key"))?;
            let Some(run) = self.store.load_any(last)? else { continue };
            // Counts the bytes of the rows, since the run's own number is what is checked.
            let (first, past) = (keys::histories(last), keys::past(&keys::histories(last)));
            let rows = self.store.scan(&first, &past, usize::MAX)?;
            let bytes: usize =
                rows.iter().map(|(_, row)| history::plain_len(row)).sum::<Result<_>>()?;
            let info = &run.state().info;
            let usage = Usage { bytes: i64::try_from(bytes).unwrap_or(i64::MAX), ..of_run(info) };
            let total: &mut Usage = real.entry(info.namespace).or_default();
            *total += usage;
        }
        real.retain(|_, total| !total.is_none());
        Ok((stored, real))
    }
}
