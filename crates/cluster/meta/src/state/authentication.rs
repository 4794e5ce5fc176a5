//! Records that clients must authenticate, so that one node without those settings cannot open the whole cluster. Since
//! [`everspan_types::wire::REQUIRED_AUTHENTICATION`].
//!
//! The requirement begins once every member has reported authentication. So an operator can turn it on node by node.

use everspan_storage::Batch;
use everspan_types::{EnvelopeError, decode, encode, wire::Tagged};

use super::{Meta, Snapshot, VERSION, members::MemberState};

/// The database key. Backups omit it, like everything about nodes.
pub(super) const AUTHENTICATION: &[u8] = b"gx";

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Authentication {
    #[prost(bool, tag = "1")]
    is_required: bool,
    /// The nodes that have reported authentication, until it is required.
    #[prost(uint64, repeated, tag = "2")]
    nodes: Vec<u64>,
}

/// A node's report on whether it authenticates its clients.
#[derive(Clone, PartialEq, prost::Message)]
pub struct AuthenticationReport {
    #[prost(uint64, tag = "1")]
    pub node: u64,
    /// The cluster's initial members, which may not all have joined yet.
    #[prost(uint64, repeated, tag = "2")]
    pub initial_members: Vec<u64>,
    /// True if the node no longer does. That ends no requirement.
    #[prost(bool, tag = "3")]
    pub is_withdrawn: bool,
}

impl Snapshot {
    /// True if only nodes that authenticate their clients may serve.
    #[must_use]
    pub fn requires_authentication(&self) -> bool {
        self.authentication.is_required
    }

    /// True if the node has reported authentication, and other nodes have yet to.
    #[must_use]
    pub fn has_reported_authentication(&self, node: u64) -> bool {
        self.authentication.nodes.contains(&node)
    }

    /// True if the report would change the metadata.
    #[must_use]
    pub fn needs_report(&self, report: &AuthenticationReport) -> bool {
        self.authentication_after(report) != self.authentication
    }

    fn authentication_after(&self, report: &AuthenticationReport) -> Authentication {
        let mut nodes = self.authentication.nodes.clone();
        if report.is_withdrawn {
            nodes.retain(|node| *node != report.node);
            return Authentication { nodes, ..self.authentication };
        }
        if !nodes.contains(&report.node) {
            nodes.push(report.node);
        }
        let is_gone = |node: &u64| {
            let state = self.members.get(node).map(|member| member.state);
            state == Some(MemberState::Removed) || self.lost.contains(node)
        };
        let mut members = self.members.keys().chain(&report.initial_members);
        if self.requires_authentication()
            || members.all(|node| nodes.contains(node) || is_gone(node))
        {
            return Authentication { is_required: true, nodes: Vec::new() };
        }
        Authentication { is_required: false, nodes }
    }
}

impl Meta {
    pub(super) fn load_authentication(&mut self, value: &[u8]) -> Result<(), EnvelopeError> {
        Tagged(self.snapshot.authentication) = decode(VERSION, value)?;
        Ok(())
    }

    /// Records that a node authenticates its clients. Once all members do, the cluster requires that.
    pub fn report_authentication(&mut self, report: &AuthenticationReport) -> Batch {
        self.put_authentication(self.snapshot.authentication_after(report))
    }

    /// Lets nodes without authentication serve, until all members have reported it again.
    pub fn allow_anonymous(&mut self) -> Batch {
        self.put_authentication(Authentication::default())
    }

    fn put_authentication(&mut self, new: Authentication) -> Batch {
        let mut batch = Batch::default();
        if self.snapshot.authentication != new {
            batch.put(AUTHENTICATION, encode(VERSION, &Tagged(new.clone())));
            self.snapshot.authentication = new;
        }
        batch
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use uuid::Uuid;

    use super::*;

    fn report(meta: &mut Meta, node: u64) -> bool {
        meta.report_authentication(&AuthenticationReport {
            node,
            initial_members: vec![1, 2],
            is_withdrawn: false,
        });
        meta.snapshot().requires_authentication()
    }

    #[test]
    fn authentication_is_required_once_all_members_have_reported_it() {
        let mut meta = Meta::default();
        meta.join(3, Uuid::nil(), "c:1", None).unwrap();
        assert_eq!([1, 1, 2, 3].map(|node| report(&mut meta, node)), [false, false, false, true]);
        meta.join(4, Uuid::nil(), "d:1", None).unwrap();
        assert!(report(&mut meta, 1), "a new node ends nothing");
        meta.allow_anonymous();
        assert_eq!([1, 2, 3, 4].map(|node| report(&mut meta, node)), [false, false, false, true]);
    }

    #[test]
    fn withdrawn_report_delays_the_requirement_but_does_not_end_it() {
        let mut meta = Meta::default();
        let withdrawal = AuthenticationReport { node: 1, is_withdrawn: true, ..Default::default() };
        report(&mut meta, 1);
        meta.report_authentication(&withdrawal);
        assert_eq!([2, 1].map(|node| report(&mut meta, node)), [false, true]);
        meta.report_authentication(&withdrawal);
        assert!(meta.snapshot().requires_authentication());
    }

    #[test]
    fn lost_member_does_not_delay_required_authentication() {
        let mut meta = Meta::default();
        assert!(!report(&mut meta, 1));
        meta.record_lost([2].into());
        assert!(report(&mut meta, 1));
    }

    #[test]
    fn backups_omit_required_authentication() {
        assert!(!crate::state::backup::is_backed_up(AUTHENTICATION));
    }
}
