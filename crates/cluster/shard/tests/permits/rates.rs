//! Work under a per-key rate and a shared rate, both of which other work exhausts.

use everspan_execution::state::permits::WORKFLOW;
use everspan_proto::common::Priority;

use super::*;

/// Runs with a worker that is always ready.
struct TwoRates {
    family: Family,
    /// The workflows that have begun, and after how many seconds.
    begun: Vec<(String, u64)>,
}

impl TwoRates {
    /// The two rates free their starts five seconds apart. Only the workflow "both" needs one of each.
    fn exhausted(per_key: &str, shared: &str) -> Self {
        let limits = [
            (1, ConcurrencyScope::WorkflowsByFairnessKey { workflow_type: None }, per_key),
            (2, ConcurrencyScope::Workflows { workflow_type: LIMITED.into() }, shared),
        ];
        let limits = limits.map(|(number, scope, rate)| {
            let limit = ConcurrencyLimit {
                state: ConcurrencyState::Active,
                revision: number,
                rate: Some(rate.parse().unwrap()),
                ..ConcurrencyLimit::new(number, scope, PermitCount::Unlimited)
            };
            (number, Arc::new(limit))
        });
        let limits = limits.into();
        let all = ConcurrencyLimits { namespace: NAMESPACE, last_number: 2, revision: 2, limits };
        let family = Family::new(KnownLimits::Some(Arc::new(all)));
        let mut rates = Self { family, begun: Vec::new() };
        rates.start("key", "Other", "a");
        rates.run_until(5);
        rates.start("shared", LIMITED, "");
        rates.start("both", LIMITED, "a");
        (0..30).for_each(|n| rates.start(&format!("key-{n}"), "Other", "a"));
        rates.run_until(12);
        (0..10).for_each(|n| rates.start(&format!("shared-{n}"), LIMITED, ""));
        rates
    }

    fn start(&mut self, id: &str, workflow_type: &str, key: &str) {
        self.family.now = self.family.now + Duration::from_micros(1);
        self.family.begin(api::StartWorkflowExecutionRequest {
            workflow_id: id.into(),
            workflow_type: Some(WorkflowType { name: workflow_type.into() }),
            task_queue: queue("q"),
            priority: Some(Priority { fairness_key: key.into(), ..Default::default() }),
            ..Default::default()
        });
        self.family.deliver();
    }

    fn run_until(&mut self, seconds: u64) {
        let family = &mut self.family;
        while family.now.since(NOW).as_secs() < seconds {
            let shard = &mut family.shard;
            let step = shard.gates.fire_timers(
                &shard.store,
                &mut shard.mail,
                &mut shard.alarm,
                family.now,
            );
            if let Some(outcome) = step.unwrap().and_then(|step| step.outcome) {
                family.commit(outcome);
            }
            family.wake_next(Duration::ZERO);
            family.deliver();
            let ready = family.runs.iter().find(|run| {
                run.state().is_running() && run.state().awaited_permit(WORKFLOW).is_none()
            });
            if let Some(id) = ready.map(|run| run.workflow_id().to_owned()) {
                family.work(&id, vec![completion()]);
                family.deliver();
                self.begun.push((id, family.now.since(NOW).as_secs()));
            }
            family.now = family.now + Duration::from_millis(100);
        }
    }

    fn times(&self, prefix: &str) -> Vec<u64> {
        self.begun.iter().filter(|(id, _)| id.starts_with(prefix)).map(|(_, at)| *at).collect()
    }
}

#[test]
fn work_under_two_exhausted_rates_starts_at_its_second_turn() {
    let mut rates = TwoRates::exhausted("1/10s", "1/10s");
    rates.run_until(40);
    assert_eq!(rates.times("both"), [26]);
    assert_eq!(rates.times("key"), [0, 10, 36]);
    assert_eq!(rates.times("shared"), [5, 16, 36], "a shared start waits one second at most");
}

#[test]
fn a_much_slower_shared_rate_does_not_stop_the_other_work_of_a_key() {
    let mut rates = TwoRates::exhausted("1/10s", "1/2m");
    rates.run_until(200);
    assert_eq!(rates.times("key").len(), 20);
}
