//! Decides the next step of a batch operation. Pure: the time is an input, and the step is the result.

use std::{collections::BTreeMap, time::Duration};

use everspan_meta::{BatchCursor, BatchProgress, BatchState, BatchTarget};
use everspan_types::{AllowedRate, Backoff, RateLimiter, Time};

/// Interval at which progress is stored in the meta group.
const SAVE_INTERVAL: Duration = Duration::from_secs(2);
/// Most attempts for one execution, as in the Temporal server.
const ATTEMPTS_MAX: u32 = 50;
/// Delays between the attempts for one execution.
const BACKOFF: Backoff = Backoff::from_millis(100, 10_000);
/// How far a delayed job may exceed its rate to catch up.
const CATCH_UP_WINDOW: Duration = Duration::from_millis(100);
/// Longest time between two executions, however low the rate.
const GAP_MAX: Duration = Duration::from_secs(3_600);

/// Rate, concurrency and retries of a job.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    /// Executions per second.
    pub(super) per_second: f64,
    /// Most executions in progress.
    pub(super) at_once: usize,
}

/// The outcome of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AttemptOutcome {
    /// The operation succeeded, or the execution is closed or deleted.
    Done,
    /// The operation failed for good.
    Failed,
    /// The operation can be retried.
    Later,
}

/// The next step of a job, for the driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum JobStep {
    /// List executions from this position on, then call [`Job::add_targets`].
    Find(BatchCursor),
    /// Store the progress, then call [`Job::record_saved`].
    Save(BatchProgress),
    /// Apply the operation to this execution, then call [`Job::record_outcome`].
    Do(u64, BatchTarget),
    /// Wait for outcomes, until this time at the latest.
    Wait(Option<Time>),
    /// The job has ended.
    End,
}

#[derive(Debug)]
struct PendingExecution {
    target: BatchTarget,
    attempt: u32,
    /// Earliest time of the next attempt.
    at: Time,
    is_under_way: bool,
}

/// A job that runs on this node.
#[derive(Debug)]
pub(super) struct Job {
    rate: AllowedRate,
    at_once: usize,
    /// Progress as last stored, without the pending executions.
    progress: BatchProgress,
    /// Pending executions in the order in which they were listed.
    tasks: BTreeMap<u64, PendingExecution>,
    count: u64,
    limiter: RateLimiter,
    /// True if the progress must be stored before the next step.
    must_save: bool,
    is_changed: bool,
    saved_at: Time,
    find_at: Time,
    is_stopped: bool,
}

fn allowed_rate(per_second: f64) -> AllowedRate {
    AllowedRate::Every(
        Duration::try_from_secs_f64(1.0 / per_second).unwrap_or(GAP_MAX).min(GAP_MAX),
    )
}

impl Job {
    /// Resumes a job from its stored progress.
    pub(super) fn new(now: Time, pace: Pace, mut progress: BatchProgress) -> Self {
        let pending = std::mem::take(&mut progress.pending);
        let mut this = Self {
            rate: allowed_rate(pace.per_second),
            at_once: pace.at_once.max(1),
            progress,
            tasks: BTreeMap::new(),
            count: 0,
            limiter: RateLimiter::starting_at(now),
            must_save: false,
            is_changed: false,
            saved_at: now,
            find_at: now,
            is_stopped: false,
        };
        this.take(now, pending);
        this
    }

    fn take(&mut self, now: Time, targets: Vec<BatchTarget>) {
        for target in targets {
            let task = PendingExecution { target, attempt: 1, at: now, is_under_way: false };
            self.tasks.insert(self.count, task);
            self.count += 1;
        }
    }

    /// Numbers of the executions that succeeded and that failed.
    pub(super) fn counts(&self) -> (u64, u64) {
        (self.progress.done, self.progress.failed)
    }

