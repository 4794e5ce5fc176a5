//! Decides where the replicas, leaders and slots of shards go.
//!
//! What lives here:
//! - `plan.rs` chooses the next replicas and leaders to move, by what `facts.rs` lists. `load.rs` swaps leaders to
//!   balance the load.
//! - `reconcile.rs` turns the nodes' reports into facts for the plan and updates for the meta group.
//! - `orders.rs` decides on an operator's commands.
//! - `restart.rs` decides when a starting node has caught up, and when a stopping one may go.
//! - [`Placement`] is a thin shell around them (`driver.rs`, `operator.rs`, `waits.rs`).
//!
//! What may not: copying replicas and slots, which the shards do; choosing the members of the meta group, which
//! that group does.
//!
//! ```text
//! reports of the nodes ─▶ look ─▶ facts ─▶ plan ─┬▶ Place ─▶ meta group ─▶ every node: Placement::look
//!                          │                     └▶ Lead ─▶ the shard's leader
//!                          └─▶ MetaUpdate ─▶ meta group
//! ```
//!
//! Architecture invariant: the decisions know neither clock nor network. The caller passes the time and what
//! the nodes say.

mod driver;
mod facts;
mod load;
mod operator;
mod orders;
mod plan;
mod reconcile;
mod restart;
mod waits;

pub use driver::{Placement, update_routes, update_slots};
pub use facts::{NodeFacts, PlacementAction, ShardFacts};
pub use load::Loads;
pub use plan::plan;
pub use reconcile::leaders;
