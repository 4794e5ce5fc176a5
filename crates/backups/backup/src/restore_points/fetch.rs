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

/// The size to expect before any object has arrived.
const FIRST_OBJECT_BYTES: usize = 8 << 20;

/// Objects in order. Never holds more than [`REQUESTS_MAX`] of them, and aims at one buffer. A size is known only after
/// the request, so the largest recent object stands for the coming ones.
pub(super) struct Fetcher {
    timeline: Timeline,
    names: Box<dyn Iterator<Item = String> + Send>,
    /// Tasks, so that requests go on and objects are unpacked while the consumer is busy.
    running: VecDeque<JoinHandle<Result<Bytes, RestorePointError>>>,
    /// Size of the largest recent object, in bytes. It rises as soon as an object arrives, and sinks slowly.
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

    /// The next object. After the last, an empty one.
    pub(super) async fn next(&mut self) -> Result<Bytes, RestorePointError> {
        let sink = |expected: usize| Some(expected - expected / 64);
        let expected =
            self.expected.fetch_update(Relaxed, Relaxed, sink).unwrap_or(FIRST_OBJECT_BYTES);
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
