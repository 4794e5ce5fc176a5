//! The token with which a client requests the next page of a table.

use everspan_archive_format::{RunKey, Table};
use everspan_types::{Error, Result, Time, decode, encode};
use everspan_visibility::Cursor;
use serde::{Deserialize, Serialize};

const VERSION: u8 = 1;

/// Where a page begins.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(in crate::grpc) enum TablePosition {
    Live(Option<Cursor>),
    Archive(Option<RunKey>),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(in crate::grpc) struct TableToken {
    pub(in crate::grpc) table: Table,
    /// Checksum of the filter.
    pub(in crate::grpc) query: u32,
    /// The time of `NOW()` in the filter, for all pages.
    pub(in crate::grpc) now: Time,
    pub(in crate::grpc) position: TablePosition,
}

impl TableToken {
    pub(in crate::grpc) fn to_bytes(&self) -> Vec<u8> {
        encode(VERSION, self)
    }

    /// `None` for the first page.
    pub(in crate::grpc) fn from_bytes(raw: &[u8]) -> Result<Option<Self>> {
        let token = (!raw.is_empty()).then(|| decode(VERSION, raw)).transpose();
        token.map_err(|_| Error::invalid("unable to deserialize page token"))
    }
}

#[cfg(test)]
mod tests {
    use everspan_types::{RunId, golden::RecordKind};
    use everspan_visibility::{Record, page_of};
    use uuid::Uuid;

    use super::*;

    #[test]
    fn golden_table_page_token_encoding_is_unchanged() {
        let (now, run_id) = (Time::from_millis(1_797_938_009_377), RunId(Uuid::from_u128(7)));
        let record = Record { run_id, start_time: now, close_time: Some(now), ..Record::default() };
        let positions = [
            TablePosition::Live(page_of(vec![record.clone(); 2], 1, Default::default()).next),
            TablePosition::Archive(None),
            TablePosition::Archive(RunKey::of(&record)),
        ];
        let token = |(table, position)| TableToken { table, query: 0x811c_9dc5, now, position };
        let tokens = Table::ALL.into_iter().zip(positions.into_iter().cycle()).map(token);
        let tokens: Vec<_> = tokens.map(Some).collect();
        let rows = tokens.iter().flatten().map(|token| (Vec::new(), token.to_bytes())).collect();
        let manifest_dir = env!("CARGO_MANIFEST_DIR");
        RecordKind { manifest_dir, name: "table-token", version: VERSION }.check(
            &tokens,
            &rows,
            |rows| rows.iter().map(|(_, raw)| TableToken::from_bytes(raw)).collect::<Result<_>>(),
        );
    }
}
