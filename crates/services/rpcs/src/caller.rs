//! The identity of a caller, and the checks of its permissions.

use std::{fmt, sync::Arc};

use everspan_access::{AccessError, Caller, CertificateSubject};
use everspan_types::{
    Error, Result,
    rpc::{Needs, Rpc},
};

/// The subject of a client's certificate, or why it is unreadable.
pub type Certificate = Result<CertificateSubject, AccessError>;

/// The result of authentication.
#[derive(Clone, Debug)]
pub enum CallerIdentity {
    /// Access control is off: every caller may do anything.
    Anyone,
    /// The caller sent no credentials, or invalid ones.
    Stranger(AccessError),
    Known(Arc<Caller>),
}

fn permission_error(why: impl fmt::Display) -> Error {
    // The Temporal server only says the first two words.
    Error::PermissionDenied(format!("Request unauthorized: {why}"))
}

impl CallerIdentity {
    /// Checks a permission, in one namespace or in all.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`, with the name of the missing role.
    pub fn check(&self, needs: Needs, namespace: Option<&str>) -> Result<()> {
        match self {
            Self::Anyone => Ok(()),
            Self::Stranger(AccessError::Nothing) if needs == Needs::Nothing => Ok(()),
            Self::Stranger(refusal) => Err(permission_error(refusal)),
            Self::Known(caller) if caller.may(needs, namespace) => Ok(()),
            Self::Known(caller) => {
                let name = &caller.name;
                let scope = match namespace {
                    Some(namespace) => format!("in the namespace {namespace}"),
                    None => format!("in all namespaces (system:{needs})"),
                };
                let why = caller.why_none.as_ref().map(|why| format!("; {why}"));
                let why = why.unwrap_or_default();
                Err(permission_error(format!("{name} needs the role {needs} {scope}{why}")))
            }
        }
    }

    /// Like [`Self::check`], but returns a bool.
    pub fn may(&self, needs: Needs, namespace: Option<&str>) -> bool {
        self.check(needs, namespace).is_ok()
    }

    /// Refuses unauthenticated callers before their requests are read.
    pub fn check_stranger(&self, rpc: &Rpc) -> Result<()> {
        match self {
            Self::Stranger(_) => self.check(rpc.needs, None),
            Self::Anyone | Self::Known(_) => Ok(()),
        }
    }

    /// The caller, for the audit log.
    pub fn caller(&self) -> Option<&Caller> {
        match self {
            Self::Known(caller) => Some(caller),
            Self::Anyone | Self::Stranger(_) => None,
        }
    }
}

/// The caller's name, for services other than the API's. `None` if access control is off.
#[must_use]
pub fn caller_name(extensions: &http::Extensions) -> Option<&str> {
    extensions.get::<CallerIdentity>()?.caller().map(|caller| caller.name.as_str())
}
