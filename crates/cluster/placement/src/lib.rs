//! Decides where the replicas, leaders and slots of shards go.
//!
//! What lives here:
//! - `plan.rs` chooses the next replicas and leaders to move, from the inputs in `facts.rs`. `load.rs` swaps
//!   leaders to balance the load. `spread.rs` has the optional moves, `moves.rs` the limits on all.
//! - `copysets.rs` divides the nodes into the sets within which shards have their replicas.
//! - `sizing.rs` decides when the cluster splits a shard by itself.
//! - `reconcile.rs` turns the nodes' reports into facts for the plan and updates for the metadata Raft group.
//! - `orders.rs` decides on an operator's commands.
//! - `restart.rs` decides when a starting node has caught up, and when a stopping one may shut down.
//! - [`Placement`] is a thin shell around them (`driver.rs`, `operator.rs`, `role.rs`, `splits.rs`, `waits.rs`).
//!
//! What may not: copying replicas and slots, which the shards do; choosing the members of the metadata Raft group,
//! which that group does.
//!
//! ```text
//! nodes' reports ─▶ reconcile ──▶ facts ─▶ plan ─┬▶ Place ─▶ meta group ─▶ every node: Placement::follow
//!                          │                     └▶ Lead ─▶ the shard's leader
//!                          └─▶ MetaUpdate ─▶ metadata group
//! ```
//!
//! Architecture invariant: the decisions use no clock and no network. The caller passes in the time and the nodes'
//! reports.

mod copysets;
mod driver;
mod facts;
mod load;
mod metrics;
mod moves;
mod operator;
mod orders;
mod plan;
mod reconcile;
mod restart;
mod role;
mod sizing;
mod splits;
mod spread;
mod waits;
mod zones;

pub use copysets::{assign_copysets, copysets};
pub use driver::{Placement, update_routes, update_slots};
pub use facts::{NodeFacts, PlacementAction, ShardFacts};
pub use load::Loads;
pub use moves::COPIES_MAX;
pub use plan::plan;
pub use reconcile::leaders;
pub use role::freeze_order;
pub use sizing::{SplitBlocker, SplitOutlook, SplitPolicy};
