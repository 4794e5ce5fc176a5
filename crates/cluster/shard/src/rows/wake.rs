//! Keys of wake-ups. Their rows have no value.
//!
//! | kind | key | written |
//! |---|---|---|
//! | `T` | namespace, time, run | since release 0.5.0 |
//! | `t` | time, run | before; such a row stays until it fires or moves |

use everspan_storage::Table;
use everspan_types::{NamespaceId, Result, RunId, Time};
use uuid::Uuid;

use super::{ReadRows, keys};

const BY_NAMESPACE: u8 = b'T';
const MIXED: u8 = b't';

/// A wake-up: the time of a run's earliest timer, and the run's ID.
pub(crate) type Wake = (Time, RunId);

/// A key range of wake-up rows (the earliest timer of each run), sorted by time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WakeRange {
    Of(NamespaceId),
    /// The rows from before release 0.5.0, whose keys have no namespace.
    Mixed,
}

impl WakeRange {
    /// The two key ranges that may hold the timer of a run in this namespace: its own, and the shared one of earlier
    /// protocols.
    pub(crate) fn both(namespace: NamespaceId) -> [Self; 2] {
        [Self::Of(namespace), Self::Mixed]
    }

    /// All key ranges that hold timers of runs, each with its earliest timer.
    pub(crate) fn all(table: &Table) -> Result<Vec<(Self, Wake)>> {
        let mut found = Vec::new();
        for kind in [BY_NAMESPACE, MIXED] {
            let (mut start, end) = (vec![kind], vec![kind + 1]);
            while start < end
                && let Some((key, _)) = table.rows(&start, &end, 1)?.pop()
            {
                let first = parse(&key);
                start = first.map_or_else(|| [&key[..], &[0]].concat(), |(range, _)| range.end());
                found.extend(first);
            }
        }
        Ok(found)
    }

    fn prefix(self) -> Vec<u8> {
        let mut key = Vec::with_capacity(41);
        match self {
            Self::Of(namespace) => {
                key.push(BY_NAMESPACE);
                key.extend(namespace.0.as_bytes());
            }
            Self::Mixed => key.push(MIXED),
        }
        key
    }

    fn end(self) -> Vec<u8> {
        keys::past(&self.prefix())
    }

    pub(crate) fn key(self, (at, run): Wake) -> Vec<u8> {
        let mut key = self.prefix();
        key.extend(at.as_nanos().to_be_bytes());
        key.extend(run.0.as_bytes());
        key
    }

    /// Reads up to `limit` timers of runs from `start` on. Also returns the next timer after them, if any.
    pub(crate) fn page(
        self,
        table: &Table,
        start: Wake,
        limit: usize,
    ) -> Result<(Vec<Wake>, Option<Wake>)> {
        let rows = table.rows(&self.key(start), &self.end(), limit + 1)?;
        let mut wakes: Vec<_> = rows.iter().filter_map(|(key, _)| Some(parse(key)?.1)).collect();
        let next = wakes.pop_if(|last| rows.len() > limit && *last > start);
        Ok((wakes, next))
    }
}

pub(crate) fn is_wake(key: &[u8]) -> bool {
    matches!(key.first(), Some(&(BY_NAMESPACE | MIXED)))
}

pub(crate) fn parse(key: &[u8]) -> Option<(WakeRange, Wake)> {
    let (range, rest) = match *key.first()? {
        BY_NAMESPACE => (WakeRange::Of(keys::parse_namespace(key)?), key.get(17..)?),
        _ => (WakeRange::Mixed, key.get(1..)?),
    };
    let (nanos, run) = rest.split_first_chunk()?;
    let at = Time::from_nanos(u64::from_be_bytes(*nanos));
    Some((range, (at, RunId(Uuid::from_slice(run).ok()?))))
}
