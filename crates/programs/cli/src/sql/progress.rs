//! Shows the number of downloaded rows, if standard error is a terminal.

use std::{
    io::{self, IsTerminal, Write},
    time::{Duration, Instant},
};

use crate::plural::pluralize;

/// Interval between two changes of the line. A command that ends sooner shows none.
const INTERVAL: Duration = Duration::from_millis(200);
/// Returns to the start of the line, and erases it.
const ERASE: &str = "\r\x1b[K";

/// Dropping it erases the line.
pub(crate) struct LoadProgress {
    began: Instant,
    shown: Option<Instant>,
    is_on: bool,
}

impl LoadProgress {
    pub(crate) fn new() -> Self {
        let is_dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
        Self { began: Instant::now(), shown: None, is_on: io::stderr().is_terminal() && !is_dumb }
    }

    pub(crate) fn show(&mut self, table: &str, rows: usize, is_archived: bool) {
        if self.is_on && self.shown.unwrap_or(self.began).elapsed() >= INTERVAL {
            self.shown = Some(Instant::now());
            let source = if is_archived { "archived" } else { "live" };
            let rows = pluralize(rows, "row");
            let seconds = self.began.elapsed().as_secs();
            let _ = write!(io::stderr(), "{ERASE}Reading {source} {table}: {rows}, {seconds} s");
        }
    }
}

impl Drop for LoadProgress {
    fn drop(&mut self) {
        if self.shown.is_some() {
            let _ = write!(io::stderr(), "{ERASE}");
        }
    }
}
