//! Decides which nodes may call this one.

use everspan_base::wire::PROTOCOL_OLDEST;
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

impl Peers {
    /// Checks that both sides understand each other. A new node speaks its oldest protocol until it knows what
    /// the others speak.
    fn check_protocol(&self, caller: &Introduction) -> Result<(), String> {
        let now = caller.protocol;
        if now == 0 {
            return Err("the calling node sent no protocol version".into());
        }
        let speaks = if caller.speaks == 0 { now } else { caller.speaks };
        let (own, own_newest) = (u32::from(self.protocol()), u32::from(self.speaks()));
        if speaks < own {
            return Err(format!(
                "all nodes of the cluster speak protocol {own}, but the calling node at most {speaks}: it needs \
                 a newer release, or a higher cluster.protocol_max"
            ));
        }
        if now > own_newest || now < PROTOCOL_OLDEST.into() && !caller.founded.is_empty() {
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
            if speaks > 0 {
                head.insert(SPEAKS, u64::from(speaks).into());
            }
            head.insert(CLUSTER, cluster.parse().unwrap());
            head.insert(NODE, "7".parse().unwrap());
            let caller = Introduction::of(&head);
            Peers::alone().check_stranger(&caller).map(|()| caller.node)
        };
        // A node without others speaks the newest protocol.
        assert_eq!(outcome(PROTOCOL, 0, ""), Ok(7));
        assert_eq!(outcome(PROTOCOL_OLDEST, PROTOCOL, ""), Ok(7), "it has yet to hear");
        assert_eq!(outcome(PROTOCOL, PROTOCOL + 1, ""), Ok(7), "it is newer, and knows ours");
        let newer = outcome(PROTOCOL + 1, 0, "").unwrap_err();
        assert!(newer.contains(&format!("speaks protocol {}", PROTOCOL + 1)), "{newer}");
        let older = outcome(PROTOCOL_OLDEST, PROTOCOL - 1, "").unwrap_err();
        assert!(older.contains("needs a newer release"), "{older}");
        let other = outcome(PROTOCOL, 0, "elsewhere").unwrap_err();
        assert!(other.contains("the calling node to elsewhere"), "{other}");
    }
}
