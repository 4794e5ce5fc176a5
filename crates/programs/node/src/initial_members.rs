//! Decides whether the initial members create a cluster.
//!
//! All of them must answer, and the seeds too. A silent one may have the only data of a cluster that lost disks. One
//! that listens and does not accept this node may serve it already, with other initial members, shards or certificates.

use std::{collections::BTreeSet, time::Duration};

use everspan_config::ClusterNode;
use futures::future::join_all;
use tokio::{net::TcpStream, time::timeout};

/// How long initial members listen first. Their cluster may have grown, and its other nodes then call them.
const LISTEN_PERIOD: Duration = Duration::from_millis(1_500);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// What a new node has seen of the initial members.
#[derive(Debug)]
pub(crate) struct InitialMemberWatch {
    all: BTreeSet<u64>,
    /// True for three or more initial members on one host. Such a cluster is for tests, and should start at once.
    is_local: bool,
    /// Initial members that answer now, including this node.
    present: BTreeSet<u64>,
    /// Initial members that have listened, and not answered since. One that stops stays here, because it may only
    /// restart.
    pub(crate) refusing: BTreeSet<u64>,
}

impl InitialMemberWatch {
    pub(crate) fn new(awaited: &[u64], initial_members: &[ClusterNode]) -> Self {
        let all = awaited.iter().copied().collect();
        let hosts =
            initial_members.iter().map(|node| node.address.rsplit_once(':').map(|(host, _)| host));
        let is_local = initial_members.len() >= 3 && hosts.collect::<BTreeSet<_>>().len() == 1;
        Self { all, is_local, present: BTreeSet::new(), refusing: BTreeSet::new() }
    }

    pub(crate) fn record_answers(&mut self, nodes: impl IntoIterator<Item = u64>) {
        self.present = nodes.into_iter().filter(|node| self.all.contains(node)).collect();
        self.refusing.retain(|node| !self.present.contains(node));
    }

    /// Checks whether anything listens at the addresses of the silent initial members.
    pub(crate) async fn probe(&mut self, initial_members: &[ClusterNode]) {
        let is_silent = |id| !self.present.contains(&id) && !self.refusing.contains(&id);
        let probes = initial_members.iter().filter(|node| is_silent(node.id)).map(|node| async {
            let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(&node.address)).await;
            matches!(connected, Ok(Ok(_))).then_some(node.id)
        });
        let listening = join_all(probes).await;
        self.refusing.extend(listening.into_iter().flatten());
    }

    pub(crate) fn are_enough(&self, waited: Duration) -> bool {
        self.present == self.all && (self.is_local || waited >= LISTEN_PERIOD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn watch_of(hosts: &[&str]) -> InitialMemberWatch {
        let node = |(id, host)| ClusterNode { id, address: format!("{host}:{id}") };
        let initial_members: Vec<ClusterNode> = (1_u64..).zip(hosts).map(node).collect();
        InitialMemberWatch::new(
            &initial_members.iter().map(|node| node.id).collect::<Vec<_>>(),
            &initial_members,
        )
    }

    #[test]
    fn cluster_is_created_only_when_all_initial_members_answer() {
        let mut watch = watch_of(&["a"; 3]);
        watch.record_answers([2, 3, 4]);
        assert!(!watch.are_enough(Duration::MAX));
        watch.refusing.insert(1);
        watch.record_answers([1, 2, 3]);
        assert!(watch.are_enough(Duration::ZERO) && watch.refusing.is_empty());
    }

    #[test]
    fn initial_members_delay_cluster_creation_even_when_all_have_answered() {
        for hosts in [&["a"][..], &["a", "b", "c"]] {
            let mut watch = watch_of(hosts);
            watch.record_answers([1, 2, 3]);
            assert!(!watch.are_enough(Duration::ZERO) && watch.are_enough(LISTEN_PERIOD));
        }
    }
}
