//! Tests that the totals of namespaces and the rows derived from lists stay exact through every change of executions.
//! The simulation checks the same at the end of each seed, with resets, children, and slots that move while nodes
//! crash.

#![allow(clippy::unwrap_used)]

use everspan_proto::{
    common::{Payload, Payloads, WorkflowExecution, WorkflowType},
    workflowservice as api,
};
use everspan_shard::{
    Admission, CallId, CallRoute, KeptState, ListEpochs, Outcome, RunKey, Shard, StartParams,
    call::{Call, ShardCall},
    start_run,
};
use everspan_types::{NamespaceId, RunId, Usage};
use everspan_visibility::{CountCursor, Counts, Query};
use proptest::prelude::*;
use uuid::Uuid;

use crate::common::{
    NOW, commit_staged, empty_shard, next_proposal, stage, start_params, workflow,
};

/// A change of the executions of a shard.
#[derive(Clone, Copy, Debug)]
enum Step {
    Start(u8),
    Signal(u8),
    Terminate(u8),
    Delete(u8),
    /// The node restarts, or another one leads.
    Restart,
    /// A start whose change is lost together with the leadership.
    Lose(u8),
    /// The next step of counting.
    Count,
}

/// A shard, and the usage that it has reported to its node.
struct UsageModel {
    shard: Shard,
    runs: u128,
    /// The total of all changes reported to the node.
    reported: Usage,
    /// False to imitate an earlier release, which keeps no totals.
    keeps_totals: bool,
}

fn namespace(of: u8) -> NamespaceId {
    NamespaceId(Uuid::from_u128(u128::from(of % 3) + 1))
}

fn id(of: u8) -> String {
    format!("w{}", of % 7)
}

impl UsageModel {
    fn new() -> Self {
        let mut shard = empty_shard();
        shard.load_totals();
        Self { shard, runs: 0, reported: Usage::default(), keeps_totals: true }
    }

    /// A shard whose changes are stored as by a release without totals.
    fn without_totals() -> Self {
        Self { keeps_totals: false, ..Self::new() }
    }

    /// Switches to another release on the same data, with this epoch of totals.
    fn change_release(self, epoch: u128, keeps_totals: bool) -> Self {
        let admission = Admission::default().with_epoch(Uuid::from_u128(epoch));
        let epoch = Uuid::from_u128(epoch);
        let epochs = ListEpochs { totals: epoch, extra_index: epoch, value_index: epoch };
        let shard = self.shard.with_admission(admission).with_list_epochs(epochs);
        let mut model = Self { shard, keeps_totals, ..self };
        model.lead();
        model
    }

    fn write(&mut self, outcome: Outcome, is_committed: bool) {
        if self.keeps_totals {
            stage(&mut self.shard, outcome.batch);
        } else {
            self.shard.store.table.stage(next_proposal(), outcome.batch);
        }
        self.report();
        if is_committed {
            commit_staged(&mut self.shard);
        }
    }

    fn report(&mut self) {
        for (_, change) in self.shard.summaries.usage.take_unreported() {
            self.reported += change;
        }
    }

    fn start(&mut self, of: u8, is_committed: bool) {
        let call = api::StartWorkflowExecutionRequest {
            workflow_type: Some(WorkflowType { name: format!("W{}", of % 2) }),
            ..workflow(&id(of))
        }
        .into_call();
        let namespace = namespace(of);
        if self.shard.store.route(namespace, &id(of), &call) != Ok(CallRoute::Start) {
            return;
        }
        // Some runs come before others in row order.
        self.runs += 1;
        let new_run = RunId(Uuid::from_u128((self.runs * 7) % 64 * 1_000 + self.runs));
        let start_params = StartParams { namespace, ..start_params(new_run) };
        let (_, outcome) = start_run(&mut self.shard, start_params, &call).unwrap();
        self.write(outcome, is_committed);
    }

