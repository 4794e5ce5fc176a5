//! Measures `everspan sql` over many runs, live and archived.

use std::{
    num::NonZeroU16,
    process::Command,
    time::{Duration, Instant},
};

use clap::Args;
use everspan_proto::{
    enums::ArchivalState, namespace::NamespaceConfig, workflowservice::UpdateNamespaceRequest,
};

use crate::{
    Result,
    connection::{Caller, Connection},
    load::{Load, NAMESPACE, Scenario},
    server::{self, DataLocation, Server, binary, scratch},
};

/// Longest wait for the archive, and the interval of its checks.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(3_600);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Most open workflows. Starts would otherwise outrun the workers.
const UNFINISHED_MAX: u16 = 1_000;

/// Options of `sql`.
#[derive(Debug, Args)]
pub(crate) struct Sql {
    /// Number of workflows, each with one activity
    #[arg(short, default_value_t = 1_000_000)]
    n: u64,
    /// Also read the activities before they are archived, which takes every history
    #[arg(long)]
    histories: bool,
    #[command(flatten)]
    server: server::Options,
}

impl Sql {
    pub(crate) async fn run(&self) -> Result {
        let store = scratch(&self.server, DataLocation::Disk)?;
        let stores = store.path().display().to_string();
        let settings = [
            ("EVERSPAN_ARCHIVE_STORES", stores.as_str()),
            ("EVERSPAN_ARCHIVE_INTERVAL_MS", "1000"),
        ];
        let server = Server::start_nodes_with(
            &self.server,
            DataLocation::Disk,
            self.server.shards,
            1,
            &settings,
        )?;
        let load = Load {
            n: self.n,
            starters: 64,
            pollers: 64,
            unfinished_max: NonZeroU16::new(UNFINISHED_MAX),
            insists: true,
            ..Load::of(Scenario::Echo)
        };
        let report = load.run(&server).await?;
        println!("{report}");
        if report.lost > 0 {
            return Err("some workflows did not end, so the archive would never have all".into());
        }
        self.measure(&server, "workflows", "live")?;
        if self.histories {
            self.measure(&server, "activities", "live")?;
        }
        archive(&server, self.n).await?;
        self.measure(&server, "workflows", "both live and archived")?;
        self.measure(&server, "activities", "archived")
    }

    /// Runs a statement that needs every row of a table, and checks their number.
    fn measure(&self, server: &Server, table: &str, runs: &str) -> Result {
        let statement =
            format!("select type, status, count(*), avg(duration) from {table} group by 1, 2");
        let mut command = Command::new(binary(&self.server)?);
        command.args(["sql", &statement, "--output", "csv", "--namespace", NAMESPACE]);
        command.args(["--address", &server.grpc[0].to_string()]);
        let (before, began) = (server.usage()?.cpu_s, Instant::now());
        let output = command.output()?;
        let seconds = began.elapsed().as_secs_f64();
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).into_owned().into());
        }
        let text = String::from_utf8(output.stdout)?;
        let rows: u64 =
            text.lines().filter_map(|row| row.split(',').nth(2)?.parse::<u64>().ok()).sum();
        if rows != self.n {
            return Err(format!("{table} has {rows} rows, not {}", self.n).into());
        }
        let cpu = server.usage()?.cpu_s - before;
        println!("{seconds:8.2}  seconds for {rows} {table}, {runs}; the server {cpu:.1} s of CPU");
        Ok(())
    }
}

/// Enables the archive, and waits until it has all runs.
async fn archive(server: &Server, runs: u64) -> Result {
    let (connection, namespace) = (Connection::open(server.grpc[0]).await?, NAMESPACE.to_owned());
    let enabled = ArchivalState::Enabled as i32;
    let config = Some(NamespaceConfig {
        history_archival_state: enabled,
        visibility_archival_state: enabled,
        ..Default::default()
    });
    let update = UpdateNamespaceRequest { namespace, config, ..Default::default() };
    connection.call(update).await?;
    let began = Instant::now();
    while began.elapsed() < ARCHIVE_TIMEOUT {
        if server.sum("everspan_archive_runs_total") >= runs as f64 {
            return Ok(());
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    Err("the runs were not archived in time".into())
}
