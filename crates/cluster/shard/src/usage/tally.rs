//! The usage of namespaces in the whole cluster, as each node knows it.

use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering},
};

use everspan_clock::now;
use everspan_types::{NamespaceId, Usage};
use parking_lot::Mutex;

use crate::usage::totals::{TotalsPage, TotalsPosition, UsageTotals};

/// This node's view of the usage of all namespaces. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct Tally {
    pub(crate) totals: Arc<Mutex<UsageTotals>>,
    /// The fraction of all starts that this node admits or refuses, in millionths.
    share: Arc<AtomicU32>,
}

/// The number that stands for 100 % in the stored [`Tally::share`], which is counted in millionths.
const WHOLE: u32 = 1_000_000;

impl Default for Tally {
    fn default() -> Self {
        // The start time is unique among all starts of this node.
        let totals = Arc::new(Mutex::new(UsageTotals::new(now().as_nanos())));
        Self { totals, share: Arc::new(AtomicU32::new(WHOLE)) }
    }
}

impl Tally {
    /// The usage of a namespace: current for this node's shards, a few seconds old for those of
    /// other nodes.
    #[must_use]
    pub fn total(&self, namespace: NamespaceId) -> Usage {
        self.totals.lock().total(namespace)
    }

    /// The usage of namespaces on the shards that this node leads, without the empty ones.
    #[must_use]
    pub fn led_locally(&self) -> Vec<(NamespaceId, Usage)> {
        self.totals.lock().own().collect()
    }

    /// The fraction of the cluster's hash slots whose shards this node leads, from 0 to 1. The node admits or refuses
    /// the same fraction of all starts.
    #[must_use]
    pub fn share(&self) -> f64 {
        f64::from(self.share.load(Ordering::Relaxed)) / f64::from(WHOLE)
    }

    /// Sets the fraction of all starts that this node admits or refuses: see [`Tally::share`].
    pub(crate) fn set_share(&self, share: f64) {
        self.share.store((share * f64::from(WHOLE)) as u32, Ordering::Relaxed);
    }

    pub(crate) fn add(&self, namespace: NamespaceId, change: Usage) {
        self.totals.lock().add(namespace, change);
    }

    pub(crate) fn on_leader_change(&self) {
        self.totals.lock().on_leader_change();
    }

    pub(crate) fn since(&self, position: TotalsPosition) -> TotalsPage {
        self.totals.lock().since(position)
    }
}
