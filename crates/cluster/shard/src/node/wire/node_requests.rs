//! The table of requests that address a node instead of one shard. A row's position is its number between nodes,
//! so **only append**. The handlers are in `node/responses.rs`.

use std::time::Duration;

use everspan_types::{Offer, ShardId, Slots, wire::Tagged};
use everspan_visibility::ListPage;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    backup::{
        entries::{MergedRows, RangeError},
        log_report::NodeLogs,
    },
    node::{
        cuts::HoldResponse,
        members::{ReplicaDetails, ReplicaStatus},
    },
    replica::request_types::{HoldStep, ListCall},
    usage::{
        load::{NodeSizes, ShardLoad},
        totals::{TotalsPage, TotalsPosition},
    },
};

/// A request to a node, with the type of its response.
pub(crate) trait NodeCall: Into<NodeRequest> {
    type Response: Serialize + DeserializeOwned;
}

macro_rules! node_requests {
    ($($(#[$doc:meta])* $name:ident { $($field:ident: $kind:ty),* } -> $response:ty;)*) => {
        #[derive(Clone, Debug, Serialize, Deserialize)]
        pub(crate) enum NodeRequest {
            $($name { $($field: $kind),* },)*
        }

        $($(#[$doc])*
        pub(crate) struct $name { $(pub(crate) $field: $kind),* }

        impl From<$name> for NodeRequest {
            fn from($name { $($field),* }: $name) -> Self {
                Self::$name { $($field),* }
            }
        }

        impl NodeCall for $name {
            type Response = $response;
        })*
    };
}

node_requests! {
    /// The task that a poll took through another node's broker, and how long ago.
    Taken { poll: String } -> Option<(Duration, Offer)>;
    /// The state of the node's replicas.
    Statuses {} -> Vec<ReplicaStatus>;
    /// Transfers the leadership of a shard, and waits for the new leader.
    HandOver { shard: ShardId, to: u64 } -> ();
    /// The usage of namespaces on the shards that the node leads, as changed since a position.
    Usage { position: TotalsPosition } -> TotalsPage;
    /// The sender's usage has changed since it last responded that nothing had.
    UsageChanged { node: u64 } -> ();
    /// The load of the shards that the node leads.
    Loads {} -> Vec<ShardLoad>;
    /// The node's cores, and the sizes of the shards that it leads.
    Sizes {} -> NodeSizes;
    /// One page of several shards that the node leads, with the slots of each.
    MergedList { shards: Vec<ShardId>, list: ListCall } -> (Vec<Slots>, ListPage);
    /// Frees the entries before these indices, and reports the node's logs.
    ReportLogs { kept: Vec<(ShardId, u64)> } -> NodeLogs;
    /// One step of the commit pause for a backup cut, in each of these shards.
    Hold { steps: Vec<(ShardId, HoldStep)> } -> Vec<HoldResponse>;
    /// The merged rows of the first log entries of `after + 1..=last`.
    LogRows { shard: ShardId, after: u64, last: u64 } -> Result<MergedRows, RangeError>;
    /// Like `Statuses`, with the details.
    DetailedStatuses {} -> Vec<(ReplicaStatus, Tagged<ReplicaDetails>)>;
}
