//! The gateway: the server's interface for clients.
//!
//! What lives here:
//! - both gRPC services ([`Frontend`]), and the HTTP/JSON form of the same API;
//! - validation, the lookup of names, deadlines, and the limits of each namespace;
//! - the workers' heartbeats, in memory only;
//! - the calls and completions that arrive by the Nexus protocol over HTTP;
//! - authentication, authorisation, and the audit log;
//! - the table that maps errors to gRPC statuses.
//!
//! What may not: decisions about executions, storage, and the server's own jobs. Those call the RPCs through
//! [`everspan_rpcs::Rpcs`], like a client within the process.
//!
//! ```text
//! gRPC ─ hyper ─┐
//!               ├─ methods ▶ Frontend::METHOD ─ validate ─▶ namespace ─▶ Shards::call
//! HTTP ─ actix ─┘ (transcoded by the descriptors)                 └───▶ Brokers::poll
//! ```
//!
//! Architecture invariant: the API has no handlers of its own for HTTP. Each route comes from an annotation in
//! its descriptors, and calls the gRPC method. Only the Nexus protocol, which is no part of the API, has routes
//! in `http/nexus`.

mod admission;
mod audit;
mod batch;
mod call_tracking;
mod callbacks;
mod connections;
mod dispatch;
mod errors;
mod figures;
mod flooding;
mod forming;
mod grpc;
mod guard;
mod health;
mod http;
mod http2;
mod intake;
mod listeners;
mod memory;
mod metrics;
mod namespace_metrics;
mod nexus_calls;
mod observer;
mod options;
mod pages;
mod paging;
mod peer_requests;
mod quotas;
mod reflection;
mod spans;
mod stop;
mod testing;
mod unsent;
mod validate;
mod worker_commands;
mod workers;
mod write_buffer;

pub use admission::{admission, check_disk_space};
pub use audit::AuditOptions;
pub use everspan_visibility::is_system_attribute;
pub use forming::refuse_while_forming;
pub use grpc::FaultRecords;
pub use grpc::RunsChange;
pub use grpc::TenantCall;
pub use grpc::{Backend, Frontend, MetaQueueConfigs, Services, decode_planned};
pub use guard::{Access, AdminKey, AdminKeyError};
pub use http::{StartingPort, Transcoder};
pub use listeners::{ExtraServices, Gateway};
pub use nexus_calls::{Calls, GatewayTaskSource};
pub use observer::{AnsweredCall, CallObserver};
pub use options::Options;
pub use spans::CallSpans;
pub use worker_commands::WorkerCommands;
