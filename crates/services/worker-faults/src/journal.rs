//! Records the faults that fired and what followed from them, within bounds.

mod report;

use std::collections::{HashMap, VecDeque};

use everspan_base::{NamespaceId, RunId, Time};

pub use self::report::FaultReport;
use crate::{FaultPlan, InjectedFault, WorkflowKey};

/// Most faults that are kept, and most repetitions. The oldest is dropped first; the counts stay exact.
const RECORDS_MAX: usize = 10_000;
/// Most failed replays that are kept. The first ones stay.
const REPLAY_FAILURES_MAX: usize = 1_000;
/// Failed replays that each namespace keeps even beyond that limit, so that no tenant hides those of another.
const REPLAY_FAILURES_RESERVED: usize = 10;
/// Most namespaces with records.
const NAMESPACES_MAX: usize = 10_000;
/// Longest name or message in a record, in characters.
const TEXT_MAX: usize = 500;

/// The workflow of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FaultSite {
    /// A later namespace of the same name does not see the record.
    pub namespace_id: NamespaceId,
    pub key: WorkflowKey,
    /// `None` for a client's call.
    pub run_id: Option<RunId>,
    pub time: Time,
    /// The plan's seed at that time.
    pub seed: u64,
}

/// What a fault hits.
#[derive(Clone, Copy, Debug)]
pub enum FaultTarget<'t> {
    WorkflowTask,
    /// A client's call, by its method.
    Call(&'t str),
    /// A signal or an update, by its kind and name.
    Message(&'t str),
    Activity {
        id: &'t str,
        activity_type: &'t str,
        attempt: i32,
    },
}

/// A fault that fired.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FiredFault {
    pub site: FaultSite,
    pub fault: InjectedFault,
    /// Such as `activity pay`.
    pub target: String,
}

/// An activity or a message that faults repeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RepeatedWork {
    pub site: FaultSite,
    /// Such as `activity pay` or `signal add`.
    pub target: String,
    /// `None` for a message, and empty for a local activity.
    pub activity_id: Option<String>,
    pub faults: Vec<InjectedFault>,
    /// Attempts or deliveries so far.
    pub times: i32,
    /// True if no worker has got the activity since the last fault.
    pub is_waiting: bool,
}

/// A run whose worker reported non-determinism.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplayFailure {
    pub site: FaultSite,
    pub workflow_type: String,
    /// The fault that caused the replay, if one did.
    pub fault: Option<InjectedFault>,
    /// The worker's message.
    pub message: String,
}

#[derive(Debug, Default)]
struct NamespaceTotals {
    fired: [u64; InjectedFault::ALL.len()],
    dropped_faults: u64,
    dropped_repetitions: u64,
    lacks_replay_failures: bool,
}

/// What the faults of a server did.
#[derive(Debug, Default)]
pub struct FaultJournal {
    fired: VecDeque<FiredFault>,
    repetitions: VecDeque<RepeatedWork>,
    replay_failures: Vec<ReplayFailure>,
    totals: HashMap<NamespaceId, NamespaceTotals>,
    /// True if a namespace found no room.
    is_full: bool,
}

