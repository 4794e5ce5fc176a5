//! Writes log lines to standard error on a separate thread, so that a stalled reader blocks nothing else.
//!
//! A full queue drops its oldest lines, which keeps the last message before an exit.

use std::{
    collections::VecDeque,
    fs::File,
    io::{self, Write},
    os::fd::AsFd,
    sync::LazyLock,
    time::Duration,
};

use everspan_types::text::without_credentials;
use parking_lot::{Condvar, Mutex};
use tracing::warn;

const QUEUE_BYTES_MAX: usize = 1 << 20;
/// Longest wait for the reader before an exit.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// A regular file has no reader to wait for. A short wait for its write means that a kill loses no line.
const FILE_WAIT_MAX: Duration = Duration::from_millis(20);

#[derive(Debug, Default)]
struct LineQueue {
    lines: VecDeque<String>,
    bytes: usize,
    /// Lines dropped since the log last said so.
    dropped: u64,
    /// True until all lines are written.
    is_busy: bool,
}

impl LineQueue {
    /// Returns the number of lines that it dropped.
    fn push(&mut self, line: String) -> u64 {
        let before = self.dropped;
        while self.bytes + line.len() > QUEUE_BYTES_MAX && self.pop().is_some() {
            self.dropped += 1;
        }
        self.bytes += line.len();
        self.lines.push_back(line);
        self.dropped - before
    }

    fn pop(&mut self) -> Option<String> {
        self.lines.pop_front().inspect(|line| self.bytes -= line.len())
    }
}

static QUEUE: LazyLock<Mutex<LineQueue>> = LazyLock::new(Mutex::default);
static ADDED: Condvar = Condvar::new();
static WRITTEN: Condvar = Condvar::new();

/// Takes one log line with each write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QueuedStderr {
    is_file: bool,
}

impl QueuedStderr {
    /// Starts the thread.
    pub(crate) fn start() -> io::Result<Self> {
        // A separate descriptor, so that a blocked write does not hold the lock of `stderr()`.
        let output = File::from(io::stderr().as_fd().try_clone_to_owned()?);
        let is_file = output.metadata()?.is_file();
        std::thread::Builder::new().name("stderr".into()).spawn(|| write_lines(output))?;
        Ok(Self { is_file })
    }
}

impl Write for QueuedStderr {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = without_credentials(&String::from_utf8_lossy(line));
        let mut queue = QUEUE.lock();
        let dropped = queue.push(text);
        ADDED.notify_one();
        if !std::mem::replace(&mut queue.is_busy, true) && self.is_file {
            WRITTEN.wait_for(&mut queue, FILE_WAIT_MAX);
        }
        drop(queue);
        crate::metrics::count_dropped_lines(dropped);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn write_lines(mut output: File) {
    loop {
        let mut queue = QUEUE.lock();
        if let Some(line) = queue.pop() {
            drop(queue);
            if output.write_all(line.as_bytes()).is_err() {
                crate::metrics::count_dropped_lines(1);
            }
        } else if let lines @ 1.. = std::mem::take(&mut queue.dropped) {
            drop(queue);
            warn!(lines, "log lines were dropped, because standard error was blocked");
        } else {
            queue.is_busy = false;
            WRITTEN.notify_all();
            ADDED.wait(&mut queue);
        }
    }
}

/// Waits until all log lines are written, for at most two seconds. Call it before the process ends.
pub fn flush_log() {
    WRITTEN.wait_while_for(&mut QUEUE.lock(), |queue| queue.is_busy, FLUSH_TIMEOUT);
}

/// Writes the remaining log lines, and ends the process.
pub(crate) fn exit(code: i32) -> ! {
    flush_log();
    std::process::exit(code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_log_queue_drops_its_oldest_lines() {
        let mut queue = LineQueue::default();
        let dropped = ["a", "b", "c"].map(|text| queue.push(text.repeat(QUEUE_BYTES_MAX / 2)));
        assert_eq!(dropped, [0, 0, 1]);
        assert!(queue.pop().unwrap().starts_with('b'));
        assert_eq!(queue.push("d".repeat(2 * QUEUE_BYTES_MAX)), 1);
        assert!(queue.pop().unwrap().starts_with('d'));
        assert_eq!(queue.bytes, 0);
    }
}
