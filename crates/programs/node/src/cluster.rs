//! How a node joins its cluster. It listens to the other nodes, and takes part only when that is safe.
//!
//! A node that lost its disk must not return as if it were new: the others may rely on what it acknowledged.
//! So a node with a new data directory first waits for replies from a majority of nodes.
//!
//! - If one of them knows the cluster, the cluster records the new directory before the node takes part. A
//!   second directory of the same node needs a [new incarnation](crate::reincarnation).
//! - If one of them took part before but does not know the cluster's ID yet, the node waits for it.
//! - Otherwise the initial members create the cluster, once [all of them](crate::initial_members) answer.
//!
//! A node that is not an initial member only ever joins.

use std::{
    convert::Infallible,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use everspan_broker::Brokers;
use everspan_gateway::Frontend;
use everspan_listen::{Tls, TlsFiles, TlsSide};
use everspan_meta::MetaHandle;
use everspan_peers::{PeerOptions, Peers, RawResponse, ResponseError, Service, Topic};
use everspan_replication::Handle;
use everspan_shard::Shards;
use everspan_types::Error;
use everspan_web::PageNodes;
use futures::{
    FutureExt,
    future::{self, BoxFuture},
};
use tracing::{info, warn};

use crate::{
    DataDir, clocks::ClockWatch, data_dir::Membership, initial_members::InitialMemberWatch,
    reincarnation,
};
use everspan_admin::drills::DrillMember;
use everspan_admin::faults;
use everspan_config::ClusterNode;
use everspan_config::Config;

/// Interval between checks of the reachable nodes.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long a call from another cluster of the same name keeps an initial member waiting.
const OTHER_CLUSTER_WAIT_PERIOD: Duration = Duration::from_secs(30);
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(5);
/// Checks between two log lines of a waiting node.
const CHECKS_PER_LOG: u32 = 100;
/// Checks between two probes of the silent initial members.
const CHECKS_PER_PROBE: u32 = 10;

/// The node's membership, if it belongs to a cluster.
#[must_use]
pub(crate) fn membership(config: &Config) -> Option<Membership> {
    let cluster = &config.cluster;
    cluster.is_set().then(|| Membership {
        cluster: cluster.name.as_str().to_owned(),
        node: cluster.node_id,
        nodes: cluster.node_ids(),
    })
}

/// True if the settings name a node from which this one could copy.
pub(crate) fn names_others(config: &Config) -> bool {
    let cluster = &config.cluster;
    cluster.nodes.iter().chain(&cluster.seeds).any(|node| node.id != cluster.node_id)
}

/// Configures the connections to the other nodes.
///
/// # Errors
/// If the node's certificate cannot be read.
pub(crate) fn options(
    config: &Config,
    data: &DataDir,
    is_old: bool,
) -> Result<PeerOptions, String> {
    let cluster = &config.cluster;
    let (name, ids) = (cluster.name.as_str(), cluster.node_ids());
    let known = |nodes: &[ClusterNode]| {
        let others =
            nodes.iter().filter(|node| node.id != cluster.node_id && !node.address.is_empty());
        others.map(|node| (node.id, node.address.clone())).collect()
    };
    let tls = cluster.tls.path().map(TlsFiles::in_directory);
    let tls = tls.map(|files| Tls::read(files, TlsSide::Nodes)).transpose();
    let tls = tls.map_err(|e| format!("cluster.tls: {e}"))?;
    Ok(PeerOptions {
        me: cluster.node_id,
        address: cluster.own_address(),
        others: known(&cluster.nodes),
        seeds: known(&cluster.seeds),
        speaks: cluster.speaks(),
        cluster: crate::founding::describe(name, data.identity().shards, &ids),
        founded: data.cluster_id(),
        is_old,
        is_open: !config.open_ports().is_empty(),
        tls: tls.map(|tls| tls.optional(cluster.tls_optional).reached_at(&cluster.own_address())),
        cuts: faults::switches().map(|switches| switches.cuts.clone()),
        connection_runtimes: None,
    })
}

/// The services that other nodes call. Each becomes available when it opens.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeServices {
    pub(crate) log: Arc<OnceLock<Handle>>,
    /// Keeps the log's messages out until it admits the node.
    pub(crate) clocks: Arc<OnceLock<ClockWatch>>,
    pub(crate) meta: Arc<OnceLock<MetaHandle>>,
    pub(crate) placement: Arc<OnceLock<everspan_placement::Placement>>,
    pub(crate) shards: Arc<OnceLock<Shards>>,
    pub(crate) brokers: Arc<OnceLock<Brokers>>,
    pub(crate) frontend: Arc<OnceLock<Frontend>>,
    pub(crate) drills: Arc<OnceLock<DrillMember>>,
    pub(crate) backup: Arc<OnceLock<everspan_backup::continuous::ContinuousBackup>>,
    pub(crate) web_ui: Arc<OnceLock<PageNodes>>,
}

