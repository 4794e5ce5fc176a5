//! Object storage errors.

/// A failed request to a store. No message contains a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The URL, the keys or the options are wrong.
    #[error("{0}")]
    Invalid(String),
    #[error("object {name} is missing")]
    Missing { name: String },
    /// A conditional write found an object with this name.
    #[error("object {name} exists already")]
    Exists { name: String },
    #[error("object {name} is damaged: {reason}")]
    Damaged { name: String, reason: String },
    /// The store is slow, full or gone, or refuses the request. A write may have taken effect.
    #[error("{0}")]
    Unavailable(String),
}
