//! The admin service: an operator's commands to the cluster.
//!
//! What lives here: the answers of `everspan_admin_api`, drills, and the switches that break a node on purpose. What may
//! not: the decisions behind the answers, which are in `placement`, `meta` and `backup`.

pub mod drills;
pub mod faults;
pub mod roles;
mod service;

pub use service::AdminService;
