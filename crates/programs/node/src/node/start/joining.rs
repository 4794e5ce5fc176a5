//! The first phase of a start: the node connects to the others, and joins their cluster.

use std::sync::{Arc, OnceLock};

use everspan_meta::{GROUP as META_GROUP, MetaHandle};
use everspan_peers::{ConnectionRuntimes, PeerListener, Peers};
use everspan_replication::{RaftNode as Log, Runner};
use everspan_storage::Store;

use super::{JoinedCluster, Network, StartContext, protocol};
use crate::{
    clocks::ClockWatch,
    cluster,
    node::{
        Error,
        log::{clear_superseded_meta, exit_if_replica_stops, has_had_meta_group},
        state,
        threads::run_on,
    },
};

impl StartContext<'_> {
    /// Runs the log, opens the meta group, and returns once the node is a member of its cluster.
    pub(super) async fn join(
        &self,
        log: Log,
        database: Arc<dyn Store>,
    ) -> Result<JoinedCluster, Error> {
        let Self { config, data, ports, .. } = *self;
        let meta_index_min = clear_superseded_meta(&log, &*database)?;
        let (log, network) = self.run_log(log).await?;
        let meta = tokio::select! {
            opened = self.open_meta_group(&network, &log, &database) => opened?,
            refusal = protocol::await_outdated_peer(&network.peers) => return Err(refusal),
            never = cluster::announce_address(&network.peers, data, config) => match never {},
        };
        let is_other = |own: String| own != meta.snapshot().cluster_id.to_string();
        if meta_index_min > 0 && data.cluster_id().is_some_and(is_other) {
            return Err(state("the other nodes belong to another cluster of the same name"));
        }
        if meta.applied_index() < meta_index_min {
            meta.retry_until_answered(async || meta.catch_up().await).await.map_err(state)?;
        }
        tokio::select! {
            biased;
            joined = self.join_cluster(&network, &meta) => joined?,
            refusal = protocol::await_outdated_peer(&network.peers) => return Err(refusal),
            never = everspan_gateway::refuse_while_forming(&config.grpc.address, ports.tls.as_ref()) => match never {},
        }
        Ok(JoinedCluster { network, log, database, meta })
    }

    /// Connects to the other nodes, and listens for them. `is_old` is true if the log has had the meta group,
    /// and `lacks_meta` if a recovery has superseded that.
    async fn connect(
        &self,
        log: &Runner,
        is_old: bool,
        lacks_meta: bool,
    ) -> Result<Network, Error> {
        let (config, data) = (self.config, self.data);
        if !config.cluster.is_set() {
            let peers = Peers::alone_up_to(config.cluster.speaks());
            return Ok(Network {
                clocks: ClockWatch::new(peers.clone()),
                peers,
                listening: None,
                initial_members: vec![1],
            });
        }
        let mut options = cluster::options(config, data, is_old).map_err(Error::State)?;
        if lacks_meta {
            // Like a new node, it must accept a leader that its settings do not name.
            options.founded = None;
        }
        let requests = self.threads.calls.clone();
        options.connection_runtimes = Some(ConnectionRuntimes { log: log.runtime(), requests });
        let (address, service) = (config.cluster.address.clone(), self.parts.clone());
        let started = run_on(&self.threads.peers, async move {
            let peers = Peers::start(options)?;
            let listening = PeerListener::start(address, peers.clone(), service).await?;
            Ok::<_, everspan_peers::PeersError>((peers, Some(listening)))
        });
        let (peers, listening) = started.await?.map_err(|e| Error::Listen(e.to_string()))?;
        let clocks = self.parts.clocks.get_or_init(|| ClockWatch::new(peers.clone())).clone();
        self.tasks.on(&self.threads.peers).spawn_loop("clock comparison", clocks.clone().run());
        Ok(Network { peers, clocks, listening, initial_members: config.cluster.node_ids() })
    }

    /// Starts the log's thread and its connections, and waits until the node may take part in its cluster.
    async fn run_log(&self, log: Log) -> Result<(Runner, Network), Error> {
        let is_old = has_had_meta_group(&log);
        let lacks_meta = is_old && !log.has_entries(META_GROUP);
        // The log sends nothing until a group opens.
        let connected = Arc::new(OnceLock::<Peers>::new());
        let peers = connected.clone();
        let send = move |to, batch| peers.get().map_or((), |peers| peers.send(to, batch));
        let log = Runner::start(log, Box::new(send)).map_err(state)?;
        let network = self.connect(&log, is_old, lacks_meta).await?;
        let peers = connected.get_or_init(|| network.peers.clone());
        if self.config.cluster.is_set() {
            tokio::spawn(crate::duplicate_processes::watch(peers.clone()));
            tokio::spawn(exit_if_replica_stops(log.handle().watch_restart_reason()));
            crate::reincarnation::watch(&log.handle(), peers.clone(), self.data);
            let (address, tls) = (&self.config.grpc.address, self.ports.tls.as_ref());
            tokio::select! {
                biased;
                entered = cluster::enter(peers, &network.clocks, self.data, self.config) => entered.map_err(Error::State)?,
                refusal = protocol::await_outdated_peer(peers) => return Err(refusal),
                adopted = crate::founding::adopt(peers, self.data, self.config.cluster.name.as_str()) => {
                    return Err(adopted.map_or_else(state, |()| Error::OtherFounding));
                }
                never = everspan_gateway::refuse_while_forming(address, tls) => match never {},
            }
            if !is_old {
                // Otherwise the old nodes would record this one as a member.
                protocol::check_peers(peers)?;
            }
        }
        let _ = self.parts.log.set(log.handle());
        Ok((log, network))
    }

    /// Opens the cluster's own state, and waits for most of the nodes.
    async fn open_meta_group(
        &self,
        network: &Network,
        log: &Runner,
        database: &Arc<dyn Store>,
    ) -> Result<MetaHandle, Error> {
        let (log, store) = (log.handle(), database.clone());
        let (peers, initial_members) = (network.peers.clone(), network.initial_members.clone());
        let is_system = everspan_gateway::is_system_attribute;
        let opening =
            async move { MetaHandle::open(log, store, peers, &initial_members, is_system).await };
        let meta = run_on(&self.threads.grpc, opening).await?.map_err(state)?;
        let protected = self.config.namespaces.protected.iter();
        let meta = meta
            .with_protected_namespaces(protected.map(|name| name.as_str().to_owned()).collect());
        let (protocol, speaks) = (meta.snapshot().protocol, network.peers.speaks());
        if protocol > speaks {
            return Err(Error::State(format!(
                "the cluster speaks protocol {protocol}, but cluster.protocol_max limits this node to \
                 protocol {speaks}"
            )));
        }
        let _ = self.parts.meta.set(meta.clone());
        Ok(meta)
    }

    /// Records that the node takes part in its cluster.
    async fn join_cluster(&self, network: &Network, meta: &MetaHandle) -> Result<(), Error> {
        let (config, data) = (self.config, self.data);
        if !config.cluster.is_set() {
            return protocol::record_protocol(network, meta).await;
        }
        let cluster_id = meta.snapshot().cluster_id.to_string();
        if data.cluster_id().is_none() {
            data.join(&cluster_id).map_err(state)?;
        }
        network.peers.set_founded(cluster_id);
        network.clocks.await_agreement().await;
        let address = config.cluster.own_address();
        let zone = config.cluster.zone.as_str();
        meta.confirm_membership(data.identity().node_id, &address, zone).await.map_err(state)?;
        // An older state would place shards here that have long left.
        while meta.snapshot().incarnation(config.cluster.node_id) < data.identity().incarnation {
            tokio::time::sleep(everspan_replication::TICK).await;
        }
        protocol::record_protocol(network, meta).await
    }
}
