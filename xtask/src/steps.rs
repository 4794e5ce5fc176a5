//! Runs commands, and reports where the time went.

use std::{
    cmp::Reverse,
    io::{self, BufRead, BufReader},
    path::Path,
    process::{Command, ExitStatus, Stdio},
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use crate::Result;

const SLOWEST_SHOWN: usize = 10;

static FINISHED: Mutex<Vec<(Duration, String)>> = Mutex::new(Vec::new());

/// Runs a command, and records its duration. Returns an error if it fails.
pub(crate) fn run(command: &mut Command) -> Result {
    run_with(command, Command::status)
}

/// Like [`run`] for `cargo test`, and prints the slowest of its programs.
pub(crate) fn run_cargo_test(command: &mut Command) -> Result {
    run_with(command, |command| {
        let mut child = command.stderr(Stdio::piped()).spawn()?;
        let mut starts = Vec::new();
        for line in child.stderr.take().into_iter().flat_map(|e| BufReader::new(e).split(b'\n')) {
            let line = String::from_utf8_lossy(&line?).into_owned();
            eprintln!("{line}");
            if let Some(program) = line.trim().strip_prefix("Running ") {
                starts.push((Instant::now(), program.to_owned()));
            }
        }
        starts.push((Instant::now(), String::new()));
        let mut times: Vec<_> =
            starts.windows(2).map(|pair| (pair[1].0 - pair[0].0, pair[0].1.clone())).collect();
        times.sort_by_key(|(time, _)| Reverse(*time));
        times.truncate(SLOWEST_SHOWN);
        print_times("the slowest programs of tests", &times);
        child.wait()
    })
}

fn run_with(command: &mut Command, wait: fn(&mut Command) -> io::Result<ExitStatus>) -> Result {
    let program = Path::new(command.get_program()).file_name();
    let words = program.into_iter().chain(command.get_args()).map(|word| word.to_string_lossy());
    let shown = words.collect::<Vec<_>>().join(" ");
    eprintln!("── {shown}");
    let began = Instant::now();
    let status = wait(command).map_err(|e| format!("{shown}: {e}"))?;
    FINISHED.lock().unwrap_or_else(PoisonError::into_inner).push((began.elapsed(), shown.clone()));
    if status.success() { Ok(()) } else { Err(format!("{shown}: {status}")) }
}

/// Prints the duration of each command so far.
pub(crate) fn print_summary(total: Duration) {
    let finished = FINISHED.lock().unwrap_or_else(PoisonError::into_inner);
    if !finished.is_empty() {
        print_times(&format!("{} s in all", total.as_secs()), &finished);
    }
}

fn print_times(title: &str, times: &[(Duration, String)]) {
    eprintln!("── {title}:");
    for (time, name) in times {
        eprintln!("{:6} s  {name}", time.as_secs());
    }
}
