//! Concurrency limits in the configuration.

use std::fmt;

use everspan_types::{
    Error, amount,
    concurrency::{ConcurrencyScope, StartRates},
};

/// A concurrency limit to create in the namespaces that are created at the start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeclaredLimit {
    pub scope: ConcurrencyScope,
    /// None if unlimited.
    pub permits: Option<u32>,
    pub rates: StartRates,
    pub keeps_newest: bool,
}

impl DeclaredLimit {
    /// Parses the flags of `everspan limits concurrency set` without their dashes, such as
    /// `task-queue=mail by-fairness-key permits=3`. `places` is an alias of `permits`, and `rate` may be repeated.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let (mut queue, mut workflow_type, mut attribute, mut permits) = (None, None, None, None);
        let (mut activity_type, mut rates, mut keep) = (None, Vec::new(), None);
        let mut is_by_fairness_key = false;
        for word in text.split_whitespace() {
            let (field, value) = match word.split_once('=').filter(|(_, value)| !value.is_empty()) {
                Some(("task-queue", name)) => (&mut queue, name),
                Some(("activity-type", name)) => (&mut activity_type, name),
                Some(("workflow-type", name)) => (&mut workflow_type, name),
                Some(("by-attribute", name)) => (&mut attribute, name),
                Some(("permits" | "places", count)) => (&mut permits, count),
                Some(("rate", value)) => {
                    rates.push(value);
                    continue;
                }
                Some(("keep", value @ ("newest" | "all"))) => (&mut keep, value),
                None if word == "by-fairness-key" => {
                    is_by_fairness_key = true;
                    continue;
                }
                _ => {
                    return Err(format!(
                        "{word:?} is not valid in a concurrency limit: expected task-queue=NAME, \
                         activity-type=NAME, workflow-type=NAME, by-fairness-key, by-attribute=NAME, permits=N, \
                         rate=N/PERIOD, keep=newest or keep=all"
                    ));
                }
            };
            if field.replace(value.to_owned()).is_some() {
                return Err(format!("{text:?} sets the same option twice, at {word:?}"));
            }
        }
        let invalid = |error: Error| format!("{text:?}: {error}");
        let scope = ConcurrencyScope::of(
            queue,
            activity_type,
            workflow_type,
            attribute,
            is_by_fairness_key,
        )
        .map_err(invalid)?;
        let rates = (!rates.is_empty()).then(|| rates.join(" + ").parse::<StartRates>());
        let rates = rates.transpose().map_err(invalid)?.unwrap_or_default();
        let keeps_newest = keep.as_deref() == Some("newest");
        if keeps_newest {
            scope.check_keeps_newest().map_err(invalid)?;
        }
        let permits = match permits.as_deref() {
            count
                if count.is_none_or(amount::is_unlimited)
                    && (!rates.is_empty() || keeps_newest) =>
            {
                None
            }
            None => return Err(format!("{text:?} needs permits=N, rate=N/PERIOD or keep=newest")),
            Some(count) => {
                let count = count.parse::<i32>().ok().and_then(|count| u32::try_from(count).ok());
                Some(count.ok_or_else(|| {
                    format!("{text:?} needs permits=N, where N is the maximum number of concurrent executions")
                })?)
            }
        };
        Ok(Self { scope, permits, rates, keeps_newest })
    }
}

impl fmt::Display for DeclaredLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scope = &self.scope;
        for (word, name) in [
            ("task-queue", scope.task_queue()),
            ("activity-type", scope.activity_type()),
            ("workflow-type", scope.workflow_type()),
            ("by-attribute", scope.attribute()),
        ] {
            name.map_or(Ok(()), |name| write!(f, "{word}={name} "))?;
        }
        if scope.is_by_key() && scope.attribute().is_none() {
            f.write_str("by-fairness-key ")?;
        }
        let permits = self.permits.map(|permits| format!("places={permits}"));
        let rates = self.rates.iter().map(|rate| format!("rate={rate}"));
        let keep = self.keeps_newest.then(|| "keep=newest".to_owned());
        f.write_str(&permits.into_iter().chain(rates).chain(keep).collect::<Vec<_>>().join(" "))
    }
}
