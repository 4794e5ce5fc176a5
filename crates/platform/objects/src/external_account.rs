//! Google's credentials of the type `external_account` (<https://google.aip.dev/auth/4117>).
//!
//! The token of another identity provider is exchanged for one of Google, and that perhaps for a service account's.
//!
//! A token URL needs `backup.allow_metadata_address`. Tokens from AWS, executables and certificates are not supported.

use std::{
    collections::BTreeMap,
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use async_trait::async_trait;
use bytes::Bytes;
use http::{
    Request,
    header::{AUTHORIZATION, CONTENT_TYPE},
    request::Builder,
};
use object_store::{CredentialProvider, gcp::GcpCredential};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use url::form_urlencoded;

use crate::{StoreError, backend::run_blocking, secret_file, transport::Transport};

const SCOPE: &str = "https://www.googleapis.com/auth/cloud-platform";
/// Lifetime of a token in seconds, unless the file or the reply has another.
const LIFETIME_SECONDS: u64 = 3_600;
/// How long a failure is repeated to those who waited for it.
const FAILURE_TTL: Duration = Duration::from_millis(100);

#[derive(Deserialize)]
struct AccountFile {
    audience: String,
    subject_token_type: String,
    token_url: String,
    credential_source: TokenSource,
    service_account_impersonation_url: Option<String>,
    #[serde(default)]
    service_account_impersonation: Value,
    workforce_pool_user_project: Option<String>,
}

#[derive(Deserialize)]
struct TokenSource {
    file: Option<PathBuf>,
    url: Option<String>,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    #[serde(default)]
    format: Value,
    environment_id: Option<String>,
}

impl AccountFile {
    fn parse(file: Value, allows_metadata_address: bool) -> Result<Self, &'static str> {
        // The parser's message may quote a secret.
        let account: Self = serde_json::from_value(file).map_err(
            |_| "it needs a valid audience, subject_token_type, token_url and credential_source",
        )?;
        match &account.credential_source {
            TokenSource { environment_id: Some(_), .. }
            | TokenSource { file: None, url: None, .. } => Err(
                "its credential_source must be a file or a URL; AWS, programs and certificates are not supported",
            ),
            // Any name may resolve to a metadata address, and most such URLs are one.
            TokenSource { file: None, .. } if !allows_metadata_address => {
                Err("its token comes from a URL, which may be the cloud's metadata address: set \
                 backup.allow_metadata_address or pass --allow-metadata-address")
            }
            _ => Ok(account),
        }
    }

    fn exchange_form(&self, subject_token: &str) -> String {
        let mut form = form_urlencoded::Serializer::new(String::new());
        form.extend_pairs([
            ("grant_type", "urn:ietf:params:oauth:grant-type:token-exchange"),
            ("requested_token_type", "urn:ietf:params:oauth:token-type:access_token"),
            ("audience", &self.audience),
            ("scope", SCOPE),
            ("subject_token_type", &self.subject_token_type),
            ("subject_token", subject_token),
        ]);
        if let Some(project) = &self.workforce_pool_user_project {
            form.append_pair("options", &json!({ "userProject": project }).to_string());
        }
        form.finish()
    }
}

/// The outcome of the last exchange.
struct CachedToken {
    outcome: Result<String, String>,
    since: Instant,
    kept: Duration,
}

/// Gets tokens, and renews each after half of its lifetime.
pub(crate) struct ExternalAccount {
    file: AccountFile,
    transport: Transport,
    cached: Mutex<Option<CachedToken>>,
}

impl fmt::Debug for ExternalAccount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ExternalAccount").finish_non_exhaustive()
    }
}

impl ExternalAccount {
    /// Returns `None` for any other file, which `object_store` then reads or refuses.
    pub(crate) fn read(
        path: &str,
        allows_metadata_address: bool,
        transport: &Transport,
    ) -> Result<Option<Self>, StoreError> {
        let file =
            secret_file::read("the file", Path::new(path), |text| Ok(parse(text.as_bytes())));
        let Some(file) = file.ok().filter(|file| file["type"] == "external_account") else {
            return Ok(None);
        };
        let file = AccountFile::parse(file, allows_metadata_address)
            .map_err(|why| StoreError::Invalid(format!("the external account {path}: {why}")))?;
        Ok(Some(Self { file, transport: transport.clone(), cached: Mutex::default() }))
    }

