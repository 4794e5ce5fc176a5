//! Measures the cost of writing an archive: the same one-activity workflows with archival and without. The runs
//! alternate, because the load of a shared machine changes over time.

use std::{
    num::NonZeroU16,
    time::{Duration, Instant},
};

use clap::Args;
use everspan_proto::{enums::ArchivalState, namespace::NamespaceConfig, workflowservice as api};

use crate::{
    Result,
    load::{Load, Scenario, connect},
    nodes::print_ratios,
    server::{self, DataLocation, Server, bytes_in, scratch},
};

/// Time limit for the writer to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(900);
/// Interval at which the writer's progress is read. Reading it costs the server time.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// Options of `archiving`.
#[derive(Debug, Args)]
pub(crate) struct Archiving {
    /// Number of pairs of runs
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Number of workflows in each run
    #[arg(short, default_value_t = 60_000)]
    n: u64,
    /// Number of nodes
    #[arg(long, default_value_t = 1)]
    nodes: u16,
    /// The setting archive.interval_ms
    #[arg(long, default_value_t = 10_000)]
    interval_ms: u64,
    /// Count the instructions of one node with valgrind, instead of processor time
    #[arg(long, conflicts_with = "nodes")]
    instructions: bool,
    #[command(flatten)]
    server: server::Options,
}

impl Archiving {
    pub(crate) async fn print(&self) -> Result {
        let mut pairs = Vec::new();
        for _ in 0..self.rounds {
            pairs.push((self.cost(true).await?, self.cost(false).await?));
        }
        let unit = if self.instructions { "million instructions" } else { "ms of CPU" };
        let all = |what: &str, figure: fn(f64, f64) -> f64| {
            print_ratios(
                what,
                pairs.iter().map(|(with, without)| figure(*with, *without)).collect(),
            );
        };
        println!("\nThe middle of {} pairs, the least and the most:", self.rounds);
        all(&format!("{unit} of an echo, without an archive"), |_, without| without);
        all(&format!("{unit} of an echo, with one"), |with, _| with);
        all("with / without", |with, without| with / without);
        Ok(())
    }

    /// The cost of one echo, until the archive has it.
    async fn cost(&self, has_archive: bool) -> Result<f64> {
        let (options, store) = (&self.server, scratch(&self.server, DataLocation::Disk)?);
        let (path, interval) = (std::path::absolute(store.path())?, self.interval_ms.to_string());
        let settings = [
            ("EVERSPAN_ARCHIVE_STORES", &*path.to_string_lossy()),
            ("EVERSPAN_ARCHIVE_INTERVAL_MS", &interval),
        ];
        let server = match self.instructions {
            true => Server::start_counted_with(options, DataLocation::Disk, &settings)?,
            false => Server::start_nodes_with(
                options,
                DataLocation::Disk,
                options.shards,
                self.nodes,
                &settings,
            )?,
        };
        if has_archive {
            let mut config = NamespaceConfig::default();
            config.set_history_archival_state(ArchivalState::Enabled);
            let (namespace, config) = ("default".into(), Some(config));
            let request = api::UpdateNamespaceRequest { namespace, config, ..Default::default() };
            connect(server.grpc[0]).await?.update_namespace(request).await?;
        }
        // Without a bound, the starts would all come first, and the runs close in a burst at the end.
        let (unfinished_max, echo) = (NonZeroU16::new(256), Load::of(Scenario::Echo));
        let load = Load { n: self.n, starters: 64, pollers: 32, size: 100, unfinished_max, ..echo };
        let mut report = load.run(&server).await?;
        if report.done < self.n {
            return Err(format!("not all echoes ended: {report}").into());
        }
        let (ended, n) = (Instant::now(), self.n as f64);
        while has_archive && server.sum("everspan_archive_runs_total") < n {
            if ended.elapsed() > CATCH_UP_TIMEOUT {
                return Err(format!("the archive lacks echoes after {CATCH_UP_TIMEOUT:?}").into());
            }
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
        // The acknowledgements and the last checkpoint cost their share too.
        tokio::time::sleep(3 * SAMPLE_INTERVAL).await;
        report.after = server.usage()?;
        let bytes = bytes_in(store.path()) / self.n;
        println!("[{bytes:4} bytes of archive for an echo] {report}");
        Ok(if self.instructions {
            server.stop_counted()? as f64 / 1e6 / n
        } else {
            report.cpu_ms()
        })
    }
}
