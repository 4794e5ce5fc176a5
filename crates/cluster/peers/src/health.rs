//! Decides whether this node is *slow*: it answers, but so late that others should do its work. Pure.
//!
//! Each node measures its own delays, reports them in its heartbeats, and judges only itself. So all nodes agree on
//! who is slow. The judgement is relative: if all nodes are slow, moving work would only add pauses.
//!
//! Packet loss is measured by heartbeats, so a loss of a few percent, or of large packets only, is not detected. A very
//! busy node detects its own losses late.

use std::{collections::VecDeque, time::Duration};

use everspan_base::{Backoff, Time};

use crate::messages::{Health, SlowCause};

/// Seconds of which a window takes the median.
const WINDOW_SECONDS: usize = 7;
const SECOND: Duration = Duration::from_secs(1);
/// A slow node's delay exceeds that of others by this factor.
const SLOW_FACTOR: u32 = 5;
/// Most times that a heartbeat waits behind the node's own work.
const HEARTBEAT_WAITS_MAX: u32 = 8;
/// Fast nodes that a slow one needs. With fewer, each commit waits for a slow node, whoever leads.
pub(crate) const FAST_PEERS_MIN: usize = 2;
/// How long a node must be the slowest. If all become slow at once, the others report that meanwhile.
const EVIDENCE_MIN: Duration = Duration::from_secs(3);
/// How long a slow node must be well before it takes work again. Each relapse doubles that.
const PROBATION: Backoff = Backoff::from_millis(30_000, 960_000);
/// Time after a recovery in which slowness counts as a relapse.
const RELAPSE_WITHIN: Duration = Duration::from_secs(1_800);

/// The longest delay in each of the last seconds. A single pause, however long, counts as one second.
#[derive(Clone, Debug, Default)]
pub(crate) struct DelayWindow {
    seconds: VecDeque<Duration>,
    /// When the current second began, and its longest delay so far.
    current: Option<(Time, Duration)>,
}

impl DelayWindow {
    /// Adds a sample.
    pub(crate) fn record(&mut self, now: Time, delay: Duration) {
        let (began, longest) = self.current.get_or_insert((now, delay));
        *longest = delay.max(*longest);
        if now.since(*began) >= SECOND {
            self.seconds.truncate(WINDOW_SECONDS - 1);
            self.seconds.push_front(std::mem::take(longest));
            *began = now;
        }
    }

    /// The delay that most of the seconds reached; `None` while there are too few.
    fn typical(&self) -> Option<Duration> {
        self.reached_in(WINDOW_SECONDS / 2 + 1)
    }

    /// The same for round trips. A lossy link has many seconds in which none of the few heartbeats is hit.
    pub(crate) fn frequent(&self) -> Option<Duration> {
        self.reached_in(WINDOW_SECONDS / 2)
    }

    fn reached_in(&self, seconds: usize) -> Option<Duration> {
        let mut sorted = Vec::from(self.seconds.clone());
        sorted.sort_unstable();
        sorted.into_iter().nth_back(seconds - 1)
    }
}

/// What a node knows of a reachable peer that it watches.
#[derive(Clone, Copy, Debug)]
pub struct PeerHealth {
    pub health: Health,
    /// A round trip that heartbeats to it often take.
    pub round_trip: Option<Duration>,
}

/// One measurement of a node's own delays.
#[derive(Clone, Copy, Debug, Default)]
pub struct DelaySample {
    /// How long a small write and its sync take.
    pub disk: Duration,
    /// How late the system woke a thread that has no other work.
    pub processor: Duration,
    /// How long a task waited behind the node's own work, on the threads that send heartbeats.
    pub queueing: Duration,
}

#[derive(Clone, Copy, Debug)]
enum HealthState {
    Well { evidence: Duration },
    Slow { cause: SlowCause, calm_since: Time },
}

/// Judges the health of this node.
#[derive(Debug)]
pub struct HealthMonitor {
    /// Shorter delays never make a node slow. Zero: none do.
    threshold: Duration,
    disk: DelayWindow,
    processor: DelayWindow,
    queueing: DelayWindow,
    state: HealthState,
    reviewed_at: Time,
    recovered_at: Option<Time>,
    probation: Duration,
}

