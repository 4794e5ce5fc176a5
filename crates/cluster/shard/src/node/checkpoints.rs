//! The thread that writes checkpoints of all replicas on a node, and does the database's background work.
//!
//! A sync of the log waits for the checkpoint's syncs, since both use the same disk. So a checkpoint that is not
//! urgent writes in short steps, and pauses after each. A caller then waits for one step at most.

use std::{
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError},
    },
    time::{Duration, Instant},
};

use everspan_memory::{Fill, Pool, budget};
use everspan_storage::{Checkpoint, Store};
use everspan_types::{Error, Result};
use parking_lot::Mutex;
use tokio::sync::watch;
use tracing::warn;

use super::transfer_turns::TransferDiskShare;
use crate::rows::keys;

/// How often the database checks for background work, while there are no checkpoints.
const TIDY_INTERVAL: Duration = Duration::from_secs(10);
/// Fewest failed background steps in a row that are logged. A single one may only have met a repair or a shutdown.
const TIDY_FAILURES_LOGGED: u32 = 8;
/// Shortest pause between two steps of that work.
const TIDY_STEP_DELAY: Duration = Duration::from_millis(50);
/// Most rows that a checkpoint writes at once while it may still pause.
const STEP_ROWS: usize = 2_000;
/// Shortest step that is followed by a pause.
const STEP_MIN: Duration = Duration::from_millis(3);
/// Length of a pause, as a multiple of the step before it.
const REST_FACTOR: u32 = 2;
/// Longest time in which a checkpoint may pause. Urgent checkpoints and the node's stop wait behind it.
const PACING_MAX: Duration = Duration::from_secs(1);

/// A callback with the result of a checkpoint and its duration.
pub(crate) type OnWritten = Box<dyn FnOnce(std::result::Result<(), String>, Duration) + Send>;

/// A handle to the thread. Cloning is cheap.
#[derive(Clone)]
pub(crate) struct Checkpoints {
    jobs: mpsc::Sender<QueuedCheckpoint>,
    fail: watch::Receiver<bool>,
    /// Time after which a checkpoint stops pausing, and the size in bytes from which it never pauses.
    pacing: (Duration, usize),
    transfers: Arc<Mutex<TransferDiskShare>>,
}

struct QueuedCheckpoint {
    checkpoint: Checkpoint,
    written: OnWritten,
    /// The time after which the checkpoint no longer pauses between steps.
    paced_until: Instant,
}

impl Checkpoints {
    /// Starts the checkpoint thread. `every` and `bytes` are the interval and the size at which checkpoints are due.
    /// The thread ends when the last handle is dropped.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub(crate) fn start(store: Arc<dyn Store>, every: Duration, bytes: usize) -> Result<Self> {
        let (jobs, inbox) = mpsc::channel();
        let (report_failure, fail) = watch::channel(false);
        std::thread::Builder::new()
            .name("checkpoint".into())
            .spawn(move || run(&*store, &inbox, &report_failure))
            .map_err(|e| Error::internal(format!("cannot start the checkpoint thread: {e}")))?;
        Ok(Self { jobs, fail, pacing: (pacing_time(every), bytes), transfers: Arc::default() })
    }

    /// Queues a checkpoint.
    pub(crate) fn write(&self, checkpoint: Checkpoint, mut written: OnWritten) {
        if checkpoint.has_changed(keys::SLOT_RECORD) {
            let transfers = self.transfers.clone();
            written = Box::new(move |outcome, took| {
                transfers.lock().record(everspan_clock::monotonic_time(), took);
                written(outcome, took);
            });
        }
        let (time, bytes) = self.pacing;
        let pacing = if checkpoint.bytes() < bytes { time } else { Duration::ZERO };
        let job = QueuedCheckpoint { checkpoint, written, paced_until: Instant::now() + pacing };
        if let Err(mpsc::SendError(job)) = self.jobs.send(job) {
            (job.written)(Err("the checkpoint thread has stopped".into()), Duration::ZERO);
        }
    }

    /// True while splits and merges must leave the disk to requests.
    pub(crate) fn must_transfers_pause(&self) -> bool {
        self.transfers.lock().is_used_up(everspan_clock::monotonic_time())
    }

    /// A watch channel that is true while the most recent checkpoint has failed.
    pub(crate) fn fail(&self) -> watch::Receiver<bool> {
        self.fail.clone()
    }
}

