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

/// Tells a new Ctrl-C from a duplicate.
#[derive(Default)]
struct InterruptFilter {
    accepted_at: Option<Instant>,
}

impl InterruptFilter {
    fn accept(&mut self, now: Instant) -> bool {
        let is_new = self.accepted_at.is_none_or(|at| now - at > DUPLICATE_DELAY_MAX);
        if is_new {
            self.accepted_at = Some(now);
        }
        is_new
    }
}

/// Receives the signals that stop a node.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
    filter: InterruptFilter,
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
            filter: InterruptFilter::default(),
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
                    "ignoring SIGHUP: certificates and keys reload automatically, and configuration changes \
                     need a restart"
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
            if self.filter.accept(Instant::now()) {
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
        info!(signal = name, "exited before all changes were written to the database");
        code
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accepted_arrivals(arrivals_ms: &[u64]) -> Vec<u64> {
        let (mut filter, start) = (InterruptFilter::default(), Instant::now());
        let arrivals = arrivals_ms.iter().copied();
        arrivals.filter(|ms| filter.accept(start + Duration::from_millis(*ms))).collect()
    }

    #[test]
    fn ctrl_c_forwarded_again_by_a_wrapper_process_counts_once() {
        assert_eq!(accepted_arrivals(&[0, 0, 5, 1_000, 1_005]), [0, 1_000]);
    }

    #[test]
    fn duplicate_signals_do_not_delay_recognition_of_a_second_ctrl_c() {
        assert_eq!(accepted_arrivals(&[0, 100, 200, 300]), [0, 300]);
    }
}
