//! Decides which nodes may call this one.

use everspan_base::wire::{PREVIOUS_RELEASE, PROTOCOL_OLDEST};
use tonic::metadata::MetadataMap;

use crate::{
    Peers,
    messages::{CLUSTER, FOUNDED, Introduction, NODE, PROTOCOL_HEADER, SPEAKS},
};

impl Introduction {
    /// Reads the headers of a call.
    pub(crate) fn of(head: &MetadataMap) -> Self {
        let text = |name: &str| head.get(name).and_then(|v| v.to_str().ok()).unwrap_or_default();
        Self {
            node: text(NODE).parse().unwrap_or(0),
            cluster: text(CLUSTER).to_owned(),
            founded: text(FOUNDED).to_owned(),
            protocol: text(PROTOCOL_HEADER).parse().unwrap_or(0),
            speaks: text(SPEAKS).parse().unwrap_or(0),
        }
    }
}

fn outdated(node: u64, speaks: u32) -> String {
    format!(
        "node {node} speaks protocol {speaks} at most, but releases after {PREVIOUS_RELEASE} need {PROTOCOL_OLDEST}. \
         First upgrade all nodes to {PREVIOUS_RELEASE}, without cluster.protocol_max. Or stop all nodes, and start \
         them with the new release"
    )
}

impl Peers {
    /// Says which running node is too old for this one, and what to do about it. None once the cluster is known to use
    /// a protocol of this release, because that node is then the one that is refused.
    #[must_use]
    pub fn outdated_peer(&self) -> Option<String> {
        if self.protocol() >= PROTOCOL_OLDEST {
            return None;
        }
        let mut statuses = self.statuses().into_iter();
        let (node, status) = statuses.find(|(_, status)| status.speaks < PROTOCOL_OLDEST)?;
        Some(outdated(node, status.speaks.into()))
    }

    /// Checks that both sides understand each other. A starting node announces an older protocol than its cluster uses, so
    /// only its newest one can be too old.
    fn check_protocol(&self, caller: &Introduction) -> Result<(), String> {
        let Introduction { node, protocol: now, speaks, .. } = *caller;
        let (own, own_newest) = (u32::from(self.protocol()), u32::from(self.speaks()));
        if speaks < PROTOCOL_OLDEST.into() {
            return Err(outdated(node, speaks));
        }
        if speaks < own {
            return Err(format!(
                "all nodes of the cluster speak protocol {own}, but the calling node at most {speaks}: it needs \
             a newer release, or a higher cluster.protocol_max"
            ));
        }
        if now > own_newest {
            return Err(format!(
                "the calling node speaks protocol {now}, but this node only {PROTOCOL_OLDEST} to {own_newest}"
            ));
        }
        Ok(())
    }

    /// Checks that the caller is in this cluster, or may join it.
    pub(crate) fn check_stranger(&self, caller: &Introduction) -> Result<(), String> {
        self.check_protocol(caller)?;
        let Introduction { cluster, founded, .. } = caller;
        if cluster != self.cluster() {
            if !founded.is_empty() {
                self.record_other_caller(cluster);
            }
            return Err(format!(
                "this node belongs to the cluster {}, but the calling node to {cluster}",
                self.cluster()
            ));
        }
        // Two groups of nodes with the same names and numbers may have founded separate clusters.
        let own = self.cluster_id();
        if !founded.is_empty() && !own.is_empty() && *founded != own {
            return Err(format!(
                "this node belongs to the cluster with ID {own}, but the calling node to {founded}, which has \
                 the same name: one of the two was created again without the data of the other"
            ));
        }
        Ok(())
    }

    /// Checks that the caller is a node of this cluster.
    pub(crate) fn check_member(&self, caller: &Introduction) -> Result<(), String> {
        self.check_stranger(caller)?;
        let node = caller.node;
        if !self.knows(node) {
            return Err(format!(
                "node {node} is not a member of this cluster: it never joined, or was removed"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use everspan_base::wire::PROTOCOL;

    use super::*;

    #[test]
    fn caller_with_incompatible_protocol_or_cluster_is_refused_with_a_reason() {
        let outcome = |protocol: u8, speaks: u8, cluster: &str| {
            let mut head = MetadataMap::new();
            head.insert(PROTOCOL_HEADER, u64::from(protocol).into());
            head.insert(SPEAKS, u64::from(speaks).into());
            head.insert(CLUSTER, cluster.parse().unwrap());
            head.insert(NODE, "7".parse().unwrap());
            let caller = Introduction::of(&head);
            Peers::alone().check_stranger(&caller).map(|()| caller.node)
        };
        // A node without others speaks the newest protocol.
        assert_eq!(outcome(PROTOCOL, PROTOCOL, ""), Ok(7));
        assert_eq!(outcome(2, PROTOCOL, ""), Ok(7), "it has yet to hear");
        assert_eq!(outcome(PROTOCOL, PROTOCOL + 1, ""), Ok(7), "it is newer, and knows ours");
        let newer = outcome(PROTOCOL + 1, PROTOCOL + 1, "").unwrap_err();
        assert!(newer.contains(&format!("speaks protocol {}", PROTOCOL + 1)), "{newer}");
        let older = outcome(PROTOCOL_OLDEST, PROTOCOL - 1, "").unwrap_err();
        assert!(older.contains("needs a newer release"), "{older}");
        let outdated = outcome(2, PROTOCOL_OLDEST - 1, "").unwrap_err();
        assert!(
            outdated.contains("nodes to 0.8.0") && outdated.contains("stop all nodes"),
            "{outdated}"
        );
        let other = outcome(PROTOCOL, PROTOCOL, "elsewhere").unwrap_err();
        assert!(other.contains("the calling node to elsewhere"), "{other}");
    }
}
