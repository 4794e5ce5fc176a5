//! Progress lines of backups and restores.

use std::{
    io::{IsTerminal, Write},
    time::{Duration, Instant},
};

/// Interval between progress lines.
const INTERVAL: Duration = Duration::from_secs(1);

/// Prints progress to standard error, if a person may read it.
pub(crate) struct BackupProgress {
    is_shown: bool,
    last: Instant,
}

impl BackupProgress {
    pub(crate) fn new(is_json: bool) -> Self {
        Self { is_shown: !is_json || std::io::stderr().is_terminal(), last: Instant::now() }
    }

    pub(crate) fn print(&mut self, line: impl FnOnce() -> String) {
        if self.is_shown && self.last.elapsed() >= INTERVAL {
            self.last = Instant::now();
            inform(&line());
        }
    }
}

/// Prints a line to standard error. A closed pipe does not fail the command.
pub(crate) fn inform(line: &str) {
    let _ = writeln!(std::io::stderr(), "{line}");
}
