//! The authenticated caller, as histories record it.

use everspan_proto::common;
use serde::{Deserialize, Serialize};

/// Longest name, in bytes. Most events of a history have a copy.
const NAME_MAX: usize = 255;
/// Ends a name that was cut.
const ELLIPSIS: &str = "…";

/// An authenticated caller. Only credentials name it, never a field of a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Principal {
    /// How the caller proved its identity, such as `jwt`.
    pub kind: String,
    pub name: String,
}

impl Principal {
    /// Creates a principal. Cuts a name of more than 255 bytes.
    #[must_use]
    pub fn new(kind: &str, name: &str) -> Self {
        let name = if name.len() > NAME_MAX {
            let fits = |end: &usize| name.is_char_boundary(*end);
            let end = (0..=NAME_MAX - ELLIPSIS.len()).rfind(fits).unwrap_or(0);
            format!("{}{ELLIPSIS}", &name[..end])
        } else {
            name.to_owned()
        };
        Self { kind: kind.to_owned(), name }
    }

    /// The principal in the form of events.
    #[must_use]
    pub fn to_proto(&self) -> common::Principal {
        common::Principal { r#type: self.kind.clone(), name: self.name.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_principal_name_is_truncated_at_character_boundary() {
        assert_eq!(Principal::new("jwt", &"a".repeat(255)).name, "a".repeat(255));
        let cut = Principal::new("jwt", &format!("a{}", "ä".repeat(200))).name;
        assert_eq!(cut, format!("a{}…", "ä".repeat(125)));
    }
}
