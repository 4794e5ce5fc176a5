//! `everspan dev --standby`: two sites on this machine, each a single node in its own process. They share a directory
//! as their store.

mod drill;
mod front;

use std::{fmt::Write as _, fs, path::Path, time::Duration};

use clap::Args;
use everspan_client::output::println;
use everspan_config::{Config, environment};
use everspan_node::{ServeError, signals::Signals};

use self::{drill::DrillError, front::SiteAddresses};
use crate::{
    addresses::reachable,
    local_cluster::{self, LocalCluster, io_error_for, with_port_offset},
};

/// Names of the sites. The first begins as the primary.
const SITES: [&str; 2] = ["east", "west"];
/// The store, within the data directory.
const STORE: &str = "store";
/// `backup.interval_ms`, unless the environment sets it. A short one lets people try things without waiting.
const INTERVAL_MS: (&str, &str) = ("EVERSPAN_BACKUP_INTERVAL_MS", "1000");
/// Interval between checks of the sites.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);

/// The flags of `everspan dev` for a standby.
#[derive(Clone, Copy, Debug, Default, Args)]
pub struct StandbyArgs {
    /// Start a primary and a standby, on the two ports after --port and --http-port. --port forwards to the primary
    #[arg(long, conflicts_with_all = ["nodes", "peer_port", "tls", "time_skipping", "is_on", "rules"])]
    pub standby: bool,
    /// Switch over to the standby and back under load, report request latency and data loss, and exit. Keeps no data
    #[arg(long, requires = "standby", conflicts_with = "data_dir")]
    pub drill: bool,
}

