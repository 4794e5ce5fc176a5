//! Decides whether enough founders are there to create a cluster.
//!
//! A founder that listens and does not accept this node may serve the cluster already, with other founders, shards or
//! certificates. Its refusal may look like any broken connection, so only an address without a listener is silent.

use std::{collections::BTreeSet, time::Duration};

use everspan_config::ClusterNode;
use futures::future::join_all;
use tokio::{net::TcpStream, time::timeout};

/// Time after which most founders create the cluster without a silent one. That one may still be reading its data of an
/// older cluster, which the others have lost.
const SILENT_MAX: Duration = Duration::from_secs(30);
const CONNECT_MAX: Duration = Duration::from_secs(1);

/// What a new node has seen of the founders.
#[derive(Debug)]
pub(crate) struct FounderWatch {
    all: BTreeSet<u64>,
    /// Founders that answer now, including this node.
    present: BTreeSet<u64>,
    /// Founders that have listened, and not answered since. One that stops stays here, because it may only restart.
    pub(crate) refusing: BTreeSet<u64>,
}

impl FounderWatch {
    pub(crate) fn new(founders: &[u64]) -> Self {
        let all = founders.iter().copied().collect();
        Self { all, present: BTreeSet::new(), refusing: BTreeSet::new() }
    }

    pub(crate) fn record_answers(&mut self, nodes: impl IntoIterator<Item = u64>) {
        self.present = nodes.into_iter().filter(|node| self.all.contains(node)).collect();
        self.refusing.retain(|node| !self.present.contains(node));
    }

    /// Checks whether anything listens at the addresses of the silent founders.
    pub(crate) async fn probe(&mut self, founders: &[ClusterNode]) {
        let is_silent = |id| !self.present.contains(&id) && !self.refusing.contains(&id);
        let probes = founders.iter().filter(|node| is_silent(node.id)).map(|node| async {
            let connected = timeout(CONNECT_MAX, TcpStream::connect(&node.address)).await;
            matches!(connected, Ok(Ok(_))).then_some(node.id)
        });
        let listening = join_all(probes).await;
        self.refusing.extend(listening.into_iter().flatten());
    }

    pub(crate) fn are_enough(&self, waited: Duration) -> bool {
        let is_majority = self.present.len() * 2 > self.all.len();
        self.present == self.all || is_majority && waited >= SILENT_MAX && self.refusing.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_goes_on_only_without_silent_founders() {
        let mut watch = FounderWatch::new(&[1, 2, 3]);
        watch.record_answers([2, 4]);
        assert!(!watch.are_enough(SILENT_MAX));
        watch.record_answers([2, 3]);
        assert!(!watch.are_enough(Duration::ZERO) && watch.are_enough(SILENT_MAX));
        watch.refusing.insert(1);
        watch.record_answers([2, 3]);
        assert!(!watch.are_enough(Duration::MAX));
        watch.record_answers([1, 2, 3]);
        assert!(watch.are_enough(Duration::ZERO) && watch.refusing.is_empty());
    }
}
