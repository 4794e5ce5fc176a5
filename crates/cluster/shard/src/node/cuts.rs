//! Collects the log status of all shards, and takes a backup cut (one consistent point in all shards) by briefly
//! pausing their commits. Each step is one request to each node.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use everspan_types::{Result, ShardId};
use futures::{StreamExt, future::join_all, stream::FuturesUnordered};
use tokio::time::{Instant, timeout};
use uuid::Uuid;

use crate::{
    backup::log_report::{LogReport, NodeLogs, VoidCut},
    node::{client::Shards, wire::node_requests},
    replica::{
        hold::HOLD_MAX,
        message::ShardRequest,
        request_types::{HeldAt, HoldStep},
    },
};

/// How long a node may take to report its logs, or to confirm the end of a commit pause. No shard is paused meanwhile.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// The position in one shard's log of a backup cut (one consistent point in all shards).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CutPosition {
    pub shard: ShardId,
    /// The node that led the shard when the restore point was created.
    pub leader: u64,
    /// Index of the last log entry that the restore point includes.
    pub index: u64,
    /// Fingerprint of the log entry at `index`; 0 if unknown.
    pub fingerprint: u64,
}

/// A shard's response to a step of pausing its commits for a restore point. After the last step, the number is the
/// fingerprint of the last log entry that the restore point includes.
pub(crate) type HoldResponse = Result<(HeldAt, u64)>;

/// The shards' responses to a step of pausing their commits for a restore point, and the first failure, if any.
#[derive(Default)]
struct HoldResponses {
    held: BTreeMap<ShardId, (HeldAt, u64)>,
    void: Option<VoidCut>,
}

impl Shards {
    /// Collects the log status of all shards, without waking idle ones. `kept` has a log index for some shards: their
    /// replicas keep the entries from that index on for the backup, and free the earlier ones.
    ///
    /// # Errors
    /// If a shard has no leader.
    pub async fn report_logs(&self, kept: &[(ShardId, u64)]) -> Result<LogReport, VoidCut> {
        let routes = self.routes();
        let shards: Vec<ShardId> = routes.shards().collect();
        let mut nodes: BTreeSet<u64> = shards.iter().flat_map(|id| routes.replicas(*id)).collect();
        nodes.insert(routes.peers().me());
        // As tasks, the requests reach slow nodes after the report has ended.
        let request = |node| tokio::spawn(self.clone().fetch_log_report(node, kept.to_vec()));
        let mut pending: FuturesUnordered<_> = nodes.into_iter().map(request).collect();
        let mut reports = BTreeMap::new();
        loop {
            let log_report = LogReport::of(shards.iter().copied(), &reports);
            if log_report.is_ok() {
                return log_report;
            }
            let Some(report) = pending.next().await else { return log_report };
            reports.extend(report.ok().flatten());
        }
    }

    async fn fetch_log_report(
        self,
        node: u64,
        kept: Vec<(ShardId, u64)>,
    ) -> Option<(u64, NodeLogs)> {
        let logs = if node == self.routes().peers().me() {
            timeout(RESPONSE_TIMEOUT, self.local_log_report(kept)).await.ok()
        } else {
            let request = node_requests::ReportLogs { kept };
            self.routes().request_node(node, request, RESPONSE_TIMEOUT).await.ok()
        };
        Some((node, logs?))
    }

    pub(crate) async fn local_log_report(&self, kept: Vec<(ShardId, u64)>) -> NodeLogs {
        let kept = kept.into_iter().map(|(shard, index)| (u64::from(shard.0), index)).collect();
        NodeLogs::new(self.routes().peers().me(), self.log().extents(kept).await)
    }

