//! HTTP requests to addresses outside the cluster.
//!
//! What lives here: the [`Policy`], which decides from the settings whether an address may be called, and the
//! [`HttpClient`], which calls no other; [`get_document`], [`post_form`] and the [`ServiceClient`], for addresses that
//! the operator configured. What may not: what the requests mean.
//!
//! Clients choose the addresses that the server calls, and the server can reach networks that they cannot. So nothing
//! is allowed by default. A host name may resolve to any address, so the policy checks the address that it resolved to.

mod client;
mod document;
mod login;
mod no_proxy;
mod policy;
mod proxy;
mod ranges;
mod retry;
mod rule;
mod service_client;
mod target;
mod upload_pace;

pub use client::{Error, HttpClient};
pub use document::{DocumentError, get_document, post_form};
pub use policy::Policy;
pub use retry::{retry_after, with_jitter};
pub use rule::{AddressRule, AddressRuleError, is_like};
pub use service_client::ServiceClient;
pub use target::{HttpTarget, PolicyError};
