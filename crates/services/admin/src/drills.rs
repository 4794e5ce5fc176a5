//! Drills: nodes of a running cluster fail on purpose, for a limited time.
//!
//! Every node knows of a drill, and enforces its deadline independently. So the drill ends even if the command or the
//! supervising node is gone. [`everspan_chaos::Drill`] decides who does what.

mod calls;
mod starve;
mod stop;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use bytes::Bytes;
use everspan_admin_api::{DrillAction, DrillProgress, KnownDrill};
use everspan_chaos::{Drill, DrillKind, DrillPart, DrillPeerRequest, DrillPeerResponse};
use everspan_meta::GROUP as META_GROUP;
use everspan_peers::{RawResponse, Topic};
use everspan_placement::Placement;
use everspan_replication::Handle;
use everspan_types::wire;
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tracing::info;

pub use self::{calls::allow, stop::stop_ordered};

/// Delay between a node's learning of a drill and the drill's start. It lets every node refuse before anything
/// fails.
pub(crate) const START_DELAY: Duration = Duration::from_secs(1);
/// Longest wait for a node's answer.
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// How long the supervising node keeps reporting a drill's outcome.
const OUTCOME_RETENTION: Duration = Duration::from_secs(600);
/// Silence of a node outside the drill that ends it. A living supervisor acts sooner, and reports the reason.
const SILENCE_MAX: Duration = Duration::from_secs(6);
const SILENCE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A node's part in drills. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct DrillMember(Arc<DrillState>);

#[derive(Debug)]
struct DrillState {
    placement: Placement,
    log: Handle,
    current: Mutex<Option<CurrentDrill>>,
    watched: Mutex<Option<WatchedDrill>>,
    /// True once this node stops for another reason.
    is_leaving: AtomicBool,
}

#[derive(Debug)]
struct CurrentDrill {
    drill: Drill,
    until: Instant,
    end: watch::Sender<bool>,
}

/// The latest drill that this node watched over.
#[derive(Debug)]
struct WatchedDrill {
    drill: Drill,
    progress: DrillProgress,
    recorded_at: Instant,
}

impl DrillMember {
    /// A member that takes part in no drill yet.
    pub fn new(placement: Placement, log: Handle) -> Self {
        let (current, watched, is_leaving) = Default::default();
        Self(Arc::new(DrillState { placement, log, current, watched, is_leaving }))
    }

    /// Makes the node stop accepting new work after a drill. Call it before the node stops.
    pub fn leave(&self) {
        self.0.is_leaving.store(true, SeqCst);
    }

    /// Answers another node.
    ///
    /// # Errors
    /// If the request is of a later release.
    pub fn answer(&self, request: &[u8]) -> RawResponse {
        let request = wire::from_bytes(request)?;
        Ok(wire::to_bytes(&self.take(request)))
    }

    /// Sends a request to a node, which may be this one.
    pub(crate) async fn request(&self, node: u64, request: DrillPeerRequest) -> DrillPeerResponse {
        let peers = &self.0.placement.peers;
        if node == peers.me() {
            return self.take(request);
        }
        let answer: Result<Bytes, _> =
            peers.request(node, Topic::Drills, wire::to_bytes(&request), ANSWER_MAX).await;
        let answer = answer.map_err(|e| e.to_string());
        let answer = answer.and_then(|raw| wire::from_bytes(&raw).map_err(|e| e.to_string()));
        answer.unwrap_or_else(DrillPeerResponse::Refused)
    }

    /// The ID of the drill that is on.
    pub(crate) fn current(&self) -> Option<u64> {
        self.0.current.lock().as_ref().map(|current| current.drill.id)
    }

    /// Records the progress of a drill that this node supervises.
    pub(crate) fn record_progress(&self, drill: &Drill, progress: &DrillProgress) {
        let (drill, progress) = (drill.clone(), progress.clone());
        *self.0.watched.lock() =
            Some(WatchedDrill { drill, progress, recorded_at: Instant::now() });
    }

    /// The drill that is on, or else the one that this node has just watched over.
    pub(crate) fn current_or_last_drill(&self) -> Option<KnownDrill> {
        let (current, watched) = (self.0.current.lock(), self.0.watched.lock());
        let watched =
            watched.as_ref().filter(|watched| watched.recorded_at.elapsed() < OUTCOME_RETENTION);
        let (drill, left) = match current.as_ref() {
            Some(current) => (&current.drill, current.until - Instant::now()),
            None => (&watched?.drill, Duration::ZERO),
        };
        let action = match drill.kind {
            DrillKind::StepBack => DrillAction::StepBack,
            DrillKind::CutOff => DrillAction::CutOff,
            DrillKind::Stop => DrillAction::Stop,
            DrillKind::CutLink(_) => DrillAction::CutLink,
            DrillKind::SlowDisk => DrillAction::SlowDisk,
            DrillKind::Lossy => DrillAction::Lossy,
            DrillKind::EmptyDisk => DrillAction::EmptyDisk,
            DrillKind::Kill => DrillAction::Kill,
            DrillKind::Starve => DrillAction::Starve,
            DrillKind::DamagedRows => DrillAction::DamagedRows,
            DrillKind::DamagedLog => DrillAction::DamagedLog,
            DrillKind::OldDisk => DrillAction::OldDisk,
        };
        let watched = watched.filter(|watched| watched.drill.id == drill.id);
        Some(KnownDrill {
            action: action.into(),
            nodes: drill.nodes.iter().copied().collect(),
            seconds_left: left.as_secs(),
            progress: watched.map(|watched| watched.progress.clone()),
        })
    }

