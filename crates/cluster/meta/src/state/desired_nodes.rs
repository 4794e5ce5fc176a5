//! The desired nodes, as `everspan cluster set-nodes` named them. The command's caller may stop all other nodes, so the
//! cluster must not start to depend on one of those. Members outside the set are draining or removed. If a new node
//! still asks to join a minute later, it was evidently not stopped, and is added to the set.
//!
//! A member outside the set votes only while the set has fewer than three members and the cluster has three or more.
//! `add-node` and `drain --undo` add their node to the set.

use std::{collections::BTreeSet, time::Duration};

use everspan_storage::Batch;
use everspan_types::{Error, Result, Time, encode};
use serde::{Deserialize, Serialize};

use super::{
    Meta, Snapshot, VERSION,
    members::{Member, MemberState, removed_node_error},
};

/// The database key of the nodes that `everspan cluster set-nodes` named.
pub(crate) const DESIRED_NODES: &[u8] = b"gw";
/// Maximum number of nodes that one `set-nodes` call may name.
const NODES_MAX: usize = 10_000;
/// How long new nodes that `set-nodes` did not name cannot join. The caller of `set-nodes` has this time to stop them.
const EXCLUSION_PERIOD: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DesiredNodes {
    nodes: BTreeSet<u64>,
    set_at: Time,
}

pub(super) fn excluded_node_error(node: u64) -> Error {
    Error::not_found(format!(
        "node {node} cannot join for a minute, because `everspan cluster set-nodes` excluded it"
    ))
}

impl Snapshot {
    /// True if a node may join, and get new replicas.
    #[must_use]
    pub fn admits(&self, node: u64) -> bool {
        self.desired_nodes.as_ref().is_none_or(|desired| desired.nodes.contains(&node))
    }
}

impl Meta {
    /// Drains all but the `desired` nodes, and lets no others join. `known` lists the nodes that existed when the
    /// caller checked that the cluster can do without the others. The call always writes a row.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if a node that is in neither set has joined, a desired one was removed, or no member would
    /// stay. `INVALID_ARGUMENT` for too many nodes.
    pub fn set_nodes(
        &mut self,
        desired: BTreeSet<u64>,
        known: &BTreeSet<u64>,
        now: Time,
    ) -> Result<Batch> {
        if desired.len() > NODES_MAX {
            return Err(Error::invalid(format!("a cluster can have at most {NODES_MAX} nodes")));
        }
        let members = self.snapshot.members.clone();
        if !members.keys().any(|node| desired.contains(node)) {
            return Err(Error::FailedPrecondition("none of these nodes has joined".into()));
        }
        let mut batch = Batch::default();
        for (node, member) in members {
            let state = match (member.state, desired.contains(&node)) {
                (MemberState::Removed, true) => return Err(removed_node_error(node)),
                (MemberState::Removed, false) => continue,
                (_, true) => MemberState::Up,
                (_, false) if known.contains(&node) => MemberState::Draining,
                (_, false) => {
                    return Err(Error::FailedPrecondition(format!("node {node} has just joined")));
                }
            };
            if state != member.state {
                self.put_member(node, Member { state, ..member }, &mut batch);
            }
        }
        let desired = DesiredNodes { nodes: desired, set_at: now };
        batch.put(DESIRED_NODES, encode(VERSION, &desired));
        self.snapshot.desired_nodes = Some(desired);
        Ok(batch)
    }

    /// Lets a new node that `set-nodes` excluded join, like [`Meta::admit`], but at the node's own request.
    ///
    /// # Errors
    /// `NOT_FOUND` within a minute after [`Meta::set_nodes`].
    pub fn admit_late(&mut self, node: u64, now: Time) -> Result<Batch> {
        match &self.snapshot.desired_nodes {
            Some(desired) if now < desired.set_at + EXCLUSION_PERIOD => {
                Err(excluded_node_error(node))
            }
            _ => Ok(self.admit(node)),
        }
    }

    /// Adds a node to those that the cluster should consist of. Does nothing if [`Meta::set_nodes`] was never called.
    pub fn admit(&mut self, node: u64) -> Batch {
        let mut batch = Batch::default();
        if let Some(desired) = &mut self.snapshot.desired_nodes
            && desired.nodes.insert(node)
        {
            batch.put(DESIRED_NODES, encode(VERSION, &*desired));
        }
        batch
    }
}