/// Why the sites do not start, or their drill fails.
#[derive(Debug, thiserror::Error)]
pub enum SitesError {
    #[error(transparent)]
    Config(#[from] everspan_config::Error),
    #[error(transparent)]
    Cluster(#[from] local_cluster::Error),
    #[error(transparent)]
    Serve(#[from] ServeError),
    #[error("the drill failed: {0}")]
    Drill(#[from] DrillError),
}

/// Returns the configuration of each site. `load` builds one from the flags and some variables.
fn configs(
    dir: &Path,
    load: impl Fn(Vec<(String, String)>) -> Result<Config, everspan_config::Error>,
) -> Result<Vec<Config>, everspan_config::Error> {
    let [first, second] = SITES.map(|name| dir.join(name).exists());
    // A site whose data was deleted, as after a fence, comes back as the other one's standby.
    let begins_as_primary = [first || !second, false];
    let site = |n: usize| {
        let role = if begins_as_primary[n] { "EVERSPAN_BACKUP_TO" } else { "EVERSPAN_STANDBY_OF" };
        let store = dir.join(STORE).display().to_string();
        let pair = |(name, value): (&str, &str)| (name.to_owned(), value.to_owned());
        let own = [("EVERSPAN_CLUSTER_NAME", SITES[n]), (role, &store)].map(pair);
        let mut config =
            load([pair(INTERVAL_MS)].into_iter().chain(environment()).chain(own).collect())?;
        local_cluster::share_machine(&mut config, SITES.len() as u64);
        config.node.data_dir = dir.join(SITES[n]).join("data");
        config.grpc.address = with_port_offset(&config.grpc.address, n as u64 + 1);
        config.http.address = with_port_offset(&config.http.address, n as u64 + 1);
        Ok(config)
    };
    (0..SITES.len()).map(site).collect()
}

/// Runs the sites until the first signal, or the end of the drill. Their files are in the data directory of `base`.
pub(crate) fn run(
    args: StandbyArgs,
    base: &Config,
    is_ephemeral: bool,
    load: impl Fn(Vec<(String, String)>) -> Result<Config, everspan_config::Error>,
) -> Result<(), SitesError> {
    if base.store_url().is_some() || base.cluster.is_set() || base.tls.files().is_some() {
        let message = "--standby runs two single nodes without TLS, with their own backup storage: unset the \
             environment variables for backup.to, standby.of, cluster.nodes and tls";
        let (key, message) = ("--standby".into(), message.into());
        return Err(everspan_config::Error::Conflict { key, message }.into());
    }
    let dir = &base.node.data_dir;
    let dir =
        std::path::absolute(dir).map_err(io_error_for(format!("cannot find {}", dir.display())))?;
    let (configs, store) = (configs(&dir, load)?, dir.join(STORE));
    let cannot_listen = || io_error_for(format!("cannot listen on {}", base.grpc.address));
    let listeners = everspan_listen::bind(&base.grpc.address).map_err(cannot_listen())?;
    let address = reachable(everspan_listen::own_address(&listeners).map_err(cannot_listen())?);
    fs::create_dir_all(&store)
        .map_err(io_error_for(format!("cannot create {}", store.display())))?;
    let system = actix_rt::System::new();
    let mut signals = system.block_on(async { Signals::catch() }).map_err(ServeError::Signals)?;
    let mut cluster = LocalCluster::start(&configs, false)?;
    cluster.await_ready()?;
    let sites: Vec<_> = (cluster.nodes.iter())
        .map(|node| SiteAddresses { grpc: reachable(node.grpc), http: reachable(node.http) })
        .collect();
    system.block_on(async {
        let accepted = everspan_listen::incoming_connections(listeners).map_err(cannot_listen())?;
        actix_rt::spawn(front::serve(accepted, sites.clone()));
        let outcome = if args.drill {
            tokio::select! {
                outcome = drill::run(address, &sites) => outcome,
                () = signals.first() => Err(DrillError::Interrupted),
            }
        } else {
            let has_web_ui = base.http.page;
            let greeting = Greeting { address, sites: &sites, dir: &dir, is_ephemeral, has_web_ui };
            println(&greeting.text(&cluster).await);
            watch(&mut cluster, &sites, &mut signals).await;
            Ok(())
        };
        cluster.stop_unless_signalled(&mut signals).await;
        Ok(outcome?)
    })
}

/// A path as a word of a shell's command.
fn shell_quote(path: &Path) -> String {
    let text = path.display().to_string();
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c));
    if is_plain { text } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// What is printed once the sites are ready.
struct Greeting<'a> {
    /// The address that follows the primary.
    address: std::net::SocketAddr,
    sites: &'a [SiteAddresses],
    dir: &'a Path,
    is_ephemeral: bool,
    has_web_ui: bool,
}

impl Greeting<'_> {
    async fn text(&self, cluster: &LocalCluster) -> String {
        let Self { address, sites, dir, .. } = self;
        let mut text = format!(
            "\nEverspan {} is ready, with a standby.\n\n  gRPC  {address}  forwards to the primary\n",
            env!("CARGO_PKG_VERSION")
        );
        let mut primary = 0;
        for (n, (site, node)) in sites.iter().zip(&cluster.nodes).enumerate() {
            let role = site.role().await.unwrap_or_default();
            if role == front::PRIMARY {
                primary = n;
            }
            let (name, SiteAddresses { grpc, http }) = (SITES[n], site);
            let process = node.pid().map(|pid| format!("  process {pid}")).unwrap_or_default();
            let _ = writeln!(text, "  {name}  {role:7}  gRPC {grpc}  HTTP http://{http}{process}");
        }
        let (mut scratch, last) = (*address, sites[sites.len() - 1]);
        scratch.set_port(last.grpc.port().saturating_add(1));
        let _ = write!(
            text,
            "  Data, logs, backup  {dir}{kept}\n\n\
             Check the backup's age, and swap the primary and the standby without data loss:\n  \
             everspan backup status --address {address}\n  \
             everspan cluster switch-over --address {address}\n\
             Test a failover: kill the primary (initially {name}), and promote the standby:\n  \
             kill -9 {pid}; sleep 5; everspan cluster promote --old-primary-stopped --address {address}\n\
             Restore an earlier state into a third server:\n  \
             everspan dev --ephemeral --ip {ip} --port {port} --http-port {http_port} &\n  \
             everspan cluster restore --address {scratch} --from {store} --at '10 seconds ago'\n\n\
             Stop it with Ctrl-C.\n",
            dir = dir.display(),
            kept = if self.is_ephemeral { " (ephemeral)" } else { "" },
            name = SITES[primary],
            pid = cluster.nodes[primary].pid().map_or("PROCESS".into(), |pid| pid.to_string()),
            ip = scratch.ip(),
            port = scratch.port(),
            http_port = last.http.port().saturating_add(1),
            store = shell_quote(&dir.join(STORE)),
        );
        if self.has_web_ui {
            let _ = writeln!(text, "\nOpen the web UI at http://{}/", sites[primary].http);
        }
        text
    }
}

/// Reports new roles and sites that exit, until the first signal.
async fn watch(cluster: &mut LocalCluster, sites: &[SiteAddresses], signals: &mut Signals) {
    let report = async {
        let mut roles = vec![None; sites.len()];
        loop {
            for n in cluster.take_exited_nodes() {
                let log = &cluster.nodes[n].log;
                println(&format!(
                    "{} exited. Its log is {}. To start it again, run\n  everspan server --config {}",
                    SITES[n],
                    log.display(),
                    shell_quote(&log.with_extension("toml")),
                ));
            }
            for (n, site) in sites.iter().enumerate() {
                let Some(role) = site.role().await else { continue };
                if roles[n].replace(role.clone()).is_some_and(|before| before != role) {
                    let pid = cluster.nodes[n].pid();
                    let process = pid.map(|pid| format!(" (process {pid})")).unwrap_or_default();
                    println(&format!("{}{process} has the role {role}", SITES[n]));
                }
            }
            tokio::time::sleep(WATCH_INTERVAL).await;
        }
    };
    tokio::select! {
        () = signals.first() => {}
        () = report => {}
    }
}