fn run(
    store: &dyn Store,
    inbox: &mpsc::Receiver<QueuedCheckpoint>,
    report_failure: &watch::Sender<bool>,
) {
    let (mut wait, mut tidy_failures) = (TIDY_INTERVAL, 0);
    loop {
        let QueuedCheckpoint { checkpoint, written, paced_until } = match inbox.recv_timeout(wait) {
            Ok(job) => job,
            Err(RecvTimeoutError::Timeout) => {
                wait = tidy(store, &mut tidy_failures);
                continue;
            }
            Err(RecvTimeoutError::Disconnected) => return,
        };
        let mut steps = StepClock::new(Instant::now(), paced_until);
        let rows = if steps.has_time(Instant::now()) { STEP_ROWS } else { usize::MAX };
        let outcome = checkpoint.write_with(store, rows.min(store.rows_per_write()), || {
            if steps.is_rest_due(Instant::now()) && !is_memory_short() {
                store.flush()?;
                std::thread::sleep(steps.rest(Instant::now()));
            }
            Ok(())
        });
        let is_failing = outcome.is_err();
        report_failure.send_if_modified(|was| std::mem::replace(was, is_failing) != is_failing);
        written(outcome.map_err(|e| e.to_string()), steps.work_time(Instant::now()));
        wait = wait.min(tidy(store, &mut tidy_failures));
        if steps.is_rest_due(Instant::now()) && !is_memory_short() {
            std::thread::sleep(steps.rest(Instant::now()));
        }
    }
}

fn is_memory_short() -> bool {
    budget().fill(Pool::Tables) >= Fill::Half
}

/// For how long a checkpoint may pause, given the interval `every` between checkpoints.
fn pacing_time(every: Duration) -> Duration {
    (every / 2).min(PACING_MAX)
}

/// Decides when a checkpoint pauses, and for how long.
struct StepClock {
    paced_until: Instant,
    /// Start of the current step.
    began: Instant,
    /// Total duration of the earlier steps.
    earlier: Duration,
}

impl StepClock {
    fn new(now: Instant, paced_until: Instant) -> Self {
        Self { paced_until, began: now, earlier: Duration::ZERO }
    }

    fn has_time(&self, now: Instant) -> bool {
        now < self.paced_until
    }

    fn is_rest_due(&self, now: Instant) -> bool {
        self.has_time(now) && now >= self.began + STEP_MIN
    }

    /// Ends a step. Returns the length of the pause after it.
    fn rest(&mut self, now: Instant) -> Duration {
        let step = now - self.began;
        let rest = (step * REST_FACTOR).min(self.paced_until - now);
        (self.began, self.earlier) = (now + rest, self.earlier + step);
        rest
    }

    /// Time of all steps, without the pauses.
    fn work_time(&self, now: Instant) -> Duration {
        self.earlier + (now - self.began)
    }
}

/// Merges some segments, and returns some disk space of deleted rows. The result is the delay before the next step.
/// `failures` counts the failed steps in a row.
fn tidy(store: &dyn Store, failures: &mut u32) -> Duration {
    let began = Instant::now();
    let stepped = store.tidy();
    *failures = if stepped.is_ok() { 0 } else { failures.saturating_add(1) };
    match stepped {
        Ok(true) => (began.elapsed() * REST_FACTOR).clamp(TIDY_STEP_DELAY, PACING_MAX),
        Ok(false) => TIDY_INTERVAL,
        Err(error) => {
            if *failures >= TIDY_FAILURES_LOGGED && failures.is_power_of_two() {
                warn!(%error, failures, "the database cannot merge segments or release unused disk space");
            }
            TIDY_INTERVAL
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoint_does_not_pause_after_a_long_disk_stall() {
        let (start, seconds) = (Instant::now(), Duration::from_secs);
        let steps = StepClock::new(start, start + pacing_time(seconds(3_600)));
        assert!(!steps.is_rest_due(start + seconds(60)));
    }

    #[test]
    fn checkpoint_pauses_between_steps_only_until_its_pacing_deadline() {
        let (start, ms) = (Instant::now(), Duration::from_millis);
        let at = |millis| start + ms(millis);
        let mut steps = StepClock::new(start, at(50));
        assert!(!steps.is_rest_due(at(2)) && steps.is_rest_due(at(10)));
        assert_eq!(steps.rest(at(10)), ms(20));
        assert!(!steps.is_rest_due(at(31)) && steps.is_rest_due(at(45)));
        assert_eq!(steps.rest(at(45)), ms(5));
        assert!(!steps.is_rest_due(at(90)));
        assert_eq!(steps.work_time(at(90)), ms(65));
        assert_eq!(steps.rest(at(90)), Duration::ZERO, "its sync may end late");
    }
}
