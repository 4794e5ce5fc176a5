//! Reads a sequence of objects ahead of its consumer.

use std::collections::VecDeque;

use bytes::Bytes;
use tokio::task::JoinHandle;

use super::{
    error::MomentError,
    timeline::{REQUESTS_MAX, Timeline},
};

/// Bytes to read ahead. A size is known only after the request, so the largest recent object stands for the coming ones.
const AHEAD_BYTES: usize = 32 << 20;

/// Objects in order. Never holds more than [`REQUESTS_MAX`] of them.
pub(super) struct Fetcher {
    timeline: Timeline,
    names: Box<dyn Iterator<Item = String> + Send>,
    /// Tasks, so that requests go on and objects are unpacked while the consumer is busy.
    running: VecDeque<JoinHandle<Result<Bytes, MomentError>>>,
    /// Size of the largest recent object, in bytes.
    expected: usize,
}

impl Fetcher {
    pub(super) fn new(
        timeline: Timeline,
        names: impl Iterator<Item = String> + Send + 'static,
    ) -> Self {
        let expected = AHEAD_BYTES / 4;
        Self { timeline, names: Box::new(names), running: VecDeque::new(), expected }
    }

    /// The next object. After the last, an empty one.
    pub(super) async fn next(&mut self) -> Result<Bytes, MomentError> {
        let window = (AHEAD_BYTES / self.expected.max(1)).clamp(1, REQUESTS_MAX);
        for name in self.names.by_ref().take(window.saturating_sub(self.running.len())) {
            let timeline = self.timeline.clone();
            self.running.push_back(tokio::spawn(async move { timeline.get(&name).await }));
        }
        let Some(task) = self.running.front_mut() else { return Ok(Bytes::new()) };
        let ended = task.await;
        self.running.pop_front();
        let stopped = |e: tokio::task::JoinError| {
            MomentError::Store(everspan_objects::StoreError::Unavailable(e.to_string()))
        };
        let body = ended.map_err(stopped)??;
        self.expected = body.len().max(self.expected - self.expected / 8);
        Ok(body)
    }
}

impl Drop for Fetcher {
    fn drop(&mut self) {
        self.running.iter().for_each(JoinHandle::abort);
    }
}
