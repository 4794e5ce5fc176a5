//! Keeps older releases away from compressed histories.
//!
//! In a cluster, the meta group records the protocol, and an older release refuses that record. A single node has no
//! such record. It raises the format of its data directory instead, just before it stores the first compressed row.

use std::sync::OnceLock;

use everspan_config::Config;
use everspan_shard::CompressionPermit;
use everspan_types::wire::COMPRESSED_HISTORIES;
use tracing::{info, warn};

use crate::DataDir;

/// The permit for the shards of this node.
pub(crate) fn permit(config: &Config, data: &DataDir) -> CompressionPermit {
    if config.cluster.is_set() {
        return CompressionPermit::default();
    }
    if config.cluster.speaks() < COMPRESSED_HISTORIES {
        return CompressionPermit::new(|| false);
    }
    let Some(upgrade) = data.format_upgrade() else { return CompressionPermit::default() };
    let is_upgraded = OnceLock::new();
    CompressionPermit::new(move || {
        *is_upgraded.get_or_init(|| {
            let written = upgrade.write();
            match &written {
                Ok(()) => info!(
                    "histories are compressed from now on; older releases cannot open the data"
                ),
                Err(error) => warn!(%error, "histories stay uncompressed until the next start"),
            }
            written.is_ok()
        })
    })
}
