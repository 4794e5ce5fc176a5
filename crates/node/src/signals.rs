//! SIGINT and SIGTERM: the first stops the node, the second ends the process at once.
//!
//! A server survives SIGHUP, which by convention asks a daemon to reload its files. `everspan dev` does not, so that it
//! ends with its terminal.
//!
//! The node ignores SIGXFSZ, which the system sends for a write beyond `ulimit -f`. So the write fails as on
//! a full disk, and the node continues.

use std::{
    io,
    time::{Duration, Instant},
};

use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing::info;

/// Signal number on Linux (except MIPS) and macOS.
const SIGXFSZ: i32 = 25;

/// One Ctrl-C can arrive twice within this time: from the terminal, and from a parent such as `npx`.
const DUPLICATE_DELAY_MAX: Duration = Duration::from_millis(200);

/// Receives the signals that stop a node.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
    interrupted_at: Option<Instant>,
}

impl Signals {
    /// Starts to catch the signals.
    ///
    /// # Errors
    /// If the system refuses.
    pub fn catch() -> io::Result<Self> {
        // Once registered, the signal no longer ends the process.
        drop(signal(SignalKind::from_raw(SIGXFSZ))?);
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            interrupted_at: None,
        })
    }

    /// Makes the process survive SIGHUP from now on. Call it on a tokio runtime.
    ///
    /// # Errors
    /// If the system refuses.
    pub(crate) fn outlive_hangups() -> io::Result<()> {
        let mut hangup = signal(SignalKind::hangup())?;
        tokio::spawn(async move {
            while hangup.recv().await.is_some() {
                info!(
                    signal = "SIGHUP",
                    "the node continues: it takes new certificates and keys by itself, but its configuration only \
                     when it starts"
                );
            }
        });
        Ok(())
    }

    /// Waits for a signal. Returns its name, and the exit code of a process that it ends.
    async fn next(&mut self) -> (&'static str, i32) {
        loop {
            tokio::select! {
                _ = self.interrupt.recv() => {}
                _ = self.terminate.recv() => return ("SIGTERM", 143),
            }
            if self.interrupted_at.is_none_or(|at| at.elapsed() > DUPLICATE_DELAY_MAX) {
                self.interrupted_at = Some(Instant::now());
                return ("SIGINT", 130);
            }
        }
    }

    /// Waits for the first signal.
    pub async fn first(&mut self) {
        let (name, _) = self.next().await;
        info!(signal = name, "stopping; a second signal ends the process at once");
    }

    /// Waits for the second signal, and returns the exit code. No acknowledged data is lost, because the log
    /// has it.
    pub async fn second(&mut self) -> i32 {
        let (name, code) = self.next().await;
        info!(signal = name, "ended before all changes were written to the database");
        code
    }
}
