//! Builds the client of each cloud from variables.
//!
//! Without credentials, each builder of `object_store` turns to the cloud's metadata address. So every function here
//! calls [`Connection::require`] before it builds.

use std::{str::FromStr, sync::Arc};

use object_store::{
    ObjectStore,
    aws::{AmazonS3Builder, AmazonS3ConfigKey as S3Key},
    azure::{AzureConfigKey as AzureKey, MicrosoftAzureBuilder},
    gcp::{GoogleCloudStorageBuilder, GoogleConfigKey as GoogleKey},
};
use url::Url;

use crate::{
    CloudVariables, StoreError, StoreOptions,
    external_account::ExternalAccount,
    location::{Bucket, Cloud},
    transport::{Transport, retries},
};

/// Variables of the clouds' own tools, and what `object_store` calls them.
const ALIASES: [(&str, &str); 3] = [
    ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "AWS_METADATA_ENDPOINT"),
    ("AZURE_STORAGE_ACCOUNT", "AZURE_STORAGE_ACCOUNT_NAME"),
    ("AZURE_STORAGE_KEY", "AZURE_STORAGE_ACCOUNT_KEY"),
];

/// All that a client is made of.
pub(crate) struct Connection<'a> {
    pub(crate) bucket: &'a Bucket,
    pub(crate) options: &'a StoreOptions,
    pub(crate) variables: &'a CloudVariables,
    pub(crate) transport: &'a Transport,
}

impl Connection<'_> {
    /// Builds the client, without a request.
    pub(crate) fn client(&self) -> Result<Arc<dyn ObjectStore>, StoreError> {
        match self.bucket.cloud {
            Cloud::S3 => self.s3(),
            Cloud::Google => self.google(),
            Cloud::Azure => self.azure(),
        }
    }

    /// The variables with one of these prefixes that `object_store` knows.
    fn settings<K: FromStr>(&self, prefixes: &[&str]) -> Vec<(K, &str)> {
        let all = self.variables.0.iter();
        all.filter(|(name, _)| prefixes.iter().any(|prefix| name.starts_with(prefix)))
            .filter_map(|(name, value)| {
                let alias = ALIASES.iter().find(|(alias, _)| alias == name);
                let name = alias.map_or(name.as_str(), |(_, known)| known);
                Some((name.to_ascii_lowercase().parse().ok()?, value.as_str()))
            })
            .collect()
    }

    fn require(&self, has_credentials: bool, names: &str) -> Result<(), StoreError> {
        if has_credentials || self.options.allows_metadata_address {
            return Ok(());
        }
        let source = match &self.options.credentials_file {
            Some(file) => file.display().to_string(),
            None => "the environment or in backup.credentials_file".into(),
        };
        Err(StoreError::Invalid(format!(
            "the storage needs credentials: set {names} in {source}. To get them from the cloud's metadata address \
             instead, set backup.allow_metadata_address or pass --allow-metadata-address"
        )))
    }

    /// The endpoint of the options, or else that of the variables.
    fn endpoint(&self, of_variables: Option<String>) -> Result<Option<String>, StoreError> {
        let own = self.options.endpoint.as_ref().map(Url::to_string);
        own.or(of_variables).map(|text| checked_url("the storage's endpoint", &text)).transpose()
    }

    fn invalid(&self, error: &object_store::Error) -> StoreError {
        let reason = match error {
            object_store::Error::Generic { source, .. } => source.to_string(),
            other => other.to_string(),
        };
        StoreError::Invalid(format!(
            "the storage's credentials: {}",
            self.variables.redact(&reason)
        ))
    }

    fn s3(&self) -> Result<Arc<dyn ObjectStore>, StoreError> {
        let mut builder = AmazonS3Builder::new();
        for (key, value) in self.settings(&["AWS_"]) {
            builder = match key {
                S3Key::Client(_) | S3Key::ConditionalPut | S3Key::SkipSignature => builder,
                S3Key::StsEndpoint | S3Key::MetadataEndpoint => {
                    builder.with_config(key, checked_url(&name_of(key), value)?)
                }
                S3Key::AccessKeyId | S3Key::Token => builder.with_config(key, token(key, value)?),
                _ => builder.with_config(key, value),
            };
        }
        let get = |key| builder.get_config_value(&key);
        let has = |key| get(key).is_some();
        self.require(
            has(S3Key::AccessKeyId)
                || has(S3Key::SecretAccessKey)
                || has(S3Key::WebIdentityTokenFile) && has(S3Key::RoleArn),
            "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
        )?;
        let endpoint = self.endpoint(get(S3Key::S3Endpoint).or_else(|| get(S3Key::Endpoint)))?;
        if let Some(region) = self.options.region.clone().or_else(|| get(S3Key::Region)) {
            builder = builder.with_region(host_label("the region", &region)?);
        }
        if let Some(endpoint) = endpoint {
            builder = builder.with_config(S3Key::S3Endpoint, endpoint);
        }
        let builder = builder.with_bucket_name(&self.bucket.name).with_retry(retries());
        let built = builder.with_http_connector(self.transport.clone()).build();
        Ok(Arc::new(built.map_err(|error| self.invalid(&error))?))
    }

    fn google(&self) -> Result<Arc<dyn ObjectStore>, StoreError> {
        // Bulk deletion needs the JSON API, which compatible services and proxies may lack.
        let mut builder = GoogleCloudStorageBuilder::new().with_disable_bulk_delete(true);
        let mut has_credentials = false;
        for (key, value) in self.settings(&["GOOGLE_"]) {
            match key {
                GoogleKey::ServiceAccount
                | GoogleKey::ServiceAccountKey
                | GoogleKey::ApplicationCredentials => has_credentials = true,
                GoogleKey::BaseUrl => {}
                _ => continue,
            }
            builder = builder.with_config(key, value);
        }
        self.require(has_credentials, "GOOGLE_APPLICATION_CREDENTIALS")?;
        let get = |key| builder.get_config_value(&key);
        if get(GoogleKey::ServiceAccount).or_else(|| get(GoogleKey::ServiceAccountKey)).is_none()
            && let Some(path) = get(GoogleKey::ApplicationCredentials)
            && let Some(account) =
                ExternalAccount::read(&path, self.options.allows_metadata_address, self.transport)?
        {
            builder = builder.with_credentials(Arc::new(account));
        }
        if let Some(endpoint) = self.endpoint(builder.get_config_value(&GoogleKey::BaseUrl))? {
            builder = builder.with_config(GoogleKey::BaseUrl, endpoint);
        }
        let builder = builder.with_bucket_name(&self.bucket.name).with_retry(retries());
        let built = builder.with_http_connector(self.transport.clone()).build();
        Ok(Arc::new(built.map_err(|error| self.invalid(&error))?))
    }

    fn azure(&self) -> Result<Arc<dyn ObjectStore>, StoreError> {
        let mut builder = MicrosoftAzureBuilder::new();
        for (key, value) in self.settings(&["AZURE_", "IDENTITY_", "MSI_"]) {
            builder = match key {
                AzureKey::Client(_) | AzureKey::UseEmulator | AzureKey::SkipSignature => builder,
                AzureKey::AuthorityHost | AzureKey::MsiEndpoint => {
                    builder.with_config(key, checked_url(&name_of(key), value)?)
                }
                AzureKey::Token => builder.with_config(key, token(key, value)?),
                _ => builder.with_config(key, value),
            };
        }
        let get = |key| builder.get_config_value(&key);
        let has = |key| get(key).is_some();
        let has_client = has(AzureKey::ClientId) && has(AzureKey::AuthorityId);
        let kinds = [
            (has(AzureKey::Token), "bearer_token"),
            (has(AzureKey::AccessKey), "access_key"),
            (has(AzureKey::SasKey), "sas_token"),
            (has_client && has(AzureKey::FederatedTokenFile), "workload_identity"),
            (has_client && has(AzureKey::ClientSecret), "client_secret"),
        ];
        let kind = kinds.into_iter().find_map(|(is_given, kind)| is_given.then_some(kind));
        self.require(kind.is_some(), "AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY")?;
        let account = self.bucket.account.clone().or_else(|| get(AzureKey::AccountName));
        let account = account.ok_or_else(|| {
            StoreError::Invalid("the storage needs AZURE_STORAGE_ACCOUNT_NAME".into())
        })?;
        if let Some(endpoint) = self.endpoint(get(AzureKey::Endpoint))? {
            builder = builder.with_endpoint(endpoint);
        }
        let builder = builder
            .with_config(AzureKey::CredentialType, kind.unwrap_or("managed_identity"))
            .with_account(host_label("the storage account", &account)?)
            .with_container_name(&self.bucket.name)
            .with_retry(retries());
        let built = builder.with_http_connector(self.transport.clone()).build();
        Ok(Arc::new(built.map_err(|error| self.invalid(&error))?))
    }
}

