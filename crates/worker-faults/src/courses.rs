//! Decides which faults a workflow meets, by its place in its course.

use std::collections::{HashMap, VecDeque};

use crate::{FaultPlan, FaultShares, InjectedFault, WantedVersion, draw::draw};

/// Most workflows whose courses are remembered. The oldest is forgotten first, and would begin again.
const COURSES_MAX: usize = 10_000;
/// Most places of one kind that a course remembers. Then they are counted from the start again.
const PLACES_MAX: usize = 10_000;

/// Names a workflow. Its runs share one course.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct WorkflowKey {
    pub namespace: String,
    pub workflow_id: String,
}

/// An attempt of an activity that a worker gets.
#[derive(Clone, Copy, Debug)]
pub struct ActivityAttempt<'a> {
    pub run_id: &'a str,
    pub activity_id: &'a str,
    pub activity_type: &'a str,
    /// Counts from 1.
    pub attempt: i32,
    pub has_heartbeat_timeout: bool,
}

/// What a client's call meets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallFaults {
    pub is_slow: bool,
    /// The fault that keeps the answer from the client.
    pub refusal: Option<InjectedFault>,
}

/// What a signal or an update meets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessageFaults {
    pub is_late: bool,
    pub is_repeated: bool,
}

/// What the completion of a workflow task meets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TaskFaults {
    /// The worker is busy before it completes the task.
    pub is_busy: bool,
    /// The completion comes too late.
    pub times_out: bool,
    /// The run is reset to this task.
    pub resets: bool,
    /// The worker loses the workflow from its cache.
    pub forgets: bool,
}

#[derive(Debug, Default)]
struct Course {
    task_queue: String,
    workflow_type: String,
    /// How often each place was reached.
    counts: HashMap<String, u32>,
    /// Refusals of a call that its client has to repeat, by method.
    refusals: HashMap<&'static str, usize>,
    /// The place of each activity among those of its type, by run and activity ID.
    activities: HashMap<(String, String), u32>,
    /// True if the last workflow task timed out, so that the next one does not.
    repeats_task: bool,
    was_reset: bool,
    /// How often it went to another version of its workers.
    version_changes: usize,
    /// Faults that no event of the history names yet.
    untold: Vec<InjectedFault>,
}

impl Course {
    fn count(&self, place: &str) -> u32 {
        self.counts.get(place).copied().unwrap_or(0)
    }

    /// Returns how often a place was reached before.
    fn pass(&mut self, place: &str) -> u32 {
        if self.counts.len() >= PLACES_MAX {
            self.counts.clear();
        }
        let count = self.counts.entry(place.to_owned()).or_default();
        *count += 1;
        *count - 1
    }
}

/// A workflow that reaches a place in its course.
struct Visit<'c> {
    seed: u64,
    workflow_id: &'c str,
    shares: FaultShares,
    course: &'c mut Course,
}

impl Visit<'_> {
    fn strikes(&self, fault: InjectedFault, place: &str, count: u32) -> bool {
        let place = [self.workflow_id, fault.name(), place];
        draw(self.seed, &place, count, 100) < self.shares.of(fault).into()
    }

    /// The changes of versions that the workflow meets, in order.
    fn version_changes(&self) -> Vec<InjectedFault> {
        InjectedFault::OF_VERSIONS.into_iter().filter(|fault| self.shares.of(*fault) > 0).collect()
    }
}

/// The courses of all workflows on a server.
#[derive(Debug, Default)]
pub struct Courses {
    plan: FaultPlan,
    by_workflow: HashMap<WorkflowKey, Course>,
    /// The workflows, oldest first.
    order: VecDeque<WorkflowKey>,
}

impl Courses {
    /// Begins all courses with this plan.
    #[must_use]
    pub fn new(plan: FaultPlan) -> Self {
        Self { plan, ..Self::default() }
    }

    /// What is injected.
    #[must_use]
    pub fn plan(&self) -> &FaultPlan {
        &self.plan
    }

    /// Changes the plan, and counts all places from the start again.
    pub fn set_plan(&mut self, plan: FaultPlan) {
        self.plan = plan;
        for course in self.by_workflow.values_mut() {
            let Course { task_queue, workflow_type, .. } = std::mem::take(course);
            *course = Course { task_queue, workflow_type, ..Course::default() };
        }
    }

