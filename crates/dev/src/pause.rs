//! Pauses another process, and makes sure that it resumes.

use std::{
    io, process,
    sync::mpsc::{Receiver, channel},
    thread,
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};

use crate::DevError;

/// Pauses the process with this ID for `lasts`. Ends the pause if standard input ends, because the command is then gone.
///
/// # Errors
/// If there is no such process.
pub fn pause(pid: i32, lasts: Duration) -> Result<(), DevError> {
    let pid = Pid::from_raw(pid).ok_or(DevError::NoProcess)?;
    let input = input_end();
    kill_process(pid, Signal::STOP).map_err(|reason| DevError::Pause { pid, reason })?;
    let _ = input.recv_timeout(lasts);
    // The process may have been killed meanwhile.
    let _ = kill_process(pid, Signal::CONT);
    process::exit(0);
}

/// A channel that closes when standard input ends.
fn input_end() -> Receiver<()> {
    let (ended, input) = channel();
    thread::spawn(move || {
        // An unreadable input counts as ended.
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        drop(ended);
    });
    input
}
