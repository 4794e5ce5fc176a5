//! Checks worker versions. A pinned run's tasks go only to its version. A ramp chooses workflows by their
//! IDs, and as many as its percentage says.

use std::collections::BTreeMap;

use everspan_proto::{enums::VersioningBehavior, history::history_event::Attributes};
use everspan_types::Version;

use crate::{
    histories::{Histories, Run},
    record::Observations,
};

/// Largest allowed deviation of a ramp from its percentage, in standard deviations.
const DEVIATION_MAX: f64 = 5.0;

/// Adds all violations to `wrong`.
pub(crate) fn check(record: &Observations, histories: &Histories, wrong: &mut Vec<String>) {
    for task in &record.handed_out {
        let Some(run) = histories.runs.get(&task.run) else { continue };
        if let Some(version) = pinned_version(run, task.event)
            && task.by.as_ref() != Some(&version)
        {
            wrong.push(format!(
                "run {} is pinned to version {version}, and a worker of {:?} got the task of event {}",
                run.id, task.by, task.event
            ));
        }
    }
    ramps(record, histories, wrong);
}

/// The version that a run was pinned to before an event.
fn pinned_version(run: &Run, before: i64) -> Option<Version> {
    let mut pinned = None;
    for event in run.events.iter().take_while(|event| event.event_id < before) {
        match &event.attributes {
            Some(Attributes::WorkflowExecutionStartedEventAttributes(a)) => {
                pinned = a.inherited_pinned_version.as_ref().map(Version::from_proto);
            }
            Some(Attributes::WorkflowTaskCompletedEventAttributes(a)) => {
                let is_pinned = a.versioning_behavior() == VersioningBehavior::Pinned;
                let version = a.deployment_version.as_ref().filter(|_| is_pinned);
                pinned = version.map(Version::from_proto);
            }
            _ => {}
        }
    }
    pinned
}

/// A workflow that moves at some percentage also moves at every higher one.
fn ramps(record: &Observations, histories: &Histories, wrong: &mut Vec<String>) {
    // By workflow ID: the highest percentage at which it stayed, and the lowest at which it moved.
    let mut seen: BTreeMap<&str, (f32, f32)> = BTreeMap::new();
    let (mut expected, mut variance, mut moved) = (0.0, 0.0, 0.0);
    for task in record.handed_out.iter().filter(|task| task.is_first) {
        let (Some(run), Some(route)) = (histories.runs.get(&task.run), &task.route) else {
            continue;
        };
        let Some(Attributes::WorkflowExecutionStartedEventAttributes(a)) =
            run.events.first().and_then(|event| event.attributes.as_ref())
        else {
            continue;
        };
        if a.inherited_pinned_version.is_some() || run.copied_up_to > 0 {
            continue;
        }
        let ramp = route.ramp.as_ref().filter(|ramp| ramp.target.version != route.current.version);
        let Some(ramp) = ramp else {
            if task.by != route.current.version {
                wrong.push(format!("the first task of run {} went to {:?}", run.id, task.by));
            }
            continue;
        };
        let moves = task.by == ramp.target.version;
        if !moves && task.by != route.current.version {
            wrong.push(format!("the first task of run {} went to {:?}", run.id, task.by));
        }
        let is_new = !seen.contains_key(run.workflow_id.as_str());
        let (stayed, went) = seen.entry(&run.workflow_id).or_insert((-1.0, f32::MAX));
        if moves {
            *went = went.min(ramp.percentage);
        } else {
            *stayed = stayed.max(ramp.percentage);
        }
        if *stayed >= *went {
            wrong.push(format!(
                "workflow {} moved with {went} % of all, and stayed with {stayed} %",
                run.workflow_id
            ));
        }
        if is_new {
            let part = f64::from(ramp.percentage) / 100.0;
            expected += part;
            variance += part * (1.0 - part);
            moved += f64::from(u8::from(moves));
        }
    }
    if (moved - expected).abs() > DEVIATION_MAX * variance.sqrt() + 0.5 {
        wrong.push(format!("ramps moved {moved} workflows, and should have moved {expected:.1}"));
    }
}
