//! The flags by which servers for tests inject faults into the calls and tasks of clients and workers.

use clap::Args;
use everspan_worker_faults::{FaultPlan, FaultRule};

/// Flags of servers for tests that inject faults. No other server has them, and no setting does the same.
#[derive(Clone, Debug, Default, Args)]
pub struct FaultArgs {
    /// Inject faults into the calls and tasks of clients and workers, for tests; repeatable. Such as lost-answer, all=50%,
    /// or "queue=orders: no-cache, slow-call=20%". After "none", only PUT /faults sets faults
    #[arg(long = "faults", value_name = "RULE")]
    rules: Vec<FaultRule>,
    /// Seed of the faults. The same seed brings the same faults to a workflow ID
    #[arg(long, value_name = "N", default_value_t = 0, requires = "rules")]
    faults_seed: u64,
}

impl FaultArgs {
    /// What to inject. `None` if the server must not inject anything.
    #[must_use]
    pub fn plan(&self) -> Option<FaultPlan> {
        let plan = || FaultPlan::new(self.faults_seed, self.rules.iter().cloned());
        (!self.rules.is_empty()).then(plan)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::{
        cli::{Cli, Command, DevArgs, ServerArgs, ServerCommand},
        config::Config,
    };

    /// The faults of a command line.
    fn planned(line: &[&str]) -> Result<Option<FaultPlan>, String> {
        let line = ["everspan"].iter().chain(line);
        let args = match Cli::try_parse_from(line).map_err(|error| error.to_string())?.command {
            Command::Dev(args) => *args,
            Command::TestServer(args) => args.translate(),
            Command::Server(ServerArgs {
                command: Some(ServerCommand::StartDev(args)), ..
            }) => args.translate().dev,
            other => panic!("{other:?}"),
        };
        Ok(args.faults.plan())
    }

    #[test]
    fn only_servers_for_tests_take_faults() {
        let flags = ["--faults", "no-cache", "--faults=queue=q: all", "--faults-seed", "7"];
        for command in [&["dev"][..], &["test-server", "7000"][..], &["server", "start-dev"][..]] {
            assert_eq!(planned(command), Ok(None), "{command:?}");
            let plan = planned(&[command, &flags[..]].concat()).unwrap().unwrap();
            assert_eq!((plan.seed, plan.rules().len()), (7, 2), "{command:?}");
        }
        let refused = planned(&["server", "--config", "f", "--faults", "all"]).unwrap_err();
        assert!(refused.contains("--faults"), "{refused}");
        let mistake = planned(&["dev", "--faults", "lost"]).unwrap_err();
        assert!(mistake.contains("there is no fault \"lost\"; there are all, none, "), "{mistake}");
        let variable = [("EVERSPAN_NODE_FAULTS".to_owned(), "all".to_owned())];
        assert!(Config::load(None, variable).is_err());
    }

    #[test]
    fn several_nodes_take_no_faults() {
        let faults = FaultArgs { rules: vec!["all".parse().unwrap()], faults_seed: 0 };
        let args = DevArgs { nodes: 3, faults, ..DevArgs::default() };
        assert!(args.config([]).unwrap_err().to_string().contains("--faults"));
    }
}
