//! The connections between the nodes of a cluster.
//!
//! What lives here:
//! - [`Peers`] has one node's connections to the others.
//! - [`View`] lists the reachable nodes.
//! - [`Nodes`] is the interface to the cluster's nodes, which the server and the simulator implement.
//! - [`SearchLimit`] limits the search for a leader.
//! - [`HealthMonitor`] decides whether this node is slow, and [`RouteTrial`] whether a link needs a relay.
//! - [`CutSwitch`] injects network partitions.
//!
//! What may not: the content of messages, which the crates above encode.
//!
//! ```text
//! log thread ─ batch ─▶ Peers::send ─ stream, lossy, in order ─▶ Service::log
//! any caller ─ request ──▶ Peers::request ─ stream, multiplexed ─▶ Service::answer
//! every 200 ms ───────▶ hello ─────── a heartbeat ─────────────▶ View, at both ends
//! ```
//!
//! Each node has two long-lived streams to each other node. One carries the log, which must not wait behind large
//! responses. The other carries requests to shards and brokers and their responses, in any order. Each stream has its
//! own connection, which runs on the thread that uses it ([`ConnectionRuntimes`]).
//! Heartbeats and the rare requests for the metadata Raft group are gRPC calls.
//!
//! An idle node's traffic does not grow with the cluster. It sends frequent heartbeats to two nodes only
//! (`view/rest.rs`). Its unused connections to the others close, and open again when a message needs them.
//!
//! With [`everspan_listen::Tls`], both ends present a certificate from the same CA. Without it, a node
//! trusts everyone who reaches its port.
//!
//! Nodes of several releases use the newest protocol that each of them speaks: [`Peers::protocol`].
//!
//! Architecture invariant: a node accepts messages only from known nodes of its own cluster, in a protocol
//! that it speaks. Only the metadata Raft group answers unknown nodes, so that they can join.

mod admission;
mod connection;
mod cuts;
mod error;
mod exchange;
mod handler;
mod health;
mod links;
mod messages;
mod metrics;
mod nodes;
mod route;
mod search_limit;
mod server;
mod tls;
mod view;

#[allow(missing_docs, unreachable_pub, clippy::all, reason = "generated")]
mod stubs {
    include!(concat!(env!("OUT_DIR"), "/everspan.peers.v1.Peers.rs"));
}

pub use cuts::{Cut, CutSwitch};
pub use error::{PeersError, ResponseError};
pub use exchange::PeerRequestError;
pub use handler::{RawResponse, Service};
pub use health::{DelaySample, HealthMonitor, PeerHealth};
pub use links::{ConnectionRuntimes, PeerOptions, Peers, presence::Presence};
pub use messages::{
    Health, MemoryUsage, NodeProblem, NodeProblems, NodeSetup, NodeUsage, SlowCause, StopStage,
    Topic,
};
pub use nodes::{FixedNodes, Nodes, PlantedBug};
pub use route::{RouteChoice, RouteTrial};
pub use search_limit::SearchLimit;
pub use server::PeerListener;
pub use view::{PeerStatus, View};
