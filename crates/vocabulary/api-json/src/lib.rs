//! The API's messages as JSON, and its HTTP routes. All of it follows from the API's descriptors.
//!
//! What lives here: the conversion between JSON and encoded messages, fields from paths and query strings, and the
//! table of routes. What may not: HTTP servers, and what a message means.
//!
//! ```text
//! method, path ─ route ─▶ RPC
//! body ─ input ─┬─▶ encoded message        encoded message ─ output ─▶ JSON
//! URL ─ query ──┘
//! ```

pub mod descriptors;
mod error;
mod form;
pub mod input;
pub mod output;
mod payload;
pub mod query;
#[cfg(test)]
mod round_trips;
pub mod route;
mod scalar;
pub mod visit;
mod wire;

pub use error::{DescriptorError, JsonError};
pub use form::Form;
