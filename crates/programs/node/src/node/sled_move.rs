//! Moves the rows from sled to SQLite. They move only during a start, so the node restarts to repeat a failed move.

use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    path::Path,
    sync::Arc,
    time::Duration,
};

use everspan_config::Config;
use everspan_storage::{self as storage, Engine, Store};
use everspan_types::Backoff;
use tokio::time::sleep;
use tracing::{error, warn};

use super::{FREE_SPACE_CHECK_INTERVAL, LITTLE_ROOM, Node, room};
use crate::{DataDir, restart};

/// The environment variable that counts the restarts. The disk may not take a file.
const RETRIES: &str = "_EVERSPAN_MOVE_RETRIES";
/// Each pause is eight times the last, because a restart interrupts a single node's service.
const PAUSES: Backoff = Backoff::from_millis(30_000, 86_400_000);

fn is_in_sled(store: &Path) -> bool {
    store.join("db").exists() && !store.join("rows.db").exists()
}

/// True if the rows are to move although `storage.engine` does not ask for it.
pub(super) fn is_automatic(config: &Config, store: &Path) -> bool {
    // The new database would replace a link, and so end up on another disk.
    config.storage.engine.0.is_none() && is_in_sled(store) && !store.is_symlink()
}

/// Opens the rows in SQLite, or in sled if they cannot be moved.
pub(super) fn move_or_stay(store: &Path, cache_bytes: u64) -> storage::Result<Arc<dyn Store>> {
    match storage::open_store(store, Some(Engine::Sqlite), cache_bytes) {
        Err(error) if is_in_sled(store) => {
            error!(
                path = %store.display(), %error,
                "the data cannot be moved to SQLite: the node continues with sled, and tries again when it starts"
            );
            let copy = store.with_extension("new");
            revoke(&copy).map_err(|e| storage::Error::Io(format!("{}: {e}", copy.display())))?;
            storage::open_store(store, None, cache_bytes)
        }
        opened => opened,
    }
}

/// Marks a copy as incomplete, so that the next opening deletes it. It cannot replace a mount point, for example.
fn revoke(copy: &Path) -> io::Result<()> {
    match fs::remove_file(copy.join("complete")) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| File::open(copy)?.sync_all()),
    }
}

fn retries() -> u32 {
    std::env::var(RETRIES).ok().and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// Returns only if the restart fails.
pub(crate) fn retry() -> String {
    let error = restart::in_place_with(&[(RETRIES, &retries().saturating_add(1).to_string())]);
    format!("the node cannot start again: {error}")
}

impl Node {
    /// If the move has failed, returns once the next attempt is due, the disk has room, and the node can stop.
    pub(crate) async fn await_move_retry(&self, config: &Config, data: &DataDir) {
        let store = data.store_path();
        let is_ordered = config.storage.engine.0 == Some(Engine::Sqlite) && is_in_sled(&store);
        if !is_ordered && !is_automatic(config, &store) {
            return std::future::pending().await;
        }
        let (left, needed) = (room(data), self.database.size_on_disk() + LITTLE_ROOM);
        if !is_ordered && left >= needed {
            // Room was not the cause, so a restart may only interrupt the service.
            return std::future::pending().await;
        }
        let pause = match retries() {
            0 if left < needed => Duration::ZERO,
            retries => PAUSES.nth(retries.saturating_mul(3)),
        };
        let pause_ms = pause.as_millis();
        warn!(left, needed, pause_ms, "the node restarts to move its data once the disk has room");
        sleep(pause).await;
        while room(data) < needed || !self.placement.try_leave().await {
            sleep(FREE_SPACE_CHECK_INTERVAL).await;
        }
    }
}