fn truncate(text: &str) -> String {
    match text.char_indices().nth(TEXT_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

impl ReplayFailure {
    /// Creates a record. Long texts are cut.
    #[must_use]
    pub fn new(
        site: FaultSite,
        workflow_type: &str,
        fault: Option<InjectedFault>,
        message: &str,
    ) -> Self {
        Self { site, workflow_type: truncate(workflow_type), fault, message: truncate(message) }
    }
}

impl FaultJournal {
    fn totals(&mut self, namespace: NamespaceId) -> Option<&mut NamespaceTotals> {
        if self.totals.len() >= NAMESPACES_MAX && !self.totals.contains_key(&namespace) {
            self.is_full = true;
            return None;
        }
        Some(self.totals.entry(namespace).or_default())
    }

    /// Records that a fault fired.
    pub fn record_fault(&mut self, site: FaultSite, fault: InjectedFault, hit: FaultTarget<'_>) {
        let Some(totals) = self.totals(site.namespace_id) else { return };
        totals.fired[fault as usize] += 1;
        let target = truncate(&match hit {
            FaultTarget::WorkflowTask => "a workflow task".to_owned(),
            FaultTarget::Call(name) | FaultTarget::Message(name) => name.to_owned(),
            FaultTarget::Activity { activity_type, .. } => format!("activity {activity_type}"),
        });
        let repetition = |activity_id: Option<&str>, times| RepeatedWork {
            site: site.clone(),
            target: target.clone(),
            activity_id: activity_id.map(str::to_owned),
            faults: vec![fault],
            times,
            is_waiting: activity_id.is_some(),
        };
        match hit {
            FaultTarget::Activity { id, attempt, .. } => match self.activity(site.run_id, id) {
                Some(known) => {
                    known.faults.push(fault);
                    (known.times, known.is_waiting) = (attempt, true);
                }
                None => self.push_repetition(repetition(Some(id), attempt)),
            },
            _ if fault == InjectedFault::RepeatedMessage => {
                self.push_repetition(repetition(None, 2));
            }
            _ => {}
        }
        if self.fired.len() >= RECORDS_MAX
            && let Some(oldest) = self.fired.pop_front()
            && let Some(totals) = self.totals(oldest.site.namespace_id)
        {
            totals.dropped_faults += 1;
        }
        self.fired.push_back(FiredFault { site, fault, target });
    }

    /// Records that a fault discarded the result of a local activity, so that the next task runs it again.
    pub fn record_local_activity(
        &mut self,
        site: FaultSite,
        fault: InjectedFault,
        activity_type: &str,
    ) {
        if self.totals(site.namespace_id).is_none() {
            return;
        }
        self.push_repetition(RepeatedWork {
            site,
            target: truncate(&format!("local activity {activity_type}")),
            activity_id: Some(String::new()),
            faults: vec![fault],
            times: 2,
            is_waiting: false,
        });
    }

    fn push_repetition(&mut self, repetition: RepeatedWork) {
        if self.repetitions.len() >= RECORDS_MAX
            && let Some(oldest) = self.repetitions.pop_front()
            && let Some(totals) = self.totals(oldest.site.namespace_id)
        {
            totals.dropped_repetitions += 1;
        }
        self.repetitions.push_back(repetition);
    }

    /// The latest repetition of an activity with this ID.
    fn activity(&mut self, run_id: Option<RunId>, id: &str) -> Option<&mut RepeatedWork> {
        let is_same = |known: &&mut RepeatedWork| {
            known.site.run_id == run_id && known.activity_id.as_deref() == Some(id)
        };
        self.repetitions.iter_mut().rev().find(is_same)
    }

    /// Records that a worker got a later attempt of an activity.
    pub fn record_retry(&mut self, run_id: RunId, activity_id: &str, attempt: i32) {
        if let Some(known) = self.activity(Some(run_id), activity_id) {
            (known.times, known.is_waiting) = (attempt, false);
        }
    }

    /// Records the first failed replay of a run.
    pub fn record_replay_failure(&mut self, failure: ReplayFailure) {
        if self.replay_failures.iter().any(|known| known.site.run_id == failure.site.run_id) {
            return;
        }
        let namespace = failure.site.namespace_id;
        let own = self.replay_failures.iter().filter(|known| known.site.namespace_id == namespace);
        if self.replay_failures.len() < REPLAY_FAILURES_MAX
            || (own.count() < REPLAY_FAILURES_RESERVED && self.totals(namespace).is_some())
        {
            self.replay_failures.push(failure);
        } else if let Some(totals) = self.totals(namespace) {
            totals.lacks_replay_failures = true;
        }
    }

    /// Removes the records of one namespace.
    pub fn clear_namespace(&mut self, namespace: NamespaceId) {
        self.fired.retain(|one| one.site.namespace_id != namespace);
        self.repetitions.retain(|one| one.site.namespace_id != namespace);
        self.replay_failures.retain(|one| one.site.namespace_id != namespace);
        if let Some(totals) = self.totals.get_mut(&namespace) {
            *totals = NamespaceTotals::default();
        }
    }

    /// The faults that are kept of a workflow, oldest first.
    pub fn faults_of<'j>(
        &'j self,
        namespace: NamespaceId,
        workflow_id: &'j str,
    ) -> impl Iterator<Item = &'j FiredFault> {
        self.fired.iter().filter(move |FiredFault { site, .. }| {
            site.namespace_id == namespace && site.key.workflow_id == workflow_id
        })
    }

    /// The report of one namespace, or of all.
    #[must_use]
    pub fn report(&self, plan: FaultPlan, namespace: Option<NamespaceId>) -> FaultReport {
        let has = |id: NamespaceId| namespace.is_none_or(|desired| desired == id);
        let totals = || self.totals.iter().filter(|(id, _)| has(**id)).map(|(_, totals)| totals);
        let count =
            |fault: &InjectedFault| (*fault, totals().map(|t| t.fired[*fault as usize]).sum());
        let repetitions = self.repetitions.iter().filter(|one| has(one.site.namespace_id));
        let failures = self.replay_failures.iter().filter(|one| has(one.site.namespace_id));
        FaultReport {
            plan,
            counts: InjectedFault::ALL.iter().map(count).filter(|(_, times)| *times > 0).collect(),
            repetitions: repetitions.cloned().collect(),
            replay_failures: failures.cloned().collect(),
            dropped_faults: totals().map(|totals| totals.dropped_faults).sum(),
            dropped_repetitions: totals().map(|totals| totals.dropped_repetitions).sum(),
            lacks_replay_failures: totals().any(|totals| totals.lacks_replay_failures),
            lacks_namespaces: self.is_full
                && namespace.is_none_or(|id| !self.totals.contains_key(&id)),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use uuid::Uuid;

    use super::*;

    pub(crate) fn site(namespace: u128, workflow_id: &str, run: u128) -> FaultSite {
        FaultSite {
            namespace_id: NamespaceId(Uuid::from_u128(namespace)),
            key: WorkflowKey { namespace: "default".into(), workflow_id: workflow_id.into() },
            run_id: Some(RunId(Uuid::from_u128(run))),
            time: Time::ZERO,
            seed: 7,
        }
    }

    #[test]
    fn clearing_fault_journal_of_one_namespace_keeps_others() {
        let mut journal = FaultJournal::default();
        let sites = [site(1, "w", 1), site(2, "w", 2)];
        for site in &sites {
            let signal = FaultTarget::Message("signal a");
            journal.record_fault(site.clone(), InjectedFault::RepeatedMessage, signal);
            journal.record_replay_failure(ReplayFailure::new(site.clone(), "W", None, "m"));
        }
        journal.clear_namespace(sites[0].namespace_id);
        let sizes = sites.map(|site| {
            let report = journal.report(FaultPlan::default(), Some(site.namespace_id));
            let fired = journal.faults_of(site.namespace_id, "w").count();
            (report.total(), fired, report.repetitions.len(), report.replay_failures.len())
        });
        assert_eq!(sizes, [(0, 0, 0, 0), (1, 1, 1, 1)]);
    }

    #[test]
    fn fault_journal_is_bounded_and_reports_dropped_records() {
        let mut journal = FaultJournal::default();
        let (quiet, loud) = (site(1, "w", 0), site(2, "w", 1));
        journal.record_fault(quiet.clone(), InjectedFault::NoCache, FaultTarget::WorkflowTask);
        for _ in 0..RECORDS_MAX + 2 {
            let signal = FaultTarget::Message("signal a");
            journal.record_fault(loud.clone(), InjectedFault::RepeatedMessage, signal);
        }
        for run in 0..=REPLAY_FAILURES_MAX as u128 {
            let long = "ä".repeat(TEXT_MAX + 1);
            journal.record_replay_failure(ReplayFailure::new(site(2, "w", run), "W", None, &long));
        }
        assert_eq!((journal.fired.len(), journal.repetitions.len()), (RECORDS_MAX, RECORDS_MAX));
        let report = journal.report(FaultPlan::default(), Some(loud.namespace_id));
        assert_eq!(report.counts, [(InjectedFault::RepeatedMessage, RECORDS_MAX as u64 + 2)]);
        assert_eq!((report.dropped_faults, report.dropped_repetitions), (2, 2));
        assert!(report.lacks_replay_failures && report.is_cut());
        assert_eq!(report.replay_failures[0].message.chars().count(), TEXT_MAX + 1);
        let report = journal.report(FaultPlan::default(), Some(quiet.namespace_id));
        assert_eq!(report.counts, [(InjectedFault::NoCache, 1)]);
        assert!(report.repetitions.is_empty() && report.replay_failures.is_empty());
        assert_eq!((report.dropped_faults, report.lacks_replay_failures), (1, false));
        assert_eq!(journal.faults_of(quiet.namespace_id, "w").count(), 0);

        let verdict = journal.report(FaultPlan::default(), None).verdict().unwrap();
        assert!(verdict.ends_with("(and over 999 more)"), "{verdict}");
        journal.record_replay_failure(ReplayFailure::new(site(1, "w", 5_000), "W", None, "m"));
        let report = journal.report(FaultPlan::default(), Some(quiet.namespace_id));
        assert_eq!((report.replay_failures.len(), report.lacks_replay_failures), (1, false));
    }
}
