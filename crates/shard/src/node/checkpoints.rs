//! The thread that writes checkpoints of all replicas on a node, and returns free disk space.

use std::{
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError},
    },
    time::{Duration, Instant},
};

use everspan_storage::{Checkpoint, Store};
use everspan_types::{Error, Result};
use tokio::sync::watch;
use tracing::debug;

/// How often the database checks for free disk space to return, while there are no checkpoints.
const TIDY_EVERY: Duration = Duration::from_secs(10);
/// Pause between two steps of returning space.
const TIDY_REST: Duration = Duration::from_millis(50);

/// A callback with the result of a checkpoint and its duration.
pub(crate) type OnWritten = Box<dyn FnOnce(std::result::Result<(), String>, Duration) + Send>;

/// A handle to the thread. Cloning is cheap.
#[derive(Clone)]
pub(crate) struct Checkpoints {
    jobs: mpsc::Sender<(Checkpoint, OnWritten)>,
    fail: watch::Receiver<bool>,
}

impl Checkpoints {
    /// Starts the thread. It ends when the last handle is dropped.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub(crate) fn start(store: Arc<dyn Store>) -> Result<Self> {
        let (jobs, inbox) = mpsc::channel();
        let (tell_failure, fail) = watch::channel(false);
        std::thread::Builder::new()
            .name("checkpoint".into())
            .spawn(move || run(&*store, &inbox, &tell_failure))
            .map_err(|e| Error::internal(format!("cannot start the checkpoint thread: {e}")))?;
        Ok(Self { jobs, fail })
    }

    /// Queues a checkpoint.
    pub(crate) fn write(&self, checkpoint: Checkpoint, written: OnWritten) {
        if let Err(mpsc::SendError((_, written))) = self.jobs.send((checkpoint, written)) {
            written(Err("the checkpoint thread has stopped".into()), Duration::ZERO);
        }
    }

    /// True while the last checkpoint has failed.
    pub(crate) fn fail(&self) -> watch::Receiver<bool> {
        self.fail.clone()
    }
}

fn run(
    store: &dyn Store,
    inbox: &mpsc::Receiver<(Checkpoint, OnWritten)>,
    tell_failure: &watch::Sender<bool>,
) {
    let mut wait = TIDY_EVERY;
    loop {
        let (checkpoint, written) = match inbox.recv_timeout(wait) {
            Ok(job) => job,
            Err(RecvTimeoutError::Timeout) => {
                wait = tidy(store);
                continue;
            }
            Err(RecvTimeoutError::Disconnected) => return,
        };
        let began = Instant::now();
        let outcome = checkpoint.write(store, store.rows_per_write());
        let is_failing = outcome.is_err();
        tell_failure.send_if_modified(|was| std::mem::replace(was, is_failing) != is_failing);
        written(outcome.map_err(|e| e.to_string()), began.elapsed());
        wait = wait.min(tidy(store));
    }
}

/// Returns some disk space of deleted rows. The result is the delay before the next step.
fn tidy(store: &dyn Store) -> Duration {
    match store.tidy() {
        Ok(true) => TIDY_REST,
        Ok(false) => TIDY_EVERY,
        Err(error) => {
            debug!(%error, "the database cannot return disk space");
            TIDY_EVERY
        }
    }
}
