//! The rows of a namespace's statistics, and the requests about them.
//!
//! One shard has all of a namespace's rows: the owner of its [`STATISTICS_ID`]. So a page reads one key range, and
//! the rows that change are neighbours. Their keys begin with `S`, the hash slot and the namespace.
//!
//! | rest of the key | value |
//! |---|---|
//! | nothing | [`StatisticsHead`] |
//! | resolution, start of the interval in seconds, kind, name | [`TypeTotals`] |

use bytes::Bytes;
use everspan_types::{
    NamespaceId, Time, slot,
    statistics::{Resolution, SeriesKind, TypeTotals},
    wire::Tagged,
};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// Takes the place of a workflow ID when the shard of a namespace's statistics is chosen.
pub(crate) const STATISTICS_ID: &str = "";
pub(crate) const VERSION: u8 = 1;
/// The length of a head's key.
const HEAD_BYTES: usize = 19;

/// The row that a namespace has once anything is counted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct StatisticsHead {
    /// The start of the earliest interval that was ever counted.
    pub(crate) since: Time,
    /// The server processes that sent the latest batches, each with its last sequence number. The latest is first.
    pub(crate) senders: Vec<(Uuid, u64)>,
    pub(crate) extensions: Tagged<()>,
}

/// The totals of one series in the interval that begins at `start`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct IntervalTotals {
    pub start: Time,
    pub kind: SeriesKind,
    pub name: String,
    pub totals: Tagged<TypeTotals>,
}

/// What a node has counted in a namespace since its previous batch.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StatisticsBatch {
    /// Identifies the server process.
    pub(crate) sender: Uuid,
    /// Grows with each of the sender's batches, so that a repeated one is ignored.
    pub(crate) sequence: u64,
    /// In intervals of the finest resolution.
    pub(crate) rows: Vec<IntervalTotals>,
}

/// A change of a namespace's statistics.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StatisticsChange {
    pub(crate) namespace: NamespaceId,
    /// What to add. None deletes some of the namespace's rows instead.
    pub(crate) batch: Option<StatisticsBatch>,
    pub(crate) extensions: Tagged<()>,
}

/// A request for the next rows of a namespace's statistics.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StatisticsQuery {
    pub(crate) namespace: NamespaceId,
    pub(crate) resolution: Resolution,
    /// The first key that may be returned.
    pub(crate) from: Bytes,
    pub(crate) extensions: Tagged<()>,
}

/// Rows of a namespace's statistics, the oldest first.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct StatisticsPage {
    /// See [`StatisticsHead::since`]. None if nothing was ever counted.
    pub(crate) since: Option<Time>,
    pub(crate) rows: Vec<IntervalTotals>,
    /// Where the next page begins, if there may be one.
    pub(crate) next: Option<Bytes>,
    pub(crate) extensions: Tagged<()>,
}

/// The key prefix of the statistics in a hash slot.
pub(crate) fn slot_key(slot: u16) -> Vec<u8> {
    [&b"S"[..], &slot.to_be_bytes()].concat()
}

/// The key of a namespace's head, and the prefix of its other rows.
pub(crate) fn head_key(namespace: NamespaceId) -> Vec<u8> {
    [&slot_key(slot(namespace, STATISTICS_ID))[..], namespace.0.as_bytes()].concat()
}

pub(crate) fn resolution_key(namespace: NamespaceId, resolution: Resolution) -> Vec<u8> {
    [&head_key(namespace)[..], &[resolution as u8]].concat()
}

/// The key prefix of the interval that contains `time`.
pub(crate) fn interval_key(namespace: NamespaceId, resolution: Resolution, time: Time) -> Vec<u8> {
    let seconds = resolution.floor(time).since(Time::ZERO).as_secs();
    [&resolution_key(namespace, resolution)[..], &seconds.to_be_bytes()].concat()
}

/// The key of a series in the interval with this prefix.
pub(crate) fn series_key(interval: &[u8], kind: SeriesKind, name: &str) -> Vec<u8> {
    [interval, &[kind as u8], name.as_bytes()].concat()
}

/// The start of the interval, the kind and the name in a [`series_key`].
pub(crate) fn parse_series_key(key: &[u8]) -> Option<(Time, SeriesKind, &str)> {
    let (seconds, rest) = key.get(HEAD_BYTES + 1..)?.split_first_chunk()?;
    let (kind, name) = rest.split_first()?;
    let start = Time::from_nanos(u64::from_be_bytes(*seconds).checked_mul(1_000_000_000)?);
    Some((start, *SeriesKind::ALL.get(usize::from(*kind))?, str::from_utf8(name).ok()?))
}