    /// Takes a backup cut (one consistent point) of the shards in the report, by briefly pausing their commits. The cut
    /// has every change that was visible before this call, and the causes of all its changes.
    ///
    /// # Errors
    /// If a shard's commits could not be paused. The next call then pauses none until all shards have answered a trial
    /// request.
    pub async fn take_cut(&self, log_report: &LogReport) -> Result<Vec<CutPosition>, VoidCut> {
        let (pace, token) = (*self.hold_pace().lock(), Uuid::new_v4());
        if pace.needs_rehearsal {
            let step = |_| HoldStep::Begin { token, max: Duration::ZERO };
            self.step_all(log_report, HOLD_MAX, step).await.void.map_or(Ok(()), Err)?;
        }
        let began = Instant::now();
        let begin = |_| HoldStep::Begin { token, max: pace.max };
        let HoldResponses { held, void } = self.step_all(log_report, HOLD_MAX, begin).await;
        let took = began.elapsed();
        let end = |shard| {
            let index = held.get(&shard).map_or(0, |(at, _)| at.index);
            HoldStep::End { token, index, unused: false }
        };
        let ended = self.step_all(log_report, RESPONSE_TIMEOUT, end).await;
        if let Some(void) = void.or(ended.void) {
            self.hold_pace().lock().record_void(took, HOLD_MAX);
            return Err(void);
        }
        self.hold_pace().lock().record_cut(took, HOLD_MAX);
        let positions = log_report.shards.iter().map(|led| {
            let (at, fingerprint) =
                ended.held.get(&led.shard).ok_or(VoidCut::Silent(led.leader))?;
            let (shard, leader) = (led.shard, led.leader);
            Ok(CutPosition { shard, leader, index: at.index, fingerprint: *fingerprint })
        });
        positions.collect()
    }

    /// Sends one step of pausing commits for a restore point to the leader of each shard, and waits for all answers.
    async fn step_all(
        &self,
        log_report: &LogReport,
        wait: Duration,
        step: impl Fn(ShardId) -> HoldStep,
    ) -> HoldResponses {
        let mut by_node: BTreeMap<u64, Vec<(ShardId, HoldStep)>> = BTreeMap::new();
        for led in &log_report.shards {
            by_node.entry(led.leader).or_default().push((led.shard, step(led.shard)));
        }
        let requests = by_node.into_iter().map(|(node, steps)| async move {
            let shards: Vec<ShardId> = steps.iter().map(|(shard, _)| *shard).collect();
            let answers = if node == self.routes().peers().me() {
                timeout(wait, self.hold_local(steps)).await.ok()
            } else {
                let request = node_requests::Hold { steps };
                self.routes().request_node(node, request, wait).await.ok()
            };
            (node, answers.filter(|answers| answers.len() == shards.len()), shards)
        });
        let mut all = HoldResponses::default();
        for (node, answers, shards) in join_all(requests).await {
            let Some(answers) = answers else {
                all.void.get_or_insert(VoidCut::Silent(node));
                continue;
            };
            for (shard, answer) in shards.into_iter().zip(answers) {
                match answer {
                    Ok(held) => drop(all.held.insert(shard, held)),
                    Err(error) => drop(all.void.get_or_insert(VoidCut::Refused(shard, error))),
                }
            }
        }
        all
    }

    pub(crate) async fn hold_local(&self, steps: Vec<(ShardId, HoldStep)>) -> Vec<HoldResponse> {
        let request = |(shard, step): &(_, _)| {
            self.request_local::<HeldAt>(*shard, ShardRequest::Hold(*step))
        };
        let answers = join_all(steps.iter().map(request)).await;
        let cut_entry = |(shard, step): &(ShardId, HoldStep)| match step {
            HoldStep::End { index, .. } => Some((u64::from(shard.0), *index)),
            HoldStep::Begin { .. } | HoldStep::Retired(_) => None,
        };
        // A hold must not wait for the log's thread, which may be writing.
        let fingerprints = match steps.iter().map(cut_entry).collect() {
            Some(entries) => self.log().fingerprints(entries).await,
            None => Vec::new(),
        };
        let fingerprints = fingerprints.into_iter().chain(std::iter::repeat(0));
        answers.into_iter().zip(fingerprints).map(|(held, mark)| Ok((held?, mark))).collect()
    }
}
