//! Applies a namespace's limits on payloads, and checks new ones.

use std::borrow::Cow;

use everspan_memory::budget;
use everspan_types::{
    Error, Limits, NamespaceId, Result, TaskToken,
    size_limits::{ExceededSize, SizeOverrides, request_bytes_max},
};
use prost::Message;
use tonic::{Code, Status};

use super::Frontend;
use crate::validate::BLOB_TOO_LARGE;

impl Frontend {
    /// The limits of a namespace.
    pub(crate) fn limits_of(&self, namespace: NamespaceId) -> Cow<'_, Limits> {
        self.limits().with_sizes(self.meta().snapshot().size_overrides(namespace))
    }

    /// The same by name. An unknown namespace has the configured limits.
    pub(crate) fn limits_in(&self, namespace: &str) -> Cow<'_, Limits> {
        let snapshot = self.meta().snapshot();
        let own = snapshot.by_name.get(namespace).map(|known| snapshot.size_overrides(known.id));
        self.limits().with_sizes(own.unwrap_or_default())
    }

    /// `text` with the figures and the remedy, if a payload is too large for a namespace.
    pub(crate) fn oversize_message(
        &self,
        namespace: &str,
        payload: Option<&impl Message>,
        text: &str,
    ) -> Option<String> {
        let bytes = payload?.encoded_len();
        Some(self.limits_in(namespace).exceeded_payload(bytes)?.message(text, namespace))
    }

    /// Refuses an oversized payload.
    pub(crate) fn check_blob(&self, namespace: &str, payload: Option<&impl Message>) -> Result<()> {
        self.oversize_message(namespace, payload, BLOB_TOO_LARGE)
            .map_or(Ok(()), |text| Err(Error::invalid(text)))
    }

    /// The namespace of a worker's request, which need not name one.
    pub(super) fn task_namespace<'a>(&self, name: &'a str, token: &[u8]) -> Cow<'a, str> {
        let of_token = || {
            let id = TaskToken::from_bytes(token).ok()?.namespace;
            Some(self.meta().snapshot().by_id.get(&id)?.name.clone())
        };
        name.is_empty().then(of_token).flatten().map_or(name.into(), Cow::Owned)
    }

    /// The largest request that is read. One whose namespace is not known yet gets the highest limit of any.
    pub(crate) fn request_bytes_max(&self, configured: usize, namespace: Option<&str>) -> usize {
        let (snapshot, default) = (self.meta().snapshot(), self.limits().blob_size_max);
        let own =
            |id: &NamespaceId| usize::try_from(snapshot.size_overrides(*id).payload_bytes?).ok();
        let payload = match namespace.filter(|name| !name.is_empty()) {
            _ if snapshot.limits.is_empty() => None,
            Some(name) => snapshot.by_name.get(name).and_then(|known| own(&known.id)),
            None => snapshot.limits.keys().filter_map(own).chain([default]).max(),
        };
        request_bytes_max(configured, payload.unwrap_or(default))
    }

    /// Checks size limits against the memory budgets of all nodes that respond.
    ///
    /// # Errors
    /// See [`SizeOverrides::check`].
    pub fn check_size_limits(&self, own: SizeOverrides, is_archived: bool) -> Result<()> {
        let others = self.peers().statuses().into_values();
        let others = others.filter_map(|status| Some(status.usage?.memory?.budget_bytes));
        let smallest = others.filter(|bytes| *bytes > 0).fold(budget().limit() as u64, u64::min);
        own.check(self.limits(), smallest, is_archived)
    }
}

/// Adds the remedy to the refusal of an oversized gRPC message. Leaves any other status as it is.
pub(super) fn with_remedy(status: Status, limit: usize, namespace: Option<&str>) -> Status {
    let text = status.message();
    if status.code() != Code::ResourceExhausted || !text.starts_with("grpc: received message") {
        return status;
    }
    // Decompression stops one byte beyond the limit.
    let size =
        text.split(['(', ' ']).filter_map(|word| word.parse().ok()).fold(limit + 1, usize::max);
    match ExceededSize::of_payload(size, limit) {
        Some(exceeded) => {
            Status::resource_exhausted(exceeded.message(text, namespace.unwrap_or("NAME")))
        }
        None => status,
    }
}
