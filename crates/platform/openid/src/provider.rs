//! This server's client for the identity provider.

use std::{fmt, sync::Arc, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use everspan_outbound::{get_document, post_form};
use http::{
    HeaderMap, HeaderValue,
    header::{ACCEPT, AUTHORIZATION},
};
use parking_lot::Mutex;
use ring::rand::{SecureRandom, SystemRandom};
use tokio::{
    sync::{Mutex as AsyncMutex, Semaphore},
    time::Instant,
};
use tracing::warn;
use url::{Url, form_urlencoded};

use crate::{
    ClientSecret, CodeAnswer, ProviderTokens, SignIn, SignInError,
    discovery::{self, Discovery},
    renewals::Renewals,
    sign_in::SEED_BYTES,
};

/// Longest time for an answer.
const ANSWER_MAX: Duration = Duration::from_secs(10);
/// Largest answer, in bytes.
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// How long the provider's addresses count.
const DISCOVERY_TTL: Duration = Duration::from_secs(600);
/// How long a failure to get them counts, so that readers do not wait for one another.
const FAILURE_TTL: Duration = Duration::from_secs(2);
/// Most requests at a time. Anybody can cause one.
const REQUESTS_MAX: usize = 100;
/// The scope that makes a request one of OpenID Connect.
const OPENID: &str = "openid";

/// The provider, and this server's client there.
#[derive(Clone, Debug)]
pub struct ProviderOptions {
    pub issuer: Url,
    pub client_id: String,
    pub client_secret: ClientSecret,
    pub scopes: Vec<String>,
    /// More parameters for the provider's page.
    pub parameters: Vec<(String, String)>,
}

/// An identity provider. Cloning is cheap.
#[derive(Clone)]
pub struct IdentityProvider(Arc<ProviderState>);

struct ProviderState {
    options: ProviderOptions,
    discovery: AsyncMutex<Option<Found>>,
    permits: Semaphore,
    renewals: Renewals,
    /// Latest fault of the settings or the connection. It is logged once.
    last_error: Mutex<String>,
}

/// The cached discovery document, and when it was fetched.
struct Found {
    at: Instant,
    discovery: Result<Discovery, SignInError>,
}

impl fmt::Debug for IdentityProvider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("IdentityProvider").field(&self.0.options).finish()
    }
}

impl IdentityProvider {
    /// Sends no request yet: the provider may start later than this server.
    #[must_use]
    pub fn new(mut options: ProviderOptions) -> Self {
        if !options.scopes.iter().any(|scope| scope == OPENID) {
            options.scopes.insert(0, OPENID.to_owned());
        }
        Self(Arc::new(ProviderState {
            options,
            discovery: AsyncMutex::default(),
            permits: Semaphore::new(REQUESTS_MAX),
            renewals: Renewals::default(),
            last_error: Mutex::default(),
        }))
    }

    /// ID of this server's client.
    #[must_use]
    pub fn client_id(&self) -> &str {
        &self.0.options.client_id
    }

    /// Begins a sign-in. Returns the state that the browser keeps, and the provider's address to redirect it to. The
    /// browser then returns to `callback`, and finally to `to`.
    ///
    /// # Errors
    /// If the provider's address for sign-ins cannot be discovered.
    pub async fn begin(&self, callback: &str, to: &str) -> Result<(SignIn, Url), SignInError> {
        let ProviderOptions { client_id, scopes, parameters, .. } = &self.0.options;
        let found = self.discovery().await?;
        let mut seed = [0; SEED_BYTES];
        let random = SystemRandom::new().fill(&mut seed);
        random.map_err(|_| {
            SignInError::Unavailable("the system's random number generator failed".into())
        })?;
        let begun = SignIn::new(seed, to);
        let url = begun.address(&found.authorization, client_id, callback, scopes, parameters);
        Ok((begun, url))
    }

    /// Turns the code in a provider's answer into tokens, and returns the issuer's name with them.
    ///
    /// # Errors
    /// If the provider refused the reader, or refuses the code.
    pub async fn redeem(
        &self,
        begun: &SignIn,
        answer: &CodeAnswer,
        callback: &str,
    ) -> Result<(ProviderTokens, String), SignInError> {
        let found = self.discovery().await?;
        let code = answer.code(&found.issuer)?;
        let fields = [
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", callback),
            ("code_verifier", &begun.verifier()),
        ];
        Ok((self.request_tokens(&found, &fields).await?, found.issuer))
    }

    /// Gets new tokens for a refresh token.
    ///
    /// # Errors
    /// [`SignInError::Over`] if the provider wants the reader to sign in again.
    pub async fn renew(&self, refresh: &str) -> Result<ProviderTokens, SignInError> {
        let (this, refresh) = (self.clone(), refresh.to_owned());
        // The provider uses the token up even if this tab closes, so the answer must reach the next one.
        let renewed = tokio::spawn(async move {
            let fields = [("grant_type", "refresh_token"), ("refresh_token", refresh.as_str())];
            let renew = async { this.request_tokens(&this.discovery().await?, &fields).await };
            this.0.renewals.once(&refresh, renew).await
        });
        renewed.await.map_err(|e| SignInError::Unavailable(e.to_string()))?
    }

