//! Concurrency limits in the configuration.

use std::fmt;

use everspan_types::concurrency::ConcurrencyScope;

/// A concurrency limit to create in the namespaces that are created at the start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeclaredLimit {
    pub scope: ConcurrencyScope,
    pub places: u32,
}

impl DeclaredLimit {
    /// Parses the flags of `everspan limits concurrency set` without their dashes, such as
    /// `task-queue=mail by-fairness-key permits=3`. `places` is an alias of `permits`.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let (mut queue, mut workflow_type, mut attribute, mut places) = (None, None, None, None);
        let mut is_by_fairness_key = false;
        for word in text.split_whitespace() {
            let (field, value) = match word.split_once('=').filter(|(_, value)| !value.is_empty()) {
                Some(("task-queue", name)) => (&mut queue, name),
                Some(("workflow-type", name)) => (&mut workflow_type, name),
                Some(("by-attribute", name)) => (&mut attribute, name),
                Some(("permits" | "places", count)) => (&mut places, count),
                None if word == "by-fairness-key" => {
                    is_by_fairness_key = true;
                    continue;
                }
                _ => {
                    return Err(format!(
                        "{word:?} is not valid in a concurrency limit: expected task-queue=NAME, \
                         workflow-type=NAME, by-fairness-key, by-attribute=NAME or permits=N"
                    ));
                }
            };
            if field.replace(value.to_owned()).is_some() {
                return Err(format!("{text:?} sets the same option twice, at {word:?}"));
            }
        }
        let scope = ConcurrencyScope::of(queue, None, workflow_type, attribute, is_by_fairness_key)
            .map_err(|error| format!("{text:?}: {error}"))?;
        let places = places.and_then(|count| count.parse::<i32>().ok()?.try_into().ok());
        let places = places.ok_or_else(|| {
            format!(
                "{text:?} needs permits=N, where N is the maximum number of concurrent executions"
            )
        })?;
        Ok(Self { scope, places })
    }
}

impl fmt::Display for DeclaredLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scope = &self.scope;
        for (word, name) in [
            ("task-queue", scope.task_queue()),
            ("workflow-type", scope.workflow_type()),
            ("by-attribute", scope.attribute()),
        ] {
            name.map_or(Ok(()), |name| write!(f, "{word}={name} "))?;
        }
        if scope.is_by_key() && scope.attribute().is_none() {
            f.write_str("by-fairness-key ")?;
        }
        write!(f, "places={}", self.places)
    }
}
