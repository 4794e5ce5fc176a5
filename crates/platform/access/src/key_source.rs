//! The configured sources of token verification keys.

use std::{fmt, path::PathBuf, str::FromStr};

use url::Url;

use crate::KeySetOrigin;

/// Separates a key set from its issuer in the settings.
const ARROW: &str = " -> ";

/// A JSON Web Key Set in the settings: `LOCATION`, or `LOCATION -> ISSUER`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeySource {
    pub location: KeyLocation,
    issuer: Option<String>,
}

impl FromStr for KeySource {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (location, issuer) = match text.split_once(ARROW.trim_end()) {
            Some((_, issuer)) if issuer.trim().is_empty() => {
                return Err("the issuer after \"->\" is missing".into());
            }
            Some((location, issuer)) => (location.trim(), Some(issuer.trim().to_owned())),
            None => (text, None),
        };
        Ok(Self { location: location.parse()?, issuer })
    }
}

impl KeySource {
    /// The whole entry, as in the configuration.
    #[must_use]
    pub fn reveal(&self) -> String {
        let issuer = self.issuer.as_ref().map(|issuer| format!("{ARROW}{issuer}"));
        self.location.reveal() + &issuer.unwrap_or_default()
    }

    /// The entry without the URL's secret parts: user, password and query.
    #[must_use]
    pub fn without_secrets(&self) -> Self {
        Self { location: self.location.without_secrets(), issuer: self.issuer.clone() }
    }

    /// What it says about the owner of its keys.
    #[must_use]
    pub fn origin(&self) -> KeySetOrigin {
        let is_address = matches!(self.location, KeyLocation::Address(_));
        let address = is_address.then(|| self.location.to_string());
        KeySetOrigin { address, issuer: self.issuer.clone() }
    }
}

/// For logs and errors, so without secrets.
impl fmt::Display for KeySource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.without_secrets().reveal())
    }
}

/// Where a key set is.
#[derive(Clone, PartialEq, Eq)]
pub enum KeyLocation {
    File(PathBuf),
    /// An HTTP or HTTPS URL.
    Address(Url),
}

impl FromStr for KeyLocation {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            return Err("it specifies neither a file nor a URL".into());
        }
        match Url::parse(text) {
            Ok(url) if matches!(url.scheme(), "http" | "https") => Ok(Self::Address(url)),
            Ok(url) if url.scheme() == "file" => {
                let path = url.to_file_path();
                path.map(Self::File).map_err(|()| format!("{text:?} is not a local file"))
            }
            Ok(url) if text.contains("://") => {
                Err(format!("{text:?}: {} is neither http, https nor file", url.scheme()))
            }
            _ => Ok(Self::File(text.into())),
        }
    }
}

impl KeyLocation {
    fn reveal(&self) -> String {
        match self {
            Self::File(path) => path.display().to_string(),
            Self::Address(url) => url.to_string(),
        }
    }

    fn without_secrets(&self) -> Self {
        let mut source = self.clone();
        if let Self::Address(url) = &mut source {
            url.set_query(None);
            // An HTTP URL has a host, so this cannot fail.
            let _ = url.set_username("").and_then(|()| url.set_password(None));
        }
        source
    }
}

/// For logs and errors, so without secrets.
impl fmt::Display for KeyLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.without_secrets().reveal())
    }
}

impl fmt::Debug for KeyLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn key_source_parses_as_file_or_url() {
        let file = |text: &str| match text.parse() {
            Ok(KeyLocation::File(path)) => path.to_string_lossy().into_owned(),
            other => panic!("{other:?}"),
        };
        assert_eq!(file("/etc/keys.json"), "/etc/keys.json");
        assert_eq!(file("keys.json"), "keys.json");
        assert_eq!(file("file:///etc/keys.json"), "/etc/keys.json");
        let address: KeySource = "https://idp.example.com/jwks".parse().unwrap();
        assert_eq!(address.to_string(), "https://idp.example.com/jwks");
        for bad in ["", "ftp://a/b", "file://elsewhere/keys.json", "a ->", " -> b"] {
            assert!(bad.parse::<KeySource>().is_err(), "{bad}");
        }
    }

    #[test]
    fn key_source_hides_url_secrets_in_display_and_debug() {
        for issuer in ["", " -> https://idp.example.com/"] {
            let text = format!("https://me:hidden@idp.example.com/jwks?key=hidden{issuer}");
            let source: KeySource = text.parse().unwrap();
            assert_eq!(source.reveal(), text);
            assert_eq!(source.to_string(), format!("https://idp.example.com/jwks{issuer}"));
            assert!(!format!("{source:?} {:?}", source.origin()).contains("hidden"));
        }
    }
}
