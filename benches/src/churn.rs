//! Runs one-activity workflows for a while, and prints the server's disk and memory use over time.

use std::time::{Duration, Instant};

use clap::Args;

use crate::{
    LoadArgs, Result,
    load::{Load, Scenario},
    report::mib,
    server::{self, DataLocation, Server},
};

/// Options of `churn`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Churn {
    /// Length of the run, in seconds
    #[arg(long, default_value_t = 120)]
    seconds: u64,
    /// Number of workflows between two lines of output
    #[arg(long, default_value_t = 5_000)]
    step: u64,
    /// Number of concurrent starters
    #[arg(short, default_value_t = 64)]
    c: usize,
    #[command(flatten)]
    load: LoadArgs,
    #[command(flatten)]
    server: server::Options,
}

impl Churn {
    pub(crate) async fn run(&self) -> Result {
        let server = Server::start(&self.server, DataLocation::Disk, self.server.shards)?;
        let load = Load {
            n: self.step,
            starters: self.c,
            pollers: self.load.pollers,
            size: self.load.size,
            rate: self.load.rate,
            ..Load::of(Scenario::Echo)
        };
        let began = Instant::now();
        let mut closed = 0;
        println!("seconds  closed  per second  cpu ms each  RSS MiB  disk MiB  disk bytes each");
        loop {
            let report = load.run(&server).await?;
            closed += report.done;
            let seconds = began.elapsed().as_secs_f64();
            println!(
                "{seconds:7.0} {closed:7} {:11.0} {:12.3} {:8.0} {:9.0} {:16.0}",
                report.per_second(),
                report.cpu_ms(),
                mib(report.after.rss),
                mib(report.after.disk),
                report.after.disk as f64 / closed.max(1) as f64,
            );
            if report.lost > 0 {
                return Err(format!("{report}").into());
            }
            if began.elapsed() >= Duration::from_secs(self.seconds) {
                return Ok(());
            }
        }
    }
}
