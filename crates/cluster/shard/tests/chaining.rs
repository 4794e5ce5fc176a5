//! Large history rows that are compressed against earlier ones.

#![allow(clippy::unwrap_used)]

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use everspan_proto::{
    common::Payload,
    history::{History, HistoryEvent},
    sdk::UserMetadata,
};
use everspan_shard::{Shard, ShardMap, unpack_rows};
use everspan_storage::{Batch, MemStore, Table};
use everspan_types::{
    Limits, RunId, ShardId,
    golden::{RecordKind, from_text},
    splitmix::mix,
};
use prost::Message;
use uuid::Uuid;

const RUN: RunId = RunId(Uuid::from_u128(2));

fn key(first_event_id: i64) -> Bytes {
    [&b"h"[..], RUN.0.as_bytes(), &first_event_id.to_be_bytes()].concat().into()
}

/// Pseudo-random bytes with `values` different values.
fn data(seed: u64, bytes: usize, values: u64) -> Vec<u8> {
    let byte = |n: usize| u8::try_from(mix((seed << 32) + n as u64) % values).unwrap();
    (0..bytes).map(byte).collect()
}

/// Pseudo-random bytes that compress to half their size on their own.
fn text(seed: u64, bytes: usize) -> Vec<u8> {
    data(seed, bytes, 16)
}

/// A run with one event in each row.
struct Written {
    shard: Shard,
    events: Vec<HistoryEvent>,
    rows: BTreeMap<Bytes, Bytes>,
}

impl Written {
    fn new() -> Self {
        let table = Table::open(ShardId(1), Arc::<MemStore>::default()).unwrap();
        let shard =
            Shard::new(ShardId(1), table, Arc::new(Limits::default()), ShardMap::initial(1));
        Self { shard, events: Vec::new(), rows: BTreeMap::new() }
    }

    fn with_golden_events() -> Self {
        let (mut run, conversation) = (Self::new(), text(1, 300).repeat(30));
        run.add(&[&conversation, &[&conversation[..], b"more"].concat()]);
        run
    }

    /// Adds one change. Returns its stored size.
    fn add(&mut self, payloads: &[&[u8]]) -> usize {
        let mut batch = Batch::default();
        for data in payloads {
            let event_id = i64::try_from(self.events.len()).unwrap() + 1;
            let summary = Some(Payload { data: data.to_vec().into(), ..Payload::default() });
            let user_metadata = Some(UserMetadata { summary, details: None });
            self.events.push(HistoryEvent { event_id, user_metadata, ..HistoryEvent::default() });
            let events = self.events.last().cloned().into_iter().collect();
            batch.put(key(event_id), History { events }.encode_to_vec());
            self.shard.store.chain_later(RUN, data.len());
        }
        self.shard.finish(&mut batch);
        let rows = batch.ops.iter().filter(|(key, _)| key.starts_with(b"h"));
        let rows: Vec<_> = rows.map(|(key, row)| (key.clone(), row.clone().unwrap())).collect();
        self.shard.store.table.apply(self.events.len() as u64, batch);
        self.rows.extend(rows.iter().cloned());
        rows.iter().map(|(_, row)| row.len()).sum()
    }

    /// Checks a read from each event, and returns how many times smaller the stored history is.
    fn check(&self) -> usize {
        for (at, event) in self.events.iter().enumerate() {
            let page = self.shard.store.events(RUN, event.event_id..i64::MAX, 6).unwrap();
            assert!(
                !page.is_empty() && self.events[at..].starts_with(&page),
                "event {}",
                event.event_id
            );
        }
        let plain: usize = self.events.iter().map(Message::encoded_len).sum();
        plain / self.rows.values().map(Bytes::len).sum::<usize>()
    }
}

#[test]
fn growing_conversation_compresses_twentyfold_despite_other_events() {
    let (mut run, mut conversation) = (Written::new(), text(0, 200_000));
    for call in 1..=80 {
        run.add(&[&conversation]);
        let result = text(call, if call % 10 == 0 { 12_000 } else { 500 });
        run.add(&[&result]);
        run.add(&vec![&b"word"[..]; if call % 20 == 0 { 200 } else { 1 }]);
        conversation.extend(result);
    }
    let ratio = run.check();
    assert!(ratio >= 20, "{ratio}");
}

#[test]
fn interleaved_conversations_are_each_compressed_against_their_own_rows() {
    let mut run = Written::new();
    let mut conversations = [text(1, 50_000), text(2, 50_000)];
    run.add(&[&conversations[0], &conversations[1]]);
    for call in 3..20 {
        conversations.iter_mut().for_each(|one| one.extend(text(call, 100)));
        let stored = run.add(&[&conversations[0], &conversations[1]]);
        assert!(stored < 4_000, "call {call}: {stored}");
    }
    let document = text(99, 300_000);
    assert!(run.add(&[&document[..]; 10]) < 170_000);
    run.check();
}

