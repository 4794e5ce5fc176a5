//! The thread that removes the bytes of deleted data from the node's files.
//!
//! Each node does that by itself, whatever its cluster's role. It is not notified of deletions, so requests have no
//! overhead.
//!
//! A pass reads the database in 8 MiB steps, rests for nine tenths of the time, and is repeated ten minutes later.
//! Checkpoints wait for a step, and requests wait while log entries are copied. A replica that is absent throughout
//! needs a full copy of its shard.

use std::{
    fs, io,
    path::PathBuf,
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError},
    },
    thread::JoinHandle,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use everspan_memory::{Pool, budget};
use everspan_replication::Handle;
use everspan_storage::Store;
use tracing::{info, warn};

use crate::{node_usage, progress_file::ProgressFile};

/// The file with the start of the last complete scrub, in milliseconds since 1970. Restarts postpone none.
const STAMP: &str = "everspan.scrubbed";
/// The file with the start of a running scrub in seconds since 1970, its pass, and its position.
const PROGRESS: &str = "everspan.scrubbing";
/// Time for checkpoints, replicas and the backup to take old entries. Also the delay after a failure.
const GRACE_MAX: Duration = Duration::from_secs(600);
/// Length of a pause, as a multiple of the step before it.
const REST_FACTOR: u32 = 9;
/// Free disk space that a scrub needs beside the copies of the log's entries, in bytes.
const SPARE_BYTES: u64 = 64 << 20;

/// The thread. Dropping this waits for its current step.
#[derive(Debug)]
pub(crate) struct ScrubThread {
    stop: mpsc::Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl ScrubThread {
    /// With an `interval` of zero, no thread runs.
    pub(crate) fn start(
        dir: PathBuf,
        interval: Duration,
        log: Handle,
        database: Arc<dyn Store>,
    ) -> io::Result<Self> {
        let (stop, stopped) = mpsc::channel();
        let scrubber = Scrubber { dir, interval, log, database, stopped };
        let spawn =
            || std::thread::Builder::new().name("scrub".into()).spawn(move || scrubber.run());
        Ok(Self { stop, thread: (!interval.is_zero()).then(spawn).transpose()? })
    }
}

impl Drop for ScrubThread {
    fn drop(&mut self) {
        let _ = self.stop.send(());
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// Its methods return `None` once the node stops.
struct Scrubber {
    dir: PathBuf,
    interval: Duration,
    log: Handle,
    database: Arc<dyn Store>,
    stopped: mpsc::Receiver<()>,
}

fn wall() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

impl Scrubber {
    fn run(&self) {
        let mut last = match fs::read_to_string(self.dir.join(STAMP)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.stamp(wall()),
            text => Duration::from_millis(text.unwrap_or_default().trim().parse().unwrap_or(0)),
        };
        while let Some(began) = self.scrub_after(last) {
            last = self.stamp(began);
        }
    }

    fn stamp(&self, time: Duration) -> Duration {
        if let Err(error) = fs::write(self.dir.join(STAMP), format!("{}\n", time.as_millis())) {
            warn!(%error, "the time of the last secure deletion cannot be stored");
        }
        time
    }

    /// Waits until a scrub is due, runs it, and returns its start.
    fn scrub_after(&self, last: Duration) -> Option<Duration> {
        // A clock that went back postpones nothing.
        while wall().checked_sub(last).is_some_and(|age| age < self.interval) {
            self.pause(self.grace())?;
        }
        let progress = ProgressFile::new(self.dir.join(PROGRESS));
        let saved = progress
            .read()
            .map(|[began, pass, page]| (Duration::from_secs(began as u64), pass, Some(page)));
        let saved = saved.filter(|(began, ..)| (last..=wall()).contains(began));
        let (began, pass, position) = saved.unwrap_or((wall(), 1, None));
        let record =
            |pass, page| progress.record(Instant::now(), &[began.as_secs() as usize, pass, page]);
        // A restart makes the log forget its first pass.
        self.step(|| self.scrub_log())?;
        if pass == 1 {
            self.scrub_database(position, |page| record(1, page))?;
        }
        self.pause(self.grace())?;
        // Now the log drops what was committed at the first pass. In the database, a write between two steps may have
        // moved old bytes to a page that was done.
        let groups = self.step(|| self.scrub_log())?;
        let position = position.filter(|_| pass == 2);
        if position.is_none() {
            self.empty_segments()?;
        }
        self.scrub_database(position, |page| record(2, page))?;
        progress.remove();
        if groups.is_empty() {
            info!(
                seconds = wall().saturating_sub(began).as_secs(),
                "finished secure deletion in the data directory"
            );
        } else {
            warn!(
                ?groups,
                "a secure deletion left old log entries that a checkpoint, a copy or the backup needs"
            );
        }
        Some(began)
    }

    /// Applies the deletions that wait in segments. That may write every page with random keys, so it happens only once.
    fn empty_segments(&self) -> Option<()> {
        let mut position = None;
        loop {
            let next = || self.database.empty_segments(position.clone()).map_err(|e| e.to_string());
            position = self.step(next)?;
            if position.is_none() {
                return Some(());
            }
        }
    }

    fn scrub_database(&self, mut position: Option<usize>, record: impl Fn(usize)) -> Option<()> {
        loop {
            position = self.step(|| self.database.scrub(position).map_err(|e| e.to_string()))?;
            let Some(page) = position else { return Some(()) };
            record(page);
        }
    }

    /// Returns the groups that keep old entries.
    fn scrub_log(&self) -> Result<Vec<u64>, String> {
        let needed = 2 * budget().used_bytes(Pool::Log) as u64 + SPARE_BYTES;
        if node_usage::disk(&self.dir).is_some_and(|(_, free)| free < needed) {
            return Err(format!("it needs {} MiB of free disk space", needed >> 20));
        }
        self.log.scrub().map_err(|e| e.to_string())
    }

    /// Repeats `work` until it succeeds, and then leaves the disk to others for a while.
    fn step<T>(&self, work: impl Fn() -> Result<T, String>) -> Option<T> {
        loop {
            let began = Instant::now();
            match work() {
                Ok(done) => {
                    let rest = (began.elapsed() * REST_FACTOR).min(self.grace());
                    return self.pause(rest).map(|()| done);
                }
                Err(reason) => {
                    warn!(reason, "a secure deletion is delayed, so deleted data stays on disk")
                }
            }
            self.pause(self.grace())?;
        }
    }

    fn grace(&self) -> Duration {
        (self.interval / 2).min(GRACE_MAX)
    }

    fn pause(&self, time: Duration) -> Option<()> {
        (self.stopped.recv_timeout(time) == Err(RecvTimeoutError::Timeout)).then_some(())
    }
}
