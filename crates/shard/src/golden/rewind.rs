//! Samples of the rows about rewinds.

use everspan_broker::CacheId;
use everspan_execution::State;
use everspan_types::{EnvelopeError, Poller, Time, golden::Rows};

use super::{RUN, kind};
use crate::rows::{
    keys,
    rewind::{CleanCaches, Rewind},
};

#[test]
fn golden_rewind_rows() {
    let rewind = Rewind { until: Time::from_millis(9), recorded_at: Time::from_millis(7) };
    let poller = Poller { identity: "worker".into(), queue: "q".into(), ..Poller::default() };
    let mut clean = CleanCaches::default();
    clean.add(rewind, CacheId::of(&poller));
    clean.add(rewind, CacheId::of(&Poller { worker_instance_key: "key".into(), ..poller }));
    let rows: Rows = vec![
        (keys::REWIND.to_vec(), rewind.to_bytes()),
        (keys::run_row(RUN, &State::clean_caches_row()), clean.to_bytes()),
    ];
    kind("rewind-rows", 1).check(&(rewind, clean), &rows, |rows| {
        Ok::<_, EnvelopeError>((
            Rewind::from_bytes(&rows[0].1)?,
            CleanCaches::from_bytes(&rows[1].1)?,
        ))
    });
}
