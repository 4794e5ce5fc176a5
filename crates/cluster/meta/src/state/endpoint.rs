//! Nexus endpoints: each maps a name to the workers that run its operations.

use std::sync::Arc;

use everspan_proto::{common::Payload, nexus_api as api};
use everspan_storage::Batch;
use everspan_types::{Error, NamespaceId, OWN_NAMESPACE, Result, Time, encode, wire};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Meta, Snapshot, VERSION};
use crate::namespace::Namespace;

/// A Nexus endpoint.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Endpoint {
    /// The endpoint's permanent ID.
    pub id: Uuid,
    /// The endpoint's version. It starts at 1, and increases with each change.
    pub version: i64,
    /// When the endpoint was created.
    pub created: Time,
    /// When the endpoint last changed, if ever.
    pub modified: Option<Time>,
    pub spec: EndpointSpec,
}

/// The parts of an endpoint that users can change.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct EndpointSpec {
    /// The name that callers use.
    pub name: String,
    #[serde(with = "wire::optional")]
    pub description: Option<Payload>,
    /// The namespace of the workers that handle the endpoint. For a target outside the cluster it is [`OWN_NAMESPACE`],
    /// whose built-in workers forward the calls.
    pub namespace: NamespaceId,
    /// The task queue of the workers. For a target outside the cluster, its URL.
    pub queue: String,
}

impl EndpointSpec {
    /// The URL of a target outside the cluster. None for other endpoints.
    #[must_use]
    pub fn external_url(&self) -> Option<&str> {
        (self.namespace == OWN_NAMESPACE).then_some(self.queue.as_str())
    }
}

fn row(id: Uuid) -> Vec<u8> {
    [&b"x"[..], id.as_bytes()].concat()
}

impl Snapshot {
    /// The endpoint with this name.
    #[must_use]
    pub fn endpoint_named(&self, name: &str) -> Option<&Endpoint> {
        self.endpoints.values().find(|endpoint| endpoint.spec.name == name)
    }

    /// The namespace of an endpoint's workers. None if the target is outside the cluster.
    #[must_use]
    pub fn target_of(&self, endpoint: &Endpoint) -> Option<&Arc<Namespace>> {
        self.by_id.get(&endpoint.spec.namespace)
    }

    /// The endpoint in the API's form. None if its namespace is unknown.
    #[must_use]
    pub fn describe_endpoint(&self, endpoint: &Endpoint) -> Option<api::Endpoint> {
        let Endpoint { id, version, created, modified, spec } = endpoint;
        let variant = if let Some(url) = spec.external_url() {
            let external = api::endpoint_target::External { url: url.to_owned() };
            Some(api::endpoint_target::Variant::External(external))
        } else {
            let worker = api::endpoint_target::Worker {
                namespace: self.by_id.get(&spec.namespace)?.name.clone(),
                task_queue: spec.queue.clone(),
            };
            Some(api::endpoint_target::Variant::Worker(worker))
        };
        Some(api::Endpoint {
            version: *version,
            id: id.to_string(),
            spec: Some(api::EndpointSpec {
                name: spec.name.clone(),
                description: spec.description.clone(),
                target: Some(api::EndpointTarget { variant }),
            }),
            created_time: Some(created.to_proto()),
            last_modified_time: modified.map(Time::to_proto),
            url_prefix: format!("/nexus/endpoints/{id}/services"),
        })
    }
}

impl Meta {
    pub(crate) fn load_endpoint(&mut self, endpoint: Endpoint) {
        self.snapshot.endpoints.insert(endpoint.id, endpoint);
    }

    fn put_endpoint(&mut self, endpoint: Endpoint) -> Batch {
        let mut batch = Batch::default();
        batch.put(row(endpoint.id), encode(VERSION, &endpoint));
        self.load_endpoint(endpoint);
        batch
    }

    /// Checks that the endpoint's target namespace still exists: it may have been deleted since the caller looked.
    fn check_target(&self, spec: &EndpointSpec) -> Result<()> {
        if spec.external_url().is_some() {
            return Ok(());
        }
        if self.snapshot.mode_of(spec.namespace).rules().exists {
            return Ok(());
        }
        let namespace = self.snapshot.by_id.get(&spec.namespace);
        Err(Error::FailedPrecondition(format!(
            "could not verify namespace referenced by target exists: Namespace {} is not found.",
            namespace.map_or_else(|| spec.namespace.to_string(), |found| found.name.clone())
        )))
    }

