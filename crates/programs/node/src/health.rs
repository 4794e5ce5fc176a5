//! Measures the delays of this node's disk and CPU. [`HealthMonitor`] decides whether they make it slow.

use std::{io::Write, path::PathBuf, sync::Arc, time::Duration};

use everspan_admin::faults;
use everspan_peers::{DelaySample, HealthMonitor, Peers, SlowCause};
use everspan_replication::Handle;
use everspan_types::Time;
use parking_lot::Mutex;
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};
use tracing::{info, warn};

/// Interval between samples. It is no multiple of the 100 ms in which Linux throttles containers.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(210);

/// Times a small write beside the log. The log's own writes depend on the load, so nodes cannot compare them.
struct DiskProbe {
    dir: PathBuf,
    running: Option<(Instant, oneshot::Receiver<Duration>)>,
}

impl DiskProbe {
    fn start(&mut self) {
        if self.running.is_some() {
            return;
        }
        let (dir, (done, took)) = (self.dir.clone(), oneshot::channel());
        let probe = move || {
            let began = Instant::now();
            // The log itself reports a full or failing disk.
            let _ = tempfile::tempfile_in(dir)
                .and_then(|mut file| file.write_all(&[1]).and_then(|()| file.sync_data()));
            if let Some(switches) = faults::switches() {
                std::thread::sleep(switches.disk.sync_delay());
            }
            let _ = done.send(began.elapsed());
        };
        // Not on the runtime's pool, whose shutdown would wait for a hanging disk.
        if std::thread::Builder::new().name("disk-probe".into()).spawn(probe).is_ok() {
            self.running = Some((Instant::now(), took));
        }
    }

    /// How long the probe took, or has taken so far; zero without one.
    fn take_delay(&mut self) -> Duration {
        let Some((began, took)) = &mut self.running else { return Duration::ZERO };
        let Ok(took) = took.try_recv() else { return began.elapsed() };
        self.running = None;
        took
    }
}

/// Starts a thread that only sleeps, and records its longest oversleep. It ends when the result is dropped.
pub(crate) fn watch_scheduler() -> std::io::Result<Arc<Mutex<Duration>>> {
    let longest = Arc::new(Mutex::new(Duration::ZERO));
    let shared = Arc::downgrade(&longest);
    let watch = move || {
        while let Some(longest) = shared.upgrade() {
            let due = Instant::now() + SAMPLE_INTERVAL;
            std::thread::sleep(SAMPLE_INTERVAL);
            let mut longest = longest.lock();
            *longest = due.elapsed().max(*longest);
        }
    };
    std::thread::Builder::new().name("health".into()).spawn(watch)?;
    Ok(longest)
}

/// Keeps the health that this node reports up to date, and never returns. `dir` has the log.
pub(crate) async fn follow(
    peers: Peers,
    log: Handle,
    dir: PathBuf,
    threshold: Duration,
    oversleep: Arc<Mutex<Duration>>,
) {
    let (mut monitor, mut probe) =
        (HealthMonitor::new(threshold), DiskProbe { dir, running: None });
    let (began, mut slow) = (Instant::now(), None);
    loop {
        let due = Instant::now() + SAMPLE_INTERVAL;
        sleep(SAMPLE_INTERVAL).await;
        let processor = std::mem::take(&mut *oversleep.lock());
        let sample = DelaySample { disk: probe.take_delay(), processor, queueing: due.elapsed() };
        let others = peers.watched_health();
        let mut health = monitor.review(Time::ZERO + began.elapsed(), sample, &others);
        if peers.problems().prevent_leading() {
            health.give_up_work();
        }
        peers.set_health(health);
        match (std::mem::replace(&mut slow, health.slow()), health.slow()) {
            (None, Some(cause)) => warn!(cause = cause.name(), delay = ?health.delay(),
                "this node is slow, and hands its shard leaderships and task queues to other nodes"),
            (Some(_), None) => info!("this node is no longer slow"),
            _ => {}
        }
        // Healthy disks get no probes.
        if health.doubts_disk
            || slow == Some(SlowCause::Disk)
            || monitor.doubts(log.disk_wait())
            || others.iter().any(|other| other.health.doubts_disk)
        {
            probe.start();
        }
    }
}
