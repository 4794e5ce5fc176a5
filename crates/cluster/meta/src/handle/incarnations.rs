//! Gives a node that has lost its log a new incarnation number, so that it can rejoin.

use everspan_peers::{Peers, Topic};
use everspan_types::{Error, Result, wire};
use uuid::Uuid;

use super::{CHANGE_TIMEOUT, MetaHandle};
use crate::{change::Change, state::members::MemberState, wire::MetaPeerRequest};

impl MetaHandle {
    /// Asks the reachable nodes for a new incarnation number, which lets this node rejoin after losing its log. Its new
    /// data directory has the ID `dir`.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if the node was removed, or runs at another address. `ALREADY_EXISTS` if its previous
    /// process may still run, or return. Any other error says why the cluster cannot decide now.
    pub async fn request_incarnation(peers: &Peers, dir: Uuid, address: &str) -> Result<u32> {
        let request =
            wire::to_bytes(&MetaPeerRequest::Reincarnate(peers.me(), dir, address.into()));
        let mut failure = Error::unavailable("no other node of the cluster responds");
        for node in peers.statuses().into_keys() {
            if peers.protocol() < wire::PROTOCOL_OLDEST {
                return Err(Error::unavailable(
                    "the other nodes have no data, or are still starting",
                ));
            }
            let answer = peers.request(node, Topic::Meta, request.clone(), CHANGE_TIMEOUT).await;
            match answer.ok().and_then(|raw| wire::from_bytes::<Result<u32>>(&raw).ok()) {
                Some(decided @ (Ok(_) | Err(Error::FailedPrecondition(_)))) => return decided,
                Some(Err(error)) => failure = error,
                None => {}
            }
        }
        Err(failure)
    }

    pub(super) async fn grant_incarnation(
        &self,
        node: u64,
        dir: Uuid,
        address: String,
        is_spare: impl Future<Output = Result<()>>,
    ) -> Result<u32> {
        // A second process with the same number must not displace a node that works, or only restarts.
        let state = self.snapshot.load_full();
        let elsewhere = state.members.get(&node).filter(|member| member.address != address);
        let has_log =
            self.peers.statuses().get(&node).is_some_and(|status| !status.founded.is_empty());
        if has_log || node == self.peers.me() {
            let reason = format!("another process runs as node {node}: give this node another ID");
            // At the same address, it may be the last heartbeat of the process before.
            return Err(match elsewhere {
                Some(_) => Error::FailedPrecondition(reason),
                None => Error::AlreadyExists(reason),
            });
        }
        if let Some(member) = elsewhere
            && member.state == MemberState::Up
            && !state.lost.contains(&node)
        {
            let known = &member.address;
            return Err(Error::AlreadyExists(format!(
                "node {node} may return at {known}, until cluster.replace_after_ms has passed. If this machine \
                 replaces it, run `everspan cluster drain {node}`"
            )));
        }
        is_spare.await?;
        self.change_here(Change::Reincarnate(node, dir, address)).await?;
        let snapshot = self.snapshot();
        if snapshot.nodes.get(&node) != Some(&dir) {
            return Err(Error::unavailable(
                "this node's copy of the cluster metadata is out of date",
            ));
        }
        Ok(snapshot.incarnation(node))
    }
}