    /// Adds a Nexus endpoint.
    ///
    /// # Errors
    /// `ALREADY_EXISTS` if the name is taken, `FAILED_PRECONDITION` if the namespace is gone.
    pub fn create_endpoint(&mut self, now: Time, id: Uuid, spec: EndpointSpec) -> Result<Batch> {
        self.check_target(&spec)?;
        if self.snapshot.endpoint_named(&spec.name).is_some() {
            return Err(Error::AlreadyExists(format!(
                "error creating Nexus endpoint. Endpoint with name {} already registered",
                spec.name
            )));
        }
        Ok(self.put_endpoint(Endpoint { id, version: 1, created: now, modified: None, spec }))
    }

    /// Changes an endpoint, if it still has the version that the caller saw.
    ///
    /// # Errors
    /// `NOT_FOUND` if it does not exist, `FAILED_PRECONDITION` if it has changed or its namespace is gone,
    /// `ALREADY_EXISTS` if the name is taken.
    pub fn update_endpoint(
        &mut self,
        now: Time,
        id: Uuid,
        version: i64,
        spec: EndpointSpec,
    ) -> Result<Batch> {
        self.check_target(&spec)?;
        let Some(old) = self.snapshot.endpoints.get(&id).cloned() else {
            return Err(Error::not_found(format!(
                "error updating Nexus endpoint. endpoint ID {id} not found"
            )));
        };
        if old.version != version {
            return Err(Error::FailedPrecondition(format!(
                "nexus endpoint version mismatch. received: {version} expected {}",
                old.version
            )));
        }
        if self.snapshot.endpoint_named(&spec.name).is_some_and(|other| other.id != id) {
            return Err(Error::AlreadyExists(format!(
                "error updating Nexus endpoint. Endpoint with name {} already registered",
                spec.name
            )));
        }
        let version = version + 1;
        Ok(self.put_endpoint(Endpoint { version, modified: Some(now), spec, ..old }))
    }

    /// Removes a Nexus endpoint.
    ///
    /// # Errors
    /// `NOT_FOUND` if it does not exist.
    pub fn delete_endpoint(&mut self, id: Uuid) -> Result<Batch> {
        if self.snapshot.endpoints.remove(&id).is_none() {
            return Err(Error::not_found(format!("error deleting nexus endpoint with ID: {id}")));
        }
        let mut batch = Batch::default();
        batch.set(row(id), None);
        Ok(batch)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn spec(name: &str) -> EndpointSpec {
        let namespace = NamespaceId(Uuid::from_u128(7));
        EndpointSpec { name: name.into(), description: None, namespace, queue: "queue".into() }
    }

    #[test]
    fn endpoint_changes_reject_duplicate_names_and_stale_versions() {
        let (mut meta, now) = (Meta::default(), Time::from_millis(1));
        let [one, two] = [1, 2].map(Uuid::from_u128);
        assert!(matches!(
            meta.create_endpoint(now, one, spec("one")),
            Err(Error::FailedPrecondition(_))
        ));
        meta.ensure(spec("one").namespace, "default").unwrap();
        let mut rows = meta.create_endpoint(now, one, spec("one")).unwrap().ops;
        assert!(matches!(
            meta.create_endpoint(now, two, spec("one")),
            Err(Error::AlreadyExists(_))
        ));
        rows.extend(meta.create_endpoint(now, two, spec("two")).unwrap().ops);
        assert!(matches!(
            meta.update_endpoint(now, two, 1, spec("one")),
            Err(Error::AlreadyExists(_))
        ));
        rows.extend(meta.update_endpoint(now, two, 1, spec("three")).unwrap().ops);
        assert!(matches!(
            meta.update_endpoint(now, two, 1, spec("four")),
            Err(Error::FailedPrecondition(_))
        ));
        assert_eq!(meta.snapshot.endpoint_named("three").unwrap().version, 2);
        let rows: Vec<_> = rows.into_iter().filter_map(|(k, v)| Some((k, v?))).collect();
        assert_eq!(Meta::load(&rows).unwrap().snapshot.endpoints, meta.snapshot.endpoints);
        meta.delete_endpoint(two).unwrap();
        assert!(matches!(meta.delete_endpoint(two), Err(Error::NotFound(_))));
    }

    #[test]
    fn endpoint_with_an_external_target_needs_no_namespace() {
        let (mut meta, id) = (Meta::default(), Uuid::from_u128(1));
        let url = "https://example.com/nexus";
        let spec = EndpointSpec { namespace: OWN_NAMESPACE, queue: url.into(), ..spec("out") };
        meta.create_endpoint(Time::from_millis(1), id, spec).unwrap();
        let endpoint = meta.snapshot.endpoint_named("out").unwrap();
        let shown = meta.snapshot.describe_endpoint(endpoint).unwrap().spec.unwrap();
        let external = api::endpoint_target::External { url: url.into() };
        let expected = api::endpoint_target::Variant::External(external);
        assert_eq!(shown.target.unwrap().variant, Some(expected));
    }
}
