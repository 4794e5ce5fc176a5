//! Issues bookmarks (tokens with a read position) to clients, and validates returned ones against the run.

use bytes::Bytes;
use everspan_storage::Batch;
use everspan_types::{Result, Time, checksum};

use crate::{
    rows::bookmark::{Bookmark, SeenRun},
    run::Run,
    shard::Shard,
};

impl Run {
    /// Builds a page or long-poll token from a read `position` and a fingerprint of the run. An empty position gives an
    /// empty token. `batch` has changes that are not yet written.
    pub(crate) fn bookmark(&self, shard: &Shard, batch: &Batch, position: Bytes) -> Result<Bytes> {
        if position.is_empty() {
            return Ok(position);
        }
        Ok(Bookmark { position, seen: Some(self.seen_run(shard, batch)?) }.to_bytes())
    }

    /// A fingerprint of the run's current state, to store in a client's page or long-poll token.
    pub(crate) fn seen_run(&self, shard: &Shard, batch: &Batch) -> Result<SeenRun> {
        let state = &self.state;
        let last_event_id = state.info.next_event_id - 1;
        let standalone = state.is_standalone().then(|| {
            let activity = state.the_activity().map(|a| {
                let started = a.started.as_ref().map(|started| started.stamp);
                let waits = (a.stamp, a.attempt_scheduled_time, a.paused.is_some());
                (waits, started, a.last_heartbeat_time, a.cancel_requested)
            });
            let request = state.the_operation().and_then(|operation| operation.request());
            checksum(&(activity, request.map(|request| &request.phase)))
        });
        Ok(SeenRun {
            last_event_id,
            last_event_time: self.event_time(shard, batch, last_event_id)?,
            standalone: standalone.unwrap_or_default(),
        })
    }

    /// True if the history still contains the last event that a reader saw. A restore may have replaced it.
    pub(crate) fn continues(&self, shard: &Shard, seen: SeenRun) -> Result<bool> {
        let id = seen.last_event_id;
        Ok((1..self.state.info.next_event_id).contains(&id)
            && self.event_time(shard, &Batch::default(), id)? == seen.last_event_time)
    }

    fn event_time(&self, shard: &Shard, batch: &Batch, id: i64) -> Result<Time> {
        let event = match self.recent_events.event(id)? {
            Some(event) => event,
            None => shard.store.event_with(batch, self.id(), id)?,
        };
        Ok(event.event_time.as_ref().map(Time::from_proto).unwrap_or_default())
    }
}
