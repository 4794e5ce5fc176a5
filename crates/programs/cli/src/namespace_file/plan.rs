//! Decides what must change so that a namespace matches a file. It calls nothing.

mod ownership;

use std::collections::BTreeSet;

use everspan_admin_api::SetConcurrencyLimitRequest;
use everspan_types::{concurrency::ConcurrencyScope, retention::Retention};
use serde_json::{Value, json};

use super::{
    current::CurrentNamespace,
    definition::{Definition, RETRY_LOST, Settings},
    entry::TomlEntry,
    limits::quota_value,
    notifications::Notification,
    owners::{OwnedParts, Part},
    schedules::ScheduleDefinition,
};
use crate::{retention::RETENTION_DEFAULT, search_attributes::type_name};

/// Omitted parts that a warning names.
const NAMED_MAX: usize = 5;

#[derive(Debug)]
pub(super) enum PlannedAction {
    CreateNamespace(Settings),
    UpdateNamespace {
        settings: Settings,
        old: Retention,
    },
    AddAttribute(String, i32),
    /// None resets it.
    SetQuota(String, Option<u64>),
    SetLimit(SetConcurrencyLimitRequest),
    /// Sets whether a task queue retries lost activities.
    UpdateTaskQueue(String, bool),
    PutNotification {
        name: String,
        new: Notification,
        replaces: bool,
    },
    CreateSchedule(String, ScheduleDefinition),
    UpdateSchedule(String, ScheduleDefinition),
    DeleteSchedule(String),
    DeleteNotification(String),
    DeleteLimit(ConcurrencyScope),
    DeleteAttribute(String),
    /// Stores the keys of an owner's parts.
    ListOwnedParts(String, BTreeSet<String>),
}

#[derive(Debug)]
pub(super) struct PlannedChange {
    /// "create", "change" or "delete".
    pub(super) verb: &'static str,
    pub(super) subject: String,
    differences: Vec<String>,
    /// What it destroys, such as "delete 5 closed runs".
    pub(super) effect: Option<String>,
    pub(super) action: PlannedAction,
}

impl PlannedChange {
    pub(super) fn lines(&self) -> Vec<String> {
        let effect = self.effect.as_ref().map(|effect| format!(", and {effect}"));
        let head = format!("{} {}{}", self.verb, self.subject, effect.unwrap_or_default());
        std::iter::once(head)
            .chain(self.differences.iter().map(|line| format!("  {line}")))
            .collect()
    }

    pub(super) fn is_of_schedule(&self) -> bool {
        use PlannedAction::{CreateSchedule, DeleteSchedule, UpdateSchedule};
        matches!(self.action, CreateSchedule(..) | UpdateSchedule(..) | DeleteSchedule(_))
    }

    pub(super) fn to_json(&self) -> Value {
        json!({ "action": self.verb, "subject": self.subject, "differences": self.differences, "effect": self.effect })
    }
}

/// Each change comes after those that it needs, and deletions come last.
#[derive(Debug, Default)]
pub(super) struct ApplyPlan {
    pub(super) changes: Vec<PlannedChange>,
    /// What only pruning would delete.
    pub(super) omitted: Vec<String>,
    /// What the file omits but cannot prune, because it has another owner or none.
    pub(super) unowned: Vec<String>,
    /// The differences from the file that remain, or may remain.
    pub(super) kept: Vec<String>,
    pub(super) warnings: Vec<String>,
    pub(super) owner: Option<String>,
    pub(super) is_for_other_server: bool,
    owned_parts: OwnedParts,
    prunes: bool,
}

/// The first few of some names.
pub(super) fn short_list(all: &[String]) -> String {
    let (named, others) = all.split_at(all.len().min(NAMED_MAX));
    let more =
        if others.is_empty() { String::new() } else { format!(", and {} more", others.len()) };
    named.join(", ") + &more
}

fn single(name: &str, value: impl Into<Value>) -> TomlEntry {
    let mut entry = TomlEntry::default();
    entry.put(name, value);
    entry
}