    /// Reads the provider's token each time, since the provider replaces it.
    async fn subject_token(&self) -> Result<String, String> {
        let TokenSource { file, url, headers, format, .. } = &self.file.credential_source;
        let text = if let Some(path) = file.clone() {
            let read = move || secret_file::read("the token", &path, |text| Ok(text.to_owned()));
            run_blocking(read)
                .await
                .map_err(|_| "the process is stopping")?
                .map_err(|e| e.to_string())?
        } else {
            let request = Request::get(url.as_deref().unwrap_or_default());
            let request = headers.iter().fold(request, |r, (name, value)| r.header(name, value));
            let reply = self.call("credential_source", request, String::new()).await?;
            String::from_utf8_lossy(&reply).into_owned()
        };
        if format["type"] != "json" {
            return Ok(text.trim().to_owned());
        }
        let field = format["subject_token_field_name"].as_str().unwrap_or_default();
        token(&parse(text.as_bytes()), field)
    }

    /// Returns a token for the store, and its lifetime in seconds.
    async fn exchange(&self) -> Result<(String, u64), String> {
        let form = self.file.exchange_form(&self.subject_token().await?);
        let request = Request::post(&self.file.token_url)
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let reply = parse(&self.call("token_url", request, form).await?);
        let federated = token(&reply, "access_token")?;
        let Some(url) = &self.file.service_account_impersonation_url else {
            return Ok((federated, reply["expires_in"].as_u64().unwrap_or(LIFETIME_SECONDS)));
        };
        let seconds = self.file.service_account_impersonation["token_lifetime_seconds"].as_u64();
        let seconds = seconds.unwrap_or(LIFETIME_SECONDS);
        let request = Request::post(url)
            .header(CONTENT_TYPE, "application/json")
            .header(AUTHORIZATION, format!("Bearer {federated}"));
        let body = json!({ "scope": [SCOPE], "lifetime": format!("{seconds}s") }).to_string();
        let reply = self.call("service_account_impersonation_url", request, body).await?;
        Ok((token(&parse(&reply), "accessToken")?, seconds))
    }

    /// An error names the file's `field`, because its URL may have a secret.
    async fn call(&self, field: &str, request: Builder, body: String) -> Result<Bytes, String> {
        let request = request.body(body.into()).map_err(|e| format!("{field}: {e}"))?;
        match self.transport.send(request).await {
            Ok(reply) if reply.status().is_success() => Ok(reply.into_body()),
            Ok(reply) => Err(format!("{field}: {}", reply.status())),
            Err(error) => Err(format!("{field}: {error}")),
        }
    }
}

fn parse(json: &[u8]) -> Value {
    serde_json::from_slice(json).unwrap_or_default()
}

/// `object_store` panics if a token does not fit into a header.
fn token(reply: &Value, field: &str) -> Result<String, String> {
    let fits = |text: &&str| !text.is_empty() && text.chars().all(|c| c.is_ascii_graphic());
    let found = reply[field].as_str().filter(fits);
    found.map(str::to_owned).ok_or_else(|| format!("no token in the JSON field {field:?}"))
}

#[async_trait]
impl CredentialProvider for ExternalAccount {
    type Credential = GcpCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<GcpCredential>> {
        let mut cached = self.cached.lock().await;
        let token = if let Some(fresh) = cached.take().filter(|t| t.since.elapsed() < t.kept) {
            fresh
        } else {
            let (outcome, kept) = match self.exchange().await {
                Ok((token, seconds)) => (Ok(token), Duration::from_secs(seconds) / 2),
                Err(reason) => (Err(format!("the external account: {reason}")), FAILURE_TTL),
            };
            CachedToken { outcome, since: Instant::now(), kept }
        };
        match cached.insert(token).outcome.clone() {
            Ok(bearer) => Ok(Arc::new(GcpCredential { bearer })),
            Err(reason) => {
                Err(object_store::Error::Generic { store: "GCS", source: reason.into() })
            }
        }
    }
}
