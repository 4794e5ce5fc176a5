//! Restarts this program by replacing the current process.

use std::{io, os::unix::process::CommandExt, process::Command};

use crate::traces;

/// The new program has the process's ID, standard input and output. Everything else is closed. Returns only if that
/// fails.
pub(crate) fn in_place() -> io::Error {
    in_place_with(&[])
}

/// Like [`in_place`], with further environment variables.
pub(crate) fn in_place_with(variables: &[(&str, &str)]) -> io::Error {
    traces::end();
    crate::log_writer::flush_log();
    // raft-engine opens its files without this flag. Purged ones would keep their space and their content.
    close_fds::set_fds_cloexec_threadsafe(3, &[]);
    match std::env::current_exe() {
        Ok(binary) => Command::new(binary)
            .args(std::env::args_os().skip(1))
            .envs(variables.iter().copied())
            .exec(),
        Err(error) => error,
    }
}
