//! What nodes report about their own machines: their clocks and their problems.

use std::sync::atomic::Ordering;

use everspan_clock::ClockOffset;

use super::{Peers, now};
use crate::messages::{NodeProblem, NodeProblems, NodeSetup};

impl Peers {
    /// The clocks of the other nodes that answer.
    #[must_use]
    pub fn clocks(&self) -> Vec<ClockOffset> {
        self.inner.watch.lock().reachable(now()).filter_map(|(_, status)| status.clock).collect()
    }

    /// This node's problems.
    #[must_use]
    pub fn problems(&self) -> NodeProblems {
        self.inner.watch.lock().problems()
    }

    /// Sets whether this node has a problem, and reports that to the others.
    pub fn set_problem(&self, problem: NodeProblem, is_present: bool) {
        if self.problems().has(problem) != is_present {
            self.update_table(|table| table.set_problem(now(), problem, is_present));
        }
    }

    /// Sets what this node reports about its settings and certificates.
    pub fn set_setup(&self, setup: NodeSetup) {
        self.inner.own.lock().setup = Some(setup);
    }

    /// Takes this node out of Raft and out of the others' views, or brings it back. Heartbeats continue.
    pub fn isolate(&self, is_isolated: bool) {
        if self.inner.is_isolated.swap(is_isolated, Ordering::Relaxed) != is_isolated {
            self.open(!is_isolated);
        }
    }

    /// See [`Self::isolate`].
    #[must_use]
    pub fn is_isolated(&self) -> bool {
        self.inner.is_isolated.load(Ordering::Relaxed)
    }

    /// The nodes that answer and have a problem, including this one.
    #[must_use]
    pub fn nodes_with(&self, problem: NodeProblem) -> Vec<u64> {
        let table = self.inner.watch.lock();
        let others = table.reachable(now()).map(|(node, status)| (node, status.problems));
        let all = others.chain([(self.me(), table.problems())]);
        all.filter(|(_, problems)| problems.has(problem)).map(|(node, _)| node).collect()
    }
}
