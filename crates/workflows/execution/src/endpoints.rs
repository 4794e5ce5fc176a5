//! The destinations of Nexus requests, and how the state machine looks them up.

use std::{fmt, sync::Arc};

use everspan_types::NamespaceId;
use serde::{Deserialize, Serialize};

/// Destination of the requests to an endpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    /// The endpoint's permanent ID. For a callback, it identifies the target address: see [`crate::nexus::delivery`].
    pub id: String,
    /// Namespace of the workers that handle the endpoint's requests.
    pub namespace: NamespaceId,
    /// Task queue of the workers that handle the endpoint's requests.
    pub queue: String,
}

impl Endpoint {
    /// An endpoint for tests and simulations.
    #[must_use]
    pub fn new(id: &str, namespace: NamespaceId, queue: &str) -> Self {
        Self { id: id.to_owned(), namespace, queue: queue.to_owned() }
    }
}

/// Selects an endpoint.
#[derive(Clone, Copy, Debug)]
pub enum EndpointQuery<'a> {
    /// The endpoint with this name.
    Name(&'a str),
    /// The endpoint with this ID.
    Id(&'a str),
    /// The namespace with this name, as the target of a cross-namespace command.
    Namespace(&'a str),
}

type Lookup = dyn Fn(EndpointQuery<'_>) -> Option<Endpoint> + Send + Sync;

/// Looks up the current endpoints.
#[derive(Clone)]
pub struct Endpoints(Arc<Lookup>);

impl Endpoints {
    /// Uses `lookup` for each query.
    #[must_use]
    pub fn new(
        lookup: impl Fn(EndpointQuery<'_>) -> Option<Endpoint> + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(lookup))
    }

    /// Returns an endpoint if it exists.
    #[must_use]
    pub fn find(&self, query: EndpointQuery<'_>) -> Option<Endpoint> {
        (self.0)(query)
    }
}

impl Default for Endpoints {
    /// No endpoints.
    fn default() -> Self {
        Self::new(|_| None)
    }
}

impl fmt::Debug for Endpoints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Endpoints")
    }
}
