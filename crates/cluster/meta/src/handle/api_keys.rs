//! Changes of API keys.

use everspan_types::{Error, Result, wire};

use super::MetaHandle;
use crate::{change::Change, state::api_keys::ApiKey};

impl MetaHandle {
    /// Adds an API key. All nodes must support the protocol version [`wire::API_KEYS`].
    ///
    /// # Errors
    /// See [`crate::Meta::create_api_key`]; `UNIMPLEMENTED` while a node does not support API keys.
    pub async fn create_api_key(&self, key: ApiKey) -> Result<()> {
        if self.protocol() < wire::API_KEYS {
            let what = "a node of this cluster runs a release without API keys";
            return Err(Error::Unimplemented(what.into()));
        }
        self.change(Change::CreateApiKey(key)).await
    }

    /// Revokes an API key.
    ///
    /// # Errors
    /// See [`crate::Meta::revoke_api_key`].
    pub async fn revoke_api_key(&self, id: String) -> Result<()> {
        self.change(Change::RevokeApiKey(id)).await
    }
}
