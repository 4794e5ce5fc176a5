//! Starts and supervises drills.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use everspan_admin_api::{Cluster, DrillAction, DrillProgress, StartDrillRequest};
use everspan_chaos::{
    CallTotals, Drill, DrillKind, DrillPeerRequest, DrillPeerResponse, is_whole, reason_to_end,
};
use everspan_peers::Peers;
use everspan_types::{Error, Result};
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep},
};
use tonic::Status;
use uuid::Uuid;

use super::AdminService;
use crate::drills::START_DELAY;

/// Longest time of a drill.
const DURATION_MAX: Duration = Duration::from_secs(600);
/// Interval at which the nodes are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How often in a row a node may not answer before it counts as missing.
const SILENT_MAX: u32 = 3;
/// How long the cluster may take to be whole again.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// Messages that wait for a slow caller.
const WAITING_MAX: usize = 16;

/// The progress of a drill, for its caller.
pub(crate) type ProgressStream = BoxStream<'static, Result<DrillProgress, Status>>;

fn members(cluster: &Cluster) -> BTreeSet<u64> {
    cluster.members().map(|node| node.id).collect()
}

/// The drill that a request describes.
fn drill_from_request(
    request: &StartDrillRequest,
    cluster: &Cluster,
    replace_after: Duration,
    peers: &Peers,
) -> Result<Drill> {
    let action = DrillAction::try_from(request.action);
    let kind = match action
        .map_err(|_| Error::invalid("this release does not support this drill action"))?
    {
        DrillAction::StepBack => DrillKind::StepBack,
        DrillAction::CutOff => DrillKind::CutOff,
        DrillAction::Stop => DrillKind::Stop,
        DrillAction::CutLink => DrillKind::CutLink(peers.me()),
        DrillAction::SlowDisk => DrillKind::SlowDisk,
        DrillAction::Lossy => DrillKind::Lossy,
        DrillAction::EmptyDisk => DrillKind::EmptyDisk,
        DrillAction::Kill => DrillKind::Kill,
        DrillAction::Starve => DrillKind::Starve,
        DrillAction::DamagedRows => DrillKind::DamagedRows,
        DrillAction::DamagedLog => DrillKind::DamagedLog,
        DrillAction::OldDisk => DrillKind::OldDisk,
    };
    let nodes: BTreeSet<u64> = match request.zone.as_str() {
        "" => [request.node].into(),
        zone => cluster.members().filter(|node| node.zone == zone).map(|node| node.id).collect(),
    };
    // Replicas of a node that is away for longer move to other nodes.
    let lasts_max = DURATION_MAX.min(replace_after / 2);
    let lasts = Duration::from_millis(request.lasts_ms);
    if lasts.is_zero() || lasts > lasts_max {
        let most = lasts_max.as_secs_f64();
        return Err(Error::invalid(format!(
            "a drill must last for more than 0 s, and {most} s at most"
        )));
    }
    let id = Uuid::new_v4().as_u64_pair().0;
    Ok(Drill { id, kind, nodes, lasts_ms: request.lasts_ms })
}

/// Starts a drill, and streams its progress. The drill continues if the client disconnects.
///
/// # Errors
/// `INVALID_ARGUMENT`, or `FAILED_PRECONDITION` if the cluster cannot bear it or a node does not take part.
pub(super) async fn start(
    service: &AdminService,
    request: &StartDrillRequest,
    caller: &str,
) -> Result<ProgressStream> {
    let (cluster, me) = (service.cluster().await, service.placement.peers.me());
    let drill = drill_from_request(
        request,
        &cluster,
        service.placement.replace_after,
        &service.placement.peers,
    )?;
    drill.check(&cluster, me).map_err(|e| Error::FailedPrecondition(e.to_string()))?;
    // Nodes count from the moment at which they join. So none ends by itself before this time.
    let until = Instant::now() + START_DELAY + drill.lasts();
    let watch = DrillWatch { service: service.clone(), members: members(&cluster), drill };
    for node in &watch.members {
        let request = DrillPeerRequest::Join(watch.drill.clone());
        let reason = match service.drills.request(*node, request).await {
            DrillPeerResponse::Done => continue,
            DrillPeerResponse::Refused(reason) => reason,
            DrillPeerResponse::On(_)
            | DrillPeerResponse::Measured(..)
            | DrillPeerResponse::Over => "it sent an unexpected response".into(),
        };
        watch.end().await;
        let what = format!("node {node} does not take part: {reason}");
        return Err(Error::FailedPrecondition(what));
    }
    tracing::info!(drill = ?watch.drill, caller, "a drill was requested");
    let (sender, receiver) = mpsc::channel(WAITING_MAX);
    tokio::spawn(watch.run(until, request.failures_max, sender));
    let messages = stream::unfold(receiver, |mut receiver| async move {
        let message = receiver.recv().await?;
        Some((Ok(message), receiver))
    });
    Ok(messages.boxed())
}

