//! Counts the pages that replicas copy from other nodes in [`Pool::Backup`].
//!
//! Slow backup storage can keep that pool full for hours, and a repair must not depend on it. So a few pages never wait
//! for memory, and the others wait only for a limited time.

use std::{
    sync::{Arc, LazyLock},
    time::Duration,
};

use everspan_memory::{Claim, Holder, Pool, Reservation, budget};
use tokio::time::timeout;

/// Memory of a usual page, in bytes.
const PAGE_BYTES: usize = 1 << 20;
/// Number of copied pages that never wait for memory: one for each shard that a node may copy at a time.
const PAGES_MIN: usize = 3;
const WAIT_MAX: Duration = Duration::from_millis(500);

pub(super) async fn reserve_page() -> Reservation {
    static COPIES: LazyLock<Arc<Holder>> = LazyLock::new(Arc::default);
    let claim = Claim { connection: Some(COPIES.clone()), ..Claim::new(Pool::Backup, PAGE_BYTES) };
    if COPIES.held_bytes(Pool::Backup) >= PAGES_MIN * PAGE_BYTES
        && let Ok(reservation) = timeout(WAIT_MAX, budget().reserve(claim.clone())).await
    {
        return reservation;
    }
    budget().force(claim)
}
