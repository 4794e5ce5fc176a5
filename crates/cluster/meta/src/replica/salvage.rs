//! Tolerates damaged rows in a single-node standby. The primary's backup has all rows except those about this cluster
//! itself. So the replica continues without the damaged rows, until the standby replaces them from that backup.

use bytes::Bytes;
use everspan_storage::{Error as StoreError, Table};
use everspan_types::{Error, Result};

use super::{Replica, RowsError, read};
use crate::state::{Meta, backup::is_backed_up, claim::CLAIMS, role::ClusterRole};

/// Reads all metadata records, with `None` for each damaged value. Returns `None` unless the cluster is a standby, and
/// the records that backups exclude are intact.
fn rows_of_standby(table: &Table) -> Option<Vec<(Bytes, Option<Bytes>)>> {
    let (start, end) = Meta::ROWS;
    let mut own = Vec::new();
    for kind in (start[0]..end[0]).filter(|kind| !is_backed_up(&[*kind])) {
        own.extend(table.scan_committed(&[kind], &[kind + 1], usize::MAX).ok()?);
    }
    table.get(CLAIMS).ok()?;
    if !matches!(Meta::load(&own).ok()?.snapshot().role, ClusterRole::Standby { .. }) {
        return None;
    }
    table.drop_damaged_keys(start, end).ok()?;
    let (mut rows, mut from) = (Vec::new(), start.to_vec());
    while let Some(key) = table.first_key(&from, end, false).ok()? {
        from = [&key[..], &[0]].concat();
        let value = match table.get(&key) {
            Err(StoreError::Corrupt(_)) => None,
            value => value.ok()?,
        };
        rows.push((key, value));
    }
    Some(rows)
}

/// Loads the metadata from the database. A single-node standby skips damaged records, because it can get them from its
/// primary's backup.
pub(super) fn read_or_salvage(table: &Table, has_others: bool) -> Result<Meta, RowsError> {
    let salvage = || {
        let rows = rows_of_standby(table)?.into_iter();
        Meta::load(&rows.filter_map(|(key, value)| Some((key, value?))).collect::<Vec<_>>()).ok()
    };
    match read(table) {
        Err(damage @ RowsError::Damaged(_)) if !has_others => salvage().ok_or(damage),
        other => other,
    }
}

/// Reads the metadata records that a standby replaces from its primary's backup. A damaged record is returned empty, so
/// that it differs from any valid one.
pub(super) fn replaceable_rows(table: &Table) -> Option<Vec<(Bytes, Bytes)>> {
    let rows = rows_of_standby(table)?.into_iter().filter(|(key, _)| is_backed_up(key));
    Some(rows.map(|(key, value)| (key, value.unwrap_or_default())).collect())
}

impl<C> Replica<C> {
    /// Fails while metadata records that an earlier read found damaged are still damaged: with `Damaged` if a standby
    /// can replace them from its primary's backup, and otherwise with `Internal`.
    pub(super) fn check_known_damage(&mut self) -> Result<()> {
        if !self.table.has_damage() {
            return Ok(());
        }
        match read(&self.table) {
            Err(RowsError::Damaged(row)) if rows_of_standby(&self.table).is_some() => {
                Err(Error::Damaged(row))
            }
            Err(RowsError::Damaged(row)) => Err(Error::internal(row)),
            Err(RowsError::Now(what) | RowsError::Never(what)) => Err(Error::unavailable(what)),
            Ok(_) => {
                self.table.take_damage();
                Ok(())
            }
        }
    }
}
