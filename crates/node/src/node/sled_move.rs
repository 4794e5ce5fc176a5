//! Repeats a failed move from sled to SQLite. The rows move only during a start, so the node restarts.

use std::time::Duration;

use everspan_config::Config;
use everspan_storage::Engine;
use everspan_types::Backoff;
use tokio::time::sleep;
use tracing::warn;

use super::{FREE_SPACE_CHECK_INTERVAL, LITTLE_ROOM, Node, room};
use crate::{DataDir, restart};

/// The environment variable that counts the restarts. The disk may not take a file.
const RETRIES: &str = "_EVERSPAN_MOVE_RETRIES";
/// Each pause is eight times the last, because a restart interrupts a single node's service.
const PAUSES: Backoff = Backoff::from_millis(30_000, 86_400_000);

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
        if config.storage.engine.0 != Some(Engine::Sqlite)
            || data.store_path().join("rows.db").exists()
        {
            return std::future::pending().await;
        }
        let (left, needed) = (room(data), self.database.size_on_disk() + LITTLE_ROOM);
        let pause = match retries() {
            0 if left < needed => Duration::ZERO,
            retries => PAUSES.nth(retries.saturating_mul(3)),
        };
        let pause_ms = pause.as_millis();
        warn!(left, needed, pause_ms, "the node restarts to move its rows once the disk has room");
        sleep(pause).await;
        while room(data) < needed || !self.placement.try_leave().await {
            sleep(FREE_SPACE_CHECK_INTERVAL).await;
        }
    }
}
