//! Reads a sequence of objects ahead of its consumer.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use tokio::task::JoinHandle;

use super::{
    error::RestorePointError,
    timeline::{REQUESTS_MAX, Timeline},
};
use crate::buffers::{buffer_bytes, with_memory_accounting};

/// The object size that prefetching assumes until the first backup object has arrived.
const FIRST_OBJECT_BYTES: usize = 8 << 20;

/// Prefetches objects, and yields them in order. It holds at most [`REQUESTS_MAX`] objects, and aims to use one buffer
/// of memory. Sizes are unknown in advance, so it assumes that of the largest recent object.
pub(super) struct Fetcher {
    timeline: Timeline,
    names: Box<dyn Iterator<Item = String> + Send>,
    /// The reads in progress. They are tasks, so that downloading and unpacking continue while the consumer is busy.
    running: VecDeque<JoinHandle<Result<Bytes, RestorePointError>>>,
    /// Size of the largest recently fetched object, in bytes. It rises as soon as a larger object arrives, and decays
    /// slowly.
    expected: Arc<AtomicUsize>,
}

impl Fetcher {
    pub(super) fn new(
        timeline: Timeline,
        names: impl Iterator<Item = String> + Send + 'static,
    ) -> Self {
        let expected = Arc::new(AtomicUsize::new(FIRST_OBJECT_BYTES));
        Self { timeline, names: Box::new(names), running: VecDeque::new(), expected }
    }

    /// Returns the next object, or empty bytes after the last one.
    pub(super) async fn next(&mut self) -> Result<Bytes, RestorePointError> {
        let sink = |expected: usize| Some(expected - expected / 64);
        let expected =
            self.expected.try_update(Relaxed, Relaxed, sink).unwrap_or(FIRST_OBJECT_BYTES);
        let window = (buffer_bytes() / expected.max(1)).clamp(1, REQUESTS_MAX);
        for name in self.names.by_ref().take(window.saturating_sub(self.running.len())) {
            let (timeline, expected) = (self.timeline.clone(), self.expected.clone());
            self.running.push_back(tokio::spawn(async move {
                let body = timeline.get(&name).await?;
                expected.fetch_max(body.len(), Relaxed);
                Ok(with_memory_accounting(body))
            }));
        }
        let Some(task) = self.running.front_mut() else { return Ok(Bytes::new()) };
        let ended = task.await;
        self.running.pop_front();
        let stopped = |e: tokio::task::JoinError| {
            RestorePointError::Store(everspan_objects::StoreError::Unavailable(e.to_string()))
        };
        ended.map_err(stopped)?
    }
}

impl Drop for Fetcher {
    fn drop(&mut self) {
        self.running.iter().for_each(JoinHandle::abort);
    }
}