impl NodeServices {
    fn is_isolated(&self) -> bool {
        self.placement.get().is_some_and(|placement| placement.peers.is_isolated())
    }
}

impl Service for NodeServices {
    fn log(&self, batch: Bytes) {
        if let Some(log) = self.log.get()
            && !self.is_isolated()
            && self.clocks.get().is_none_or(ClockWatch::is_admitted)
        {
            log.receive(batch);
        }
    }

    fn answer(&self, topic: Topic, request: Bytes) -> BoxFuture<'static, RawResponse> {
        match topic {
            // The sender then tries another node.
            Topic::Shards | Topic::Brokers if self.is_isolated() => {
                future::err(ResponseError::Starting).boxed()
            }
            Topic::Shards => answer(&self.shards, |part| async move { part.answer(request).await }),
            Topic::Brokers => {
                answer(&self.brokers, |part| async move { part.answer(request).await })
            }
            Topic::Meta => {
                let placement = self.placement.clone();
                let check_spare = move |node: u64| {
                    async move {
                        let starting = || Error::unavailable("the other nodes are starting");
                        placement.get().ok_or_else(starting)?.check_spare(node).await
                    }
                    .boxed()
                };
                answer(&self.meta, |part| async move { part.answer(request, check_spare).await })
            }
            Topic::Frontend => answer(&self.frontend, |part| async move { part.answer(&request) }),
            Topic::WebUi => answer(&self.web_ui, |part| async move { part.answer(request).await }),
            Topic::Backup => answer(&self.backup, |part| async move { part.answer(request).await }),
            Topic::Drills => answer(&self.drills, |part| async move { part.answer(&request) }),
        }
    }
}

/// The answer of one part of the node, if that is open.
fn answer<P: Clone, F: Future<Output = RawResponse> + Send + 'static>(
    part: &OnceLock<P>,
    request: impl FnOnce(P) -> F,
) -> BoxFuture<'static, RawResponse> {
    match part.get() {
        Some(part) => request(part.clone()).boxed(),
        None => future::err(ResponseError::Starting).boxed(),
    }
}

