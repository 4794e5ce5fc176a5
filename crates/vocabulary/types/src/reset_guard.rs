//! Resets that hold only while a certain run is its workflow's latest.
//!
//! The API has no field for that, so the request ID carries it. Nodes of earlier releases ignore the condition.

const PREFIX: &str = "everspan-if-latest:";

/// The request ID of a reset that the shard refuses unless `latest` is the ID of the latest run. An empty ID
/// expects that the latest run is deleted.
#[must_use]
pub fn request_id(latest: &str, unique: &str) -> String {
    format!("{PREFIX}{latest}:{unique}")
}

/// The run that must be the latest, if a request ID names one.
#[must_use]
pub fn expected_run(request_id: &str) -> Option<&str> {
    Some(request_id.strip_prefix(PREFIX)?.split_once(':')?.0)
}