impl ApplyPlan {
    pub(super) fn new(
        name: &str,
        desired: &Definition,
        current: &CurrentNamespace,
        prunes: bool,
    ) -> Result<Self, String> {
        let old = &current.definition;
        let mut plan = Self {
            prunes,
            owner: desired.owner.clone(),
            owned_parts: current.owned_parts.clone(),
            is_for_other_server: current.is_other_server,
            ..Self::default()
        };
        plan.settings(name, &desired.settings, current)?;
        for (name, kind) in
            desired.attributes.iter().filter(|(name, _)| !old.attributes.contains_key(*name))
        {
            let entry = single("type", type_name(*kind));
            plan.put(
                format!("search attribute {name}"),
                None,
                &entry,
                PlannedAction::AddAttribute(name.clone(), *kind),
            );
        }
        for (name, limit) in &desired.quotas {
            let entry = |limit: &u64| single(name, quota_value(name, *limit));
            let action = PlannedAction::SetQuota(name.clone(), Some(*limit));
            plan.put(
                format!("limit {name}"),
                old.quotas.get(name).map(entry),
                &entry(limit),
                action,
            );
        }
        plan.limits(desired, old);
        for (name, retries) in &desired.task_queues {
            let old = single(RETRY_LOST, old.task_queues.get(name).copied().unwrap_or(false));
            let action = PlannedAction::UpdateTaskQueue(name.clone(), *retries);
            plan.put(
                format!("task queue {name}"),
                Some(old),
                &single(RETRY_LOST, *retries),
                action,
            );
        }
        for (name, new) in &desired.notifications {
            let old = old.notifications.get(name);
            if old.is_some_and(|old| old.has_same_url.is_none()) {
                let why = match new.url {
                    Some(_) => "this server compares only its origin".to_owned(),
                    None => format!("{} is not set", new.variable),
                };
                plan.kept.push(format!("notification {name} may have another URL: {why}"));
            }
            let mut new = new.clone();
            new.origin = new.origin.or(old.and_then(|old| old.origin.clone()));
            let (entry, replaces) = (new.comparable_entry(), old.is_some());
            let action = PlannedAction::PutNotification { name: name.clone(), new, replaces };
            plan.put(
                format!("notification {name}"),
                old.map(Notification::comparable_entry),
                &entry,
                action,
            );
        }
        plan.schedules(desired, current)?;
        plan.deletions(desired, current);
        plan.list_owned_parts(desired, old);
        Ok(plan)
    }

    fn schedules(
        &mut self,
        desired: &Definition,
        current: &CurrentNamespace,
    ) -> Result<(), String> {
        let listed = current.listed_schedules.iter();
        let left_paused: Vec<_> = listed
            .filter(|(id, old)| {
                old.is_paused && old.owner == self.owner && !desired.schedules.contains_key(*id)
            })
            .collect();
        for (id, new) in &desired.schedules {
            let (subject, count) = (format!("schedule {id}"), self.changes.len());
            let effect = match current.definition.schedules.get(id) {
                Some(old) => {
                    self.kept
                        .extend(new.kept_of(old).iter().map(|kept| format!("{subject} {kept}")));
                    let action = PlannedAction::UpdateSchedule(id.clone(), new.clone());
                    let result = new.over(old);
                    if current.is_other_server && !result.has_memo_of(old) {
                        return Err(format!(
                            "this server cannot change the `owner` or `schedule_memo` of the schedule {id}: delete \
                             the schedule first, or leave them as they are"
                        ));
                    }
                    self.put(
                        subject,
                        Some(old.comparable_entry(id)),
                        &result.comparable_entry(id),
                        action,
                    );
                    (old.is_paused() && !result.is_paused()).then(|| format!("resume {id}"))
                }
                None => {
                    let action = PlannedAction::CreateSchedule(id.clone(), new.clone());
                    self.put(subject, None, &new.comparable_entry(id), action);
                    // A renamed schedule is a new one.
                    let is_alike =
                        |name: &str| !new.is_paused() && new.workflow_type() == Some(name);
                    let paused = left_paused.iter().find(|(_, old)| is_alike(&old.workflow_type));
                    paused.map(|(old, _)| {
                        format!("run {id} although the schedule {old} of the same type is paused")
                    })
                }
            };
            if let Some(change) = self.changes.get_mut(count) {
                change.effect = effect;
            }
        }
        Ok(())
    }

