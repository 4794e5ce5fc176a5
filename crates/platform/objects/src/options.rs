//! Connection options for object storage.

use std::{collections::BTreeMap, fmt, path::PathBuf};

use url::Url;

use crate::{StoreError, secret_file};

/// The prefixes of the clouds' environment variables.
const PREFIXES: [&str; 5] = ["AWS_", "GOOGLE_", "AZURE_", "IDENTITY_", "MSI_"];
/// Shorter values are not removed from messages, in which they may occur by chance.
const SECRET_BYTES_MIN: usize = 8;

/// How to reach a store, and the keys of its objects. The default reads and writes a directory that exists.
#[derive(Clone, Debug, Default)]
pub struct StoreOptions {
    /// File with the keys of objects. The first encrypts, and all decrypt.
    pub key_file: Option<PathBuf>,
    /// Whether objects without encryption are read although there are keys.
    pub allows_unencrypted: bool,
    /// The clouds' environment variables.
    pub variables: CloudVariables,
    /// File with such variables, as lines of `NAME=VALUE`. It replaces `variables`.
    pub credentials_file: Option<PathBuf>,
    /// The server, if it is not the cloud's own.
    pub endpoint: Option<Url>,
    /// The region of an S3 bucket.
    pub region: Option<String>,
    /// File with authorities of TLS that count beside the machine's, in PEM.
    pub authority_file: Option<PathBuf>,
    /// Whether credentials may come from the cloud's metadata address.
    pub allows_metadata_address: bool,
    /// Whether the first request creates a missing directory.
    pub creates_directory: bool,
}

impl StoreOptions {
    /// Identifies the server that has a URL's bucket. Empty for a cloud's own.
    #[must_use]
    pub fn server(&self) -> String {
        if let Some(endpoint) = &self.endpoint {
            return endpoint.to_string();
        }
        let variables = self.present_variables().unwrap_or_default().0.into_iter();
        let names_server = |name: &str| {
            ["ENDPOINT", "BASE_URL", "ACCOUNT_NAME"].iter().any(|word| name.contains(word))
        };
        variables.filter(|(name, _)| names_server(name)).map(|(_, value)| value).collect()
    }

    /// The variables that count now.
    pub(crate) fn present_variables(&self) -> Result<CloudVariables, StoreError> {
        match &self.credentials_file {
            Some(path) => secret_file::read("the credentials file", path, CloudVariables::parse),
            None => Ok(self.variables.clone()),
        }
    }
}

/// Environment variables of the clouds, such as `AWS_SECRET_ACCESS_KEY`. `Debug` shows only their names.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct CloudVariables(pub(crate) BTreeMap<String, String>);

impl CloudVariables {
    /// Parses lines of `NAME=VALUE`. A shell's `export` and quotes may be there, and so may AWS's `[default]`.
    fn parse(text: &str) -> Result<Self, String> {
        let is_skipped =
            |line: &str| line.is_empty() || line.starts_with('#') || line == "[default]";
        let lines = (1..).zip(text.lines().map(str::trim)).filter(|(_, line)| !is_skipped(line));
        lines
            .map(|(number, line)| {
                let pair = line.strip_prefix("export ").unwrap_or(line).split_once('=');
                let (name, value) =
                    pair.ok_or_else(|| format!("line {number} is not NAME=VALUE"))?;
                let value = value.trim();
                let unquoted = |quote| value.strip_prefix(quote)?.strip_suffix(quote);
                let value = unquoted('"').or_else(|| unquoted('\'')).unwrap_or(value);
                Ok((name.trim().to_ascii_uppercase(), value))
            })
            .collect()
    }

    /// Removes the secrets among the variables from a text that a store or a library wrote.
    pub(crate) fn redact(&self, text: &str) -> String {
        let secrets = self.0.iter().filter(|(name, value)| {
            let is_named = ["SECRET", "KEY", "TOKEN"].iter().any(|word| name.contains(word));
            // JSON where a path belongs is a key too.
            is_named && !name.ends_with("_FILE") || value.starts_with('{')
        });
        let secrets = secrets.filter(|(_, value)| value.len() >= SECRET_BYTES_MIN);
        secrets
            .fold(text.to_owned(), |text, (name, value)| text.replace(value, &format!("${name}")))
    }
}

impl<N: Into<String>, V: Into<String>> FromIterator<(N, V)> for CloudVariables {
    /// Keeps the clouds' variables that are not empty.
    fn from_iter<I: IntoIterator<Item = (N, V)>>(variables: I) -> Self {
        let all = variables.into_iter().map(|(name, value)| (name.into(), value.into()));
        // A secret that was made from a file often ends with a line break.
        let all = all.map(|(name, value): (String, String)| (name, value.trim().to_owned()));
        let is_kept = |(name, value): &(String, String)| {
            !value.is_empty() && PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        };
        Self(all.filter(is_kept).collect())
    }
}

impl fmt::Debug for CloudVariables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}
