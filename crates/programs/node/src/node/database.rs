//! Opens a node's database.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use everspan_config::Config;
use everspan_storage::{self as storage, SegmentSizes, SegmentedStore, Store};
use tracing::{error, warn};

use super::{Error, sled_move, state};
use crate::DataDir;

/// The longest that the check of pages delays a start, unless it finds damage.
const START_CHECK_TIME_MAX: Duration = Duration::from_secs(1);

/// If this variable is set, a few workflows cause segments and merges. It is for tests, and makes writes slow.
const TINY_SEGMENTS: &str = "TEST_EVERSPAN_TINY_SEGMENTS";

/// Lets the database write the random keys of shards together.
pub(super) fn with_segments(store: Arc<dyn Store>) -> Arc<SegmentedStore> {
    let is_tiny = std::env::var_os(TINY_SEGMENTS).is_some();
    let sizes = if is_tiny { SegmentSizes::TINY } else { SegmentSizes::DEFAULT };
    Arc::new(SegmentedStore::new(store, everspan_shard::RANDOM_KEYS, sizes))
}

/// Checks pages before any row is read. A single node checks all of them again in the background.
fn check_first_pages(store: &dyn Store) -> storage::Result<()> {
    let began = Instant::now();
    let mut position = store.check_structure(None)?;
    while position.is_some() && began.elapsed() < START_CHECK_TIME_MAX {
        position = store.check_structure(position)?;
    }
    Ok(())
}

/// Opens the database. If it does not open and the node belongs to a cluster, creates an empty one, and
/// replicas copy their rows from other nodes.
pub(super) fn open_database(
    config: &Config,
    data: &DataDir,
    cache_bytes: u64,
) -> Result<Arc<dyn Store>, Error> {
    let path = data.store_path();
    let knows_others = crate::cluster::names_others(config);
    // The database may be missing although the node took part in its cluster. But the log continues where the
    // database ended.
    let is_gone = data.cluster_id().is_some() && !storage::database_exists(&path);
    let opened = if is_gone && knows_others {
        Err(storage::Error::Corrupt("it is missing".into()))
    } else if sled_move::is_automatic(config, &path) {
        sled_move::move_or_stay(&path, cache_bytes)
    } else {
        storage::open_store(&path, config.storage.engine.0, cache_bytes)
    };
    let store = match opened {
        Err(storage::Error::Corrupt(reason)) if config.cluster.is_set() && knows_others => {
            error!(
                reason,
                path = %path.display(),
                "the database does not open: renaming it to store.damaged, and copying its data from other nodes"
            );
            storage::set_aside(&path, cache_bytes).map_err(state)
        }
        opened => opened.map_err(state),
    }?;
    if !knows_others && let Err(error) = check_first_pages(&*store) {
        warn!(%error, "the check of the database's pages failed");
    }
    // In a cluster, other replicas repair damaged rows.
    let kinds = if config.cluster.is_set() { &[][..] } else { everspan_shard::SPARE_KINDS };
    if let Err(error) = store.keep_spares(kinds) {
        warn!(%error, "the spare copies of records cannot be written; it will be tried again");
    }
    Ok(store)
}