    fn course(&mut self, key: &WorkflowKey) -> &mut Course {
        if !self.by_workflow.contains_key(key) {
            if self.order.len() >= COURSES_MAX
                && let Some(oldest) = self.order.pop_front()
            {
                self.by_workflow.remove(&oldest);
            }
            self.order.push_back(key.clone());
        }
        self.by_workflow.entry(key.clone()).or_default()
    }

    fn visit<'c>(&'c mut self, key: &'c WorkflowKey) -> Visit<'c> {
        let known = self.course(key);
        let (queue, kind) = (known.task_queue.clone(), known.workflow_type.clone());
        let (seed, shares) = (self.plan.seed, self.plan.shares(&key.namespace, &queue, &kind));
        Visit { seed, workflow_id: &key.workflow_id, shares, course: self.course(key) }
    }

    /// Notes what a workflow is, for rules with a scope.
    pub fn learn(&mut self, key: &WorkflowKey, task_queue: &str, workflow_type: &str) {
        let course = self.course(key);
        task_queue.clone_into(&mut course.task_queue);
        workflow_type.clone_into(&mut course.workflow_type);
    }

    /// A client calls `method` for a workflow. A refused call is expected to come again, and gets through in the end.
    /// Only a call that changes something at once can lose its answer.
    pub fn call(&mut self, key: &WorkflowKey, method: &'static str, changes: bool) -> CallFaults {
        let visit = self.visit(key);
        let count = visit.course.count(method);
        let met = visit.course.refusals.get(method).copied().unwrap_or(0);
        let refusals =
            [InjectedFault::Unavailable, InjectedFault::Exhausted, InjectedFault::Disconnect];
        let can = |fault: &InjectedFault| changes || *fault != InjectedFault::Disconnect;
        let mut refusals =
            refusals.into_iter().filter(can).filter(|f| visit.strikes(*f, method, count));
        let refusal = refusals.nth(met);
        let is_slow = met == 0 && visit.strikes(InjectedFault::SlowCall, method, count);
        if refusal.is_some() {
            visit.course.refusals.insert(method, met + 1);
        } else {
            visit.course.refusals.remove(method);
            visit.course.pass(method);
        }
        CallFaults { is_slow, refusal }
    }

    /// A client sends a signal or an update. `place` is its kind and name.
    pub fn message(&mut self, key: &WorkflowKey, place: &str) -> MessageFaults {
        let visit = self.visit(key);
        let count = visit.course.pass(place);
        MessageFaults {
            is_late: visit.strikes(InjectedFault::LateMessage, place, count),
            is_repeated: visit.strikes(InjectedFault::RepeatedMessage, place, count),
        }
    }

    /// A workflow schedules an activity. Those of one workflow task come in the order of its commands.
    pub fn schedule(&mut self, key: &WorkflowKey, run_id: &str, activity: (&str, &str)) {
        let (activity_id, activity_type) = activity;
        let course = self.course(key);
        let name = (run_id.to_owned(), activity_id.to_owned());
        if course.activities.contains_key(&name) {
            return;
        }
        if course.activities.len() >= PLACES_MAX {
            course.activities.clear();
        }
        let count = course.pass(&format!("activity {activity_type}"));
        course.activities.insert(name, count);
    }

    /// A worker gets an attempt of an activity. Each attempt meets another fault, until none is left.
    pub fn attempt(
        &mut self,
        key: &WorkflowKey,
        attempt: &ActivityAttempt<'_>,
    ) -> Option<InjectedFault> {
        let visit = self.visit(key);
        let name = (attempt.run_id.to_owned(), attempt.activity_id.to_owned());
        let count = visit.course.activities.get(&name).copied().unwrap_or(0);
        let place = format!("activity {}", attempt.activity_type);
        let faults =
            [InjectedFault::LostAnswer, InjectedFault::DeadWorker, InjectedFault::LateHeartbeat];
        let can = |fault: &InjectedFault| {
            *fault != InjectedFault::LateHeartbeat || attempt.has_heartbeat_timeout
        };
        let before = usize::try_from(attempt.attempt - 1).ok()?;
        let mut faults =
            faults.into_iter().filter(can).filter(|f| visit.strikes(*f, &place, count));
        faults.nth(before)
    }

