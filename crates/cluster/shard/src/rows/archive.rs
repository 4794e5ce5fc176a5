//! The keys of the rows that track the archiving of a shard's runs.

use everspan_types::{NamespaceId, RunId, Time, slot};
use uuid::Uuid;

/// Key prefix of the closed runs that are waiting to be archived.
pub(crate) const PENDING: &[u8] = b"a";
/// Key prefix of the receipts for runs that are archived.
const RECEIPTS: &[u8] = b"A";
/// Key prefix of the deleted runs that must still be erased from the archive.
pub(crate) const ERASURES: &[u8] = b"e";

pub(crate) fn pending_key(namespace: NamespaceId, closed: Time, run: RunId) -> Vec<u8> {
    [PENDING, namespace.0.as_bytes(), &closed.as_nanos().to_be_bytes(), run.0.as_bytes()].concat()
}

/// Parses the close time and the run ID from the key of a run that waits to be archived.
pub(crate) fn parse_pending(key: &[u8]) -> Option<(Time, RunId)> {
    let (closed, run) = key.get(17..)?.split_first_chunk()?;
    Some((Time::from_nanos(u64::from_be_bytes(*closed)), RunId(Uuid::from_slice(run).ok()?)))
}

pub(crate) fn receipt(run: RunId) -> Vec<u8> {
    [RECEIPTS, run.0.as_bytes()].concat()
}

/// Encodes the value of the row that marks a run as archived: the generation of the archive that stored the run.
pub(crate) fn generation(generation: u32) -> Vec<u8> {
    generation.to_be_bytes().to_vec()
}

pub(crate) fn parse_generation(raw: &[u8]) -> Option<u32> {
    Some(u32::from_be_bytes(raw.try_into().ok()?))
}

/// The first possible key of a namespace's pending deletions from the archive, within one hash slot.
pub(crate) fn erasures_from(namespace: NamespaceId, slot: u16) -> Vec<u8> {
    [ERASURES, namespace.0.as_bytes(), &slot.to_be_bytes()].concat()
}

/// The key of a run's pending deletion from the archive. A caller may name any run ID, so the key has the workflow ID
/// too.
pub(crate) fn erasure(namespace: NamespaceId, workflow_id: &str, run: RunId) -> Vec<u8> {
    let slot = erasures_from(namespace, slot(namespace, workflow_id));
    [&slot[..], run.0.as_bytes(), workflow_id.as_bytes()].concat()
}

/// Parses the workflow ID and the run ID from the key of a pending deletion from the archive.
pub(crate) fn parse_erasure(key: &[u8]) -> Option<(String, RunId)> {
    let (run, workflow_id) = key.get(19..)?.split_first_chunk()?;
    Some((String::from_utf8(workflow_id.to_vec()).ok()?, RunId(Uuid::from_bytes(*run))))
}

/// Encodes the time since which a run has waited to be archived, or to be deleted from the archive.
pub(crate) fn waiting_since(at: Time) -> Vec<u8> {
    at.as_nanos().to_be_bytes().to_vec()
}

pub(crate) fn parse_waiting_since(raw: &[u8]) -> Option<Time> {
    Some(Time::from_nanos(u64::from_be_bytes(raw.try_into().ok()?)))
}
