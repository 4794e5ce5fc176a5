//! Runs commands, and reports where the time went.

use std::{
    io::{self, BufRead, BufReader},
    mem,
    path::Path,
    process::{Command, ExitStatus, Stdio},
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use crate::Result;

/// Characters of a command in the table of times.
const WIDTH: usize = 100;

static FINISHED: Mutex<Vec<(Duration, Option<Duration>, String)>> = Mutex::new(Vec::new());

/// Runs a command, and records its duration. Returns an error if it fails.
pub(crate) fn run(command: &mut Command) -> Result {
    run_with(command, None, Command::status)
}

/// Like [`run`], but the exit code `allowed` also counts as success.
pub(crate) fn run_allowing(command: &mut Command, allowed: Option<i32>) -> Result {
    run_with(command, allowed, Command::status)
}

/// Like [`run`], but `read` gets each line of the standard output.
pub(crate) fn run_reading(command: &mut Command, mut read: impl FnMut(&str)) -> Result {
    run_with(command, None, |command| {
        let mut child = command.stdout(Stdio::piped()).spawn()?;
        for line in child.stdout.take().into_iter().flat_map(|o| BufReader::new(o).split(b'\n')) {
            read(&String::from_utf8_lossy(&line?));
        }
        child.wait()
    })
}

fn run_with(
    command: &mut Command,
    allowed: Option<i32>,
    wait: impl FnOnce(&mut Command) -> io::Result<ExitStatus>,
) -> Result {
    let program = Path::new(command.get_program()).file_name();
    let words = program.into_iter().chain(command.get_args()).map(|word| word.to_string_lossy());
    let command_line = words.collect::<Vec<_>>().join(" ");
    eprintln!("── {command_line}");
    let (started, cpu_before) = (Instant::now(), children_cpu_time());
    let status = wait(command).map_err(|e| format!("{command_line}: {e}"))?;
    let cpu = children_cpu_time().zip(cpu_before).map(|(after, before)| after - before);
    FINISHED.lock().unwrap_or_else(PoisonError::into_inner).push((
        started.elapsed(),
        cpu,
        command_line.clone(),
    ));
    let is_allowed = allowed.is_some() && status.code() == allowed;
    if status.success() || is_allowed { Ok(()) } else { Err(format!("{command_line}: {status}")) }
}

/// The CPU time of all finished commands, on Linux. So a step includes the commands that ended while it ran.
fn children_cpu_time() -> Option<Duration> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    // `cutime` and `cstime`, in hundredths of a second.
    let ticks = stat.rsplit_once(')')?.1.split_whitespace().skip(13).take(2);
    Some(Duration::from_millis(10 * ticks.map(|n| n.parse::<u64>().ok()).sum::<Option<u64>>()?))
}

/// Prints the duration of each command since the last call.
pub(crate) fn print_times_so_far() {
    let finished = mem::take(&mut *FINISHED.lock().unwrap_or_else(PoisonError::into_inner));
    if !finished.is_empty() {
        eprintln!("── Elapsed time and CPU time of each step");
    }
    for (time, cpu, name) in finished {
        let cpu = cpu.map_or("?".into(), |cpu| cpu.as_secs().to_string());
        eprintln!("{:6} s {cpu:>6} s  {name:.WIDTH$}", time.as_secs());
    }
}
