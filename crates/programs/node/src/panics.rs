//! Panics: one in a request or a run is logged and counted. Any other ends a serving node.
//!
//! A shard with a dead actor, or a log without its thread, would accept calls and never answer. The log has
//! everything that was acknowledged, so ending the process loses nothing. The service manager restarts it.
//!
//! While a node starts, panics do not end it. The database and the log panic when their files are damaged.
//! Their callers catch the panic and turn it into an error message.

use std::{
    any::Any,
    backtrace::Backtrace,
    collections::BTreeMap,
    panic,
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tracing::{debug, error};

const BACKTRACE_INTERVAL: Duration = Duration::from_secs(10);

static SERVING: AtomicBool = AtomicBool::new(false);

/// Installs the panic hook.
pub fn install_hook() {
    panic::set_hook(Box::new(|info| {
        let message = message(info.payload());
        let place = info.location().map(ToString::to_string).unwrap_or_default();
        let thread = std::thread::current().name().unwrap_or("unnamed").to_owned();
        if let Some(scope) = everspan_types::panics::accept() {
            let scope = scope.name();
            crate::metrics::count_panic(scope);
            let backtrace =
                is_backtrace_due(&place).then(|| Backtrace::force_capture().to_string());
            return error!(
                thread,
                place,
                scope,
                backtrace,
                "a request or a run panicked: {message}; the node continues"
            );
        }
        if SERVING.load(Ordering::SeqCst) {
            let backtrace = Backtrace::force_capture();
            error!(thread, place, %backtrace, "internal error or disk failure: {message}; the process is exiting");
            crate::log_writer::flush_log();
            std::process::abort();
        }
        debug!(thread, place, "while starting: {message}");
    }));
}

/// A backtrace takes milliseconds, and one bug can hit thousands of runs. So each place gets one per interval.
fn is_backtrace_due(place: &str) -> bool {
    static CAPTURED: Mutex<BTreeMap<String, Instant>> = Mutex::new(BTreeMap::new());
    let mut captured = CAPTURED.lock();
    let is_due = captured.get(place).is_none_or(|at| at.elapsed() >= BACKTRACE_INTERVAL);
    if is_due {
        captured.insert(place.to_owned(), Instant::now());
    }
    is_due
}

pub(crate) fn message(payload: &(dyn Any + Send)) -> &str {
    payload
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| payload.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("no message")
}

/// From this call on, a panic ends the process.
pub(crate) fn abort_on_panic() {
    SERVING.store(true, Ordering::SeqCst);
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::{env, os::unix::process::ExitStatusExt, process::Command};

    use super::*;

    /// Set in the child process of the test, which runs the same program.
    const CHILD: &str = "EVERSPAN_TEST_PANIC";

    #[test]
    fn panic_on_any_thread_aborts_process_after_startup() {
        let panic_elsewhere = || std::thread::spawn(|| panic!("on purpose")).join();
        if env::var_os(CHILD).is_some() {
            install_hook();
            // Caught while starting.
            assert!(panic_elsewhere().is_err());
            abort_on_panic();
            let _ = panic_elsewhere();
            unreachable!("the process went on");
        }
        let this = "panics::tests::panic_on_any_thread_aborts_process_after_startup";
        let child = Command::new(env::current_exe().unwrap())
            .args(["--exact", this])
            .env(CHILD, "1")
            .output()
            .unwrap();
        const SIGABRT: i32 = 6;
        assert_eq!(child.status.signal(), Some(SIGABRT), "{child:?}");
    }
}
