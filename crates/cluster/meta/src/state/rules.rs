//! Workflow rules. They apply to activities that are about to start.

use std::sync::Arc;

use everspan_proto::rules::{WorkflowRule, workflow_rule_spec::Trigger};
use everspan_storage::Batch;
use everspan_types::{Error, NamespaceId, Result, Time, encode, wire};
use serde::{Deserialize, Serialize};

use super::{Meta, Snapshot, VERSION};

/// Maximum number of workflow rules in a namespace, as in the Temporal server. Each start of an activity checks all of
/// them.
const RULES_MAX: usize = 10;
/// First byte of the database keys under which workflow rules are stored.
pub(crate) const RULE: u8 = b'y';

/// A workflow rule.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Rule {
    pub namespace: NamespaceId,
    /// The rule in the API's form.
    #[serde(with = "wire::message")]
    pub rule: WorkflowRule,
    /// Request ID of the call that created the rule. Repeating the call is idempotent.
    pub request_id: String,
}

impl Rule {
    /// The rule's ID, unique within its namespace.
    #[must_use]
    pub fn id(&self) -> &str {
        self.rule.spec.as_ref().map_or("", |spec| &spec.id)
    }

    /// The predicate of a rule's trigger, which selects the activities that the rule applies to.
    #[must_use]
    pub fn predicate(trigger: &Trigger) -> &str {
        match trigger {
            Trigger::ActivityStart(start) => &start.predicate,
        }
    }

    /// True if the rule has expired.
    #[must_use]
    pub fn is_expired(&self, now: Time) -> bool {
        self.expires().is_some_and(|at| at <= now)
    }

    fn expires(&self) -> Option<Time> {
        self.rule.spec.as_ref()?.expiration_time.as_ref().map(Time::from_proto)
    }
}

fn row(namespace: NamespaceId, id: &str) -> Vec<u8> {
    [&[RULE], &namespace.0.as_bytes()[..], id.as_bytes()].concat()
}

fn unknown_rule_error() -> Error {
    // Code and message as in the Temporal server.
    Error::invalid("Workflow Rule with this ID not Found.")
}

impl Snapshot {
    /// The rules of a namespace by ID. May include expired ones.
    pub fn rules_of(&self, namespace: NamespaceId) -> impl Iterator<Item = &Arc<Rule>> {
        let first = (namespace, String::new());
        self.rules.range(first..).take_while(move |((of, _), _)| *of == namespace).map(|(_, r)| r)
    }

    /// A rule by its ID.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if it does not exist.
    pub fn rule(&self, namespace: NamespaceId, id: &str) -> Result<&Arc<Rule>> {
        self.rules.get(&(namespace, id.to_owned())).ok_or_else(unknown_rule_error)
    }
}

impl Meta {
    pub(crate) fn load_rule(&mut self, rule: Rule) {
        let name = (rule.namespace, rule.id().to_owned());
        self.snapshot.rules.insert(name, Arc::new(rule));
    }

    /// Adds a workflow rule. If the namespace has the maximum number, the rule that expired first is removed to make
    /// room.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the ID is taken or the limit is reached, `NOT_FOUND` if the namespace is gone.
    pub fn create_rule(&mut self, now: Time, rule: Rule) -> Result<Batch> {
        if !self.snapshot.mode_of(rule.namespace).rules().exists {
            return Err(Error::NamespaceNotFound(rule.namespace.to_string()));
        }
        let mut batch = Batch::default();
        if let Ok(old) = self.snapshot.rule(rule.namespace, rule.id()) {
            if !rule.request_id.is_empty() && old.request_id == rule.request_id {
                return Ok(batch);
            }
            return Err(Error::invalid("Workflow Rule with this ID already exists."));
        }
        if self.snapshot.rules_of(rule.namespace).count() >= RULES_MAX {
            let expired = self.snapshot.rules_of(rule.namespace).filter(|r| r.is_expired(now));
            let Some(oldest) = expired.min_by_key(|r| r.expires()).cloned() else {
                return Err(Error::InvalidArgument(format!(
                    "Workflow Rule limit exceeded. Max: {RULES_MAX}"
                )));
            };
            self.remove_rule(oldest.namespace, oldest.id(), &mut batch);
        }
        batch.put(row(rule.namespace, rule.id()), encode(VERSION, &rule));
        self.load_rule(rule);
        Ok(batch)
    }

