//! Counts the instructions that the server executes for a piece of work. Their number hardly depends on the
//! machine and on what else it does, so CI can compare it with a limit.

use clap::Args;

use crate::{
    Result,
    load::{Load, Scenario},
    server::{self, DataLocation, Server},
};

/// What is counted: the scenario, its size, and the most instructions that one of it may take, in millions.
///
/// The limits hold for the dev profile, and include the server's start and stop. They are 8 % above what was counted,
/// since the C library has other code for other processors. Lower them when the server gets faster.
const LIMITS: [(Scenario, u64, f64); 2] =
    [(Scenario::Echo, 100, 4.6), (Scenario::Signal, 100, 2.52)];

/// Options of `instructions`.
#[derive(Debug, Args)]
pub(crate) struct Instructions {
    #[command(flatten)]
    server: server::Options,
}

impl Instructions {
    /// Prints the instructions of each scenario. Returns an error if one takes more than its limit.
    pub(crate) async fn run(&self) -> Result {
        let mut excess = Vec::new();
        for (scenario, n, limit) in LIMITS {
            let load = Load { n, ..Load::of(scenario) };
            let server = Server::start_counted(&self.server, DataLocation::Disk)?;
            let report = load.run(&server).await?;
            if report.done < n {
                return Err(format!("the server under valgrind did not finish: {report}").into());
            }
            let millions = server.stop_counted()? as f64 / 1e6 / n as f64;
            println!("{millions:8.2}  million instructions for each {scenario:?}; at most {limit}");
            if millions > limit {
                excess.push(format!("{scenario:?}"));
            }
        }
        if excess.is_empty() {
            return Ok(());
        }
        Err(format!(
            "more instructions than allowed for {}: find what grew, or raise its limit in \
             benches/src/instructions.rs and say why",
            excess.join(" and ")
        )
        .into())
    }
}
