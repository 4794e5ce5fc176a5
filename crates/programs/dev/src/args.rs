//! The flags of `everspan dev`, and how they become a [`Config`].

use std::{path::PathBuf, time::Duration};

use clap::Args;
use everspan_config::{Config, Error, LogFormat, LogLevel, NamespaceName, SearchAttribute};
use everspan_listen::Address;

use crate::{
    addresses::host,
    chaos::{self, ChaosArgs},
    fault_args::FaultArgs,
    standby::StandbyArgs,
};

/// The variable of `drills.enabled`. A local cluster allows drills unless it is set.
const DRILLS_VARIABLE: &str = "EVERSPAN_DRILLS_ENABLED";
/// The default of `storage.reserve_bytes`.
const RESERVE_BYTES: u64 = 32 << 20;

/// Names the file from which development servers begin. The image sets it: variables of settings would also override
/// the files of other servers.
pub(crate) const CONFIG_VARIABLE: &str = "EVERSPAN_DEV_CONFIG";

/// Flags of `everspan dev`. Without a flag, the environment sets the value
/// (`EVERSPAN_SECTION_KEY`), then the file, or else the default applies.
#[derive(Debug, Default, Args)]
pub struct DevArgs {
    /// Configuration file; variables and flags override it
    #[arg(long, value_name = "FILE", env = CONFIG_VARIABLE)]
    pub config: Option<PathBuf>,
    /// Data directory [default: ./everspan-data]
    #[arg(long, value_name = "DIR", conflicts_with = "ephemeral")]
    pub data_dir: Option<PathBuf>,
    /// Use a temporary data directory, deleted when the server stops
    #[arg(long)]
    pub ephemeral: bool,
    /// IP address or host name to listen on, for gRPC and HTTP [default: localhost, over IPv4 and IPv6]
    #[arg(long, value_name = "ADDRESS", value_parser = host)]
    pub ip: Option<Address>,
    /// Number of nodes, each in its own process. They use consecutive ports: three nodes serve gRPC on
    /// 7233, 7234 and 7235 by default
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=9))]
    pub nodes: u64,
    /// Port on which the first of several nodes listens for the other nodes [default: 7253]
    #[arg(long, value_name = "PORT")]
    pub peer_port: Option<u16>,
    /// Port of the gRPC API [default: 7233]
    #[arg(long)]
    pub port: Option<u16>,
    /// Port of the web UI, HTTP API, metrics and health checks [default: 7243]
    #[arg(long, value_name = "PORT")]
    pub http_port: Option<u16>,
    /// Register this namespace in addition to `default`; repeatable
    #[arg(long, value_name = "NAME", value_parser = NamespaceName::parse)]
    pub namespace: Vec<NamespaceName>,
    /// Register this search attribute; repeatable. Types: Text, Keyword, Int, Double, Bool, Datetime,
    /// KeywordList
    #[arg(long, value_name = "NAME=TYPE", value_parser = SearchAttribute::parse)]
    pub search_attribute: Vec<SearchAttribute>,
    /// Log format [default: auto, which is pretty on a terminal and json elsewhere]
    #[arg(long, value_name = "FORMAT")]
    pub log_format: Option<LogFormat>,
    /// Log level, or a filter such as info,everspan_shard=debug [default: info]
    #[arg(long, value_name = "FILTER", value_parser = LogLevel::parse)]
    pub log_level: Option<LogLevel>,
    /// Number of shards, fixed when the data directory is created [default: 4]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=16_384))]
    pub shards: Option<u32>,
    /// Use TLS for clients, with a temporary CA that is discarded when the server stops
    #[arg(long)]
    pub tls: bool,
    /// Skip time, for tests: when no task is running, the server's clock jumps to the next timer.
    /// Keeps no data
    #[arg(long, conflicts_with = "data_dir")]
    pub time_skipping: bool,
    /// Number of times that a client must unlock time skipping before it starts.
    #[arg(skip)]
    pub time_locks: u32,
    /// A second site.
    #[command(flatten)]
    pub sites: StandbyArgs,
    /// Faults of a cluster.
    #[command(flatten)]
    pub chaos: ChaosArgs,
    /// Faults for clients and workers.
    #[command(flatten)]
    pub faults: FaultArgs,
}

