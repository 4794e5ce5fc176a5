//! Measures the cost of replicas: the same one-activity workflows on one node and on three. The runs alternate, because
//! the load of a shared machine changes over time.

use clap::Args;

use crate::{
    Result,
    load::{Load, Scenario},
    report::Report,
    server::{self, DataLocation, Server},
};

/// Options of `nodes`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Nodes {
    /// Number of pairs of runs
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Number of workflows in each run
    #[arg(short, default_value_t = 10_000)]
    n: u64,
    #[command(flatten)]
    server: server::Options,
}

impl Nodes {
    /// Runs echoes on this many nodes.
    async fn measure(&self, nodes: u16) -> Result<Report> {
        let server =
            Server::start_nodes(&self.server, DataLocation::Disk, self.server.shards, nodes)?;
        // The defaults of `echo`.
        let load =
            Load { n: self.n, starters: 64, pollers: 32, size: 100, ..Load::of(Scenario::Echo) };
        let report = load.run(&server).await?;
        println!("[nodes: {nodes}] {report}");
        Ok(report)
    }

    pub(crate) async fn print(&self) -> Result {
        let (mut cpu, mut speed) = (Vec::new(), Vec::new());
        for _ in 0..self.rounds {
            let (one, three) = (self.measure(1).await?, self.measure(3).await?);
            cpu.push(three.cpu_ms() / one.cpu_ms());
            speed.push(three.per_second() / one.per_second());
        }
        println!("\nThe middle of {} pairs, the least and the most:", self.rounds);
        print_ratios("CPU of an echo, 3 nodes together / 1 node", cpu);
        print_ratios("echoes a second, 3 nodes / 1 node", speed);
        Ok(())
    }
}

/// Prints the median, the least and the most.
pub(crate) fn print_ratios(what: &str, mut ratios: Vec<f64>) {
    ratios.sort_unstable_by(f64::total_cmp);
    let last = ratios.len() - 1;
    let middle = f64::midpoint(ratios[last / 2], ratios[ratios.len() / 2]);
    println!("{middle:8.2}  ({:.2} to {:.2})  {what}", ratios[0], ratios[last]);
}
