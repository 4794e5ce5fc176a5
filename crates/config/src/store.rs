//! Interprets the sections `[backup]` and `[standby]`.

use std::{path::Path, time::Duration};

use everspan_objects::{ObjectStore, StoreError, StoreLocation, StoreOptions};
use toml_edit::Value as Toml;

use super::{
    Config, environment,
    value::{Value, as_text},
};

/// The URL or the directory of a store, or none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreUrl(Option<StoreLocation>);

impl StoreUrl {
    /// Checks a URL. An empty text is none.
    ///
    /// # Errors
    /// [`StoreError::Invalid`].
    pub fn parse(text: &str) -> Result<Self, StoreError> {
        (!text.is_empty()).then(|| StoreLocation::parse(text)).transpose().map(Self)
    }

    /// The URL, if there is one.
    #[must_use]
    pub fn get(&self) -> Option<&str> {
        self.0.as_ref().map(StoreLocation::as_str)
    }
}

impl Value for StoreUrl {
    const EXPECTED: &'static str = "a URL, a path, or an empty string";
    fn from_toml(value: &Toml) -> Result<Self, String> {
        Self::from_env(as_text::<Self>(value)?)
    }
    fn from_env(text: &str) -> Result<Self, String> {
        Self::parse(text).map_err(|error| error.to_string())
    }
    fn to_toml(&self) -> Toml {
        self.get().unwrap_or_default().into()
    }
}

/// A duration of whole seconds, at least one, that is written with its unit: "7d", "36h".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TextDuration(Duration);

impl TextDuration {
    const DAY_SECONDS: u64 = 86_400;
    const DAYS_MAX: u64 = 36_500;

    pub(crate) const fn days(days: u64) -> Self {
        Self(Duration::from_secs(days * Self::DAY_SECONDS))
    }

    /// The duration.
    #[must_use]
    pub fn get(self) -> Duration {
        self.0
    }
}

impl Value for TextDuration {
    const EXPECTED: &'static str = "a duration such as \"7d\" or \"36h\"";
    fn from_toml(value: &Toml) -> Result<Self, String> {
        Self::from_env(as_text::<Self>(value)?)
    }
    fn from_env(text: &str) -> Result<Self, String> {
        let parsed = everspan_types::duration::parse(text);
        let seconds = parsed.map_err(|_| format!("{text:?} is not {}", Self::EXPECTED))?.as_secs();
        if !(1..=Self::DAYS_MAX * Self::DAY_SECONDS).contains(&seconds) {
            return Err(format!("{text:?} is not between 1s and {}d", Self::DAYS_MAX));
        }
        Ok(Self(Duration::from_secs(seconds)))
    }
    fn to_toml(&self) -> Toml {
        let seconds = self.0.as_secs();
        let units = [(Self::DAY_SECONDS, 'd'), (3_600, 'h'), (60, 'm')];
        let whole = units.into_iter().find(|(length, _)| seconds.is_multiple_of(*length));
        let (length, unit) = whole.unwrap_or((1, 's'));
        format!("{}{unit}", seconds / length).into()
    }
}

impl Config {
    /// The URL of the store that the cluster writes or follows.
    #[must_use]
    pub fn store_url(&self) -> Option<&str> {
        self.backup.to.get().or_else(|| self.standby.of.get())
    }

    /// How to reach that store, with the clouds' variables of this process.
    #[must_use]
    pub fn store_options(&self) -> StoreOptions {
        let backup = &self.backup;
        StoreOptions {
            key_file: backup.key_file.path().map(Path::to_owned),
            allows_unencrypted: backup.allow_unencrypted,
            variables: environment().collect(),
            credentials_file: backup.credentials_file.path().map(Path::to_owned),
            endpoint: backup.endpoint.get().cloned(),
            region: Some(backup.region.clone()).filter(|region| !region.is_empty()),
            authority_file: backup.authority_file.path().map(Path::to_owned),
            allows_metadata_address: backup.allow_metadata_address,
            creates_directory: self.standby.of.get().is_none(),
        }
    }

    /// Opens that store, if there is one, without a request to it.
    ///
    /// # Errors
    /// [`StoreError::Invalid`].
    pub fn open_store(&self) -> Result<Option<ObjectStore>, StoreError> {
        self.store_url().map(|url| ObjectStore::open(url, &self.store_options())).transpose()
    }

    /// The address at which clients reach this cluster, for messages.
    #[must_use]
    pub fn public_address(&self) -> String {
        self.grpc.public_address.get().map_or_else(|| self.grpc.address.to_string(), str::to_owned)
    }

    pub(crate) fn store_conflict(&self) -> Option<(&'static str, String)> {
        let (to, of) = (&self.backup.to, &self.standby.of);
        if to.get().is_some() && of.get().is_some() && to != of {
            let what = "backup.to names another store; a promoted standby writes to the store that it followed";
            return Some(("standby.of", what.into()));
        }
        let endpoint = self.backup.endpoint.get()?;
        (!endpoint.username().is_empty() || endpoint.password().is_some()).then(|| {
            ("backup.endpoint", "the URL cannot have keys; see backup.credentials_file".into())
        })
    }
}
