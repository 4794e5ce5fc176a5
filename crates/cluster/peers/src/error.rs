//! Errors in connecting to other nodes and in responding to them.

use std::io;

use everspan_base::EnvelopeError;
use everspan_listen::Address;
use http::uri::InvalidUri;
use tonic::metadata::errors::InvalidMetadataValue;

/// Why the connections between nodes cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum PeersError {
    #[error("invalid cluster name: {0}")]
    ClusterName(#[source] InvalidMetadataValue),
    #[error("{address} is not a valid address: {source}")]
    Address { address: String, source: InvalidUri },
    #[error("cannot listen on {address} for peers: {source}")]
    Listen { address: Address, source: io::Error },
}

/// Why a node does not answer a request. The other node gets the message as text.
#[derive(Debug, thiserror::Error)]
pub enum ResponseError {
    /// The bytes are no request of this release.
    #[error(transparent)]
    Malformed(#[from] EnvelopeError),
    /// A message of the API in the request cannot be decoded.
    #[error(transparent)]
    Decode(#[from] prost::DecodeError),
    /// The part that answers is not open yet.
    #[error("the node is starting")]
    Starting,
    #[error("it has no identity provider")]
    NoIdentityProvider,
    /// The error of the part that answers.
    #[error(transparent)]
    Failed(Box<dyn std::error::Error + Send + Sync>),
}
