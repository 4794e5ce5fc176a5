//! How long the runs of a workflow type should take. An open run that takes longer is overdue.
//!
//! The durations are entries of the namespace's data, like [link templates](crate::link_template).

use std::time::Duration;

use crate::{Error, duration, filter::quote};

/// A workflow type follows this prefix in a key of the namespace's data.
const KEY_PREFIX: &str = "everspan.expected-duration.";
/// Most workflow types of one namespace with an expected duration. Each costs a search.
pub const TYPES_MAX: usize = 50;
const DURATION_MAX: Duration = Duration::from_secs(10 * 366 * 86_400);

/// The key of a workflow type's expected duration in the namespace's data.
#[must_use]
pub fn key(workflow_type: &str) -> String {
    format!("{KEY_PREFIX}{workflow_type}")
}

/// The workflow type that has this key in the namespace's data. None for other keys.
#[must_use]
pub fn type_of(key: &str) -> Option<&str> {
    key.strip_prefix(KEY_PREFIX)
}

/// Parses the expected duration of a workflow type, in whole seconds.
///
/// # Errors
/// `INVALID_ARGUMENT`.
pub fn parse(workflow_type: &str, text: &str) -> Result<Duration, Error> {
    if workflow_type.is_empty() {
        return Err(Error::invalid("an expected duration needs a workflow type"));
    }
    let expected = duration::parse(text).map_err(|error| Error::invalid(error.to_string()))?;
    match (Duration::from_secs(1)..=DURATION_MAX).contains(&expected) {
        true => Ok(Duration::from_secs(expected.as_secs())),
        false => Err(Error::invalid("an expected duration must be between a second and ten years")),
    }
}

/// The workflow types and their expected durations in a namespace's data. Skips invalid entries, which an earlier
/// release may have stored.
pub fn all<'d>(
    data: impl IntoIterator<Item = (&'d String, &'d String)>,
) -> impl Iterator<Item = (&'d str, Duration)> {
    let entry = |(key, text): (&'d String, &'d String)| {
        let workflow_type = type_of(key)?;
        Some((workflow_type, parse(workflow_type, text).ok()?))
    };
    data.into_iter().filter_map(entry).take(TYPES_MAX)
}

/// The list filter of a type's overdue runs. A start delay does not count, and a paused run is not overdue.
#[must_use]
pub fn overdue_filter(workflow_type: &str, expected: Duration) -> String {
    let limit = format!("NOW() - '{}'", duration::compact(expected));
    format!(
        "WorkflowType = {} AND ExecutionStatus = 'Running' AND StartTime < {limit} AND ExecutionTime < {limit}",
        quote(workflow_type)
    )
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn namespace_data_yields_only_valid_expected_durations() {
        let entries = [("Order", "1h30m"), ("Zero", "0s"), ("Typo", "soon"), ("", "1h")];
        let mut data = BTreeMap::from(entries.map(|(name, text)| (key(name), text.to_owned())));
        data.insert("team".into(), "1h".into());
        assert_eq!(all(&data).collect::<Vec<_>>(), [("Order", Duration::from_secs(5_400))]);
    }
}