impl DevArgs {
    /// True if the data directory is deleted when the process ends.
    #[must_use]
    pub fn is_ephemeral(&self) -> bool {
        self.ephemeral || self.time_skipping || self.sites.drill
    }

    /// Builds the configuration from these flags and the environment.
    ///
    /// # Errors
    /// If the file or a variable is invalid, or settings contradict each other.
    pub fn config(
        &self,
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Config, Error> {
        let mut environment: Vec<(String, String)> = environment.into_iter().collect();
        // Chaos has its own faults.
        let allows_drills = self.nodes > 1 && !self.chaos.is_on;
        if allows_drills && !environment.iter().any(|(name, _)| name == DRILLS_VARIABLE) {
            environment.push((DRILLS_VARIABLE.into(), "true".into()));
        }
        let mut config = Config::load(self.config.as_deref(), environment)?;
        // Laptops and CI runners often have less free space than the reserve of a production server.
        if config.storage.reserve_bytes == Config::default().storage.reserve_bytes {
            config.storage.reserve_bytes = RESERVE_BYTES;
        }
        if let Some(dir) = &self.data_dir {
            config.node.data_dir.clone_from(dir);
        }
        let Config { grpc, http, cluster, .. } = &mut config;
        // The image's file opens this port, but the nodes of a local cluster call only each other.
        if self.nodes > 1 && cluster.address.is_unspecified() {
            cluster.address = Address::localhost(cluster.address.port());
        }
        if let Some(host) = &self.ip {
            grpc.address = host.with_port(grpc.address.port());
            http.address = host.with_port(http.address.port());
        }
        for (address, port) in [
            (&mut grpc.address, self.port),
            (&mut cluster.address, self.peer_port),
            (&mut http.address, self.http_port),
        ] {
            if let Some(port) = port {
                *address = address.with_port(port);
            }
        }
        for name in &self.namespace {
            if !config.namespaces.create.contains(name) {
                config.namespaces.create.push(name.clone());
            }
        }
        config.search_attributes.create.extend(self.search_attribute.iter().cloned());
        if let Some(format) = self.log_format {
            config.log.format = format;
        }
        if let Some(level) = &self.log_level {
            config.log.level = level.clone();
        }
        if let Some(shards) = self.shards {
            config.shards.count = shards;
        }
        let ports = [&config.grpc.address, &config.http.address, &config.cluster.address];
        if self.nodes > 1 && ports.iter().any(|address| address.port() == 0) {
            return Err(Error::Conflict {
                key: "--nodes".into(),
                message: "a cluster of several nodes cannot use port 0".into(),
            });
        }
        if self.sites.standby && ports[..2].iter().any(|address| address.port() == 0) {
            return Err(Error::Conflict {
                key: "--standby".into(),
                message: "a primary with a standby cannot use port 0".into(),
            });
        }
        if self.chaos.is_on {
            if self.nodes < chaos::NODES_MIN {
                return Err(Error::Conflict {
                    key: "--chaos".into(),
                    message: "only a cluster survives faults: add --nodes 3".into(),
                });
            }
            config.namespaces.create.extend(NamespaceName::parse(chaos::NAMESPACE));
        }
        if self.nodes > 1 && self.faults.plan().is_some() {
            return Err(Error::Conflict {
                key: "--faults".into(),
                message: "faults in calls and tasks can be injected only on a single node".into(),
            });
        }
        if self.time_skipping {
            allow_skipping(&mut config, self)?;
        }
        config.check()?;
        Ok(config)
    }
}

/// Adapts a configuration to time skipping.
///
/// # Errors
/// If the configuration has a cluster or several shards. Time skipping must see all pending work at once,
/// which needs a single shard on one thread.
fn allow_skipping(config: &mut Config, args: &DevArgs) -> Result<(), Error> {
    let refused = |key: &str, message: &str| {
        let (key, message) = (key.to_owned(), message.to_owned());
        Err(Error::Conflict { key, message })
    };
    if args.nodes > 1 || config.cluster.is_set() {
        return refused("--time-skipping", "time cannot be skipped in a cluster");
    }
    if args.shards.is_some_and(|count| count != 1) {
        return refused("--shards", "a time-skipping server must have exactly one shard");
    }
    config.shards.count = 1;
    config.threads.shards = 1;
    // Time skipping treats a closed connection as a client that has gone: see `everspan_clock::skipping`.
    config.grpc.connection_age_ms_max = Duration::ZERO;
    Ok(())
}