/// Runs agents that take turns or call at once, and returns how many times smaller the history is stored. Their
/// conversations begin with `shared` common bytes and `own` different ones.
fn team_ratio(agents: u64, (shared, own): (usize, usize), is_parallel: bool) -> usize {
    let mut run = Written::new();
    let start = |agent| [text(0, shared), text(agent, own)].concat();
    let mut conversations: Vec<_> = (1..=agents).map(start).collect();
    for call in 1..=40 {
        let inputs: Vec<&[u8]> = conversations.iter().map(Vec::as_slice).collect();
        inputs
            .chunks(if is_parallel { inputs.len() } else { 1 })
            .for_each(|some| _ = run.add(some));
        for (agent, conversation) in (0..).zip(&mut conversations) {
            conversation.extend(text(call * 100 + agent, 200));
        }
    }
    run.check()
}

#[test]
fn ten_agents_are_stored_about_as_well_as_one() {
    for start in [(0, 40_000), (30_000, 10_000)] {
        let one = team_ratio(1, start, false);
        for is_parallel in [false, true] {
            let ten = team_ratio(10, start, is_parallel);
            assert!(one >= 40 && ten >= one * 9 / 10, "{start:?} {is_parallel}: {one}, {ten}");
        }
    }
}

#[test]
fn sliding_window_is_stored_in_a_fraction_of_its_size() {
    // Alone, this text compresses to a half.
    for (messages, bytes, ratio_min) in [(20, 2_000, 7), (3, 30_000, 3)] {
        let mut run = Written::new();
        for call in 0..80 {
            let window: Vec<_> = (call..call + messages).map(|n| text(n, bytes)).collect();
            run.add(&[&window.concat()]);
        }
        let ratio = run.check();
        assert!(ratio >= ratio_min, "{messages} messages: {ratio}");
    }
}

#[test]
fn conversations_after_many_unrelated_rows_are_compressed_again() {
    let mut run = Written::new();
    (100..200).for_each(|seed| _ = run.add(&[&text(seed, 9_000)]));
    let round = |run: &mut Written| (1..=5).map(|n| run.add(&[&text(n, 9_000)])).sum::<usize>();
    (0..5).for_each(|_| _ = round(&mut run));
    let stored = round(&mut run);
    assert!(stored < 2_000, "{stored}");
}

#[test]
fn row_without_a_sketch_is_readable_and_serves_as_base() {
    let (mut run, conversation) = (Written::with_golden_events(), text(1, 300).repeat(30));
    let mut batch = Batch::default();
    for (key, row) in from_text(include_str!("golden/chained-history.v4.hex")).unwrap() {
        run.rows.insert(key.clone().into(), row.clone().into());
        batch.put(key, row);
    }
    let table = Table::open(ShardId(1), Arc::<MemStore>::default()).unwrap();
    run.shard = Shard::new(ShardId(1), table, Arc::default(), ShardMap::initial(1));
    run.shard.store.table.apply(1, batch);
    assert!(run.add(&[&conversation]) < 200);
    assert_eq!(run.rows.values().map(|row| row[0]).collect::<Vec<_>>(), [4, 4, 5]);
    run.check();
}

#[test]
fn random_delta_compressed_history_reads_back_unchanged() {
    for seed in 0..12 {
        let (mut run, mut last) = (Written::new(), text(seed, 9_000));
        for step in 0..40 {
            let random = mix(seed << 16 | step);
            let size = usize::try_from(random % 20_000).unwrap();
            match random >> 40 & 7 {
                0 => last = text(random, size),
                1 => drop(last.drain(..size.min(last.len()) / 4)),
                2 => _ = run.add(&[&data(random, size, 256)]),
                _ => last.extend(text(random, size / 10)),
            }
            run.add(&[&last]);
        }
        run.check();
    }
}

#[test]
fn delta_chain_restarts_after_its_maximum_length() {
    let (mut run, same) = (Written::new(), text(1, 9_000));
    let whole = (0..1_100).filter(|_| run.add(&[&same]) > 4_000).count();
    assert_eq!(whole, 2);
    run.check();
}

#[test]
fn encrypted_history_is_not_delta_compressed() {
    let (mut run, payload) = (Written::new(), data(1, 50_000, 256));
    run.add(&[&payload, &payload]);
    assert!(run.rows.values().all(|row| row[0] == 0x0a));
}

#[test]
fn delta_compressed_row_fails_to_decode_with_missing_or_wrong_base_row() {
    let (mut run, mut other) = (Written::new(), Written::new());
    run.add(&[&text(1, 9_000), &text(1, 9_100)]);
    other.add(&[&text(2, 9_000)]);
    for base in [None, other.rows.get(&key(1))] {
        let error = unpack_rows(&key(2), &run.rows[&key(2)], |_| base.cloned()).unwrap_err();
        assert!(error.to_string().contains("cannot decode the history"), "{error}");
    }
}

#[test]
fn golden_delta_compressed_history_encoding_is_unchanged() {
    let (run, name) = (Written::with_golden_events(), "sketched-history");
    let rows = run.rows.iter().map(|(key, row)| (key.to_vec(), row.to_vec())).collect::<Vec<_>>();
    let manifest_dir = env!("CARGO_MANIFEST_DIR");
    let sample = History { events: run.events[1..].to_vec() }.encode_to_vec();
    RecordKind { manifest_dir, name, version: rows[1].1[0] }.check(&sample, &rows, |rows| {
        let (base, row) = (Bytes::from(rows[0].1.clone()), Bytes::from(rows[1].1.clone()));
        unpack_rows(&key(2), &row, |_| Some(base.clone())).map(|rows| rows[0].1.to_vec())
    });
}
