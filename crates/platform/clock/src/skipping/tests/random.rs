//! Tests and activities that use the server's clock as SDKs do, at random moments.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

/// Interval at which the server tries to skip time, and at which callers make calls.
const TICK: Duration = Duration::from_millis(20);

/// One step of a caller, with its duration.
#[derive(Clone, Copy, Debug)]
enum CallerStep {
    /// Real time passes.
    Work(Duration),
    /// It sleeps on the server's clock.
    Sleep(Duration),
    /// It awaits the result of a workflow with this duration.
    Await(Duration),
}

/// The progress of a caller in its step.
#[derive(Clone, Copy, Debug)]
enum CallerStage {
    Works {
        until: Duration,
    },
    Sleeps(Sleeper),
    /// It has unlocked time, and is about to wait.
    Unlocked {
        result: Time,
    },
    Waits {
        result: Time,
    },
    /// It has the result, and is about to lock.
    Answered,
}

/// A test, or the attempt of an activity.
#[derive(Debug)]
struct SimulatedCaller {
    steps: Vec<CallerStep>,
    stage: CallerStage,
    /// When the server times it out; `None` for a test.
    timeout: Option<Time>,
}

/// The caller that awaits the workflow with the activities.
const MAIN: u32 = u32::MAX;

struct Simulation {
    skipping: Skipping,
    counted: Duration,
    now: Time,
    callers: BTreeMap<u32, SimulatedCaller>,
    /// No more callers come.
    is_ending: bool,
}

impl Simulation {
    fn new() -> Self {
        let (counted, now) = (Duration::from_secs(100), at(1_000));
        let callers = BTreeMap::new();
        Self { skipping: locked_state(), counted, now, callers, is_ending: false }
    }

    /// Tells `skipping` which activities have a worker.
    fn record_attempts(&mut self) {
        let running = self.callers.iter().filter(|(_, caller)| caller.timeout.is_some());
        let ids: Vec<(i64, u32)> = running.map(|(id, _)| (i64::from(*id), 1)).collect();
        self.skipping.set_attempts(RUN, self.counted, &ids);
    }

    fn begin(&mut self, id: u32, mut steps: Vec<CallerStep>, timeout: Option<Duration>) {
        steps.reverse();
        let stage = CallerStage::Works { until: self.counted };
        let timeout = timeout.map(|after| self.now + after);
        self.callers.insert(id, SimulatedCaller { steps, stage, timeout });
        self.record_attempts();
    }

    /// Awaits the workflow with the activities, which ends after them.
    fn await_all(&mut self) {
        self.skipping.unlock(self.counted, None).unwrap();
        let stage = CallerStage::Unlocked { result: Time::MAX };
        self.callers.insert(MAIN, SimulatedCaller { steps: Vec::new(), stage, timeout: None });
    }

    /// Each caller takes its next step if it can.
    fn act(&mut self) {
        let (now, counted) = (self.now, self.counted);
        self.skipping.wake(now, counted);
        let skipping = &mut self.skipping;
        self.callers.retain(|_, caller| {
            let goes_on = match caller.stage {
                CallerStage::Works { until } => until <= counted,
                CallerStage::Sleeps(sleeper) => !skipping.sleeps(sleeper),
                CallerStage::Answered => {
                    skipping.lock(None);
                    true
                }
                CallerStage::Unlocked { result } => {
                    caller.stage = CallerStage::Waits { result };
                    false
                }
                CallerStage::Waits { .. } => false,
            };
            if !goes_on {
                return true;
            }
            let Some(step) = caller.steps.pop() else { return false };
            caller.stage = match step {
                CallerStep::Work(wait) => CallerStage::Works { until: counted + wait },
                CallerStep::Sleep(wait) => {
                    CallerStage::Sleeps(skipping.sleep(now + wait, counted, true).unwrap())
                }
                CallerStep::Await(wait) => {
                    skipping.unlock(counted, None).unwrap();
                    CallerStage::Unlocked { result: now + wait }
                }
            };
            true
        });
    }