    /// Address at which the reader signs out from the provider, and from which the browser comes back to `after`.
    /// `None` if the provider offers none. Without the ID token, a provider prompts the reader first.
    pub async fn sign_out_address(&self, identity: Option<&str>, after: &str) -> Option<Url> {
        let mut url = self.discovery().await.ok()?.end_session?;
        url.query_pairs_mut()
            .extend_pairs(identity.map(|token| ("id_token_hint", token)))
            .append_pair("client_id", self.client_id())
            .append_pair("post_logout_redirect_uri", after);
        Some(url)
    }

    /// The provider's discovery document. One caller fetches it, and the others wait for the result.
    async fn discovery(&self) -> Result<Discovery, SignInError> {
        let mut known = self.0.discovery.lock().await;
        if let Some(Found { at, discovery }) = &*known {
            let ttl = if discovery.is_ok() { DISCOVERY_TTL } else { FAILURE_TTL };
            if at.elapsed() < ttl {
                return discovery.clone();
            }
        }
        let issuer = &self.0.options.issuer;
        let read = async {
            let address = discovery::address(issuer).map_err(SignInError::Settings)?;
            let document = get_document(&address, ANSWER_BYTES_MAX, ANSWER_MAX).await;
            let document = document.map_err(|e| SignInError::Unavailable(e.to_string()))?;
            Discovery::read(&document, issuer).map_err(SignInError::Settings)
        };
        let mut discovery = read.await;
        self.log_error_once(&discovery);
        if let (Err(_), Some(Found { discovery: Ok(former), .. })) = (&discovery, &*known) {
            discovery = Ok(former.clone());
        }
        *known = Some(Found { at: Instant::now(), discovery: discovery.clone() });
        discovery
    }

    /// Requests tokens from the provider.
    async fn request_tokens(
        &self,
        found: &Discovery,
        fields: &[(&str, &str)],
    ) -> Result<ProviderTokens, SignInError> {
        let _permit = self.0.permits.try_acquire().map_err(|_| SignInError::Busy)?;
        let answer = self.send_token_request(found, fields).await;
        self.log_error_once(&answer);
        answer
    }

    async fn send_token_request(
        &self,
        found: &Discovery,
        fields: &[(&str, &str)],
    ) -> Result<ProviderTokens, SignInError> {
        let ProviderOptions { client_id, client_secret, .. } = &self.0.options;
        let source = client_secret.clone();
        // A slow disk would block.
        let secret = tokio::task::spawn_blocking(move || source.read()).await;
        let secret = secret.map_err(|e| SignInError::Settings(e.to_string()))?;
        let secret = secret.map_err(|e| SignInError::Settings(e.to_string()))?;
        let mut fields = fields.to_vec();
        let mut header =
            HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static("application/json"))]);
        match &secret {
            Some(secret) if !found.has_secret_in_form => {
                header.insert(AUTHORIZATION, basic(client_id, secret)?);
            }
            secret => {
                fields.push(("client_id", client_id));
                fields.extend(secret.as_deref().map(|secret| ("client_secret", secret)));
            }
        }
        let form = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
        let answer = post_form(&found.token, header, form, ANSWER_BYTES_MAX, ANSWER_MAX);
        let answer = answer.await.map_err(|e| SignInError::Unavailable(e.to_string()))?;
        ProviderTokens::read(answer.status().as_u16(), answer.body())
    }

    /// Logs an error that an operator must fix, once.
    fn log_error_once<T>(&self, outcome: &Result<T, SignInError>) {
        let mut last_error = self.0.last_error.lock();
        match outcome {
            Ok(_) => last_error.clear(),
            Err(SignInError::Unavailable(reason) | SignInError::Settings(reason))
                if *last_error != *reason =>
            {
                let issuer = self.0.options.issuer.as_str();
                warn!(issuer, reason, "sign-in through the identity provider is unavailable");
                last_error.clone_from(reason);
            }
            Err(_) => {}
        }
    }
}

/// The client's name and secret as a header. OAuth encodes both before HTTP does.
fn basic(client: &str, secret: &str) -> Result<HeaderValue, SignInError> {
    let encoded =
        |text: &str| -> String { form_urlencoded::byte_serialize(text.as_bytes()).collect() };
    let text = format!("{}:{}", encoded(client), encoded(secret));
    let value = HeaderValue::try_from(format!("Basic {}", STANDARD.encode(text)));
    let mut value = value.map_err(|e| SignInError::Settings(e.to_string()))?;
    value.set_sensitive(true);
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn basic_auth_encodes_special_characters_in_client_secret() {
        // "my+app:a%3Ab%2F%C3%A4"
        let expected = "Basic bXkrYXBwOmElM0FiJTJGJUMzJUE0";
        assert_eq!(basic("my app", "a:b/ä").map(|value| value == expected), Ok(true));
    }
}
