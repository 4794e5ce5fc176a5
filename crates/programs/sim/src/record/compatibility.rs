//! What a node of the previous release can read. After a release, add what its protocol added.

use std::fmt::Debug;

use everspan_execution::message::Body;
use everspan_shard::ShardMessage;
use everspan_storage::Batch;

use crate::message::PeerRequest;

/// First bytes of the keys of a shard.
const SHARD_ROWS: &[u8] = b"crhtqvlLxXoOiMmgGnuUsdaAebfFkTyYIDNwWpS";
const MESSAGES: &str = "StartChild ChildStarted ChildNotStarted ChildClosed Signal SignalAnswer \
    Cancel CancelAnswer Terminate StartScheduled EndScheduled Complete CompleteAnswer \
    StartVersionedChild StartChildAhead WatchScheduled Grant ReviewPermits SharePermits PassPermit \
    CheckWaits CheckChild CheckOperation Missing Queued Lineage Ticket CheckPermit \
    TraceLineage Relay Hurry StartDescendant LenderSearch Replace RatedGrant";
const GATE_CALLS: &str =
    "Request Claim Release ReleasePart Declare Relay Announce Withdraw Started";
const BROKER_REQUESTS: &str =
    "Poll Offers Refresh Describe ShutDown Abandon Plan ToPartition Rerouted Polled PlanWith";

/// The name of a value's variant, unless it is among the `released` names.
fn new_variant(value: &dyn Debug, released: &str) -> Option<String> {
    let name: String =
        format!("{value:?}").chars().take_while(char::is_ascii_alphanumeric).collect();
    released.split(' ').all(|known| known != name).then_some(name)
}

/// The name of a request that the release does not know.
pub(crate) fn new_request(peer_request: &PeerRequest) -> Option<String> {
    match peer_request {
        // The release has all requests to shards, and only the simulated operator requests changes.
        PeerRequest::Shard(..) | PeerRequest::Meta(_) => None,
        PeerRequest::Broker(request) => new_variant(request, BROKER_REQUESTS),
        PeerRequest::Responses(_) => Some("Responses".to_owned()),
    }
}

/// Describes a row whose kind, version or message the release does not know.
pub(super) fn new_row(batch: &Batch) -> Option<String> {
    batch.ops.iter().find_map(|(key, row)| {
        let row = row.as_ref()?;
        let is_known = match (&key[..], row.first()) {
            ([b'r', ..], version) => matches!(
                (key.get(17)?, version?),
                (32 | 240, 1) | (0..=7 | 10..=24 | 30 | 31 | 40..=43, 2) | (0 | 24 | 50, 3) | (24, 4)
            ),
            ([b'h', ..], form) => matches!(form, Some(0x0a | 2..=5)),
            ([b'g', 1, ..], version) => matches!(version, Some(1..=3)),
            ([b'g', kind, ..], version) => version == Some(&1) && *kind <= 10,
            ([b'o', ..], Some(1)) => return new_message(&ShardMessage::from_bytes(row).ok()?),
            ([b'c' | b'q' | b'o', ..], version) => version == Some(&1),
            (key, _) => SHARD_ROWS.contains(key.first()?),
        };
        (!is_known).then(|| format!("the new row {}", key.escape_ascii()))
    })
}

fn new_message(shard_message: &ShardMessage) -> Option<String> {
    let (ShardMessage::Message(message) | ShardMessage::Forwarded(_, message)) = shard_message
    else {
        return None;
    };
    let name = match &message.body {
        Body::ToGate { call, .. } => new_variant(call, GATE_CALLS),
        body => new_variant(body, MESSAGES),
    };
    Some(format!("the new message {}", name?))
}
