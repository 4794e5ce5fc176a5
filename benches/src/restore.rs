//! Measures the time and memory of a restore from a continuous backup, and of a standby's initial load.

use std::{
    num::NonZeroU16,
    path::Path,
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use clap::Args;
use everspan_proto::workflowservice::CountWorkflowExecutionsRequest;

use crate::{
    Result,
    backup::{await_restore_point, await_status, start_with_store},
    load::{Load, NAMESPACE, Scenario, connect},
    report::mib,
    server::{self, DataLocation, Server, binary, bytes_in, memory, scratch},
};

/// Interval at which the command's memory is read.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);

/// Options of `restore`.
#[derive(Debug, Args)]
pub(crate) struct Restore {
    /// Number of open workflows, each with a timer
    #[arg(short, default_value_t = 100_000)]
    n: u64,
    /// Number of nodes of the restored cluster and of the standby
    #[arg(long, default_value_t = 1)]
    nodes: u16,
    #[command(flatten)]
    server: server::Options,
}

impl Restore {
    /// Only one server runs at a time.
    pub(crate) async fn run(&self) -> Result {
        let store = scratch(&self.server, DataLocation::Disk)?;
        self.back_up(store.path()).await?;
        self.restore(store.path()).await?;
        self.fill_standby(store.path()).await
    }

    async fn back_up(&self, store: &Path) -> Result {
        let server = start_with_store(&self.server, 1, "EVERSPAN_BACKUP_TO", store)?;
        let load = Load {
            n: self.n,
            starters: 512,
            pollers: 512,
            size: 100,
            unfinished_max: NonZeroU16::new(1024),
            ..Load::of(Scenario::Timer)
        };
        println!("{}", load.run(&server).await?);
        await_restore_point(&self.server, &server).await?;
        self.check_count(&server).await?;
        let bytes = bytes_in(store);
        println!(
            "store   {:.0} MiB with all earlier moments: {:.0} bytes each; the server at most {:.0} MiB",
            mib(bytes),
            bytes as f64 / self.n as f64,
            mib(server.peak_memory()?),
        );
        Ok(())
    }

    async fn restore(&self, store: &Path) -> Result {
        let server =
            Server::start_nodes(&self.server, DataLocation::Disk, self.server.shards, self.nodes)?;
        let mut command = Command::new(binary(&self.server)?);
        command.args(["cluster", "restore", "--address", &server.grpc[0].to_string(), "--from"]);
        let began = Instant::now();
        let mut command = command.arg(store).stdout(Stdio::null()).spawn()?;
        let mut peak = 0;
        loop {
            match command.try_wait()? {
                Some(status) if status.success() => break,
                Some(status) => return Err(format!("everspan cluster restore: {status}").into()),
                None => peak = peak.max(memory(command.id(), "VmHWM")?),
            }
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
        let figures = self.figures(&server, began).await?;
        println!("restore {figures}, the command {:.0} MiB", mib(peak));
        Ok(())
    }

    async fn fill_standby(&self, store: &Path) -> Result {
        let began = Instant::now();
        let server = start_with_store(&self.server, self.nodes, "EVERSPAN_STANDBY_OF", store)?;
        await_status(&self.server, &server, |json, _| json.contains("\"following\"")).await?;
        println!("standby {}", self.figures(&server, began).await?);
        Ok(())
    }

    /// The time until a count has found all workflows, and the peak memory.
    async fn figures(&self, server: &Server, began: Instant) -> Result<String> {
        self.check_count(server).await?;
        let seconds = began.elapsed().as_secs_f64();
        Ok(format!(
            "{} workflows in {seconds:.1} s: {:.0}/s; a node at most {:.0} MiB",
            self.n,
            self.n as f64 / seconds,
            mib(server.peak_memory()?),
        ))
    }

    async fn check_count(&self, server: &Server) -> Result {
        let request = CountWorkflowExecutionsRequest {
            namespace: NAMESPACE.into(),
            query: "ExecutionStatus = 'Running'".into(),
        };
        let reply = connect(server.grpc[0]).await?.count_workflow_executions(request).await?;
        match reply.get_ref().count {
            open if u64::try_from(open) == Ok(self.n) => Ok(()),
            open => Err(format!("{open} workflows are open instead of {}", self.n).into()),
        }
    }
}