impl HealthMonitor {
    /// A node that is well. With a `threshold` of zero, it only reports its delay.
    #[must_use]
    pub fn new(threshold: Duration) -> Self {
        Self {
            threshold,
            disk: DelayWindow::default(),
            processor: DelayWindow::default(),
            queueing: DelayWindow::default(),
            state: HealthState::Well { evidence: Duration::ZERO },
            reviewed_at: Time::ZERO,
            recovered_at: None,
            probation: PROBATION.first,
        }
    }

    /// True if a wait for the disk is so long that the disk should be measured.
    #[must_use]
    pub fn doubts(&self, wait: Duration) -> bool {
        !self.threshold.is_zero() && wait >= self.threshold / 2
    }

    /// Takes a sample, and returns what the node reports from now on. Call it several times a second.
    pub fn review(&mut self, now: Time, sample: DelaySample, peers: &[PeerHealth]) -> Health {
        self.disk.record(now, sample.disk);
        self.processor.record(now, sample.processor);
        self.queueing.record(now, sample.queueing);
        // One good link shows that the fault is elsewhere.
        let network = peers.iter().filter_map(|peer| peer.round_trip).min();
        let [processor, disk, network] =
            [self.processor.typical(), self.disk.typical(), network].map(Option::unwrap_or_default);
        // A busy node is no fast example for others. But it is not slow either: its work would slow the next one.
        let reported = processor.max(disk).max(network);
        let network = network
            .saturating_sub(self.queueing.frequent().unwrap_or_default() * HEARTBEAT_WAITS_MAX);
        let delay = processor.max(disk).max(network);
        // A starved processor delays the other two as well.
        let cause = if processor >= delay / 2 {
            SlowCause::Processor
        } else if disk >= network {
            SlowCause::Disk
        } else {
            SlowCause::Network
        };
        self.state = self.next_state(now, cause, delay, peers);
        self.reviewed_at = now;
        Health {
            delay_ms: u32::try_from(reported.as_millis()).unwrap_or(u32::MAX),
            cause: match self.state {
                HealthState::Well { .. } => None,
                HealthState::Slow { cause, .. } => Some(cause.into()),
            },
            doubts_disk: self.doubts(sample.disk),
        }
    }

