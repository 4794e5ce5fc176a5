//! The options of a replay.

use std::{path::Path, time::Duration};

use crate::output::WorkerOutput;

/// How to replay.
#[derive(Clone, Copy, Debug)]
pub struct ReplayOptions<'a> {
    /// Runs in the sample of each path.
    pub sample: usize,
    /// Skips the other runs of a path whose sample passes.
    pub checks_sample_only: bool,
    /// The directory that gets the sample's histories.
    pub save_to: Option<&'a Path>,
    /// Longest wait for the worker's first poll, and for each of its replies.
    pub timeout: Duration,
    /// Signals that the new code may drop.
    pub ignored_signals: &'a [String],
    /// Passes a run whose signals or timers can be checked only in part.
    pub allows_partial: bool,
    /// Sends a failing task as an ordinary workflow task.
    pub runs_local_activities: bool,
    /// None if the user starts the worker.
    pub output: Option<&'a WorkerOutput>,
}