    fn call(&mut self, of: u8, call: Call) {
        let (namespace, id) = (namespace(of), id(of));
        let Ok(CallRoute::Run(run)) = self.shard.store.route(namespace, &id, &call) else { return };
        let mut run =
            self.shard.store.load(RunKey { namespace, workflow_id: &id, run_id: run }).unwrap();
        let outcome = run.handle(&mut self.shard, NOW, CallId(2), call, NOW);
        self.write(outcome, true);
    }

    fn lead(&mut self) {
        self.shard.stop_leading(KeptState::default());
        self.shard.load_totals();
        self.report();
    }

    /// Does the next step of counting. Returns true if nothing is left.
    fn count(&mut self) -> bool {
        let counting = self.shard.continue_counting().unwrap();
        self.report();
        let Some(step) = counting else { return true };
        if let Some(outcome) = step.outcome {
            self.write(outcome, true);
            return false;
        }
        !step.has_advanced
    }

    fn take(&mut self, step: Step) {
        let workflow_execution =
            |of| Some(WorkflowExecution { workflow_id: id(of), run_id: String::new() });
        match step {
            Step::Start(of) => self.start(of, true),
            Step::Signal(of) => {
                let data = Payload { data: vec![0; usize::from(of)].into(), ..Payload::default() };
                let request = api::SignalWorkflowExecutionRequest {
                    workflow_execution: workflow_execution(of),
                    signal_name: "s".into(),
                    input: Some(Payloads { payloads: vec![data] }),
                    ..Default::default()
                };
                self.call(of, request.into_call());
            }
            Step::Terminate(of) => {
                let workflow_execution = workflow_execution(of);
                let request = api::TerminateWorkflowExecutionRequest {
                    workflow_execution,
                    ..Default::default()
                };
                self.call(of, request.into_call());
            }
            Step::Delete(of) => {
                let workflow_execution = workflow_execution(of);
                let request = api::DeleteWorkflowExecutionRequest {
                    workflow_execution,
                    ..Default::default()
                };
                self.call(of, request.into_call());
            }
            Step::Restart => self.lead(),
            Step::Lose(of) => {
                self.start(of, false);
                self.lead();
            }
            Step::Count => drop(self.count()),
        }
    }

    /// Checks that a count is complete after one step, although that may read only one row of the index.
    fn check_count(&self, namespace: NamespaceId) {
        let query = Query::parse("GROUP BY ExecutionStatus", &|_| None).unwrap();
        let (from, mut counts) = ((CountCursor::default(), 1), Counts::new());
        assert!(
            self.shard.store.count_part(namespace, &query, from, &mut counts).unwrap().is_none()
        );
        assert_eq!(counts, self.shard.store.count(namespace, &query).unwrap());
    }

    /// Checks that filters on the start time are correct, however much of their index is built.
    fn check_starts(&self, namespace: NamespaceId) {
        let [all, early] = ["", "StartTime < '2000-01-01T00:00:00Z'"].map(|filter| {
            let query = Query::parse(filter, &|_| None).unwrap();
            (
                self.shard.store.list(namespace, &query, None, 99),
                self.shard.store.count(namespace, &query),
            )
        });
        assert_eq!(all, early);
    }

    fn check(&self) {
        let (stored, real) = self.shard.compare_usage().unwrap();
        assert_eq!(stored, real);
        let mut total = Usage::default();
        stored.into_values().for_each(|usage| total += usage);
        assert_eq!(self.reported, total);
        assert_eq!(self.shard.store.wrong_totals().unwrap(), []);
        assert!(self.shard.store.wrong_index_rows().unwrap().is_empty());
        (0..3).for_each(|of| self.check_count(namespace(of)));
        (0..3).for_each(|of| self.check_starts(namespace(of)));
    }
}

