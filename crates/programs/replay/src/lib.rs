//! Replays histories on an ordinary worker, to find the runs that its code would break.
//!
//! ```text
//! source ─ histories ─▶ check ─ each run ─▶ verdict ─ tasks ─▶ server ◀─ polls ── worker
//!                         └─▶ report           ▲──────── replies and output ────────┘
//! ```
//!
//! What lives here: the choice of runs, the tasks that make each SDK check a history, and a server that only hands
//! those out. What may not: the command line, and any call that changes the source.
//!
//! Architecture invariant: the server stores nothing and drops all commands, so no activity runs. A task that could
//! start a local activity fails first, unless the user allows local activities.

mod check;
mod commands;
mod events;
mod options;
mod output;
mod path;
mod reason;
mod reply;
mod report;
mod server;
mod signals;
mod task;
mod timers;
mod verdict;
mod worker;

use std::{io, time::Duration};

pub use check::{ReplaySource, replay};
pub use options::ReplayOptions;
pub use output::WorkerOutput;
pub use report::{ReplayReport, RunGroup};
pub use server::ReplayServer;
pub use worker::{SourceAccess, WorkerProcess};

/// Why a replay has no report. The text is for the user.
#[derive(Debug, thiserror::Error)]
pub enum ReplayError {
    #[error(transparent)]
    Source(#[from] everspan_import::Error),
    #[error("cannot listen on port {port}: {reason}")]
    Listen { port: u16, reason: io::Error },
    #[error("cannot start {program}: {reason}")]
    Spawn { program: String, reason: io::Error },
    #[error(
        "no worker polled for workflow tasks within {0:?}. It may have connected to another server: let it take \
         the address from TEMPORAL_ADDRESS, without TLS. If it starts slowly, raise --timeout"
    )]
    NoWorker(Duration),
    #[error("the worker ended with {0}")]
    WorkerEnded(std::process::ExitStatus),
    #[error("the worker has stopped answering")]
    WorkerSilent,
}