fn name_of(key: impl AsRef<str>) -> String {
    key.as_ref().to_ascii_uppercase()
}

// `object_store` panics if a value does not fit into a URL or a header. The next three functions prevent that.

fn checked_url(what: &str, text: &str) -> Result<String, StoreError> {
    let url = Url::parse(text).ok().filter(|url| {
        let has_secret = !url.username().is_empty() || url.password().is_some();
        let is_plain = url.query().is_none() && url.fragment().is_none() && !has_secret;
        let is_uri = url.as_str().parse::<http::Uri>().is_ok();
        ["http", "https"].contains(&url.scheme()) && is_plain && is_uri
    });
    url.map(|url| url.as_str().trim_end_matches('/').to_owned()).ok_or_else(|| {
        StoreError::Invalid(format!(
            "{what} must be a URL such as https://example.com, without credentials"
        ))
    })
}

fn host_label<'a>(what: &str, text: &'a str) -> Result<&'a str, StoreError> {
    if text.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_') {
        return Ok(text);
    }
    Err(StoreError::Invalid(format!("{what} may contain only letters, digits, '-' and '_'")))
}

fn token(key: impl AsRef<str>, text: &str) -> Result<&str, StoreError> {
    if text.chars().all(|c| c.is_ascii_graphic()) {
        return Ok(text);
    }
    Err(StoreError::Invalid(format!(
        "{} contains a space or another invalid character",
        name_of(key)
    )))
}
