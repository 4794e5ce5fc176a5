//! The admin service: an operator's commands to the cluster.
//!
//! What lives here: the handlers of `everspan_admin_api`, the health verdict, drills, and the switches for fault
//! injection. What may not: the decisions behind the handlers, which are in `placement`, `meta` and `backup`.

pub mod drills;
pub mod faults;
mod health;
pub mod roles;
mod routes;
mod service;
mod warnings;

pub use service::AdminService;
pub use warnings::SharedSetting;