    fn list_owned_parts(&mut self, desired: &Definition, current: &Definition) {
        let Some(owner) = self.owner.clone() else { return };
        let (old, mut new) = (self.owned_parts.list(&owner), desired.part_keys());
        if !self.prunes {
            new.extend(old.intersection(&current.part_keys()).cloned());
        }
        self.put_owned_parts(owner, new);
    }

    /// Keeps the owner's marks on attributes that the plan no longer deletes, so that a later plan can prune them.
    pub(super) fn keep_attribute_marks(&mut self, names: &[String]) {
        let Some(owner) = self.owner.clone() else { return };
        let is_own = |change: &PlannedChange| matches!(&change.action, PlannedAction::ListOwnedParts(name, _) if *name == owner);
        let Some(at) = self.changes.iter().position(is_own).filter(|_| !names.is_empty()) else {
            return;
        };
        if let PlannedAction::ListOwnedParts(_, mut parts) = self.changes.remove(at).action {
            parts.extend(names.iter().map(|name| Part::Attribute(name).key()));
            self.put_owned_parts(owner, parts);
        }
    }

    /// Stores the list of an owner's parts, if it differs.
    fn put_owned_parts(&mut self, owner: String, new: BTreeSet<String>) {
        let old = self.owned_parts.list(&owner);
        let removed = old.difference(&new).map(|part| format!("- {part}"));
        let differences: Vec<_> =
            removed.chain(new.difference(&old).map(|part| format!("+ {part}"))).collect();
        if !differences.is_empty() {
            let subject = format!("list of what {owner} owns");
            let action = PlannedAction::ListOwnedParts(owner, new);
            self.changes.push(PlannedChange {
                verb: "change",
                subject,
                differences,
                effect: None,
                action,
            });
        }
    }

    fn put(
        &mut self,
        subject: String,
        old: Option<TomlEntry>,
        new: &TomlEntry,
        action: PlannedAction,
    ) {
        let verb = if old.is_some() { "change" } else { "create" };
        let differences =
            TomlEntry::differences(old.as_ref().unwrap_or(&TomlEntry::default()), new);
        if old.is_none() || !differences.is_empty() {
            self.changes.push(PlannedChange { verb, subject, differences, effect: None, action });
        }
    }

    fn owns(&self, part: Part<'_>) -> bool {
        self.owned_parts.is_only_of(self.owner.as_deref(), part)
    }

    /// Records a part that the file omits. Returns true if it is to be deleted.
    fn omit(&mut self, subject: &str, is_owned: bool) -> bool {
        match (is_owned, self.prunes) {
            (true, false) => self.omitted.push(subject.to_owned()),
            (false, true) => self.unowned.push(subject.to_owned()),
            _ => {}
        }
        is_owned && self.prunes
    }

    fn delete(&mut self, subject: String, is_owned: bool, action: PlannedAction) {
        if self.omit(&subject, is_owned) {
            let differences = Vec::new();
            self.changes.push(PlannedChange {
                verb: "delete",
                subject,
                differences,
                effect: None,
                action,
            });
        }
    }

