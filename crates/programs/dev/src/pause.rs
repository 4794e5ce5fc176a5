//! Pauses another process, and makes sure that it resumes.

use std::{
    io, process,
    sync::mpsc::{Receiver, RecvTimeoutError, channel},
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process};

use crate::DevError;

/// How long a stuttering process stands still at a time, and how long it then runs.
const STUTTER_STOP: Duration = Duration::from_millis(400);
const STUTTER_RUN: Duration = Duration::from_millis(60);

/// Pauses the process with this ID for `lasts`. Ends the pause if standard input ends, because the command is then gone.
/// A process that `stutters` runs for a moment now and then, like one that is starved of CPU time.
///
/// # Errors
/// If there is no such process.
pub fn pause(pid: i32, lasts: Duration, stutters: bool) -> Result<(), DevError> {
    let pid = Pid::from_raw(pid).ok_or(DevError::NoProcess)?;
    let input = input_end();
    kill_process(pid, Signal::STOP).map_err(|reason| DevError::Pause { pid, reason })?;
    let (began, stop) = (Instant::now(), if stutters { STUTTER_STOP } else { lasts });
    while input.recv_timeout(stop) == Err(RecvTimeoutError::Timeout) && began.elapsed() < lasts {
        let _ = kill_process(pid, Signal::CONT);
        thread::sleep(STUTTER_RUN);
        let _ = kill_process(pid, Signal::STOP);
    }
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
