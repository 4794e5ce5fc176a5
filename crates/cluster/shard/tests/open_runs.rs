//! Tests that the number of open runs survives a restart.

#![allow(clippy::unwrap_used)]

use everspan_shard::{
    Outcome, Shard,
    call::{Call, ShardCall},
    start_run,
};
use everspan_storage::Batch;
use everspan_types::RunId;
use uuid::Uuid;

use crate::common::{empty_shard, start_params, workflow};

fn start(shard: &mut Shard, run: u128) -> Outcome {
    let call: Call = workflow(&run.to_string()).into_call();
    start_run(shard, start_params(RunId(Uuid::from_u128(run))), &call).unwrap().1
}

#[test]
fn open_run_count_is_stored_with_each_change() {
    let mut shard = empty_shard();
    for run in 1..=2i64 {
        let mut batch = start(&mut shard, run as u128).batch;
        shard.finish(&mut batch);
        assert_eq!(shard.summaries.open_runs(), run);
        shard.store.table.stage(run.cast_unsigned(), batch);
    }
    shard.summaries.load_open_runs(&shard.store).unwrap();
    assert_eq!(shard.summaries.open_runs(), 2);
    shard.store.table.commit(1, 1);
    shard.store.table.discard_staged();
    shard.summaries.load_open_runs(&shard.store).unwrap();
    assert_eq!(shard.summaries.open_runs(), 1, "what was not committed does not count");
}

#[test]
fn discarded_start_does_not_change_open_run_count() {
    let mut shard = empty_shard();
    drop(start(&mut shard, 1));
    shard.finish(&mut Batch::default());
    let mut other = Batch::default();
    other.put(&b"x"[..], &b""[..]);
    shard.finish(&mut other);
    assert_eq!(shard.summaries.open_runs(), 0);
    shard.store.table.stage(1, other);
    shard.summaries.load_open_runs(&shard.store).unwrap();
    assert_eq!(shard.summaries.open_runs(), 0, "the rows do not count it either");
}
