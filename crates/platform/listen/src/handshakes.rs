//! A limit on TLS handshakes.

use std::{collections::BTreeMap, sync::Arc};

use futures::future::{AbortHandle, abortable};
use parking_lot::Mutex;

/// A limit on handshakes in progress. The newest one always starts: if there are too many, the oldest ends.
///
/// A handshake takes milliseconds, but a client that only connects would keep its slot for seconds. So silent
/// clients cannot keep others out. Clones share the limit.
#[derive(Clone, Debug)]
pub struct Handshakes {
    max: usize,
    now: Arc<Mutex<ActiveHandshakes>>,
}

#[derive(Debug, Default)]
struct ActiveHandshakes {
    begun: u64,
    /// Handles that abort the handshakes, oldest first.
    ends: BTreeMap<u64, AbortHandle>,
}

impl Handshakes {
    /// Allows at most `max` handshakes at once.
    #[must_use]
    pub fn new(max: usize) -> Self {
        Self { max: max.max(1), now: Arc::default() }
    }

    /// Runs a handshake. Returns `None` if it had to end for a newer one.
    pub async fn make<T>(&self, handshake: impl Future<Output = T>) -> Option<T> {
        let (handshake, end) = abortable(handshake);
        let _permit = self.begin(end);
        handshake.await.ok()
    }

    fn begin(&self, end: AbortHandle) -> HandshakeSlot<'_> {
        let mut now = self.now.lock();
        now.begun += 1;
        let number = now.begun;
        now.ends.insert(number, end);
        if now.ends.len() > self.max
            && let Some((_, oldest)) = now.ends.pop_first()
        {
            oldest.abort();
        }
        HandshakeSlot { of: self, number }
    }
}

/// The slot of a handshake, until it is dropped.
struct HandshakeSlot<'a> {
    of: &'a Handshakes,
    number: u64,
}

impl Drop for HandshakeSlot<'_> {
    fn drop(&mut self) {
        self.of.now.lock().ends.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use futures::{
        FutureExt,
        future::{LocalBoxFuture, pending},
    };

    use super::*;

    #[test]
    fn oldest_pending_handshake_is_dropped_when_too_many_are_pending() {
        let handshakes = Handshakes::new(2);
        let silent = || handshakes.make(pending::<()>()).boxed_local();
        let ended = |one: &mut LocalBoxFuture<'_, Option<()>>| one.now_or_never().is_some();
        // Each handshake begins at its first poll.
        let [mut first, mut second, mut third] = [silent(), silent(), silent()];
        assert_eq!([&mut first, &mut second, &mut third].map(ended), [false; 3]);
        assert_eq!(first.now_or_never(), Some(None), "two newer ones have begun");
        assert_eq!(handshakes.make(async { 7 }).now_or_never(), Some(Some(7)));
        assert_eq!([&mut second, &mut third].map(ended), [true, false]);
        assert_eq!(handshakes.now.lock().ends.len(), 1, "who has ended has no place");
    }
}
