//! Creates, changes and deletes namespaces and their search attributes.

use everspan_proto::{enums::IndexedValueType, workflowservice as api};
use everspan_storage::Batch;
use everspan_types::{Error, NamespaceId, Result, Time, encode};

use super::{Meta, Snapshot, VERSION, namespace_row, queues::queue_row};
use crate::namespace::{AttributeTypes, Namespace, NamespaceLifecycle, RETENTION_DEFAULT};

/// Longest name of a search attribute, in bytes. All attributes of a namespace share one row.
const ATTRIBUTE_NAME_MAX: usize = 1_000;
/// Maximum number of custom search attributes of one type in a namespace.
const ATTRIBUTES_MAX: usize = 100;
/// Prefix of the search attribute names that are reserved for the server.
const RESERVED: &str = "Temporal";
/// A deleted namespace's new name ends with at least this many characters of its ID. As in the Temporal server.
const SUFFIX: usize = 5;
/// Maximum number of purged namespace IDs that are remembered. The oldest are dropped first.
const PURGED_MAX: usize = 10_000;

impl Snapshot {
    /// The new name of a deleted namespace.
    pub(crate) fn name_of_deleted(&self, namespace: &Namespace) -> String {
        if namespace.state == NamespaceLifecycle::Deleted {
            return namespace.name.clone();
        }
        let (name, id) = (&namespace.name, namespace.id.to_string());
        let named = |length| format!("{name}-deleted-{}", &id[..length]);
        let is_free = |name: &String| !self.by_name.contains_key(name);
        (SUFFIX..id.len()).map(named).find(is_free).unwrap_or_else(|| named(id.len()))
    }
}

impl Meta {
    /// Registers a namespace, unless the cluster already has `max` of them.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`, `ALREADY_EXISTS`, or `FAILED_PRECONDITION` over the limit.
    pub fn register(
        &mut self,
        id: NamespaceId,
        r: &api::RegisterNamespaceRequest,
        max: usize,
    ) -> Result<Batch> {
        let namespace = Namespace::register(id, r)?;
        if self.snapshot.by_name.contains_key(&namespace.name) {
            return Err(Error::NamespaceAlreadyExists(format!(
                "Namespace \"{}\" already exists",
                namespace.name
            )));
        }
        if self.snapshot.by_name.len() >= max {
            return Err(Error::FailedPrecondition(format!(
                "the limit of {max} namespaces is reached"
            )));
        }
        let mut batch = Batch::default();
        self.store(namespace, &mut batch);
        Ok(batch)
    }

    /// Registers a namespace with defaults unless it exists.
    ///
    /// # Errors
    /// Like [`Meta::register`], except for the limit.
    pub fn ensure(&mut self, id: NamespaceId, name: &str) -> Result<Batch> {
        if self.snapshot.by_name.contains_key(name) {
            return Ok(Batch::default());
        }
        let seconds = i64::try_from(RETENTION_DEFAULT.as_secs()).unwrap_or(i64::MAX);
        let request = api::RegisterNamespaceRequest {
            namespace: name.to_owned(),
            workflow_execution_retention_period: Some(prost_types::Duration { seconds, nanos: 0 }),
            ..Default::default()
        };
        self.register(id, &request, usize::MAX)
    }

    /// Returns a copy of a namespace to change. Fails if it is deleted or soft-deleted.
    fn live(&self, name: &str) -> Result<Namespace> {
        let namespace = self.snapshot.namespace(name)?;
        namespace.check(false)?;
        Ok((*namespace).clone())
    }

    /// Changes a namespace.
    ///
    /// # Errors
    /// `NOT_FOUND`, `INVALID_ARGUMENT`, `FAILED_PRECONDITION` for a deleted one.
    pub fn update(&mut self, r: &api::UpdateNamespaceRequest) -> Result<Batch> {
        let old = self.snapshot.namespace(&r.namespace)?;
        // Operators may extend the retention before a restore lets it apply again.
        if old.state != NamespaceLifecycle::SoftDeleted {
            old.check(false)?;
        }
        let new = old.with_update(r)?;
        let mut batch = Batch::default();
        self.store(new, &mut batch);
        Ok(batch)
    }

    /// Marks a namespace as deprecated.
    ///
    /// # Errors
    /// `NOT_FOUND`, `FAILED_PRECONDITION` for a deleted one.
    pub fn deprecate(&mut self, name: &str) -> Result<Batch> {
        let new = Namespace { state: NamespaceLifecycle::Deprecated, ..self.live(name)? };
        let mut batch = Batch::default();
        self.store(new, &mut batch);
        Ok(batch)
    }

    /// Deletes a namespace. Its name becomes free at once. Until `kept_until`, or while it has executions, the
    /// namespace can be described under a new name.
    ///
    /// # Errors
    /// `NOT_FOUND`; `FAILED_PRECONDITION` while a Nexus endpoint targets the namespace.
    pub fn delete(&mut self, id: NamespaceId, kept_until: Time) -> Result<Batch> {
        let Some(old) = self.snapshot.by_id.get(&id) else {
            return Err(Error::NamespaceNotFound(id.to_string()));
        };
        let mut endpoints = self.snapshot.endpoints.values();
        if let Some(endpoint) = endpoints.find(|endpoint| endpoint.spec.namespace == id) {
            return Err(Error::FailedPrecondition(format!(
                "cannot delete a namespace that is a target of a Nexus endpoint {}",
                endpoint.spec.name
            )));
        }
        let new = old.as_deleted(self.snapshot.name_of_deleted(old), kept_until);
        let mut batch = Batch::default();
        self.store(new, &mut batch);
        Ok(batch)
    }

