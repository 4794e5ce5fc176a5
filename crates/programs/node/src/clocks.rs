//! Keeps comparing this machine's clock with those of the other nodes. The majority's clock decides.
//!
//! A node takes part in Raft only once a majority has agreed with its clock. From then on it follows only those jumps
//! that a majority has made too, so its time stays right whatever happens to its machine's clock.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use everspan_clock::{CLOCK_TOLERANCE, ClockVerdict, distance_from_machine, machine_offset};
use everspan_peers::{NodeProblem, Peers};
use tokio::time::{Instant, sleep};
use tracing::{error, info, warn};

use crate::restart;

/// Largest difference with which a node starts.
const START_TOLERANCE: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// How long a start waits for another node to answer.
const PEER_WAIT_MAX: Duration = Duration::from_secs(5);
/// How long a verdict must last before it is reported. If all clocks jump, the others report that meanwhile.
const VERDICT_DURATION_MIN: Duration = Duration::from_secs(2);

/// Compares the clocks of a cluster. Clones share their state.
#[derive(Clone, Debug)]
pub(crate) struct ClockWatch {
    peers: Peers,
    is_admitted: Arc<AtomicBool>,
}

impl ClockWatch {
    pub(crate) fn new(peers: Peers) -> Self {
        Self { peers, is_admitted: Arc::default() }
    }

    /// Compares the clocks, and lets the node follow the machine's clock if the majority agrees with it.
    fn compare(&self, tolerance: Duration) -> ClockVerdict {
        let own = machine_offset();
        let verdict = match self.peers.has_others() {
            true => own.compare(&self.peers.clocks(), tolerance),
            false => ClockVerdict::Agreed,
        };
        if verdict == ClockVerdict::Agreed {
            everspan_clock::confirm(own);
        }
        verdict
    }

    /// True once a majority has agreed with this node's time. Until then, it must not become a leader.
    pub(crate) fn is_admitted(&self) -> bool {
        if self.is_admitted.load(Ordering::Relaxed) {
            return true;
        }
        let is_right = distance_from_machine() <= START_TOLERANCE
            && self.compare(START_TOLERANCE) == ClockVerdict::Agreed;
        self.is_admitted.fetch_or(is_right, Ordering::Relaxed) || is_right
    }

    /// Waits until the node is admitted. If no other node answers, it may start anyway, to answer operators.
    pub(crate) async fn await_agreement(&self) {
        let began = Instant::now();
        while !self.is_admitted()
            && (began.elapsed() < PEER_WAIT_MAX || !self.peers.clocks().is_empty())
        {
            sleep(CHECK_INTERVAL / 2).await;
        }
    }

    /// Compares the clocks for as long as the node runs. Ends the process if it has started with a wrong time.
    pub(crate) async fn run(self) {
        let (mut reported, mut reported_at) = (None, Instant::now());
        loop {
            sleep(CHECK_INTERVAL).await;
            let is_admitted = self.is_admitted();
            if !is_admitted && distance_from_machine() > START_TOLERANCE {
                // A process's time never runs backwards.
                info!("the machine's clock was changed: restarting the node");
                exit(&format!("the machine's clock was changed: {}", restart::in_place()));
            }
            let verdict = self.compare(if is_admitted { CLOCK_TOLERANCE } else { START_TOLERANCE });
            let problem = match verdict {
                ClockVerdict::Wrong { .. } => Some(NodeProblem::WrongClock),
                // Only a majority can lift its verdict. The absence of a node does not correct this clock.
                ClockVerdict::Disputed | ClockVerdict::Unchecked
                    if reported == Some(NodeProblem::WrongClock) =>
                {
                    reported
                }
                ClockVerdict::Disputed => Some(NodeProblem::DisputedClock),
                ClockVerdict::Agreed | ClockVerdict::Unchecked => None,
            };
            if problem == reported {
                reported_at = Instant::now();
            } else if reported_at.elapsed() < VERDICT_DURATION_MIN {
                // The readings of resting peers are minutes old.
                self.peers.refresh().await;
            } else {
                log(verdict, is_admitted);
                if let (ClockVerdict::Wrong { .. }, true) = (verdict, is_admitted)
                    && let Some(right) =
                        machine_offset().majority(&self.peers.clocks(), CLOCK_TOLERANCE)
                {
                    // The node may have started with the wrong time, and can still win an election.
                    everspan_clock::confirm(right);
                }
                for kind in [NodeProblem::WrongClock, NodeProblem::DisputedClock] {
                    self.peers.set_problem(kind, problem == Some(kind));
                }
                reported = problem;
            }
            if let (ClockVerdict::Wrong { ahead_seconds }, false) = (verdict, is_admitted)
                && problem == reported
            {
                let side = if ahead_seconds > 0 { "ahead of" } else { "behind" };
                let seconds = ahead_seconds.unsigned_abs();
                exit(&format!(
                    "the clock of this machine is {seconds} s {side} those of most nodes; correct it"
                ));
            }
        }
    }
}

fn log(verdict: ClockVerdict, is_admitted: bool) {
    match verdict {
        ClockVerdict::Wrong { ahead_seconds } => {
            warn!(
                ahead_seconds,
                "this machine's clock differs from the majority's: the node leads no shards"
            );
        }
        ClockVerdict::Disputed if is_admitted => {
            warn!(
                "the nodes' clocks disagree, and none has a majority: this node ignores clock jumps"
            );
        }
        ClockVerdict::Disputed => {
            warn!("the nodes' clocks disagree, and none has a majority: this node waits");
        }
        ClockVerdict::Agreed => info!("this machine's clock agrees with the majority's again"),
        ClockVerdict::Unchecked => {}
    }
}

fn exit(reason: &str) -> ! {
    error!(reason, "the process is exiting so that its supervisor restarts it");
    crate::log_writer::exit(1)
}