    /// Changes the executions per second. The job does not wait out the gap of its old rate.
    pub(super) fn set_rate(&mut self, now: Time, per_second: f64) {
        let rate = allowed_rate(per_second);
        if rate != self.rate {
            (self.rate, self.limiter) = (rate, RateLimiter::starting_at(now));
        }
    }

    /// Starts no more executions. Those in progress finish.
    pub(super) fn stop(&mut self) {
        if !self.is_stopped {
            self.is_stopped = true;
            self.tasks.retain(|_, task| task.is_under_way);
        }
    }

    /// Returns the next step.
    pub(super) fn next(&mut self, now: Time) -> JobStep {
        let under_way = self.tasks.values().filter(|task| task.is_under_way).count();
        if self.is_stopped {
            return match (under_way, self.is_changed) {
                (0, true) => self.save_progress(),
                (0, false) => JobStep::End,
                _ => JobStep::Wait(None),
            };
        }
        if self.must_save {
            return self.save_progress();
        }
        if self.progress.state != BatchState::Running {
            return JobStep::End;
        }
        if self.tasks.is_empty() {
            if self.progress.next == BatchCursor::End {
                self.progress.total = self.progress.done + self.progress.failed;
                self.end(now, BatchState::Completed);
                return self.save_progress();
            }
            if now < self.find_at {
                return JobStep::Wait(Some(self.find_at));
            }
            return JobStep::Find(self.progress.next.clone());
        }
        let save_at = self.is_changed.then(|| self.saved_at + SAVE_INTERVAL);
        if save_at.is_some_and(|at| at <= now) {
            return self.save_progress();
        }
        let waiting = self.tasks.iter_mut().filter(|(_, task)| !task.is_under_way);
        let first = waiting.min_by_key(|(id, task)| (task.at, **id));
        let Some((id, task)) = first.filter(|_| under_way < self.at_once) else {
            return JobStep::Wait(save_at);
        };
        let at = task.at.max(self.limiter.ready(self.rate));
        if at > now {
            return JobStep::Wait(Some(save_at.map_or(at, |save_at| at.min(save_at))));
        }
        task.is_under_way = true;
        self.limiter.take(self.rate, CATCH_UP_WINDOW, now);
        JobStep::Do(*id, task.target.clone())
    }

    fn save_progress(&self) -> JobStep {
        let pending = self.tasks.values().map(|task| task.target.clone()).collect();
        JobStep::Save(BatchProgress { pending, ..self.progress.clone() })
    }

    /// Confirms that the progress of a [`JobStep::Save`] is stored.
    pub(super) fn record_saved(&mut self, now: Time) {
        self.progress.version += 1;
        self.saved_at = now;
        (self.must_save, self.is_changed) = (false, false);
    }

    /// Adds the next executions. `total` is an estimate of the job's size, if one was made.
    pub(super) fn add_targets(
        &mut self,
        now: Time,
        targets: Vec<BatchTarget>,
        next: BatchCursor,
        total: Option<u64>,
    ) {
        self.progress.next = next;
        // The operation may remove executions from the list, so store them first.
        self.must_save = !targets.is_empty();
        self.take(now, targets);
        let seen = self.progress.done + self.progress.failed + self.tasks.len() as u64;
        self.progress.total = total.unwrap_or(self.progress.total).max(seen);
    }

    /// Reports that the executions could not be listed.
    pub(super) fn not_found(&mut self, now: Time) {
        self.find_at = now + BACKOFF.max.min(SAVE_INTERVAL);
    }

    /// Ends the job as failed.
    pub(super) fn fail(&mut self, now: Time) {
        self.end(now, BatchState::Failed);
    }

    fn end(&mut self, now: Time, state: BatchState) {
        (self.progress.state, self.progress.close_time) = (state, Some(now));
        self.must_save = true;
    }

