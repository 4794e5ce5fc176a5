//! Measures the time and memory of `everspan import`.

use std::{
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use clap::Args;
use everspan_proto::workflowservice::CountWorkflowExecutionsRequest;

use crate::{
    Result,
    load::{Load, NAMESPACE, Scenario, connect},
    report::mib,
    server::{self, DataLocation, Server, binary, memory},
};

/// Interval at which the command's memory is read.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

/// Options of `moving`.
#[derive(Debug, Args)]
pub(crate) struct Moving {
    /// Number of open workflows, each with a timer
    #[arg(short, default_value_t = 100_000)]
    n: u64,
    // With --address, that is the old server.
    #[command(flatten)]
    server: server::Options,
}

impl Moving {
    pub(crate) async fn run(&self) -> Result {
        let (options, shards) = (&self.server, self.server.shards);
        let old = Server::start(options, DataLocation::Disk, shards)?;
        let new = Server::start(&options.own(), DataLocation::Disk, shards)?;
        let load =
            Load { n: self.n, starters: 16, pollers: 16, size: 100, ..Load::of(Scenario::Timer) };
        println!("{}", load.run(&old).await?);
        for (what, flags) in [("plan", &["--plan"][..]), ("move", &[])] {
            let began = Instant::now();
            let peak = self.import(&old, &new, flags).await?;
            let seconds = began.elapsed().as_secs_f64();
            println!(
                "{what}    {seconds:.1} s: {:.0}/s; the command at most {:.0} MiB, the new server {:.0} MiB",
                self.n as f64 / seconds,
                mib(peak),
                mib(new.usage()?.rss),
            );
        }
        let request = CountWorkflowExecutionsRequest {
            namespace: NAMESPACE.into(),
            query: "ExecutionStatus = 'Running'".into(),
        };
        let open = connect(new.grpc[0]).await?.count_workflow_executions(request).await?;
        println!("{} workflows are open on the new server", open.get_ref().count);
        Ok(())
    }

    /// Runs the command without a limit of its rate. Returns the most memory that it had, in bytes.
    async fn import(&self, old: &Server, new: &Server, flags: &[&str]) -> Result<u64> {
        let mut command = Command::new(binary(&self.server)?)
            .args(["import", "--json", "--rate", "0", "--namespace", NAMESPACE])
            .args(["--from", &old.grpc[0].to_string(), "--to", &new.grpc[0].to_string()])
            .args(flags)
            .stdout(Stdio::null())
            .spawn()?;
        let mut peak = 0;
        loop {
            match command.try_wait()? {
                Some(status) if status.success() => return Ok(peak),
                Some(status) => return Err(format!("everspan import: {status}").into()),
                None => peak = peak.max(memory(command.id(), "VmHWM")?),
            }
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
    }
}