    /// Removes a deleted namespace once it has no executions left. Only its ID is remembered.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if it is not deleted, or its `kept_until` has not passed.
    pub fn purge(&mut self, id: NamespaceId, now: Time) -> Result<Batch> {
        let Some(namespace) = self.snapshot.by_id.get(&id).cloned() else {
            return Ok(Batch::default());
        };
        if namespace.state != NamespaceLifecycle::Deleted
            || namespace.kept_until.is_some_and(|at| at > now)
        {
            let name = &namespace.name;
            return Err(Error::FailedPrecondition(format!(
                "namespace {name} cannot be removed yet"
            )));
        }
        let mut batch = Batch::default();
        self.snapshot.by_id.remove(&id);
        self.snapshot.by_name.remove(&namespace.name);
        batch.delete(namespace_row(id));
        self.snapshot.queue_configs.retain(|queue, _| {
            let is_others = queue.namespace != id;
            if !is_others {
                batch.delete(queue_row(queue));
            }
            is_others
        });
        self.forget_batches_of(id, &mut batch);
        self.forget_deployments(id, &mut batch);
        self.forget_rules(id, &mut batch);
        self.forget_subscriptions(id, &mut batch);
        self.forget_api_keys(id, &mut batch);
        self.forget_limits(id, &mut batch);
        self.forget_soft_deletion(id, &mut batch);
        self.forget_retention_delay(id, &mut batch);
        self.forget_concurrency(id, &mut batch);
        self.snapshot.purged.insert(id, now);
        batch.put(purged_row(id), encode(VERSION, &now));
        if self.snapshot.purged.len() > PURGED_MAX {
            let oldest = self.snapshot.purged.iter().min_by_key(|(_, at)| **at);
            if let Some(oldest) = oldest.map(|(id, _)| *id) {
                self.forget(&[oldest], &mut batch);
            }
        }
        Ok(batch)
    }

    /// Forgets the IDs of these purged namespaces (deleted ones whose data has been removed).
    pub fn forget_purged(&mut self, ids: &[NamespaceId]) -> Batch {
        let mut batch = Batch::default();
        self.forget(ids, &mut batch);
        batch
    }

    fn forget(&mut self, ids: &[NamespaceId], batch: &mut Batch) {
        for id in ids {
            if self.snapshot.purged.remove(id).is_some() {
                batch.delete(purged_row(*id));
            }
        }
    }

    /// Adds custom search attributes to a namespace. Existing ones stay as they are.
    ///
    /// # Errors
    /// `NOT_FOUND` for the namespace. `INVALID_ARGUMENT` for reserved names, invalid types, and too many
    /// attributes.
    pub fn add_attributes(
        &mut self,
        namespace: &str,
        new: &AttributeTypes,
        is_system: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<Batch> {
        if new.is_empty() {
            return Err(Error::invalid("SearchAttributes are not set on request."));
        }
        for (name, kind) in new {
            if name.is_empty() || name.starts_with(RESERVED) || is_system(name) {
                return Err(Error::invalid(format!(
                    "Search attribute {name} is reserved by system."
                )));
            }
            if name.len() > ATTRIBUTE_NAME_MAX {
                return Err(Error::invalid("Search attribute name length exceeds limit."));
            }
            if IndexedValueType::try_from(*kind).is_err() {
                return Err(Error::invalid(format!("Unknown search attribute type: {kind}.")));
            }
        }
        let mut namespace = self.live(namespace)?;
        let before = namespace.attributes.len();
        for (name, kind) in new {
            if namespace.attributes.contains_key(name) {
                continue;
            }
            let kind_of = IndexedValueType::try_from(*kind).unwrap_or_default();
            let max = if kind_of == IndexedValueType::Unspecified { 0 } else { ATTRIBUTES_MAX };
            if namespace.attributes.values().filter(|k| *k == kind).count() >= max {
                return Err(Error::invalid(format!(
                    "Unable to create search attributes: cannot have more than {max} search \
                     attribute of type {}.",
                    type_name(kind_of)
                )));
            }
            namespace.attributes.insert(name.clone(), *kind);
        }
        let mut batch = Batch::default();
        if namespace.attributes.len() > before {
            self.store(namespace, &mut batch);
        }
        Ok(batch)
    }

    /// Removes custom search attributes from a namespace. Ignores unknown ones.
    ///
    /// # Errors
    /// `NOT_FOUND` for the namespace, `INVALID_ARGUMENT` for system attributes, `FAILED_PRECONDITION` for one
    /// that a concurrency limit uses.
    pub fn remove_attributes(
        &mut self,
        namespace: &str,
        names: &[String],
        is_system: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<Batch> {
        if names.is_empty() {
            return Err(Error::invalid("SearchAttributes are not set on request."));
        }
        let mut namespace = self.live(namespace)?;
        for name in names {
            self.snapshot.check_unused_by_limits(namespace.id, name)?;
            if namespace.attributes.remove(name).is_none() && is_system(name) {
                return Err(Error::invalid(format!(
                    "Unable to remove non-custom search attributes: {name}."
                )));
            }
        }
        let mut batch = Batch::default();
        self.store(namespace, &mut batch);
        Ok(batch)
    }
}

/// The name of a search attribute's type in errors and metadata, such as `Keyword`.
#[must_use]
pub fn type_name(kind: IndexedValueType) -> &'static str {
    match kind {
        IndexedValueType::Unspecified => "Unspecified",
        IndexedValueType::Text => "Text",
        IndexedValueType::Keyword => "Keyword",
        IndexedValueType::Int => "Int",
        IndexedValueType::Double => "Double",
        IndexedValueType::Bool => "Bool",
        IndexedValueType::Datetime => "Datetime",
        IndexedValueType::KeywordList => "KeywordList",
    }
}

fn purged_row(id: NamespaceId) -> Vec<u8> {
    [&b"b"[..], id.0.as_bytes()].concat()
}
