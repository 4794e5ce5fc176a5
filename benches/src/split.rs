//! Measures calls while all shards of three nodes split and merge again. The shards contain workflows.

use std::{
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use clap::Args;

use crate::{
    Result,
    failover::{Seen, watch},
    load::{Load, Scenario},
    server::{self, DataLocation, Server, binary},
};

/// How long calls are measured before slots move, and at least while they move.
const MEASUREMENT_TIME: Duration = Duration::from_secs(20);

/// Options of `split`.
#[derive(Debug, Args)]
pub(crate) struct Split {
    /// Number of open workflows before the split
    #[arg(short, default_value_t = 20_000)]
    n: u64,
    #[command(flatten)]
    server: server::Options,
}

impl Split {
    pub(crate) async fn run(&self) -> Result {
        let server = Server::start_nodes(&self.server, DataLocation::Disk, self.server.shards, 3)?;
        let fill =
            Load { n: self.n, starters: 64, pollers: 16, size: 100, ..Load::of(Scenario::Timer) };
        fill.run(&server).await?;
        let quiet = watch(&server, 1, MEASUREMENT_TIME, || Ok(())).await?;
        let (splitting, split_took) = self.measure_during(&server, "split").await?;
        let (merging, merge_took) = self.measure_during(&server, "merge").await?;
        let before = quiet.calls.sorted().quantile_ms(0.99);
        for (what, seen, took) in [("split", splitting, split_took), ("merge", merging, merge_took)]
        {
            let p99 = seen.calls.sorted().quantile_ms(0.99);
            println!(
                "{what}: {:.1} s with {} open workflows; a call p99 {p99:.1} ms ({before:.1} ms \
                 before), the longest {:.0} ms; the longest workflow {:.0} ms beside its timer; \
                 errors {}",
                took.as_secs_f64(),
                self.n,
                seen.longest.as_secs_f64() * 1000.0,
                seen.whole.longest.as_secs_f64() * 1000.0,
                seen.errors + seen.whole.errors,
            );
            println!("{:8.2}  p99 of a call during a {what} / before", p99 / before.max(1e-9));
        }
        Ok(())
    }

    /// Measures calls while a cluster command runs, and how long the command takes.
    async fn measure_during(&self, server: &Server, what: &str) -> Result<(Seen, Duration)> {
        let mut command = Command::new(binary(&self.server)?);
        command.args(["cluster", "--address", &server.grpc[0].to_string(), what]);
        command.stdout(Stdio::null());
        let mut working = None;
        let mut all = watch(server, 1, MEASUREMENT_TIME, || {
            let began = Instant::now();
            working = Some(thread::spawn(move || Ok((command.status()?, began.elapsed()))));
            Ok(())
        })
        .await?;
        let Some(working) = working else { return Err("nothing was run".into()) };
        while !working.is_finished() {
            all.add(watch(server, 1, MEASUREMENT_TIME, || Ok(())).await?);
        }
        let ended: std::io::Result<_> = working.join().map_err(|_| "the command's thread")?;
        let (status, took) = ended?;
        if !status.success() {
            return Err(format!("everspan cluster {what}: {status}").into());
        }
        Ok((all, took))
    }
}