    /// Records the outcome of an attempt. Returns true if there will be no retry.
    pub(super) fn record_outcome(&mut self, now: Time, id: u64, outcome: AttemptOutcome) -> bool {
        let Some(task) = self.tasks.get_mut(&id) else { return false };
        if outcome == AttemptOutcome::Later && task.attempt < ATTEMPTS_MAX && !self.is_stopped {
            task.at = now + BACKOFF.nth(task.attempt - 1);
            task.attempt += 1;
            task.is_under_way = false;
            return false;
        }
        self.tasks.remove(&id);
        match outcome {
            AttemptOutcome::Done => self.progress.done += 1,
            AttemptOutcome::Failed | AttemptOutcome::Later => self.progress.failed += 1,
        }
        self.is_changed = true;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const T0: Time = Time::from_millis(1_700_000_000_000);
    const PACE: Pace = Pace { per_second: 10.0, at_once: 3 };

    fn targets(from: u64, count: u64) -> Vec<BatchTarget> {
        let target = |n: u64| BatchTarget { workflow_id: n.to_string(), run_id: String::new() };
        (from..from + count).map(target).collect()
    }

    /// Simulates a job on a list of `total` executions, with slow calls. `stored` is the progress in the meta
    /// group, from which a job can resume.
    struct JobSimulation {
        now: Time,
        stored: BatchProgress,
        total: u64,
        took: Duration,
        /// Executions with their start times.
        begun: Vec<(Time, String)>,
        saves: usize,
    }

    impl JobSimulation {
        fn new(total: u64, took: Duration) -> Self {
            let stored = BatchProgress::default();
            Self { now: T0, stored, total, took, begun: Vec::new(), saves: 0 }
        }

        /// Runs until the job ends, or until it crashes after `begun_max` executions.
        fn run(&mut self, job: &mut Job, begun_max: usize) {
            let mut under_way: Vec<(Time, u64)> = Vec::new();
            loop {
                let next = job.next(self.now);
                match next {
                    JobStep::Find(cursor) => {
                        let from = match cursor {
                            BatchCursor::Start => 0,
                            BatchCursor::Given(from) => from,
                            other => panic!("{other:?}"),
                        };
                        let count = 7.min(self.total - from);
                        let at = from + count;
                        let next = if at == self.total {
                            BatchCursor::End
                        } else {
                            BatchCursor::Given(at)
                        };
                        job.add_targets(self.now, targets(from, count), next, Some(self.total));
                    }
                    JobStep::Save(progress) => {
                        assert_eq!(progress.version, self.stored.version);
                        self.stored = progress;
                        self.stored.version += 1;
                        self.saves += 1;
                        job.record_saved(self.now);
                    }
                    JobStep::Do(id, target) => {
                        if self.begun.len() == begun_max {
                            return;
                        }
                        assert!(under_way.len() < 3);
                        self.begun.push((self.now, target.workflow_id));
                        under_way.push((self.now + self.took, id));
                    }
                    JobStep::Wait(until) => {
                        under_way.sort();
                        let answer = under_way.first().map(|(at, _)| *at);
                        self.now = answer.into_iter().chain(until).min().expect("a wait for ever");
                        if answer == Some(self.now) {
                            let (_, id) = under_way.remove(0);
                            job.record_outcome(self.now, id, AttemptOutcome::Done);
                        }
                    }
                    JobStep::End => return,
                }
            }
        }
    }

    #[test]
    fn batch_job_processes_each_target_once_within_rate_limit() {
        let mut play = JobSimulation::new(50, Duration::from_millis(20));
        let mut job = Job::new(T0, PACE, BatchProgress::default());
        play.run(&mut job, usize::MAX);
        let names: Vec<u64> = play.begun.iter().map(|(_, name)| name.parse().unwrap()).collect();
        assert_eq!(names, (0..50).collect::<Vec<u64>>());
        let took = play.now.since(T0).as_secs_f64();
        assert!((4.7..5.1).contains(&took), "{took}");
        assert_eq!((play.stored.state, play.stored.done), (BatchState::Completed, 50));
        // Stored once for each page, every two seconds, and at the end.
        assert!(play.saves < 14, "{}", play.saves);
    }

    #[test]
    fn batch_job_concurrency_limit_holds_with_slow_responses() {
        let mut play = JobSimulation::new(9, Duration::from_secs(1));
        let mut job = Job::new(T0, Pace { per_second: 1e9, ..PACE }, BatchProgress::default());
        play.run(&mut job, usize::MAX);
        let took = play.now.since(T0);
        assert!(took >= Duration::from_secs(3) && took <= Duration::from_secs(4), "{took:?}");
    }

    #[test]
    fn batch_job_resumed_after_crash_counts_each_target_once() {
        for crash in 0..30 {
            let mut play = JobSimulation::new(30, Duration::from_millis(150));
            let mut job = Job::new(T0, PACE, BatchProgress::default());
            play.run(&mut job, crash);
            let mut job = Job::new(play.now, PACE, play.stored.clone());
            play.run(&mut job, usize::MAX);
            assert_eq!((play.stored.done, play.stored.total), (30, 30), "crash after {crash}");
            let mut names: Vec<u64> =
                play.begun.iter().map(|(_, name)| name.parse().unwrap()).collect();
            names.sort_unstable();
            names.dedup();
            assert_eq!(names.len(), 30, "crash after {crash}");
            assert!(play.begun.len() <= 30 + 25, "{}", play.begun.len());
        }
    }

    #[test]
    fn stopped_batch_job_starts_nothing_and_counts_calls_in_flight() {
        let mut job = Job::new(T0, PACE, BatchProgress::default());
        assert_eq!(job.next(T0), JobStep::Find(BatchCursor::Start));
        job.add_targets(T0, targets(0, 5), BatchCursor::End, Some(5));
        assert!(matches!(job.next(T0), JobStep::Save(p) if p.pending.len() == 5));
        job.record_saved(T0);
        let JobStep::Do(id, _) = job.next(T0) else { panic!("nothing to do") };
        job.stop();
        assert_eq!(job.next(T0 + Duration::from_secs(9)), JobStep::Wait(None));
        job.record_outcome(T0, id, AttemptOutcome::Done);
        assert!(matches!(job.next(T0), JobStep::Save(p) if p.done == 1 && p.pending.is_empty()));
        job.record_saved(T0);
        assert_eq!(job.next(T0), JobStep::End);
    }

    #[test]
    fn batch_job_retries_transient_failure_up_to_attempt_limit() {
        let mut job = Job::new(T0, PACE, BatchProgress::default());
        job.add_targets(T0, targets(0, 1), BatchCursor::End, Some(1));
        job.record_saved(T0);
        let (mut now, mut tries) = (T0, 0);
        while tries < ATTEMPTS_MAX {
            match job.next(now) {
                JobStep::Do(id, _) => {
                    tries += 1;
                    assert_eq!(
                        job.record_outcome(now, id, AttemptOutcome::Later),
                        tries == ATTEMPTS_MAX
                    );
                }
                JobStep::Wait(Some(until)) => now = until,
                other => panic!("{other:?}"),
            }
        }
        assert!(now.since(T0) > Duration::from_secs(300));
        assert!(matches!(job.next(now), JobStep::Save(p) if (p.done, p.failed) == (0, 1)));
        assert_eq!(job.counts(), (0, 1));
    }

    #[test]
    fn batch_job_starts_first_call_immediately_even_with_extreme_rate_limit() {
        for per_second in [f64::MIN_POSITIVE, 1e-30, 0.5, 1e300] {
            let mut job = Job::new(T0, Pace { per_second, at_once: 1 }, BatchProgress::default());
            job.add_targets(T0, targets(0, 1), BatchCursor::End, None);
            job.record_saved(T0);
            assert!(matches!(job.next(T0), JobStep::Do(..)), "{per_second}");
        }
    }
}