    /// The server does what is due.
    fn serve(&mut self) {
        let are_over = self.is_ending && self.callers.len() == 1;
        for (id, caller) in &mut self.callers {
            let waits = matches!(caller.stage, CallerStage::Waits { .. });
            if waits && *id == MAIN && are_over {
                caller.stage = CallerStage::Answered;
            }
            if matches!(caller.stage, CallerStage::Waits { result } if result <= self.now) {
                caller.stage = CallerStage::Answered;
            }
            // The worker does not notice the timeout.
            caller.timeout = caller.timeout.filter(|at| *at > self.now);
        }
        self.record_attempts();
    }

    /// Skips time if that is allowed, and checks that no caller is surprised.
    fn skip(&mut self) {
        let callers = || self.callers.values();
        let results = callers().filter_map(|caller| match caller.stage {
            CallerStage::Unlocked { result } | CallerStage::Waits { result }
                if result < Time::MAX =>
            {
                Some(result)
            }
            _ => None,
        });
        let due = results.chain(callers().filter_map(|caller| caller.timeout)).min();
        let waiting = callers().filter(|c| matches!(c.stage, CallerStage::Waits { .. })).count();
        let sleeping = callers().filter(|c| matches!(c.stage, CallerStage::Sleeps(_))).count();
        let works = |c: &SimulatedCaller| {
            !matches!(c.stage, CallerStage::Waits { .. } | CallerStage::Sleeps(_))
        };
        let is_working = callers().any(|c| c.timeout.is_some() && works(c));
        self.skipping.record_waits(waiting, self.counted);
        if let SkipDecision::Skip(to) = self.skipping.next(self.now, self.counted, due) {
            assert!(to > self.now && due.is_none_or(|due| to <= due));
            assert!(waiting + sleeping > 0, "time goes on, and nobody waits");
            assert!(!is_working || Some(to) != due, "something happens while an activity works");
            self.now = to;
        }
    }

    fn pass(&mut self, time: Duration) {
        let until = self.counted + time;
        while self.counted < until {
            self.counted += TICK;
            self.now = self.now + TICK;
            self.act();
            self.serve();
            self.skip();
        }
    }
}

#[derive(Clone, Debug)]
enum CallerEvent {
    Begin { steps: Vec<CallerStep>, timeout: Option<Duration> },
    Pass(Duration),
}

fn events() -> impl Strategy<Value = Vec<CallerEvent>> {
    let hours = || (1..100_u32).prop_map(|n| HOUR * n);
    let millis = |max| (0..max).prop_map(ms);
    let step = prop_oneof![
        // Activities of tests end soon.
        millis(140_u64).prop_map(CallerStep::Work),
        hours().prop_map(CallerStep::Sleep),
        hours().prop_map(CallerStep::Await),
    ];
    let steps = prop::collection::vec(step, 1..4);
    let event = prop_oneof![
        (steps, prop::option::of(hours()))
            .prop_map(|(steps, timeout)| CallerEvent::Begin { steps, timeout }),
        millis(1_000_u64).prop_map(CallerEvent::Pass),
    ];
    prop::collection::vec(event, 1..12)
}

proptest! {
    /// Every caller that waits for the clock makes progress, no call is refused, and time is locked at the end.
    #[test]
    fn random_callers_all_finish_and_leave_time_locked(events in events()) {
        let mut world = Simulation::new();
        let is_activity =
            |event: &CallerEvent| matches!(event, CallerEvent::Begin { timeout: Some(_), .. });
        if events.iter().any(is_activity) {
            world.await_all();
        }
        for (id, event) in (0..).zip(events) {
            match event {
                CallerEvent::Begin { steps, timeout } => world.begin(id, steps, timeout),
                CallerEvent::Pass(time) => world.pass(time),
            }
        }
        world.is_ending = true;
        let left = world.callers.len();
        for _ in 0..left {
            // Only the time that passes shows that an activity awaits a result.
            world.pass(Duration::from_secs(30));
        }
        prop_assert!(world.callers.is_empty(), "{:?} wait for ever", world.callers);
        prop_assert_eq!(world.skipping.decide(world.counted, 0), SkipDecision::Locked);
    }
}
