//! Keeps the [`Parity`] of the table `rows` in the table `parity`, within the same transactions.
//!
//! Earlier releases know no parity, so triggers delete it when they change a row. A missing or damaged parity is
//! computed again in steps, from the first key on. No log, snapshot or backup has it.

use bytes::Bytes;
use rusqlite::{Connection, OptionalExtension, Result, TransactionBehavior, ffi};
use tracing::warn;

use super::{
    END, hex,
    key_ranges::successor,
    parity::{PARITY_BYTES, Parity},
    sql::{self, Row, RowWriter},
    stored_row::StoredRow,
};
use crate::Ops;

pub(super) const CREATE: &str = "
    CREATE TABLE IF NOT EXISTS parity (id INTEGER PRIMARY KEY, v BLOB NOT NULL);
    CREATE TRIGGER IF NOT EXISTS parity_after_delete AFTER DELETE ON rows BEGIN DELETE FROM parity; END;
    CREATE TRIGGER IF NOT EXISTS parity_after_insert AFTER INSERT ON rows BEGIN DELETE FROM parity; END;
    CREATE TRIGGER IF NOT EXISTS parity_after_update AFTER UPDATE ON rows BEGIN DELETE FROM parity; END;
";
pub(super) const DROP: &str = "
    DROP TRIGGER IF EXISTS parity_after_delete;
    DROP TRIGGER IF EXISTS parity_after_insert;
    DROP TRIGGER IF EXISTS parity_after_update;
    DROP TABLE IF EXISTS parity;
";
/// Starts the checksum, so a parity of another format counts as missing.
const VERSION: u8 = 1;
/// Most rows that one step adds. Writes wait for it.
const STEP_ROWS: usize = 10_000;

/// Stored as its cells, `until`, and a checksum.
struct ParityRecord {
    parity: Parity,
    /// It has the rows with smaller keys.
    until: Bytes,
}

impl ParityRecord {
    fn load(db: &Connection) -> Result<Self> {
        let mut query = db.prepare_cached("SELECT v FROM parity WHERE id = 1")?;
        let found =
            query.query_row([], |row| Ok(row.get_ref(0)?.as_blob().ok().and_then(Self::parse)));
        let empty = || Self { parity: Parity::empty(), until: Bytes::new() };
        Ok(found.optional()?.flatten().unwrap_or_else(empty))
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let (content, _) =
            bytes.split_last_chunk().filter(|(content, sum)| checksum(content) == **sum)?;
        let (cells, until) = content.split_first_chunk::<PARITY_BYTES>()?;
        Some(Self { parity: Parity::from_bytes(cells), until: Bytes::copy_from_slice(until) })
    }

    fn save(&self, db: &Connection) -> Result<()> {
        let mut bytes = [self.parity.as_bytes(), &self.until].concat();
        bytes.extend(checksum(&bytes));
        // Unlike a replacement, an update writes only the pages that change.
        let put = "INSERT INTO parity VALUES (1, ?1) ON CONFLICT DO UPDATE SET v = ?1";
        db.prepare_cached(put)?.execute([bytes]).map(drop)
    }
}

fn checksum(content: &[u8]) -> [u8; 8] {
    sql::sums(&[VERSION], content).to_be_bytes()
}

/// The parity, if it is intact and has all rows.
pub(super) fn complete(db: &Connection) -> Result<Option<Parity>> {
    if !sql::has_table(db, "parity")? {
        return Ok(None);
    }
    let record = sql::or_if_damaged(ParityRecord::load(db).map(Some), None)?;
    Ok(record.filter(|record| record.until == END).map(|record| record.parity))
}

/// Gives an empty database its parity at once. Others get theirs in the background, from [`extend`].
pub(super) fn begin(db: &mut Connection) -> Result<()> {
    let is_empty = db.query_row("SELECT NOT EXISTS (SELECT 1 FROM rows)", [], |row| row.get(0));
    if sql::or_if_damaged(is_empty, false)? && sql::has_table(db, "parity")? {
        extend(db)?;
    }
    Ok(())
}

/// Adds some rows that the parity lacks. Returns true if another step can add more.
pub(super) fn extend(db: &mut Connection) -> Result<bool> {
    let tx = db.transaction_with_behavior(TransactionBehavior::Immediate)?;
    let mut record = ParityRecord::load(&tx)?;
    let (start, mut count) = (record.until.clone(), 0);
    if start == END {
        return Ok(false);
    }
    let damaged = sql::walk(&tx, &start, END, false, |row| {
        record.parity.toggle(&row.stored().ok_or_else(sql::damage)?);
        (record.until, count) = (successor(row.key()), count + 1);
        Ok(count < STEP_ROWS)
    })?;
    match damaged {
        Some(_) if count == 0 => return Ok(false),
        Some(key) => {
            warn!(key = hex(&key), "cannot compute parity data while this record is damaged")
        }
        None if count < STEP_ROWS => record.until = Bytes::from_static(END),
        None => {}
    }
    record.save(&tx)?;
    tx.commit().map(|()| count == STEP_ROWS)
}

/// Applies changes to the rows and their parity, within a transaction.
///
/// It fails at a damaged row, and beside a damaged key. The parity would keep a row that the change has missed, and a
/// rebuild would bring that back.
pub(super) fn write(db: &Connection, ops: Ops<'_>) -> Result<()> {
    let (mut record, mut writer) = (ParityRecord::load(db)?, RowWriter::new(db)?);
    // No row is between these two keys. Changes come in order, so it saves many searches.
    let (mut previous, mut next) = (&[][..], Bytes::new());
    for (key, value) in ops {
        if *key >= record.until {
            writer.write(key, value.as_ref())?;
            continue;
        }
        let mut old = None;
        if *key <= previous || *key >= next {
            (old, next) = seek(db, key)?;
        }
        previous = key;
        if old.is_some() || value.is_some() {
            let new = writer.write(key, value.as_ref())?;
            let new = new.map(|value| StoredRow { key: key.clone(), value });
            old.iter().chain(&new).for_each(|row| record.parity.toggle(row));
        }
    }
    record.save(db)
}

/// The row with a key, and the first key from there on.
fn seek(db: &Connection, key: &Bytes) -> Result<(Option<StoredRow>, Bytes)> {
    let damaged = || {
        let reason =
            format!("the record with key {}, or one beside it, fails its checksum", hex(key));
        rusqlite::Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_CORRUPT), Some(reason))
    };
    let mut query = db.prepare_cached(sql::UP)?;
    let mut rows = query.query([&key[..]])?;
    match rows.next()?.map(|found| Row::new(found).ok_or_else(damaged)).transpose()? {
        Some(row) if row.key() == key => Ok((Some(row.stored().ok_or_else(damaged)?), key.clone())),
        _ if sql::beside(db, sql::DOWN, key)?.is_some() => Err(damaged()),
        next => Ok((None, Bytes::copy_from_slice(next.map_or(END, |row| row.key())))),
    }
}