    /// A worker completes a workflow task.
    pub fn task(&mut self, key: &WorkflowKey) -> TaskFaults {
        const PLACE: &str = "task";
        let visit = self.visit(key);
        let count = visit.course.pass(PLACE);
        let strikes = |fault| visit.strikes(fault, PLACE, count);
        let times_out = !visit.course.repeats_task && strikes(InjectedFault::TaskTimeout);
        let faults = TaskFaults {
            is_busy: strikes(InjectedFault::MessageBurst),
            times_out,
            resets: !times_out && !visit.course.was_reset && strikes(InjectedFault::Reset),
            forgets: strikes(InjectedFault::NoCache),
        };
        visit.course.repeats_task = times_out;
        faults
    }

    /// The task queue of a workflow; empty if it is not known.
    #[must_use]
    pub fn task_queue(&self, key: &WorkflowKey) -> String {
        self.by_workflow.get(key).map(|course| course.task_queue.clone()).unwrap_or_default()
    }

    /// The version of the workers that gets a workflow's next task; `None` if any may.
    pub fn version(&mut self, key: &WorkflowKey) -> Option<WantedVersion> {
        let visit = self.visit(key);
        let changes = visit.version_changes();
        let is_newest = match changes.get(visit.course.version_changes) {
            Some(next) => *next == InjectedFault::Rollback,
            None => *changes.last()? == InjectedFault::Upgrade,
        };
        Some(if is_newest { WantedVersion::Newest } else { WantedVersion::Oldest })
    }

    /// One of several versions completes a workflow task. Returns the fault that gives the next one to another.
    pub fn change_version(&mut self, key: &WorkflowKey) -> Option<InjectedFault> {
        const PLACE: &str = "version";
        let visit = self.visit(key);
        let next = *visit.version_changes().get(visit.course.version_changes)?;
        let count = visit.course.pass(PLACE);
        let strikes = visit.strikes(next, PLACE, count);
        visit.course.version_changes += usize::from(strikes);
        strikes.then_some(next)
    }

    /// Notes that a run is reset, so that no other of this workflow is.
    pub fn record_reset(&mut self, key: &WorkflowKey) {
        self.course(key).was_reset = true;
    }

    /// Notes a fault that the next event of the history is to name.
    pub fn record_fault(&mut self, key: &WorkflowKey, fault: InjectedFault) {
        let untold = &mut self.course(key).untold;
        if !untold.contains(&fault) {
            untold.push(fault);
        }
    }

    /// The faults that no event names yet. They count as named from then on.
    pub fn untold(&mut self, key: &WorkflowKey) -> Vec<InjectedFault> {
        std::mem::take(&mut self.course(key).untold)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn courses(rules: &str) -> Courses {
        let rules = rules.split(';').map(|rule| rule.parse().unwrap());
        Courses::new(FaultPlan::new(3, rules))
    }

    fn workflow(id: &str) -> WorkflowKey {
        WorkflowKey { namespace: "n".into(), workflow_id: id.into() }
    }

    fn attempt(activity_id: &str, attempt: i32) -> ActivityAttempt<'_> {
        let (run_id, activity_type) = ("r", "charge");
        ActivityAttempt { run_id, activity_id, activity_type, attempt, has_heartbeat_timeout: true }
    }

    #[test]
    fn a_course_follows_from_the_seed_and_the_id() {
        let course = |seed, id: &str| {
            let mut courses = Courses::new(FaultPlan::new(seed, ["all=50%".parse().unwrap()]));
            let (key, other) = (workflow(id), workflow("other"));
            let mut met = Vec::new();
            for n in 0..20 {
                // What happens to others does not matter.
                for _ in 0..n {
                    courses.task(&other);
                }
                let met_now =
                    (courses.message(&key, "signal a"), courses.call(&key, "Query", false));
                met.push(format!("{met_now:?} {:?}", courses.task(&key)));
            }
            met
        };
        assert_eq!(course(1, "w"), course(1, "w"));
        assert_ne!(course(1, "w"), course(2, "w"));
        assert_ne!(course(1, "w"), course(1, "v"));
    }

