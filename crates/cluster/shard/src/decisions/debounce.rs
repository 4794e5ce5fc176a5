//! Replaces a run with a newer one, for a concurrency limit that keeps only the newest run of each key.

use everspan_execution::gate::{DebounceCandidate, GateId};
use everspan_proto::enums::EventType;
use everspan_types::{Result, Time};

use crate::{outcome::Outcome, run::Run, shard::Shard};

/// Events read at a time.
const PAGE: usize = 32;

impl Run {
    /// Terminates the run in favor of `successor`, under a concurrency limit that keeps only the newest run of each
    /// key. Does nothing if a worker has started the run, or `gate` (the limit and key) no longer applies to it.
    pub(crate) fn replace_with(
        &mut self,
        shard: &mut Shard,
        now: Time,
        gate: &GateId,
        successor: &DebounceCandidate,
    ) -> Result<Outcome> {
        let mut out = Outcome::default();
        if self.state.debounce_gates.contains(gate) && !self.has_reached_worker(shard)? {
            self.change(shard, now, &mut out, |tx| tx.replace_with(gate, successor))?;
        }
        Ok(out)
    }

    /// True if the history has a started workflow task. One that failed may still have run local activities.
    fn has_reached_worker(&self, shard: &Shard) -> Result<bool> {
        let (mut first, end) = (1, self.state.info.next_event_id);
        while first < end {
            let events = shard.store.events(self.id(), first..end, PAGE)?;
            if events.iter().any(|event| event.event_type() == EventType::WorkflowTaskStarted) {
                return Ok(true);
            }
            first = events.last().map_or(end, |last| last.event_id + 1);
        }
        Ok(false)
    }
}
