//! Joins small writes to a connection, so that a response takes one system call.
//!
//! The HTTP/2 library flushes after almost every frame, so headers, message and trailers would each be a write.
//! [`WriteBuffer`] buffers them until the connection's task runs again, which it does at once. Then it sends them
//! together with the frames that other calls have added.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll},
};

use bytes::{Buf, BytesMut};
use tokio::io::AsyncWrite;

/// Buffer size for each connection, in bytes.
const KEPT_MAX: usize = 64 << 10;
/// Writes of this size are not copied to the buffer, but sent directly after it.
const LARGE: usize = 16 << 10;

/// The write buffer of a connection.
#[derive(Debug, Default)]
pub(crate) struct WriteBuffer {
    bytes: BytesMut,
    /// True if the connection's task has already been woken.
    is_woken: bool,
    /// True if the client accepts no more bytes for now.
    is_blocked: bool,
}

impl WriteBuffer {
    /// Sends the buffer. Returns how many bytes were accepted, and whether that was all.
    pub(crate) fn send(
        &mut self,
        stream: &mut (impl AsyncWrite + Unpin),
        cx: &mut Context<'_>,
    ) -> (usize, Poll<io::Result<()>>) {
        (self.is_woken, self.is_blocked) = (false, false);
        let before = self.bytes.len();
        while !self.bytes.is_empty() {
            match Pin::new(&mut *stream).poll_write(cx, &self.bytes) {
                Poll::Ready(Ok(0)) => {
                    return (
                        before - self.bytes.len(),
                        Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    );
                }
                Poll::Ready(Ok(count)) => self.bytes.advance(count),
                Poll::Ready(Err(error)) => {
                    return (before - self.bytes.len(), Poll::Ready(Err(error)));
                }
                Poll::Pending => {
                    self.is_blocked = true;
                    return (before - self.bytes.len(), Poll::Pending);
                }
            }
        }
        (before, Pin::new(stream).poll_flush(cx))
    }

    /// Buffers a write if it is small and there is room.
    pub(crate) fn keep(&mut self, parts: &[IoSlice<'_>]) -> Option<usize> {
        let count = parts.iter().map(|part| part.len()).sum();
        if count >= LARGE || self.bytes.len() + count > KEPT_MAX {
            return None;
        }
        parts.iter().for_each(|part| self.bytes.extend_from_slice(part));
        Some(count)
    }

    /// Defers a flush: wakes the task, which then sends the buffer. Returns false if the buffer is empty, or if the
    /// client accepts no more bytes. Then the caller flushes the connection itself.
    pub(crate) fn leave_soon(&mut self, cx: &Context<'_>) -> bool {
        if self.bytes.is_empty() || self.is_blocked {
            return false;
        }
        if !std::mem::replace(&mut self.is_woken, true) {
            cx.waker().wake_by_ref();
        }
        true
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::{
        sync::{
            Arc,
            atomic::{AtomicUsize, Ordering::Relaxed},
        },
        task::Wake,
    };

    use super::*;

    /// A writer that accepts `room` more bytes, and records each write.
    struct LimitedWriter {
        room: usize,
        writes: Vec<Vec<u8>>,
    }

    impl AsyncWrite for LimitedWriter {
        fn poll_write(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            let count = bytes.len().min(self.room);
            if count == 0 {
                return Poll::Pending;
            }
            self.room -= count;
            self.writes.push(bytes[..count].to_vec());
            Poll::Ready(Ok(count))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[derive(Default)]
    pub(crate) struct WakeCounter(AtomicUsize);

    impl WakeCounter {
        pub(crate) fn count(&self) -> usize {
            self.0.load(Relaxed)
        }
    }

    impl Wake for WakeCounter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Relaxed);
        }
    }

    #[test]
    fn small_writes_are_coalesced_into_one() {
        let (wakes, mut buffer) = (Arc::new(WakeCounter::default()), WriteBuffer::default());
        let waker = wakes.clone().into();
        let cx = &mut Context::from_waker(&waker);
        let mut client = LimitedWriter { room: usize::MAX, writes: Vec::new() };
        for part in ["headers ", "message ", "trailers"] {
            assert_eq!(buffer.keep(&[IoSlice::new(part.as_bytes())]), Some(8));
            assert!(buffer.leave_soon(cx));
        }
        assert!(client.writes.is_empty());
        assert_eq!(wakes.count(), 1);
        assert!(matches!(buffer.send(&mut client, cx), (24, Poll::Ready(Ok(())))));
        assert_eq!(client.writes, [b"headers message trailers"]);
        assert!(buffer.is_empty());
    }

    #[test]
    fn flush_waits_without_spinning_for_blocked_client() {
        let (wakes, mut buffer) = (Arc::new(WakeCounter::default()), WriteBuffer::default());
        let waker = wakes.clone().into();
        let cx = &mut Context::from_waker(&waker);
        let mut client = LimitedWriter { room: 3, writes: Vec::new() };
        assert_eq!(buffer.keep(&[IoSlice::new(b"answer")]), Some(6));
        assert!(matches!(buffer.send(&mut client, cx), (3, Poll::Pending)));
        // Waking the task now would make it spin until the client reads.
        assert!(!buffer.leave_soon(cx));
        assert_eq!(wakes.count(), 0);
        client.room = 3;
        assert!(matches!(buffer.send(&mut client, cx), (3, Poll::Ready(Ok(())))));
        assert_eq!(client.writes.concat(), b"answer");
    }

    #[test]
    fn write_buffer_size_is_bounded() {
        let mut buffer = WriteBuffer::default();
        assert_eq!(buffer.keep(&[IoSlice::new(&[0; LARGE])]), None);
        let small = [0; LARGE / 2];
        let kept = std::iter::repeat_with(|| buffer.keep(&[IoSlice::new(&small)])).take(100);
        assert_eq!(kept.flatten().sum::<usize>(), KEPT_MAX);
    }
}