/// Waits until this node may take part in the cluster, and records that in the data directory.
///
/// # Errors
/// If the cluster refuses the node, or the directory cannot be written.
pub(crate) async fn enter(
    peers: &Peers,
    clocks: &ClockWatch,
    data: &DataDir,
    config: &Config,
) -> Result<(), String> {
    let initial_members = config.cluster.node_ids();
    // Seeds have the data of a cluster that has grown.
    let seeds =
        config.cluster.seeds.iter().map(|seed| seed.id).filter(|id| !initial_members.contains(id));
    let awaited: Vec<u64> = seeds.chain(initial_members.iter().copied()).collect();
    let nodes = awaited.len();
    let founds = initial_members.contains(&peers.me());
    let address = config.cluster.own_address();
    let mut checks = 0;
    let began = tokio::time::Instant::now();
    let mut advised = began;
    let mut excluded_at: Option<u32> = None;
    let mut watch = InitialMemberWatch::new(&awaited, &config.cluster.nodes);
    while !data.has_joined() {
        let waited = began.elapsed();
        if founds && checks % CHECKS_PER_PROBE == CHECKS_PER_PROBE - 1 {
            watch.probe(&config.cluster.nodes).await;
        }
        let there = peers.statuses();
        let known = there.iter().filter(|(_, status)| !status.founded.is_empty());
        let founded: Vec<u64> = known.map(|(node, _)| *node).collect();
        let is_new = !there.values().any(|status| status.is_old);
        watch.record_answers(there.keys().copied().chain([peers.me()]));
        let name = config.cluster.name.as_str();
        let caller = peers
            .other_caller(OTHER_CLUSTER_WAIT_PERIOD)
            .filter(|c| crate::founding::parse(c, name).is_some());
        if founds && founded.is_empty() && is_new && caller.is_none() && watch.are_enough(waited) {
            data.join("").map_err(|e| e.to_string())?;
        } else if !founded.is_empty() {
            clocks.await_agreement().await;
            let now = everspan_clock::unskipped_time();
            match MetaHandle::join(peers, &founded, data.identity().node_id, &address, now).await {
                Ok(()) => data.join("").map_err(|e| e.to_string())?,
                Err(Error::FailedPrecondition(reason)) => {
                    match reincarnation::reincarnate(peers, data, config, &reason).await? {}
                }
                Err(Error::NotFound(reason)) => {
                    if excluded_at.is_none_or(|at| checks - at >= CHECKS_PER_LOG) {
                        excluded_at = Some(checks);
                        warn!(reason, "waiting to join: this node is excluded by set-nodes");
                    }
                }
                Err(error) if advised.elapsed() >= CHECK_INTERVAL * CHECKS_PER_LOG / 2 => {
                    advised = tokio::time::Instant::now();
                    warn!(%error, advice = reincarnation::ADVICE, "waiting for a majority of nodes with their data");
                }
                Err(_) => {}
            }
        }
        if checks % CHECKS_PER_LOG == 1 {
            let there: Vec<u64> = there.into_keys().collect();
            if let Some(cluster) = caller {
                warn!(
                    cluster,
                    "not creating a cluster: an existing cluster with this name is contacting this node; list its \
                     initial members in cluster.nodes"
                );
            }
            if !watch.refusing.is_empty() {
                let advice = "compare cluster.tls with theirs; to join it, use an empty \
                              data directory and `everspan cluster add-node`";
                warn!(
                    founders = ?watch.refusing,
                    advice,
                    "not creating a cluster: these initial members do not accept this node, and may already \
                     belong to a cluster"
                );
            }
            if founds && founded.is_empty() {
                info!(?there, of = nodes, "waiting for all initial members of the cluster");
            } else {
                info!(?there, founders = ?initial_members, "waiting for the cluster to let this node join");
            }
        }
        checks += 1;
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    Ok(())
}

/// Reports this node's address to nodes that do not reach it. Never returns.
///
/// A node that joined with a wrong address has never received the metadata, so it cannot find the mistake there.
pub(crate) async fn announce_address(peers: &Peers, data: &DataDir, config: &Config) -> Infallible {
    loop {
        tokio::time::sleep(ANNOUNCE_INTERVAL).await;
        let unaware = peers.statuses().into_iter().filter(|(_, status)| {
            !status.founded.is_empty()
                && !status.is_stranger
                && status.process.is_some()
                && status.reaches_this_process.is_none()
        });
        let unaware: Vec<u64> = unaware.map(|(node, _)| node).collect();
        // A clone must not take the address from its original.
        if !unaware.is_empty() && !peers.has_duplicate_process() {
            let (address, now) = (config.cluster.own_address(), everspan_clock::unskipped_time());
            warn!(address, nodes = ?unaware, "other nodes do not reach this node at its address");
            // The next round tries again.
            let _ = MetaHandle::join(peers, &unaware, data.identity().node_id, &address, now).await;
        }
    }
}
