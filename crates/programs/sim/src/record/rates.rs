//! Checks that no period has more starts than a rate allows. It reads the start times of runs, and nothing of gates.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use everspan_execution::gate::GateId;
use everspan_types::{RunId, Time, concurrency::StartRate};

/// A start: its time by its node's clock, its run, and its scheduled event or 0.
type RatedStart = (Time, RunId, i64);

/// The starts under limits whose rate never changes.
#[derive(Debug, Default)]
pub(crate) struct RateLedger {
    starts: BTreeMap<GateId, BTreeSet<RatedStart>>,
    unchecked: BTreeMap<GateId, StartRate>,
}

impl RateLedger {
    pub(super) fn record(&mut self, gate: GateId, rate: StartRate, start: RatedStart) {
        self.starts.entry(gate.clone()).or_default().insert(start);
        self.unchecked.insert(gate, rate);
    }

    /// Returns a sentence for each gate that has new starts and has exceeded its rate.
    pub(crate) fn check(&mut self, skew: Duration) -> Vec<String> {
        let mut faults = Vec::new();
        for (gate, rate) in std::mem::take(&mut self.unchecked) {
            let all = &self.starts[&gate];
            // The clocks of both runs may differ from those of the gate's leaders.
            let period = rate.period().saturating_sub(skew * 2);
            let mut pairs = all.iter().zip(all.iter().skip(rate.starts as usize));
            if let Some((first, last)) = pairs.find(|(first, last)| last.0.since(first.0) < period)
            {
                faults.push(format!(
                    "gate {} exceeds {rate} from {first:?} to {last:?}",
                    gate.address()
                ));
            }
        }
        faults
    }
}
