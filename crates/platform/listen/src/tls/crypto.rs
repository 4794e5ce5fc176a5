//! Chooses the implementation of ciphers and signatures.

use std::sync::Arc;

use tokio_rustls::rustls::crypto::{CryptoProvider, ring};

/// The cryptography of TLS.
#[expect(deprecated, reason = "see ring under known problems in docs/internals/dependencies.md")]
pub(super) fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
