//! Changes of API keys.

use everspan_types::Result;

use super::MetaHandle;
use crate::{change::Change, state::api_keys::ApiKey};

impl MetaHandle {
    /// Adds an API key.
    ///
    /// # Errors
    /// See [`crate::Meta::create_api_key`].
    pub async fn create_api_key(&self, key: ApiKey) -> Result<()> {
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