    #[test]
    fn the_order_of_answers_does_not_matter() {
        let mut courses = courses("lost-answer=50%");
        let key = workflow("w");
        let ids: Vec<String> = (0..20).map(|n| n.to_string()).collect();
        for id in &ids {
            courses.schedule(&key, "r", (id, "charge"));
        }
        let forwards: Vec<_> =
            ids.iter().map(|id| courses.attempt(&key, &attempt(id, 1))).collect();
        let backwards = ids.iter().rev().map(|id| courses.attempt(&key, &attempt(id, 1)));
        let mut backwards: Vec<_> = backwards.collect();
        backwards.reverse();
        assert_eq!(forwards, backwards);
        assert!(forwards.contains(&None) && forwards.contains(&Some(InjectedFault::LostAnswer)));
    }

    #[test]
    fn everything_gets_through_in_the_end() {
        let mut courses = courses("all=100%, disconnect");
        let key = workflow("w");
        assert!((0..3).all(|n| courses.call(&key, "Read", false).refusal.is_some() == (n < 2)));
        let mut calls = (0..8).map(|_| courses.call(&key, "Start", true).refusal);
        let each = [
            Some(InjectedFault::Unavailable),
            Some(InjectedFault::Exhausted),
            Some(InjectedFault::Disconnect),
            None,
        ];
        assert!(each.into_iter().cycle().take(8).all(|fault| calls.next() == Some(fault)));
        courses.schedule(&key, "r", ("1", "charge"));
        let attempts: Vec<_> =
            (1..6).map(|n| courses.attempt(&key, &attempt("1", n)).is_some()).collect();
        assert_eq!(attempts, [true, true, true, false, false]);
        let tasks: Vec<bool> = (0..4).map(|_| courses.task(&key).times_out).collect();
        assert_eq!(tasks, [true, false, true, false]);
        assert!(courses.task(&key).times_out && courses.task(&key).resets);
        courses.record_reset(&key);
        assert!(!courses.task(&key).resets && !courses.task(&key).resets);
    }

    #[test]
    fn rules_hold_for_what_they_name() {
        let mut courses = courses("none; workflow=Order: no-cache");
        let key = workflow("w");
        assert!(!courses.task(&key).forgets);
        courses.learn(&key, "q", "Order");
        assert!(courses.task(&key).forgets);
        courses.set_plan(FaultPlan::new(1, ["queue=q: message-burst".parse().unwrap()]));
        let faults = TaskFaults { is_busy: true, ..TaskFaults::default() };
        assert_eq!(courses.task(&key), faults);
        assert!(!courses.task(&workflow("v")).is_busy);
    }

    #[test]
    fn a_workflow_goes_up_a_version_and_back() {
        use WantedVersion::{Newest, Oldest};
        let versions = |rules| {
            let (mut courses, key) = (courses(rules), workflow("w"));
            let tasks = (0..4).filter_map(|_| {
                let version = courses.version(&key);
                courses.change_version(&key);
                version
            });
            tasks.collect::<Vec<_>>()
        };
        assert_eq!(versions("upgrade"), [Oldest, Newest, Newest, Newest]);
        assert_eq!(versions("rollback"), [Newest, Oldest, Oldest, Oldest]);
        assert_eq!(versions("rollback, upgrade"), [Oldest, Newest, Oldest, Oldest]);
        assert_eq!(versions("all=100%"), []);
    }

    #[test]
    fn what_no_event_names_is_kept_until_one_does() {
        let mut courses = courses("none");
        let key = workflow("w");
        courses.record_fault(&key, InjectedFault::SlowCall);
        courses.record_fault(&key, InjectedFault::SlowCall);
        assert_eq!(courses.untold(&key), [InjectedFault::SlowCall]);
        assert!(courses.untold(&key).is_empty());
    }

    #[test]
    fn the_oldest_course_is_forgotten() {
        let mut courses = courses("none");
        for n in 0..=COURSES_MAX {
            courses.learn(&workflow(&n.to_string()), "q", "W");
        }
        assert_eq!((courses.by_workflow.len(), courses.order.len()), (COURSES_MAX, COURSES_MAX));
        assert!(!courses.by_workflow.contains_key(&workflow("0")));
    }
}