    fn next_state(
        &mut self,
        now: Time,
        cause: SlowCause,
        delay: Duration,
        peers: &[PeerHealth],
    ) -> HealthState {
        let serving = peers.iter().filter(|peer| !peer.health.gives_up_work());
        let others: Vec<Duration> = serving.map(|peer| peer.health.delay()).collect();
        let threshold = self.threshold;
        let is_slower = |one: Duration, other: Duration| {
            !threshold.is_zero() && one >= threshold && one > other * SLOW_FACTOR
        };
        match self.state {
            HealthState::Well { evidence } => {
                let passed = now.since(self.reviewed_at).min(SECOND);
                if others.iter().filter(|other| is_slower(delay, **other)).count() < FAST_PEERS_MIN
                {
                    return HealthState::Well { evidence: evidence.saturating_sub(passed) };
                }
                if evidence + passed < EVIDENCE_MIN {
                    return HealthState::Well { evidence: evidence + passed };
                }
                let is_relapse = self.recovered_at.is_some_and(|at| now.since(at) < RELAPSE_WITHIN);
                self.probation =
                    if is_relapse { PROBATION.after(self.probation) } else { PROBATION.first };
                HealthState::Slow { cause, calm_since: now }
            }
            HealthState::Slow { cause, calm_since } => {
                let is_calm = delay < threshold / 2
                    || others.iter().min().is_some_and(|fastest| delay < *fastest * 2);
                if !is_calm {
                    return HealthState::Slow { cause, calm_since: now };
                }
                // That node cannot give up its work while this one takes none.
                let is_needed = others.iter().any(|other| is_slower(*other, delay));
                if !is_needed && now.since(calm_since) < self.probation {
                    return self.state;
                }
                self.recovered_at = Some(now);
                HealthState::Well { evidence: Duration::ZERO }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs three nodes. `disk` has the delay of a node's disk in milliseconds, by the second and by whether the node
    /// has given up its work. Returns the second of each change, and the nodes that are slow from then on.
    fn changes(seconds: u64, disk: impl Fn(usize, u64, bool) -> u64) -> Vec<(u64, Vec<usize>)> {
        let mut monitors = [100; 3].map(Duration::from_millis).map(HealthMonitor::new);
        let (mut reports, mut changes) = ([Health::default(); 3], vec![(0, Vec::new())]);
        for step in 0..seconds * 5 {
            for (node, monitor) in monitors.iter_mut().enumerate() {
                let peers = [1, 2]
                    .map(|n| PeerHealth { health: reports[(node + n) % 3], round_trip: None });
                let disk =
                    Duration::from_millis(disk(node, step / 5, reports[node].slow().is_some()));
                let sample = DelaySample { disk, ..DelaySample::default() };
                reports[node] = monitor.review(Time::from_millis(step * 200), sample, &peers);
            }
            changes.push((step / 5, (0..3).filter(|n| reports[*n].slow().is_some()).collect()));
        }
        changes.dedup_by(|one, other| one.1 == other.1);
        changes.split_off(1)
    }

    fn slow_if(is_slow: bool) -> u64 {
        if is_slow { 400 } else { 2 }
    }

    #[test]
    fn slow_node_sheds_work_within_seconds_and_resumes_after_probation() {
        let found = changes(200, |node, at, _| slow_if(node == 1 && (10..60).contains(&at)));
        assert_eq!(found, [(15, vec![1]), (93, vec![])]);
    }

    #[test]
    fn node_is_slow_only_if_it_stays_far_slower_than_two_others() {
        let is_still = |disk: fn(usize, u64, bool) -> u64| changes(120, disk).is_empty();
        assert!(is_still(|node, at, _| slow_if((10..60).contains(&(at + node as u64)))), "all");
        assert!(is_still(|node, _, _| slow_if(node > 0)), "a majority");
        assert!(is_still(|node, at, _| slow_if(node == 0 && at % 10 < 2)), "bursts");
        assert!(is_still(|node, _, _| [400, 100, 90][node]), "an overloaded machine");
        assert!(is_still(|node, _, _| [90, 1, 1][node]), "below the threshold");
    }

    #[test]
    fn probation_doubles_each_time_a_node_becomes_slow_again() {
        let found = changes(3_600, |node, _, is_idle| slow_if(node == 0 && !is_idle));
        let away: Vec<u64> =
            found.as_chunks().0.iter().map(|[left, back]| (back.0 - left.0) / 30).collect();
        assert_eq!(away, [1, 2, 4, 8, 16, 32, 32]);
    }

    #[test]
    fn probation_ends_early_when_another_node_becomes_slow() {
        let found = changes(35, |node, at, _| slow_if(node == usize::from(at >= 20)));
        let slow: Vec<_> = found.into_iter().map(|(_, slow)| slow).collect();
        assert_eq!(slow, [vec![0], vec![], vec![1]]);
    }

    #[test]
    fn node_blames_its_own_network_only_if_links_to_all_peers_are_slow() {
        let verdict = |processor: u64, queueing: u64, trips: [u64; 2]| {
            let millis = Duration::from_millis;
            let mut monitor = HealthMonitor::new(millis(100));
            let peers = trips
                .map(|ms| PeerHealth { health: Health::default(), round_trip: Some(millis(ms)) });
            let sample = DelaySample {
                processor: millis(processor),
                queueing: millis(queueing),
                ..DelaySample::default()
            };
            (0..20).fold(None, |_, at| {
                monitor.review(Time::from_millis(at * 1_000), sample, &peers).slow()
            })
        };
        assert_eq!(verdict(1, 1, [200, 200]), Some(SlowCause::Network));
        assert_eq!(verdict(1, 1, [200, 1]), None);
        assert_eq!(verdict(1, 130, [400, 400]), None, "it is only busy");
        assert_eq!(verdict(300, 300, [1, 1]), Some(SlowCause::Processor));
    }
}
