//! Makes sure that no shard opens before the cluster has recorded a protocol of this release.
//!
//! The data may be of any release. Once the record is made, older releases refuse the data, and their nodes are refused.
//! So a starting node makes it only if no such node runs, and otherwise exits.

use std::time::Duration;

use everspan_meta::{MemberState, MetaHandle};
use everspan_peers::Peers;
use everspan_replication::TICK;
use everspan_types::wire::PROTOCOL_OLDEST;
use tokio::time::{Instant, sleep};

use super::Network;
use crate::node::{Error, state};

/// A member that has not answered after this time counts as stopped.
const GREETING_MAX: Duration = Duration::from_secs(2);
/// Interval between two checks of the other nodes' releases. The cluster's protocol is known after the first one.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Fails if a running node is too old for this one.
pub(super) fn check_peers(peers: &Peers) -> Result<(), Error> {
    peers.outdated_peer().map_or(Ok(()), |reason| Err(Error::State(reason)))
}

/// Returns once [`check_peers`] fails.
pub(super) async fn await_outdated_peer(peers: &Peers) -> Error {
    loop {
        sleep(CHECK_INTERVAL).await;
        if let Err(refusal) = check_peers(peers) {
            return refusal;
        }
    }
}

/// The newest protocol of all members, or the oldest of this release while one of them does not answer.
async fn common_protocol(network: &Network, meta: &MetaHandle) -> Result<u8, Error> {
    let (peers, until) = (&network.peers, Instant::now() + GREETING_MAX);
    while peers.protocol() < PROTOCOL_OLDEST && Instant::now() < until {
        let (statuses, members) =
            (peers.statuses(), meta.snapshot().states(&network.initial_members));
        check_peers(peers)?;
        let common = members
            .into_iter()
            .filter(|(node, state)| *node != peers.me() && *state != MemberState::Removed)
            .try_fold(peers.speaks(), |all, (node, _)| Some(all.min(statuses.get(&node)?.speaks)));
        match common {
            Some(common) => return Ok(common.max(PROTOCOL_OLDEST)),
            None => sleep(TICK).await,
        }
    }
    Ok(PROTOCOL_OLDEST)
}

/// Records a protocol of this release, unless the cluster has one. Placement raises it later.
pub(super) async fn record_protocol(network: &Network, meta: &MetaHandle) -> Result<(), Error> {
    let (peers, recorded) = (&network.peers, meta.snapshot().protocol);
    let protocol = match peers.is_alone() {
        true => peers.speaks(),
        false => common_protocol(network, meta).await?,
    };
    if recorded < protocol {
        let raise = async || meta.raise_protocol(protocol).await;
        meta.retry_until_answered(raise).await.map_err(state)?;
    }
    peers.raise_protocol(protocol);
    Ok(())
}
