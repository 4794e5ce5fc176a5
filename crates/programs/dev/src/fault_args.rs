//! The flags by which test servers inject faults into the calls and tasks of clients and workers.

use clap::Args;
use everspan_worker_faults::{FaultPlan, FaultRule};

/// Flags of servers for tests that inject faults. No other server has them, and no setting does the same.
#[derive(Clone, Debug, Default, Args)]
pub struct FaultArgs {
    /// Inject faults into the calls and tasks of clients and workers, for tests; repeatable. Examples: lost-answer,
    /// all=50%, or "queue=orders: no-cache, slow-call=20%". After "none", only PUT /faults sets faults
    #[arg(long = "faults", value_name = "RULE")]
    rules: Vec<FaultRule>,
    /// Random seed. The same seed injects the same faults for a given workflow ID
    #[arg(long, value_name = "N", default_value_t = 0, requires = "rules")]
    faults_seed: u64,
    /// Fail a run as soon as its worker reports non-determinism, and name the fault and the seed. The server's exit
    /// code is then 1
    #[arg(long, requires = "rules")]
    faults_fail_fast: bool,
}

impl FaultArgs {
    /// What to inject. `None` if the server must not inject anything.
    #[must_use]
    pub fn plan(&self) -> Option<FaultPlan> {
        let mut plan = FaultPlan::new(self.faults_seed, self.rules.iter().cloned());
        plan.fails_fast = self.faults_fail_fast;
        (!self.rules.is_empty()).then_some(plan)
    }
}
