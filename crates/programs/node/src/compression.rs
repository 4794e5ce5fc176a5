//! Keeps older releases away from compressed histories.
//!
//! In a cluster, the metadata Raft group records the protocol, and an older release refuses that record. A single node
//! has no such record. It raises the format of its data directory instead, just before it stores the first compressed
//! row.

use std::{
    sync::OnceLock,
    time::{Duration, Instant},
};

use everspan_config::Config;
use everspan_types::wire::COMPRESSED_HISTORIES;
use parking_lot::Mutex;
use tracing::{info, warn};

use crate::{DataDir, data_dir::FormatUpgrade};

/// Delay between two attempts to raise the format.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Whether the shards of this node may store compressed rows.
pub(crate) enum CompressionPermit {
    Granted,
    Refused,
    /// Granted once the format is raised.
    AfterUpgrade {
        upgrade: FormatUpgrade,
        upgraded: OnceLock<()>,
        failed_at: Mutex<Option<Instant>>,
    },
}

impl CompressionPermit {
    pub(crate) fn new(config: &Config, data: &DataDir) -> Self {
        if config.cluster.is_set() {
            return Self::Granted;
        }
        if config.cluster.speaks() < COMPRESSED_HISTORIES {
            return Self::Refused;
        }
        let Some(upgrade) = data.format_upgrade() else { return Self::Granted };
        Self::AfterUpgrade { upgrade, upgraded: OnceLock::new(), failed_at: Mutex::new(None) }
    }

    /// Raises the format first, if that is due.
    pub(crate) fn is_granted(&self) -> bool {
        let Self::AfterUpgrade { upgrade, upgraded, failed_at } = self else {
            return matches!(self, Self::Granted);
        };
        if upgraded.get().is_some() {
            return true;
        }
        let mut failed_at = failed_at.lock();
        if upgraded.get().is_none() && failed_at.is_none_or(|at| at.elapsed() >= RETRY_DELAY) {
            match upgrade.write() {
                Ok(()) => {
                    info!(oldest_compatible_release = "0.4.0", "history compression is enabled");
                    let _ = upgraded.set(());
                }
                Err(error) => {
                    warn!(%error, "histories stay uncompressed for now");
                    *failed_at = Some(Instant::now());
                }
            }
        }
        upgraded.get().is_some()
    }
}
