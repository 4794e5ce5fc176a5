//! What a node of an earlier release can read. After a release, add what its protocol added.

use std::fmt::Debug;

use everspan_execution::message::Body;
use everspan_shard::ShardMessage;
use everspan_storage::Batch;

use crate::message::PeerRequest;

/// The names of an enum's variants, by the first simulated protocol that has them.
type VariantNames = &'static [(u8, &'static str)];

/// First bytes of the keys of a shard.
const SHARD_ROWS: &[u8] = b"crhtqvlLxXoOiMmgGnuUsdaAebfF";
const SHARD_ROWS_14: &[u8] = b"kTyYIDNwWp";
const MESSAGES: VariantNames = &[
    (
        13,
        "StartChild ChildStarted ChildNotStarted ChildClosed Signal SignalAnswer \
         Cancel CancelAnswer Terminate StartScheduled EndScheduled Complete CompleteAnswer \
         StartVersionedChild StartChildAhead WatchScheduled Grant ReviewPermits SharePermits PassPermit",
    ),
    (
        14,
        "CheckWaits CheckChild CheckOperation Missing Queued Lineage Ticket CheckPermit \
         TraceLineage Relay Hurry StartDescendant LenderSearch",
    ),
    (15, "Replace RatedGrant"),
];
const GATE_CALLS: VariantNames = &[
    (13, "Request Claim Release ReleasePart"),
    (14, "Declare Relay"),
    (15, "Announce Withdraw Started"),
];
const BROKER_REQUESTS: VariantNames = &[
    (
        13,
        "LegacyPoll Offers Refresh Describe ShutDown Abandon Plan ToPartition \
         Rerouted LegacyPollBy LegacyPollSticky Polled PlanWith LegacyPollAs",
    ),
    (14, "LegacyPollControlled"),
];

/// The name of a value's variant, unless `protocol` has it.
fn new_variant(value: &dyn Debug, released: VariantNames, protocol: u8) -> Option<String> {
    let name: String =
        format!("{value:?}").chars().take_while(char::is_ascii_alphanumeric).collect();
    let lists = released.iter().filter(|(since, _)| *since <= protocol);
    lists.flat_map(|(_, names)| names.split(' ')).all(|known| known != name).then_some(name)
}

/// The name of a request that the release does not know.
pub(crate) fn new_request(peer_request: &PeerRequest, protocol: u8) -> Option<String> {
    match peer_request {
        // Their encoding checks the protocol: see `node::encoding`.
        PeerRequest::Shard(..) => None,
        PeerRequest::Broker(request) => new_variant(request, BROKER_REQUESTS, protocol),
        // Only the simulated operator requests changes.
        PeerRequest::Meta(_) => None,
        PeerRequest::Responses(_) => (protocol < 18).then(|| "Responses".to_owned()),
    }
}

/// Describes a row whose kind, version or message the release does not know.
pub(super) fn new_row(batch: &Batch, protocol: u8) -> Option<String> {
    batch.ops.iter().find_map(|(key, row)| {
        let row = row.as_ref()?;
        let is_known = match (key.first()?, row.first()) {
            (b'r', version) => {
                version == Some(&2) && matches!(key.get(17)?, 0..=7 | 10..=24 | 30 | 31)
            }
            (b'h', form) => matches!(form, Some(0x0a | 2)),
            (b'g', version) => version == Some(&1) && *key.get(1)? <= 6,
            (b'o', Some(1)) => return new_message(&ShardMessage::from_bytes(row).ok()?, protocol),
            (b'c' | b'q' | b'o', version) => version == Some(&1),
            (kind, _) => SHARD_ROWS.contains(kind),
        };
        let is_known = is_known
            || (protocol >= 14 && is_row_of_14(key, row))
            || (protocol >= 15 && is_row_of_15(key, row));
        (!is_known).then(|| format!("the new row {}", key.escape_ascii()))
    })
}

/// True for the kinds and versions of rows that protocol 14 added.
fn is_row_of_14(key: &[u8], row: &[u8]) -> bool {
    match (key, row) {
        ([b'r', ..], [1, ..]) => key.get(17) == Some(&32),
        ([b'r', ..], [2, ..]) => matches!(key.get(17), Some(40..=42)),
        ([b'r', ..], [3, ..]) => matches!(key.get(17), Some(0 | 24 | 50)),
        ([b'h', ..], [3, ..]) | ([b'g', 1, ..], [2, ..]) | ([b'g', 7 | 8, ..], [1, ..]) => true,
        _ => key.first().is_some_and(|kind| SHARD_ROWS_14.contains(kind)),
    }
}

/// True for the kinds and versions of rows that protocol 15 added.
fn is_row_of_15(key: &[u8], row: &[u8]) -> bool {
    match (key, row) {
        ([b'r', ..], [2, ..]) => key.get(17) == Some(&43),
        ([b'r', ..], [4, ..]) => key.get(17) == Some(&24),
        ([b'g', 1, ..], [3, ..]) | ([b'g', 9 | 10, ..], [1, ..]) => true,
        _ => false,
    }
}

fn new_message(shard_message: &ShardMessage, protocol: u8) -> Option<String> {
    let (ShardMessage::Message(message) | ShardMessage::Forwarded(_, message)) = shard_message
    else {
        return None;
    };
    let name = match &message.body {
        Body::ToGate { call, .. } => new_variant(call, GATE_CALLS, protocol),
        body => new_variant(body, MESSAGES, protocol),
    };
    Some(format!("the new message {}", name?))
}
