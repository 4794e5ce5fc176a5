//! The provider's responses: the redirect of the browser, and the replies to this server.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::SignInError;

/// Longest reason of a provider that readers see, in characters.
const REASON_MAX: usize = 300;

/// The parameters with which a provider sends the browser back.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub struct CodeAnswer {
    /// That of the [`SignIn`](crate::SignIn).
    pub state: String,
    code: String,
    error: String,
    error_description: String,
    /// The provider's name, if the response has it.
    iss: String,
}

impl fmt::Debug for CodeAnswer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CodeAnswer").field("error", &self.error).finish_non_exhaustive()
    }
}

/// An error of OAuth, and what it means.
fn refusal(error: &str, description: &str) -> SignInError {
    let text = if description.is_empty() { error } else { description };
    let reason: String = text.trim().trim_end_matches('.').chars().take(REASON_MAX).collect();
    match error {
        "access_denied" => SignInError::Denied(format!(
            "you declined, or its access policy denied the request ({reason})"
        )),
        "login_required"
        | "interaction_required"
        | "consent_required"
        | "account_selection_required" => SignInError::Denied(reason),
        "server_error" | "temporarily_unavailable" => SignInError::Unavailable(reason),
        "invalid_grant" => SignInError::Over(reason),
        "invalid_client" => SignInError::Settings(format!(
            "openid.client_id or the client's secret is wrong ({reason})"
        )),
        "invalid_scope" => SignInError::Settings(format!("see openid.scopes ({reason})")),
        _ => SignInError::Settings(format!("{error}: {reason}")),
    }
}

impl CodeAnswer {
    /// The code that becomes tokens.
    pub(crate) fn code(&self, issuer: &str) -> Result<&str, SignInError> {
        if !self.iss.is_empty() && self.iss != issuer {
            return Err(SignInError::Denied("the response came from a different issuer".into()));
        }
        match (self.error.as_str(), self.code.as_str()) {
            ("", "") => Err(SignInError::Unavailable("it sent no authorization code".into())),
            ("", code) => Ok(code),
            (error, _) => Err(refusal(error, &self.error_description)),
        }
    }
}

/// The tokens of somebody who signed in. Nodes send them to each other, so the fields never change.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProviderTokens {
    /// Identifies the user. A renewal may come without one.
    #[serde(rename = "id_token")]
    pub identity: Option<String>,
    /// The access token, for APIs. Some providers issue it in a form that others cannot read.
    #[serde(rename = "access_token")]
    pub access: Option<String>,
    /// Renews the tokens, if the provider gives one.
    #[serde(rename = "refresh_token")]
    pub refresh: Option<String>,
}

impl fmt::Debug for ProviderTokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ProviderTokens")
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct OAuthError {
    error: String,
    error_description: String,
}

impl ProviderTokens {
    /// Reads the answer to a code or a refresh token.
    pub(crate) fn read(status: u16, body: &[u8]) -> Result<Self, SignInError> {
        if status == 200 {
            return serde_json::from_slice(body).map_err(|e| {
                SignInError::Unavailable(format!("its token response is invalid: {e}"))
            });
        }
        let reported: OAuthError = serde_json::from_slice(body).unwrap_or_default();
        Err(match reported.error.as_str() {
            "" if status >= 500 || status == 429 => {
                SignInError::Unavailable(format!("it responded with HTTP status {status}"))
            }
            "" => SignInError::Settings(format!("it responded with HTTP status {status}")),
            error => refusal(error, &reported.error_description),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn authorization_code_from_another_issuer_is_rejected() {
        let answer =
            |iss: &str| CodeAnswer { code: "c".into(), iss: iss.into(), ..CodeAnswer::default() };
        assert_eq!(answer("").code("https://idp.test"), Ok("c"));
        assert_eq!(answer("https://idp.test").code("https://idp.test"), Ok("c"));
        assert!(answer("https://evil.test").code("https://idp.test").is_err());
        assert!(matches!(CodeAnswer::default().code(""), Err(SignInError::Unavailable(_))));
    }

    #[test]
    fn provider_errors_map_to_actionable_messages() {
        let reported = |error: &str, description: &str| {
            let answer = CodeAnswer {
                error: error.into(),
                error_description: description.into(),
                ..CodeAnswer::default()
            };
            answer.code("").map_or_else(|error| error.to_string(), str::to_owned)
        };
        assert_eq!(
            reported("access_denied", "The user denied the request."),
            "The identity provider denied the sign-in: you declined, or its access policy denied the request (The user denied the request)."
        );
        assert!(reported("invalid_scope", "").contains("see openid.scopes (invalid_scope)"));
        assert!(
            reported("server_error", "").starts_with("The identity provider cannot be reached")
        );
        assert!(reported("access_denied", &"x".repeat(5_000)).len() < 500);
        let token = |status, body: &str| {
            ProviderTokens::read(status, body.as_bytes()).map_err(|error| error.to_string())
        };
        let wrong = token(401, r#"{"error":"invalid_client"}"#).unwrap_err();
        assert!(wrong.contains("openid.client_id or the client's secret is wrong"), "{wrong}");
        assert!(matches!(
            ProviderTokens::read(400, br#"{"error":"invalid_grant"}"#),
            Err(SignInError::Over(_))
        ));
        assert!(token(502, "<html>").unwrap_err().contains("with HTTP status 502"));
        assert!(token(200, "<html>").unwrap_err().contains("token response is invalid"));
    }

    #[test]
    fn token_response_may_omit_id_and_refresh_tokens() {
        let found = ProviderTokens::read(200, br#"{"access_token":"a","expires_in":"300"}"#);
        let tokens = ProviderTokens { identity: None, access: Some("a".into()), refresh: None };
        assert_eq!(found, Ok(tokens));
    }
}
