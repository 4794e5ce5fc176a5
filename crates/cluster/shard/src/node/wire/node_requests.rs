//! The table of requests that address a node instead of one shard. A row's position is its number between nodes,
//! so **only append**. The handlers are in `node/responses.rs`.

use std::time::Duration;

use everspan_types::{
    NamespaceId, Offer, ShardId, Slots,
    wire::{self, Tagged},
};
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
    task_responses::ResponseState,
    telemetry::traffic::TrafficReport,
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
    /// No node sends this any more.
    Retired { never: wire::Retired } -> ();
    /// Transfers the leadership of a shard, and waits for the new leader.
    HandOver { shard: ShardId, to: u64 } -> ();
    /// Asks for the namespace usage on the shards that the node leads, as far as it changed since the sender's last
    /// poll, which `position` identifies.
    Usage { position: TotalsPosition } -> TotalsPage;
    /// Reports that the sender's namespace usage has changed since it last responded that nothing had.
    UsageChanged { node: u64 } -> ();
    /// The load of the shards that the node leads.
    Loads {} -> Vec<ShardLoad>;
    /// The node's cores, and the sizes of the shards that it leads.
    Sizes {} -> NodeSizes;
    /// Lists one merged page of runs from several shards that the node leads, with the hash slots of each shard.
    MergedList { shards: Vec<ShardId>, list: ListCall } -> (Vec<Slots>, ListPage);
    /// Frees each shard's log entries before its index in `kept`, and asks for the status of the node's logs.
    ReportLogs { kept: Vec<(ShardId, u64)> } -> NodeLogs;
    /// Does one step of pausing commits for a restore point, in each of these shards.
    Hold { steps: Vec<(ShardId, HoldStep)> } -> Vec<HoldResponse>;
    /// The merged rows of the first log entries of `after + 1..=last`.
    LogRows { shard: ShardId, after: u64, last: u64 } -> Result<MergedRows, RangeError>;
    /// The state of the node's replicas, and their progress in copying and catching up.
    DetailedStatuses {} -> Vec<(ReplicaStatus, Tagged<ReplicaDetails>)>;
    /// The node's heaviest users in the last minute, of one namespace or of all.
    Traffic { namespace: Option<NamespaceId> } -> (TrafficReport, Tagged<()>);
    /// What became of the node's responses to workers with these numbers.
    Responses { numbers: Vec<u64>, extensions: Tagged<()> } -> (Vec<ResponseState>, Tagged<()>);
}
