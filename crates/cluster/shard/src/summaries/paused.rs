//! Groups a shard's paused workflows and activities by type, and tracks the schedules that a failure has stopped.

use everspan_execution::{
    State, schedule,
    state::pause::{ATTRIBUTE, Pause},
    stopped_schedule,
};
use everspan_types::{NamespaceId, Time, failure::shorten, stuck::PAUSED_BY_RULE};

use super::run_groups::RunGroups;

/// Most groups in a report.
const GROUPS_MAX: usize = 1_000;

/// What is paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum PausedKind {
    /// Activities that a user has paused one by one.
    Activities = 0,
    Workflows = 1,
    /// A schedule that has paused itself after a failed run.
    Schedule = 2,
    /// Activities that a workflow rule has paused.
    RuleActivities = 3,
}

/// The runs in which one type of activity is paused, the paused runs of one workflow type, or one schedule. Give a new
/// field the next tag.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PausedRuns {
    #[prost(bytes = "vec", tag = "1")]
    pub namespace: Vec<u8>,
    #[prost(enumeration = "PausedKind", tag = "2")]
    pub kind: i32,
    /// The type, or the schedule's ID.
    #[prost(string, tag = "3")]
    pub name: String,
    #[prost(uint64, tag = "4")]
    pub runs: u64,
    /// The earliest pause, in nanoseconds since 1970.
    #[prost(uint64, tag = "5")]
    pub since_nanos: u64,
    /// The author and the reason of one of the pauses.
    #[prost(string, tag = "6")]
    pub identity: String,
    #[prost(string, tag = "7")]
    pub reason: String,
}

/// Each group has the times of its pauses, and the author and reason of a recent one.
#[derive(Debug, Default)]
pub(super) struct PausedGroups(RunGroups<(PausedKind, String), (String, String)>);

type PausedEntry = ((PausedKind, String), Time, (String, String));

impl PausedGroups {
    pub(super) fn record(&mut self, state: &State) {
        let found = match state.schedule {
            _ if !state.is_running() => Vec::new(),
            Some(_) => Vec::from_iter(stopped_entry(state)),
            None => pauses(state),
        };
        self.0.record((state.info.namespace, state.info.run_id), found, |old, new| *old = new);
    }

    pub(super) fn has_room_again(&self) -> bool {
        self.0.has_room_again()
    }

    pub(super) fn is_cut(&self, namespace: NamespaceId) -> bool {
        self.0.is_cut(namespace)
    }

    pub(super) fn report(&self, namespace: Option<NamespaceId>) -> Vec<PausedRuns> {
        let (groups, _) = self.0.heaviest(namespace, GROUPS_MAX, |group| group.runs);
        let report = groups.into_iter().map(|group| PausedRuns {
            namespace: group.namespace.0.as_bytes().to_vec(),
            kind: group.key.0 as i32,
            name: group.key.1.clone(),
            runs: group.runs,
            since_nanos: group.first.as_nanos(),
            identity: group.value.0.clone(),
            reason: group.value.1.clone(),
        });
        report.collect()
    }
}

fn pauses(state: &State) -> Vec<PausedEntry> {
    // Almost no run has the attribute, and a run may have thousands of activities.
    if !state.info.search_attributes.indexed_fields.contains_key(ATTRIBUTE) || state.is_standalone()
    {
        return Vec::new();
    }
    let entry = |kind, name: &str, pause: &Pause| {
        let author = pause
            .rule()
            .map_or_else(|| pause.identity.clone(), |id| format!("{PAUSED_BY_RULE}{id}"));
        ((kind, name.to_owned()), state.wall_clock(pause.time), (author, shorten(&pause.reason)))
    };
    let workflow = state.info.paused.iter();
    let workflow =
        workflow.map(|pause| entry(PausedKind::Workflows, &state.info.workflow_type, pause));
    let activities = state.activities.values().filter_map(|activity| {
        let pause = activity.paused.as_ref()?;
        let kind = pause.rule().map_or(PausedKind::Activities, |_| PausedKind::RuleActivities);
        Some(entry(kind, &activity.activity_type, pause))
    });
    workflow.chain(activities).collect()
}

fn stopped_entry(state: &State) -> Option<PausedEntry> {
    let (since, failure) = stopped_schedule(state)?;
    let key = (PausedKind::Schedule, schedule::id_of(&state.info).to_owned());
    Some((key, since, (String::new(), shorten(&failure))))
}