    fn take(&self, request: DrillPeerRequest) -> DrillPeerResponse {
        match request {
            DrillPeerRequest::Join(drill) => match self.join(drill) {
                Ok(()) => DrillPeerResponse::Done,
                Err(reason) => DrillPeerResponse::Refused(reason.to_owned()),
            },
            DrillPeerRequest::End(id) => {
                let current = self.0.current.lock();
                if let Some(current) = current.as_ref().filter(|current| current.drill.id == id) {
                    current.end.send_replace(true);
                }
                DrillPeerResponse::Done
            }
            DrillPeerRequest::Measure(id) => match calls::call_watch() {
                Some(calls) if self.current() == Some(id) => {
                    DrillPeerResponse::Measured(calls.totals(), calls.disruption_time())
                }
                _ => DrillPeerResponse::Over,
            },
            DrillPeerRequest::Describe(id) => match calls::call_watch() {
                Some(calls) if self.current() == Some(id) => DrillPeerResponse::On(calls.totals()),
                _ => DrillPeerResponse::Over,
            },
        }
    }

    fn join(&self, drill: Drill) -> Result<(), &'static str> {
        let calls = calls::call_watch().ok_or("drills.enabled is not set")?;
        if drill.part(self.0.placement.peers.me()) == DrillPart::Starve && std::process::id() == 1 {
            return Err("the first process of a container cannot be paused from within");
        }
        let mut current = self.0.current.lock();
        if current.is_some() {
            return Err("another drill is in progress");
        }
        let (end, ended) = watch::channel(false);
        let until = Instant::now() + START_DELAY + drill.lasts();
        *current = Some(CurrentDrill { drill: drill.clone(), until, end });
        calls.begin();
        tokio::spawn(self.clone().end_at_real_failure(drill.clone()));
        tokio::spawn(self.clone().take_part(drill, ended));
        Ok(())
    }

    /// Ends this node's part if a node outside the drill fails. That may be the supervisor.
    async fn end_at_real_failure(self, drill: Drill) {
        let peers = &self.0.placement.peers;
        let others: Vec<u64> =
            peers.view().nodes().filter(|node| !drill.nodes.contains(node)).collect();
        while self.current() == Some(drill.id) {
            let has_failed = |(node, silence): &(u64, Duration)| {
                others.contains(node) && *silence >= SILENCE_MAX
            };
            // A node that the drill cuts off hears none of them.
            let is_cut_off =
                drill.loses(peers.me()) && !others.iter().any(|node| peers.is_reachable(*node));
            if !is_cut_off && let Some((node, _)) = peers.silences().into_iter().find(has_failed) {
                info!(node, "the drill ends, because another node does not respond");
                self.take(DrillPeerRequest::End(drill.id));
                return;
            }
            sleep(SILENCE_CHECK_INTERVAL).await;
        }
    }

    /// Does the part of this node, from the begin of the drill to its end.
    async fn take_part(self, drill: Drill, mut ended: watch::Receiver<bool>) {
        let DrillState { placement, log, .. } = &*self.0;
        let part = drill.part(placement.peers.me());
        if !is_over(&mut ended, START_DELAY).await {
            info!(?part, lasts_ms = drill.lasts_ms, "a drill begins");
            match part {
                DrillPart::Watch => {
                    is_over(&mut ended, drill.lasts()).await;
                }
                DrillPart::CutOff(_) | DrillPart::Lossy(_) | DrillPart::SlowDisk => {
                    if let Err(error) = crate::faults::start_for_drill(&part, drill.lasts()) {
                        info!(%error, "this node does not take part in the drill");
                    }
                    is_over(&mut ended, drill.lasts()).await;
                    crate::faults::heal();
                }
                DrillPart::DamagedRows => {
                    tokio::join!(
                        placement.shards.distrust_rows(),
                        is_over(&mut ended, drill.lasts())
                    );
                }
                DrillPart::Starve => {
                    let over = is_over(&mut ended, drill.lasts());
                    if let Err(error) = starve::until(over, drill.lasts_ms).await {
                        info!(%error, "this node does not take part in the drill");
                    }
                }
                DrillPart::StepBack => {
                    placement.peers.open(false);
                    log.resign(META_GROUP);
                    placement.shards.hand_over().await;
                    is_over(&mut ended, drill.lasts()).await;
                    placement.peers.open(!self.0.is_leaving.load(SeqCst));
                }
                DrillPart::Stop => {
                    stop::order(&drill);
                    // The process ends before that.
                    is_over(&mut ended, drill.lasts()).await;
                }
            }
            info!("the drill is over");
        }
        *self.0.current.lock() = None;
    }
}

/// Waits until the drill is ended, for `at_most`; true if it was.
async fn is_over(ended: &mut watch::Receiver<bool>, at_most: Duration) -> bool {
    timeout(at_most, ended.wait_for(|ended| *ended)).await.is_ok()
}