/// Ends the drill that is on, if there is one.
pub(super) async fn end(service: &AdminService) {
    if let Some(id) = service.drills.current() {
        for node in members(&service.cluster().await) {
            service.drills.request(node, DrillPeerRequest::End(id)).await;
        }
    }
}

/// Watches over a drill.
struct DrillWatch {
    service: AdminService,
    members: BTreeSet<u64>,
    drill: Drill,
}

impl DrillWatch {
    /// The nodes that have to serve meanwhile.
    fn serving_nodes(&self) -> impl Iterator<Item = u64> {
        self.members.iter().copied().filter(|node| !self.drill.loses(*node))
    }

    async fn end(&self) {
        let starved = self.drill.nodes.iter().filter(|_| self.drill.kind == DrillKind::Starve);
        for node in starved.copied().chain(self.serving_nodes()).collect::<Vec<_>>() {
            self.service.drills.request(node, DrillPeerRequest::End(self.drill.id)).await;
        }
    }

    async fn run(self, until: Instant, failures_max: u64, sender: mpsc::Sender<DrillProgress>) {
        let mut calls: BTreeMap<u64, CallTotals> = BTreeMap::new();
        let mut silent: BTreeMap<u64, u32> = BTreeMap::new();
        let mut ended_because = String::new();
        let mut suffered = None;
        let request = DrillPeerRequest::Measure(self.drill.id);
        loop {
            sleep(POLL_INTERVAL).await;
            let mut is_over = Instant::now() >= until;
            for node in self.serving_nodes() {
                match self.service.drills.request(node, request.clone()).await {
                    DrillPeerResponse::Measured(totals, time) => {
                        suffered = suffered.max(Some(time));
                        calls.insert(node, totals);
                        silent.remove(&node);
                    }
                    DrillPeerResponse::Over if Instant::now() < until => {
                        ended_because = "it was stopped by another request".into();
                        is_over = true;
                    }
                    DrillPeerResponse::Over
                    | DrillPeerResponse::Done
                    | DrillPeerResponse::On(_) => {}
                    DrillPeerResponse::Refused(_) => *silent.entry(node).or_default() += 1,
                }
            }
            let missing = silent.iter().filter(|(_, times)| **times >= SILENT_MAX);
            let missing: Vec<u64> = missing.map(|(node, _)| *node).collect();
            if let Some(reason) = reason_to_end(&sum(&calls), failures_max, &missing) {
                ended_because = reason;
                is_over = true;
            }
            let progress = self.progress(&sum(&calls), suffered);
            self.service.drills.record_progress(&self.drill, &progress);
            if is_over {
                break;
            }
            // A caller that is gone, or slow, changes nothing.
            let _ = sender.try_send(progress);
        }
        self.end().await;
        let until = Instant::now() + RECOVERY_TIMEOUT;
        let mut is_whole_again = false;
        while !is_whole_again && Instant::now() < until {
            sleep(POLL_INTERVAL).await;
            is_whole_again = is_whole(&self.service.cluster().await);
        }
        // They could not be notified of an early end.
        for node in &self.drill.nodes {
            self.service.drills.request(*node, DrillPeerRequest::End(self.drill.id)).await;
        }
        tracing::info!(ended_because, is_whole_again, "finished monitoring the drill");
        let last = DrillProgress {
            ended_because,
            is_over: true,
            is_whole: is_whole_again,
            ..self.progress(&sum(&calls), suffered)
        };
        self.service.drills.record_progress(&self.drill, &last);
        let _ = sender.send(last).await;
    }

    fn progress(&self, calls: &CallTotals, suffered: Option<Duration>) -> DrillProgress {
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        DrillProgress {
            nodes: self.drill.nodes.iter().copied().collect(),
            calls: calls.count(),
            failed: calls.failed,
            median_us: micros(calls.median()),
            longest_us: micros(calls.longest()),
            suffered_ms: suffered.map(|time| micros(time) / 1_000),
            ..DrillProgress::default()
        }
    }
}

fn sum(calls: &BTreeMap<u64, CallTotals>) -> CallTotals {
    let mut sum = CallTotals::default();
    calls.values().for_each(|one| sum.merge(one));
    sum
}
