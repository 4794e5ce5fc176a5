//! The stored forms of history rows.

#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use bytes::Bytes;
use everspan_proto::{
    common::Payload,
    history::{History, HistoryEvent},
    sdk::UserMetadata,
};
use everspan_shard::{Shard, ShardMap, decompress_row, seal, unseal_rows};
use everspan_storage::{Batch, MemStore, Table};
use everspan_types::{Limits, RunId, ShardId, golden::RecordKind};
use prost::Message;
use uuid::Uuid;

const RUN: RunId = RunId(Uuid::from_u128(2));

fn shard() -> Shard {
    let table = Table::open(ShardId(1), Arc::<MemStore>::default()).unwrap();
    Shard::new(ShardId(1), table, Arc::new(Limits::default()), ShardMap::initial(1))
}

fn key(first_event_id: i64) -> Vec<u8> {
    [&b"h"[..], RUN.0.as_bytes(), &first_event_id.to_be_bytes()].concat()
}

fn event(event_id: i64, data: Vec<u8>) -> HistoryEvent {
    let summary = Some(Payload { data: data.into(), ..Payload::default() });
    let user_metadata = Some(UserMetadata { summary, details: None });
    HistoryEvent { event_id, user_metadata, ..HistoryEvent::default() }
}

fn row(events: &[HistoryEvent]) -> Bytes {
    History { events: events.to_vec() }.encode_to_vec().into()
}

fn text(bytes: usize) -> Vec<u8> {
    b"order ".iter().copied().cycle().take(bytes).collect()
}

fn noise(bytes: usize) -> Vec<u8> {
    let mut state = 1_u64;
    let next = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        state.to_be_bytes()[0]
    };
    std::iter::repeat_with(next).take(bytes).collect()
}

fn stored_row(shard: &Shard, key: Vec<u8>, row: &Bytes) -> Bytes {
    let mut batch = Batch::default();
    batch.put(key, row.clone());
    shard.store.compress_histories(&mut batch);
    batch.ops.remove(0).1.unwrap()
}

#[test]
fn golden_compressed_history_encoding_is_unchanged() {
    let sample = row(&[event(1, text(3_000)), event(2, Vec::new())]);
    let rows = vec![(key(1), stored_row(&shard(), key(1), &sample).to_vec())];
    let manifest_dir = env!("CARGO_MANIFEST_DIR");
    RecordKind { manifest_dir, name: "compressed-history", version: rows[0].1[0] }.check(
        &sample,
        &rows,
        |rows| decompress_row(&rows[0].0, &rows[0].1.clone().into()),
    );
}

#[test]
fn golden_encoding_of_history_packed_into_one_row_is_unchanged() {
    let pair = |id| (Bytes::from(key(id)), row(&[event(id, text(900)), event(id + 1, Vec::new())]));
    let sample = vec![pair(3), pair(5), pair(7)];
    let rows = vec![(key(3), seal(sample.iter()).unwrap().to_vec())];
    let (manifest_dir, name) = (env!("CARGO_MANIFEST_DIR"), "sealed-history");
    let kind = RecordKind { manifest_dir, name, version: rows[0].1[0] };
    kind.check(&sample, &rows, |rows| unseal_rows(&rows[0].0, &rows[0].1.clone().into()));
}

#[test]
fn only_compressible_history_rows_within_size_limits_are_compressed() {
    let (shard, large) = (shard(), row(&[event(1, text(20_000))]));
    let compressed = stored_row(&shard, key(1), &large);
    assert!(compressed.len() < 100, "{} bytes", compressed.len());
    assert_eq!(stored_row(&shard, key(1), &compressed), compressed, "once is enough");
    for data in [text(1_500), noise(20_000), noise(1 << 20), text(17 << 20)] {
        let plain = row(&[event(1, data)]);
        assert!(stored_row(&shard, key(1), &plain) == plain, "{} bytes", plain.len());
    }
    assert_eq!(stored_row(&shard, key(1), &large), compressed, "failed attempts leave no trace");
    assert_eq!(stored_row(&shard, b"r".into(), &large), large, "it is no history");
    assert_eq!(decompress_row(b"r", &compressed), Ok(compressed));
}

#[test]
fn history_with_compressed_and_uncompressed_rows_reads_back() {
    let mut shard = shard();
    let events: Vec<_> = (1..=8).map(|id| event(id, text(5_000))).collect();
    let mut batch = Batch::default();
    for (n, pair) in events.chunks(2).enumerate() {
        let (key, plain) = (key(pair[0].event_id), row(pair));
        batch.put(key.clone(), if n % 2 == 0 { plain } else { stored_row(&shard, key, &plain) });
    }
    shard.store.table.apply(1, batch);
    for from in 1..=8 {
        let rest = &events[usize::try_from(from - 1).unwrap()..];
        assert_eq!(shard.store.events(RUN, from..9, 100).unwrap(), rest);
        assert_eq!(shard.store.events(RUN, from..9, 1).unwrap(), rest[..1]);
    }
}

#[test]
fn damaged_compressed_row_fails_without_large_allocation() {
    let whole = stored_row(&shard(), key(1), &row(&[event(1, text(20_000))]));
    let cut_off = (1..whole.len()).map(|length| whole[..length].to_vec());
    // Frames with one raw block of one byte, which claim these sizes.
    let claiming = [0, 2, (16 << 20) + 1, 1 << 40].map(|size: u64| {
        [&[2, 0x28, 0xb5, 0x2f, 0xfd, 0xe0][..], &size.to_le_bytes(), &[9, 0, 0, 7]].concat()
    });
    let twice = [&whole[..], &whole[1..]].concat();
    for damaged in cut_off.chain(claiming).chain([twice]) {
        let mut shard = shard();
        let mut batch = Batch::default();
        batch.put(key(1), damaged.clone());
        shard.store.table.apply(1, batch);
        let allocated = allocation_counter::measure(|| {
            let error = shard.store.events(RUN, 1..2, 1).unwrap_err().to_string();
            assert!(error.contains("cannot decode the history: a compressed record"), "{error}");
        });
        assert!(allocated.bytes_max < 100_000, "{damaged:?}: {allocated:?}");
    }
}