fn step() -> impl Strategy<Value = Step> {
    let of = any::<u8>();
    prop_oneof![
        4 => of.prop_map(Step::Start),
        4 => of.prop_map(Step::Signal),
        2 => of.prop_map(Step::Terminate),
        2 => of.prop_map(Step::Delete),
        1 => Just(Step::Restart),
        1 => of.prop_map(Step::Lose),
        2 => Just(Step::Count),
    ]
}

proptest! {
    #[test]
    fn stored_usage_counters_match_the_runs_after_any_changes(steps in prop::collection::vec(step(), 1..60)) {
        let mut model = UsageModel::new();
        for step in steps {
            model.take(step);
            model.check();
        }
    }

    /// The runs are from a release without totals, and change while they are counted.
    #[test]
    fn runs_from_release_without_usage_counters_are_counted_after_upgrade(
        before in prop::collection::vec(step(), 1..40),
        after in prop::collection::vec(step(), 1..40),
    ) {
        let mut model = UsageModel::without_totals();
        before.into_iter().filter(|step| !matches!(step, Step::Count)).for_each(|step| model.take(step));
        prop_assert!(model.shard.store.table.scan(b"L", b"M", 1, false).unwrap().is_empty());
        prop_assert!(model.shard.store.table.scan(b"X", b"Z", 1, false).unwrap().is_empty());
        prop_assert!(model.shard.store.table.scan(b"x", b"z", 1, false).unwrap().is_empty());
        let mut model = model.change_release(0, true);
        for step in after {
            model.take(step);
            (0..3).for_each(|of| model.check_starts(namespace(of)));
        }
        while !model.count() {}
        prop_assert!(model.shard.has_counted_all());
        model.check();
    }
}

/// The earlier release changes executions but not their totals.
#[test]
fn usage_counters_are_rebuilt_after_downgrade_and_upgrade() {
    let mut model = UsageModel::new().change_release(1, true);
    let steps = |model: &mut UsageModel, of: std::ops::Range<u8>| {
        of.for_each(|n| [Step::Start(n), Step::Signal(n)].into_iter().for_each(|s| model.take(s)));
        model.take(Step::Terminate(1));
    };
    steps(&mut model, 0..3);
    model.check();
    let mut model = model.change_release(1, false);
    steps(&mut model, 2..6);
    model.take(Step::Terminate(2));
    let (stored, real) = model.shard.compare_usage().unwrap();
    assert_ne!(stored, real);
    assert_ne!(model.shard.store.wrong_totals().unwrap(), []);
    assert!(!model.shard.store.wrong_index_rows().unwrap().is_empty());
    let mut model = model.change_release(2, true);
    while !model.count() {}
    model.check();
    let mut model = model.change_release(2, true);
    assert!(model.count() && model.shard.has_counted_all(), "once is enough");
    model.check();
}

/// Counting takes more than one step.
#[test]
fn usage_counters_stay_exact_when_runs_start_during_incremental_recount() {
    let mut model = UsageModel::without_totals();
    let start = |model: &mut UsageModel, n: u128| {
        let call = workflow(&format!("many-{n}")).into_call();
        let (namespace, new_run) = (namespace(1), RunId(Uuid::from_u128(n)));
        let start_params = StartParams { namespace, ..start_params(new_run) };
        let (_, outcome) = start_run(&mut model.shard, start_params, &call).unwrap();
        model.write(outcome, true);
    };
    (1..=1_200).for_each(|n| start(&mut model, n * 10));
    let mut model = model.change_release(0, true);
    let mut steps = 0;
    while !model.count() {
        // Changes runs before and after the position of the count.
        steps += 1;
        if steps % 4 == 0 {
            model.lead();
        }
        start(&mut model, steps * 10 + 1);
        start(&mut model, 10_000 + steps * 10 + 1);
    }
    assert!(steps > 5, "calls have their turn in between");
    model.check();
    assert_eq!(model.reported.open, 1_200 + 2 * i64::try_from(steps).unwrap());
}
