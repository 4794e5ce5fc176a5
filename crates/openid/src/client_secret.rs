//! The secret by which the provider knows this server.

use std::{fmt, path::PathBuf};

use everspan_base::text;

/// The client's secret, if it has one.
#[derive(Clone, PartialEq, Eq)]
pub enum ClientSecret {
    /// A public client: PKCE alone protects the code.
    None,
    Text(String),
    /// A file, which is read each time. So a new secret needs no restart.
    File(PathBuf),
}

impl fmt::Debug for ClientSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => f.write_str("None"),
            Self::Text(_) => f.write_str("Text(…)"),
            Self::File(path) => f.debug_tuple("File").field(path).finish(),
        }
    }
}

impl ClientSecret {
    /// Reads the secret.
    ///
    /// # Errors
    /// If the file is unreadable or empty.
    pub fn read(&self) -> Result<Option<String>, String> {
        let path = match self {
            Self::None => return Ok(None),
            Self::Text(secret) => return Ok(Some(secret.clone())),
            Self::File(path) => path,
        };
        let read = || text::read(&std::fs::read(path).map_err(|e| e.to_string())?);
        let secret = read().map_err(|reason| format!("{}: {reason}", path.display()))?;
        match secret.trim() {
            "" => Err(format!("{}: it is empty", path.display())),
            secret => Ok(Some(secret.to_owned())),
        }
    }
}
