//! Work under a per-key limit and a shared rate, both of which other work exhausts.

use everspan_execution::state::permits::WORKFLOW;
use everspan_proto::common::Priority;

use super::*;

/// Runs with a worker that is always ready.
struct TwoLimits {
    family: Family,
    /// How long each workflow of the type "Other" runs. The others end at once.
    seconds: u64,
    /// The workflows that have begun, and after how many seconds.
    begun: Vec<(String, u64)>,
}

impl TwoLimits {
    /// `per_key` is a rate, or the seconds for which other work holds the key's only permit. The two limits are never
    /// free at the same moment. Only the workflow "both" needs both.
    fn with_both_exhausted(per_key: &str, shared: &str) -> Self {
        let seconds = per_key.parse().unwrap_or(0);
        let (permits, per_key) = if seconds > 0 {
            (PermitCount::AtMost(1), "unlimited")
        } else {
            (PermitCount::Unlimited, per_key)
        };
        let limits = [
            (1, ConcurrencyScope::WorkflowsByFairnessKey { workflow_type: None }, permits, per_key),
            (
                2,
                ConcurrencyScope::Workflows { workflow_type: LIMITED.into() },
                PermitCount::Unlimited,
                shared,
            ),
        ];
        let limits = limits.map(|(number, scope, permits, rates)| {
            let limit = ConcurrencyLimit {
                state: ConcurrencyState::Active,
                revision: number,
                rates: rates.parse().unwrap(),
                ..ConcurrencyLimit::new(number, scope, permits)
            };
            (number, Arc::new(limit))
        });
        let limits = limits.into();
        let all = ConcurrencyLimits { namespace: NAMESPACE, last_number: 2, revision: 2, limits };
        let family = Family::new(KnownLimits::Some(Arc::new(all)));
        let mut two = Self { family, seconds, begun: Vec::new() };
        two.start("key", "Other", "a");
        two.run_until(5);
        two.start("shared", LIMITED, "");
        two.start("both", LIMITED, "a");
        (0..30).for_each(|n| two.start(&format!("key-{n}"), "Other", "a"));
        two.run_until(12);
        (0..30).for_each(|n| two.start(&format!("shared-{n}"), LIMITED, ""));
        two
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
            let (shard, now) = (&mut family.shard, family.now.since(NOW).as_secs());
            let step = shard.gates.fire_timers(
                &shard.store,
                &mut shard.messages,
                &mut shard.alarm,
                family.now,
            );
            if let Some(outcome) = step.unwrap().and_then(|step| step.outcome) {
                family.commit(outcome);
            }
            family.wake_next(Duration::ZERO);
            family.deliver();
            let admitted = family.runs.iter().filter(|run| {
                run.state().is_running() && run.state().awaited_permit(WORKFLOW).is_none()
            });
            for id in admitted.map(|run| run.workflow_id().to_owned()).collect::<Vec<_>>() {
                let lasts = if id.starts_with("key") { self.seconds } else { 0 };
                match self.begun.iter().find(|(begun, _)| *begun == id) {
                    None => {
                        family.work(&id, Vec::new());
                        self.begun.push((id, now));
                    }
                    Some((_, at)) if now >= at + lasts => family.work(&id, vec![completion()]),
                    Some(_) => {}
                }
                family.deliver();
            }
            family.now = family.now + Duration::from_millis(100);
        }
    }

    fn times(&self, prefix: &str) -> Vec<u64> {
        self.begun.iter().filter(|(id, _)| id.starts_with(prefix)).map(|(_, at)| *at).collect()
    }

    /// The longest time between two starts.
    fn longest_gap(&self, prefixes: [&str; 2]) -> u64 {
        let mut times = prefixes.map(|prefix| self.times(prefix)).concat();
        times.sort_unstable();
        times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap()
    }
}

#[test]
fn workflow_under_two_exhausted_rate_limits_keeps_its_queue_position() {
    let mut two = TwoLimits::with_both_exhausted("1/10s", "1/10s");
    two.run_until(45);
    assert_eq!(two.times("both"), [20]);
    assert_eq!(two.times("key"), [0, 10, 30, 40]);
    assert_eq!(two.times("shared"), [5, 30, 40]);
}

#[test]
fn slow_shared_rate_does_not_block_other_work_of_the_same_key() {
    let mut two = TwoLimits::with_both_exhausted("1/10s", "1/2m");
    two.run_until(200);
    assert_eq!((two.times("both"), two.longest_gap(["key", "both"])), (vec![130], 10));
}

#[test]
fn slow_per_key_rate_delays_shared_rate_by_at_most_one_period() {
    let mut two = TwoLimits::with_both_exhausted("1/2m", "1/10s");
    two.run_until(280);
    assert_eq!(two.times("both").len(), 1);
    assert!(two.longest_gap(["shared", "both"]) <= 22, "{:?}", two.begun);
}

#[test]
fn work_that_waits_for_a_rate_limit_holds_no_concurrency_permit() {
    let mut two = TwoLimits::with_both_exhausted("7", "1/1m");
    two.run_until(100);
    assert_eq!(two.times("both").len(), 1);
    assert!(two.longest_gap(["key", "both"]) <= 8, "{:?}", two.begun);
}

#[test]
fn workflow_behind_long_holders_keeps_permit_for_one_rate_period() {
    let mut two = TwoLimits::with_both_exhausted("43", "1/10s");
    two.run_until(160);
    assert_eq!(two.times("both").len(), 1, "{:?}", two.begun);
    assert!(two.longest_gap(["key", "both"]) <= 43 + 11, "{:?}", two.begun);
}
