//! Validates completion callbacks. Callbacks to the cluster itself complete Nexus operations. The settings list the
//! external addresses that the server may call.

use everspan_execution::nexus::callback::{CALLBACKS_MAX, SYSTEM_URL};
use everspan_outbound::Policy;
use everspan_proto::common::{Callback, callback::Variant};
use everspan_types::{Error, Result};
use url::Url;

/// Longest URL of a callback, in bytes; the Temporal server's default.
const URL_MAX: usize = 1_000;
/// Largest header of a callback, in bytes; the Temporal server's default.
const HEADER_MAX: usize = 8 << 10;

/// Rules for completion callbacks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallbackRules<'a> {
    /// External addresses that callbacks may use.
    pub(crate) policy: &'a Policy,
}

impl CallbackRules<'_> {
    /// Checks the callbacks of a start request, and converts their header names to lower case.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for more than 32 callbacks, a header over 8 KiB, or an address that is not allowed.
    pub(crate) fn check_start(&self, callbacks: &mut [Callback]) -> Result<()> {
        if callbacks.len() > CALLBACKS_MAX {
            let what = format!("cannot attach more than {CALLBACKS_MAX} callbacks to an execution");
            return Err(Error::invalid(what));
        }
        callbacks.iter_mut().try_for_each(|callback| self.check(callback))
    }

    /// Checks the callbacks of an update.
    ///
    /// # Errors
    /// As for a start. Also `INVALID_ARGUMENT` if the update has no request ID.
    pub(crate) fn check_update(&self, callbacks: &mut [Callback], request_id: &str) -> Result<()> {
        if callbacks.is_empty() {
            return Ok(());
        }
        if request_id.is_empty() {
            return Err(Error::invalid(
                "invalid *update.Request: request_id is required when completion_callbacks are set",
            ));
        }
        self.check_start(callbacks)
    }

    fn check(&self, callback: &mut Callback) -> Result<()> {
        let nexus = match &mut callback.variant {
            Some(Variant::Nexus(nexus)) => nexus,
            Some(Variant::Internal(_)) => return reject_variant("*common.Callback_Internal_"),
            Some(Variant::NexusHandler(_)) => {
                return Err(Error::invalid(
                    "unsupported callback variant: Everspan does not support completion callbacks to Nexus \
                     handlers. Use a callback with a URL",
                ));
            }
            None => return reject_variant("<nil>"),
        };
        if nexus.url != SYSTEM_URL {
            self.check_url(&nexus.url)?;
        }
        let size = nexus.header.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>();
        if size > HEADER_MAX {
            return Err(Error::invalid(format!(
                "invalid header: header size longer than max allowed size of {HEADER_MAX}"
            )));
        }
        let header = std::mem::take(&mut nexus.header).into_iter();
        nexus.header = header.map(|(name, value)| (name.to_lowercase(), value)).collect();
        Ok(())
    }

    fn check_url(&self, text: &str) -> Result<()> {
        if text.len() > URL_MAX {
            return Err(Error::invalid(format!(
                "invalid url: url length longer than max length allowed of {URL_MAX}"
            )));
        }
        let shown = everspan_types::text::without_credentials(text);
        let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
        if !["http", "https"].contains(&scheme.to_ascii_lowercase().as_str()) {
            return Err(Error::invalid(format!("invalid url: unknown scheme: {shown}")));
        }
        if rest.split(['/', '?', '#']).next().is_none_or(str::is_empty) {
            return Err(Error::invalid("invalid url: missing host"));
        }
        let url = Url::parse(text).map_err(|e| Error::invalid(format!("invalid url: {e}")))?;
        let allowed = self.policy.check_url(&url);
        allowed.map(drop).map_err(|why| Error::invalid(format!("invalid url: {why}: {shown}")))
    }
}

fn reject_variant(variant: &str) -> Result<()> {
    Err(Error::invalid(format!("unsupported callback variant: {variant}")))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use everspan_proto::common::callback;

    use super::*;

    fn check(rules: &[&str], url: &str) -> Result<()> {
        let policy = Policy::new(rules.iter().map(|rule| rule.parse().unwrap()).collect());
        let header = [("Token".to_owned(), "t".to_owned())].into();
        let nexus = callback::Nexus { url: url.into(), header };
        let mut callback = Callback { variant: Some(Variant::Nexus(nexus)), links: Vec::new() };
        let rules = CallbackRules { policy: &policy };
        rules.check_start(std::slice::from_mut(&mut callback))?;
        let Some(Variant::Nexus(nexus)) = callback.variant else { panic!() };
        assert_eq!(nexus.header["token"], "t");
        Ok(())
    }

    #[test]
    fn system_callback_url_is_always_allowed() {
        assert_eq!(check(&[], SYSTEM_URL), Ok(()));
    }

    #[test]
    fn external_callback_url_must_match_configured_addresses() {
        let url = "https://example.com/done";
        let refused =
            format!("invalid url: url does not match any configured callback address: {url}");
        assert_eq!(check(&[], url), Err(Error::invalid(refused)));
        assert_eq!(check(&["example.com"], url), Ok(()));
        assert!(check(&["*"], "http://example.com").is_err());
        for url in ["ftp://example.com", "example.com", "https://", ""] {
            assert!(check(&["*"], url).is_err(), "{url}");
        }
    }
}