    /// Removes a workflow rule. Activities that it paused stay paused.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if it does not exist.
    pub fn delete_rule(&mut self, namespace: NamespaceId, id: &str) -> Result<Batch> {
        self.snapshot.rule(namespace, id)?;
        let mut batch = Batch::default();
        self.remove_rule(namespace, id, &mut batch);
        Ok(batch)
    }

    /// Removes all rules of a removed namespace.
    pub(crate) fn forget_rules(&mut self, namespace: NamespaceId, batch: &mut Batch) {
        let ids: Vec<String> =
            self.snapshot.rules_of(namespace).map(|rule| rule.id().to_owned()).collect();
        for id in ids {
            self.remove_rule(namespace, &id, batch);
        }
    }

    fn remove_rule(&mut self, namespace: NamespaceId, id: &str, batch: &mut Batch) {
        self.snapshot.rules.remove(&(namespace, id.to_owned()));
        batch.delete(row(namespace, id));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use everspan_proto::{rules::WorkflowRuleSpec, workflowservice as api};
    use uuid::Uuid;

    use super::*;

    const NAMESPACE: NamespaceId = NamespaceId(Uuid::from_u128(7));

    fn meta() -> Meta {
        let mut meta = Meta::default();
        let day = prost_types::Duration { seconds: 86_400, nanos: 0 };
        let request = api::RegisterNamespaceRequest {
            namespace: "billing".into(),
            workflow_execution_retention_period: Some(day),
            ..Default::default()
        };
        meta.register(NAMESPACE, &request, 10).unwrap();
        meta
    }

    fn rule(id: &str, expires: Option<u64>, request_id: &str) -> Rule {
        let spec = WorkflowRuleSpec {
            id: id.into(),
            expiration_time: expires.map(|at| Time::from_millis(at).to_proto()),
            ..Default::default()
        };
        let rule = WorkflowRule { spec: Some(spec), ..Default::default() };
        Rule { namespace: NAMESPACE, rule, request_id: request_id.into() }
    }

    fn ids(meta: &Meta) -> Vec<String> {
        meta.snapshot().rules_of(NAMESPACE).map(|rule| rule.id().to_owned()).collect()
    }

    #[test]
    fn creating_a_rule_is_idempotent_by_request_id() {
        let (mut meta, now) = (meta(), Time::from_millis(5));
        meta.create_rule(now, rule("a", None, "request")).unwrap();
        assert!(meta.create_rule(now, rule("a", None, "request")).unwrap().ops.is_empty());
        assert!(meta.create_rule(now, rule("a", None, "another")).is_err());
        assert!(meta.create_rule(now, rule("a", None, "")).is_err());
        meta.delete_rule(NAMESPACE, "a").unwrap();
        assert!(meta.delete_rule(NAMESPACE, "a").is_err());
        assert_eq!(ids(&meta), [""; 0]);
    }

    #[test]
    fn new_rule_replaces_an_expired_rule_when_the_namespace_has_the_maximum() {
        let (mut meta, now) = (meta(), Time::from_millis(5));
        meta.create_rule(now, rule("old", Some(5), "")).unwrap();
        for n in 1..RULES_MAX {
            meta.create_rule(now, rule(&n.to_string(), Some(6), "")).unwrap();
        }
        meta.create_rule(now, rule("new", None, "")).unwrap();
        assert!(!ids(&meta).contains(&"old".to_owned()));
        assert_eq!(ids(&meta).len(), RULES_MAX);
        assert!(meta.create_rule(now, rule("newer", None, "")).is_err());
    }
}
