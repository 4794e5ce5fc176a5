//! Decides what must change so that a namespace matches a file. It calls nothing.

use everspan_admin_api::SetConcurrencyLimitRequest;
use everspan_types::{concurrency::ConcurrencyScope, retention::Retention};
use serde_json::{Value, json};

use super::{
    current::CurrentNamespace,
    definition::{Definition, RETRY_LOST, Settings},
    entry::TomlEntry,
    limits::quota_value,
    notifications::Notification,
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
    pub(super) fn to_text(&self) -> String {
        let effect = self.effect.as_ref().map(|effect| format!(", and {effect}"));
        let differences: String =
            self.differences.iter().map(|line| format!("\n  {line}")).collect();
        format!("{} {}{}{differences}", self.verb, self.subject, effect.unwrap_or_default())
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
    prunes: bool,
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
        let (mut plan, old) = (Self { prunes, ..Self::default() }, &current.definition);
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
        for (id, new) in &desired.schedules {
            let subject = format!("schedule {id}");
            match old.schedules.get(id) {
                Some(old) => {
                    let action = PlannedAction::UpdateSchedule(id.clone(), new.clone());
                    plan.put(subject, Some(old.entry(id)), &new.over(old).entry(id), action);
                }
                None => plan.put(
                    subject,
                    None,
                    &new.entry(id),
                    PlannedAction::CreateSchedule(id.clone(), new.clone()),
                ),
            }
        }
        plan.deletions(desired, current);
        Ok(plan)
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

    fn delete(&mut self, subject: String, action: PlannedAction) {
        if self.prunes {
            self.changes.push(PlannedChange {
                verb: "delete",
                subject,
                differences: Vec::new(),
                effect: None,
                action,
            });
        } else {
            self.omitted.push(subject);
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
        if desired.retention_completed.is_none() && old.retention_completed.is_some() {
            match self.prunes {
                true => new.retention_completed = Some(None),
                false => self.omitted.push("retention_completed".into()),
            }
        }
        for (link, template) in &mut new.links {
            match (desired.links.contains_key(link), self.prunes) {
                (true, _) => {}
                (false, true) => template.clear(),
                (false, false) => self.omitted.push(format!("link {link}")),
            }
        }
        for (workflow_type, time) in &mut new.expected_durations {
            match (desired.expected_durations.contains_key(workflow_type), self.prunes) {
                (true, _) => {}
                (false, true) => *time = None,
                (false, false) => {
                    self.omitted.push(format!("expected duration of {workflow_type}"))
                }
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
        let old = &current.definition;
        for id in current.schedule_ids.iter().filter(|id| !desired.schedules.contains_key(*id)) {
            self.delete(format!("schedule {id}"), PlannedAction::DeleteSchedule(id.clone()));
        }
        for name in
            old.notifications.keys().filter(|name| !desired.notifications.contains_key(*name))
        {
            self.delete(
                format!("notification {name}"),
                PlannedAction::DeleteNotification(name.clone()),
            );
        }
        for scope in old.limits.keys().filter(|scope| !desired.limits.contains_key(*scope)) {
            self.delete(format!("limit on {scope}"), PlannedAction::DeleteLimit(scope.clone()));
        }
        for name in old.task_queues.keys().filter(|name| !desired.task_queues.contains_key(*name)) {
            let action = PlannedAction::UpdateTaskQueue(name.clone(), false);
            self.delete(format!("settings of the task queue {name}"), action);
        }
        for name in old.quotas.keys().filter(|name| !desired.quotas.contains_key(*name)) {
            self.delete(format!("limit {name}"), PlannedAction::SetQuota(name.clone(), None));
        }
        for name in old.attributes.keys().filter(|name| !desired.attributes.contains_key(*name)) {
            self.delete(
                format!("search attribute {name}"),
                PlannedAction::DeleteAttribute(name.clone()),
            );
        }
    }

    pub(super) fn omitted_text(&self) -> String {
        let (named, others) = self.omitted.split_at(self.omitted.len().min(NAMED_MAX));
        let more =
            if others.is_empty() { String::new() } else { format!(", and {} more", others.len()) };
        named.join(", ") + &more
    }
}
