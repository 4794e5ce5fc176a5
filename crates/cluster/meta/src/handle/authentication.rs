//! Changes of the record that clients must authenticate.

use everspan_types::{
    Result,
    wire::{self, Tagged},
};

use super::MetaHandle;
use crate::{change::Change, state::authentication::AuthenticationReport};

impl MetaHandle {
    /// True if all nodes support that record.
    #[must_use]
    pub fn records_authentication(&self) -> bool {
        self.protocol() >= wire::REQUIRED_AUTHENTICATION
    }

    /// See [`crate::Meta::report_authentication`]. Call it only if [`Self::records_authentication`].
    ///
    /// # Errors
    /// `UNAVAILABLE` if the group has no leader.
    pub async fn report_authentication(&self, report: AuthenticationReport) -> Result<()> {
        self.change(Change::ReportAuthentication(Tagged(report))).await
    }

    /// See [`crate::Meta::allow_anonymous`].
    ///
    /// # Errors
    /// `UNAVAILABLE` if the group has no leader.
    pub async fn allow_anonymous(&self) -> Result<()> {
        if !self.records_authentication() {
            return Ok(());
        }
        self.change(Change::AllowAnonymous(Tagged(()))).await
    }
}
