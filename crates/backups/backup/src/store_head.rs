//! The end of a timeline, and the cluster that wrote it.

use everspan_backup_format::{Manifest, Writer};
use everspan_meta::OtherCluster;

use crate::restore_points::{Fault, RestorePointError, Timeline};

/// The newest state of a backup: its highest manifest number, and its newest readable manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreHead {
    /// The highest manifest number, whether or not that manifest is readable.
    pub number: u64,
    /// The newest manifest that can be read.
    pub newest: Manifest,
    /// Why the manifests after `newest` cannot be read; empty if there are none.
    pub fault: String,
}

pub(crate) fn cluster_of(writer: &Writer) -> OtherCluster {
    let Writer { cluster_id, name, address, .. } = writer.clone();
    OtherCluster { cluster_id, name, address }
}

/// Lists the backup storage to find its highest manifest number and its newest readable manifest. Returns `None` if it
/// has no manifests.
pub(crate) async fn list_head(timeline: &Timeline) -> Result<Option<StoreHead>, RestorePointError> {
    let found = match timeline.newest_manifest().await {
        Err(RestorePointError::Empty) => return Ok(None),
        found => found?,
    };
    let last = found.unreadable.iter().max_by_key(|fault| fault.number());
    Ok(Some(StoreHead {
        number: last.map_or(found.manifest.number, Fault::number),
        fault: last.map(Fault::to_string).unwrap_or_default(),
        newest: found.manifest,
    }))
}
