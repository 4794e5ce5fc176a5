//! Tells a standby's take-over from that of a copy of its data directories, which has the same cluster ID.
//!
//! The standby commits a random token with its claim, and repeats it in the manifest. Both keep their released layouts.
//! The token takes the upper bits of [`Promotion::chases`], and follows the writer's version as build metadata.

use everspan_backup_format::Writer;
use everspan_meta::{ClusterRole, Promotion};

/// The bits of [`Promotion::chases`] that count.
const COUNT_MASK: u32 = 0xf;

/// The token in a standby's role. It is 0 without a claim, and before `wire::STORE_OWNERS`.
pub(super) fn of(role: &ClusterRole) -> u32 {
    let ClusterRole::Standby { progress, .. } = role else { return 0 };
    let claimed = progress.promotion.filter(|promotion| promotion.claim.is_some());
    claimed.map_or(0, |promotion| promotion.chases & !COUNT_MASK)
}

/// Gives a token to a new claim. Other roles stay as they are.
pub(super) fn assign(role: &mut ClusterRole, random: u32) {
    if let ClusterRole::Standby { progress, .. } = role
        && let Some(Promotion { claim: Some(_), chases, .. }) = &mut progress.promotion
    {
        *chases |= random & !COUNT_MASK;
    }
}

/// A promotion whose claim another writer has taken.
pub(super) fn after_lost_claim(promotion: Promotion) -> Promotion {
    let chases = ((promotion.chases & COUNT_MASK) + 1).min(COUNT_MASK);
    Promotion { claim: None, chases, ..promotion }
}

/// The end of the writer's version in this standby's take-over.
pub(super) fn suffix(role: &ClusterRole) -> String {
    match of(role) {
        0 => String::new(),
        token => format!("+{token:08x}"),
    }
}

/// False if a writer lacks this standby's token.
pub(super) fn matches(role: &ClusterRole, writer: &Writer) -> bool {
    writer.version.ends_with(&suffix(role))
}

/// A writer's version without a token.
#[must_use]
pub fn release_of(writer: &Writer) -> String {
    writer.version.split('+').next().unwrap_or_default().to_owned()
}
