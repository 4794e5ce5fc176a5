//! Tests a shard that gets changes faster than its checkpoints write them.

#![allow(clippy::unwrap_used)]

use std::{sync::Arc, time::Duration};

use everspan_proto::{
    common::{Payload, Payloads},
    workflowservice as api,
};
use everspan_shard::{
    ReplicaOptions,
    message::{Input, SelfMessage},
};
use everspan_storage::MemStore;
use everspan_types::Error;

use crate::{
    common::workflow,
    leader::{Leader, OPTIONS},
};
use everspan_types::splitmix::mix;

const TABLE_BYTES_MAX: usize = 1 << 20;
const LARGE: usize = 100 << 10;
const SMALL: usize = 1 << 10;
const OVERLOADED: &str = "shard 1 is overloaded";
const OVERLOADED_WITH_LARGE: &str = "shard 1 is overloaded with large payloads";

impl Leader {
    fn checkpointing_at(checkpoint_bytes: usize) -> Self {
        Self::with_room(checkpoint_bytes, TABLE_BYTES_MAX)
    }

    fn with_room(checkpoint_bytes: usize, table_bytes_max: usize) -> Self {
        let options = ReplicaOptions {
            checkpoint_every: Duration::from_secs(60),
            checkpoint_bytes,
            table_bytes_max,
            ..OPTIONS
        };
        Self::on(Arc::<MemStore>::default(), options, |shard| shard)
    }

    /// Returns the message of a refusal.
    fn start_sized(&mut self, payload_bytes: usize) -> Option<String> {
        let workflow_id = self.changes.to_string();
        // Random bytes, which do not compress.
        let words = std::iter::successors(Some(mix(self.changes + 1)), |word| Some(mix(*word)));
        let data: Vec<u8> = words.flat_map(u64::to_le_bytes).take(payload_bytes).collect();
        let payload = Payload { data: data.into(), ..Payload::default() };
        let call = api::StartWorkflowExecutionRequest {
            input: Some(Payloads { payloads: vec![payload] }),
            ..workflow(&workflow_id)
        };
        match self.call_about(&workflow_id, call) {
            Ok(_) => None,
            Err(Error::ResourceExhausted { message, .. }) => Some(message),
            Err(other) => panic!("{other}"),
        }
    }

    /// Starts workflows until one is refused. Returns how many were not, and the message.
    fn fill(&mut self, payload_bytes: usize) -> (usize, String) {
        (0..1_000).find_map(|taken| Some((taken, self.start_sized(payload_bytes)?))).unwrap()
    }
}

#[test]
fn overload_rejects_large_payloads_before_small_calls() {
    let mut leader = Leader::checkpointing_at(TABLE_BYTES_MAX / 8);
    assert_eq!(leader.fill(LARGE), (6, OVERLOADED_WITH_LARGE.into()));
    let (small, message) = leader.fill(SMALL);
    assert!(small > 100, "{small}");
    assert_eq!(message, OVERLOADED);
    leader.write_checkpoints();
    assert_eq!(leader.start_sized(LARGE), None);
}

#[test]
fn small_rows_do_not_count_against_large_payload_limit() {
    let mut leader = Leader::checkpointing_at(TABLE_BYTES_MAX / 8);
    while leader.replica.shard.store.table.memory_bytes() < TABLE_BYTES_MAX * 3 / 4 {
        assert_eq!(leader.start_sized(SMALL), None);
    }
    assert_eq!(leader.fill(LARGE), (3, OVERLOADED.into()));
}

#[test]
fn large_payload_limit_grows_with_checkpoint_size() {
    let mut leader = Leader::checkpointing_at(TABLE_BYTES_MAX);
    assert_eq!(leader.fill(LARGE), (11, OVERLOADED.into()));
}

#[test]
fn checkpoint_starts_at_byte_threshold_without_waiting_for_tick() {
    let mut leader = Leader::checkpointing_at(TABLE_BYTES_MAX / 8);
    leader.start_sized(LARGE);
    assert!(leader.checkpoint.is_none());
    leader.start_sized(LARGE);
    assert!(leader.checkpoint.is_some());
    leader.fill(LARGE);
    leader.write_checkpoints();
    assert_eq!(leader.replica.shard.store.table.memory_bytes(), 0);
}

#[test]
fn checkpoint_starts_when_memory_table_is_half_full() {
    let mut leader = Leader::checkpointing_at(TABLE_BYTES_MAX);
    while leader.replica.shard.store.table.memory_bytes() <= TABLE_BYTES_MAX / 2 {
        assert!(leader.checkpoint.is_none());
        assert_eq!(leader.start_sized(LARGE), None);
    }
    assert!(leader.checkpoint.is_some());
}

#[test]
fn checkpoint_waits_for_enough_changes_or_an_idle_period() {
    // Seconds until the checkpoint, with a start in each of the first ones.
    let seconds = |starts: u64, payload_bytes: usize| {
        let mut leader = Leader::with_room(16 << 20, 64 << 20);
        (1..100).find(|second| {
            leader.counted = Duration::from_secs(*second);
            if *second <= starts {
                assert_eq!(leader.start_sized(payload_bytes), None);
            }
            leader.handle(Input::FromSelf(SelfMessage::Tick));
            leader.checkpoint.is_some()
        })
    };
    assert_eq!(seconds(99, 10), Some(60));
    assert_eq!(seconds(3, 10), Some(13));
    assert_eq!(seconds(99, 512 << 10), Some(8));
    assert_eq!(seconds(3, 1_400 << 10), Some(4));
}

#[test]
fn a_failed_checkpoint_is_tried_again_at_the_next_tick() {
    let mut leader = Leader::checkpointing_at(LARGE / 2);
    leader.start_sized(LARGE);
    leader.checkpoint.take().unwrap();
    let outcome = Err("the disk is full".into());
    leader.handle(Input::CheckpointDone { outcome, took: Duration::ZERO });
    assert_eq!(leader.start_sized(LARGE), None);
    assert!(leader.checkpoint.is_none());
    leader.handle(Input::FromSelf(SelfMessage::Tick));
    leader.write_checkpoints();
    assert_eq!(leader.replica.shard.store.table.memory_bytes(), 0);
    leader.start_sized(LARGE);
    assert!(leader.checkpoint.is_some());
}