    fn settings(
        &mut self,
        name: &str,
        desired: &Settings,
        current: &CurrentNamespace,
    ) -> Result<(), String> {
        let fresh = Settings { retention: Some(RETENTION_DEFAULT), ..Settings::default() };
        let old = if current.exists { &current.definition.settings } else { &fresh };
        let mut new = desired.over(old);
        if desired.retention_completed.is_none()
            && old.retention_completed.is_some()
            && self.omit("retention_completed", self.owns(Part::CompletedRetention))
        {
            new.retention_completed = Some(None);
        }
        for (link, template) in
            new.links.iter_mut().filter(|(link, _)| !desired.links.contains_key(*link))
        {
            if self.omit(&format!("link {link}"), self.owns(Part::Link(link))) {
                template.clear();
            }
        }
        for (kind, time) in &mut new.expected_durations {
            if !desired.expected_durations.contains_key(kind)
                && self.omit(
                    &format!("expected duration of {kind}"),
                    self.owns(Part::ExpectedDuration(kind)),
                )
            {
                *time = None;
            }
        }
        new.periods().with_update(None, None).map_err(|error| error.to_string())?;
        let entry = new.entry();
        let action = match current.exists {
            true => PlannedAction::UpdateNamespace { settings: new, old: old.periods() },
            false => PlannedAction::CreateNamespace(new),
        };
        self.put(format!("namespace {name}"), current.exists.then(|| old.entry()), &entry, action);
        Ok(())
    }

    fn limits(&mut self, desired: &Definition, current: &Definition) {
        for (scope, new) in &desired.limits {
            let (old, mut new) = (current.limits.get(scope), new.clone());
            for (key, own) in old.iter().flat_map(|old| &old.overrides) {
                if !self.prunes && !new.overrides.contains_key(key) {
                    self.omitted.push(format!("override {key} of the limit on {scope}"));
                    new.overrides.insert(key.clone(), own.clone());
                }
            }
            let action = PlannedAction::SetLimit(new.request(scope, old));
            self.put(
                format!("limit on {scope}"),
                old.map(|old| old.entry(scope)),
                &new.entry(scope),
                action,
            );
        }
    }

    fn deletions(&mut self, desired: &Definition, current: &CurrentNamespace) {
        use PlannedAction as Action;
        let old = &current.definition;
        for (id, one) in
            current.listed_schedules.iter().filter(|(id, _)| !desired.schedules.contains_key(*id))
        {
            self.delete(
                format!("schedule {id}"),
                one.owner == self.owner,
                Action::DeleteSchedule(id.clone()),
            );
        }
        let mut delete = |subject: String, part: Part<'_>, action: Action| {
            self.delete(subject, self.owns(part), action)
        };
        for name in
            old.notifications.keys().filter(|name| !desired.notifications.contains_key(*name))
        {
            delete(
                format!("notification {name}"),
                Part::Notification(name),
                Action::DeleteNotification(name.clone()),
            );
        }
        for scope in old.limits.keys().filter(|scope| !desired.limits.contains_key(*scope)) {
            delete(
                format!("limit on {scope}"),
                Part::Limit(scope),
                Action::DeleteLimit(scope.clone()),
            );
        }
        for name in old.task_queues.keys().filter(|name| !desired.task_queues.contains_key(*name)) {
            let action = Action::UpdateTaskQueue(name.clone(), false);
            delete(format!("settings of the task queue {name}"), Part::TaskQueue(name), action);
        }
        for name in old.quotas.keys().filter(|name| !desired.quotas.contains_key(*name)) {
            delete(
                format!("limit {name}"),
                Part::Quota(name),
                Action::SetQuota(name.clone(), None),
            );
        }
        for name in old.attributes.keys().filter(|name| !desired.attributes.contains_key(*name)) {
            let (subject, is_owned) =
                (format!("search attribute {name}"), self.owns(Part::Attribute(name)));
            // With Elasticsearch, Temporal's server removes an attribute from the whole cluster.
            if !current.is_other_server {
                self.delete(subject, is_owned, Action::DeleteAttribute(name.clone()));
            } else if self.prunes && is_owned {
                self.kept.push(format!(
                    "{subject}, because other namespaces of this server may share it"
                ));
            }
        }
    }
}
