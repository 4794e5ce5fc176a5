//! Keeps a plan from changing what belongs to another owner.

use std::collections::{BTreeMap, BTreeSet};

use everspan_types::concurrency::ConcurrencyScope;

use super::{ApplyPlan, PlannedAction, short_list};
use crate::namespace_file::{current::CurrentNamespace, definition::Settings, owners::Part};

/// The keys of the settings that differ.
fn changed_settings(old: &Settings, new: &Settings) -> Vec<String> {
    let (before, after) = (old.periods(), new.periods());
    // A shorter retention for completed runs deletes what the owner of the whole retention meant to keep.
    let is_cut = after.is_shorter_than(before);
    let retention = (before.closed != after.closed || is_cut).then_some(Part::Retention);
    let completed = (before.completed != after.completed).then_some(Part::CompletedRetention);
    let links = new.links.iter().filter(|(name, link)| old.links.get(*name) != Some(link));
    let durations = new.expected_durations.iter();
    let durations =
        durations.filter(|(name, time)| old.expected_durations.get(*name) != Some(time));
    (retention.into_iter().chain(completed))
        .chain(links.map(|(name, _)| Part::Link(name)))
        .chain(durations.map(|(name, _)| Part::ExpectedDuration(name)))
        .map(Part::key)
        .collect()
}

/// The keys of the parts that an action overwrites. Deletions never concern another owner's parts.
fn changed_parts(action: &PlannedAction, old: &Settings) -> Vec<String> {
    match action {
        PlannedAction::UpdateNamespace { settings, .. } => changed_settings(old, settings),
        PlannedAction::SetQuota(name, _) => vec![Part::Quota(name).key()],
        PlannedAction::SetLimit(request) => {
            let scope = request.scope.as_ref().and_then(|scope| scope.read().ok());
            scope.iter().map(|scope: &ConcurrencyScope| Part::Limit(scope).key()).collect()
        }
        PlannedAction::UpdateTaskQueue(name, _) => vec![Part::TaskQueue(name).key()],
        PlannedAction::PutNotification { name, .. } => vec![Part::Notification(name).key()],
        _ => Vec::new(),
    }
}

impl ApplyPlan {
    /// Fails if the plan changes a part of another owner. With `takes_over`, that owner loses the part instead.
    pub(in crate::namespace_file) fn settle_ownership(
        &mut self,
        current: &CurrentNamespace,
        takes_over: bool,
    ) -> Result<(), String> {
        let (owner, old) = (self.owner.as_deref(), &current.definition);
        let actions = self.changes.iter().map(|change| &change.action);
        let changed: BTreeSet<String> =
            actions.clone().flat_map(|action| changed_parts(action, &old.settings)).collect();
        let (mut conflicts, mut remaining) = (Vec::new(), BTreeMap::new());
        for (other, parts) in self.owned_parts.others(owner) {
            conflicts.extend(
                parts.intersection(&changed).map(|part| format!("{part} belongs to {other}")),
            );
            remaining.insert(other.clone(), parts - &changed);
        }
        for action in actions {
            match action {
                PlannedAction::UpdateSchedule(id, _) => {
                    let other = old.schedules.get(id).and_then(|schedule| schedule.owner());
                    let other = other.filter(|other| Some(other.as_str()) != owner);
                    conflicts
                        .extend(other.map(|other| format!("the schedule {id} belongs to {other}")));
                }
                // Other teams' runs depend on a retention that no file has claimed yet.
                PlannedAction::UpdateNamespace { settings, old }
                    if owner.is_some()
                        && settings.periods().is_shorter_than(*old)
                        && self.owned_parts.is_only_of(None, Part::Retention) =>
                {
                    let others = remaining.keys().cloned();
                    let of_schedules =
                        current.listed_schedules.values().filter_map(|one| one.owner.clone());
                    let mut others = others.chain(of_schedules);
                    let other = others.find(|other| Some(other.as_str()) != owner);
                    conflicts.extend(other.map(|other| {
                        format!("a shorter retention also deletes the runs of {other}")
                    }));
                }
                _ => {}
            }
        }
        if !conflicts.is_empty() && !takes_over {
            return Err(format!(
                "{}. Nothing was changed. Rename or remove that in this file, or pass --take-over",
                short_list(&conflicts)
            ));
        }
        self.warnings
            .extend(conflicts.into_iter().map(|conflict| format!("taking over: {conflict}")));
        for (other, parts) in remaining {
            self.put_owned_parts(other, parts);
        }
        Ok(())
    }
}
