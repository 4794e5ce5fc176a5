//! The causes of failed runs. Runs with one cause can be retried together.

use everspan_proto::history::{HistoryEvent, history_event::Attributes};
use uuid::Uuid;

use super::failure;
use crate::pieces::line::Sentence;

/// What a run failed of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FailureCause {
    workflow_type: String,
    /// The type of the activity, child or operation that the failure names; may be empty.
    step: String,
    /// `None` if the run timed out.
    error: Option<String>,
}

/// An error without the words that have digits, such as IDs. Its type stays.
fn masked(error: &str) -> String {
    let mask = |(n, word): (usize, &str)| {
        let is_type = n == 0 && word.ends_with(':') && word.starts_with(char::is_uppercase);
        if !is_type && word.contains(|c: char| c.is_ascii_digit()) {
            "…".to_owned()
        } else {
            word.to_owned()
        }
    };
    error.split(' ').enumerate().map(mask).collect::<Vec<_>>().join(" ")
}

impl FailureCause {
    /// The cause in the event that closed a run. `None` if it neither failed nor timed out.
    pub(crate) fn of(workflow_type: &str, last: &HistoryEvent) -> Option<Self> {
        let (step, error) = match last.attributes.as_ref()? {
            Attributes::WorkflowExecutionFailedEventAttributes(a) => {
                let failure = a.failure.clone().unwrap_or_default();
                (
                    everspan_history::failure::step(&failure).unwrap_or_default().1,
                    Some(failure::headline(&failure)),
                )
            }
            Attributes::WorkflowExecutionTimedOutEventAttributes(_) => (String::new(), None),
            _ => return None,
        };
        Some(Self { workflow_type: workflow_type.to_owned(), step, error })
    }

    /// What runs with the same cause share. It is short enough for an address.
    pub(crate) fn key(&self) -> String {
        let parts =
            serde_json::json!([self.workflow_type, self.step, self.error.as_deref().map(masked)]);
        Uuid::new_v5(&Uuid::NAMESPACE_OID, parts.to_string().as_bytes()).to_string()
    }

    /// Takes in another run's cause with the same key. Words that differ give way.
    pub(crate) fn merge(&mut self, other: &Self) {
        if let (Some(own), Some(other)) = (&mut self.error, &other.error) {
            let words =
                own.split(' ').zip(other.split(' ')).map(|(a, b)| if a == b { a } else { "…" });
            *own = words.collect::<Vec<_>>().join(" ");
        }
    }

    /// "Order failed in ship: BadAddress: address unknown".
    pub(crate) fn line(&self) -> Sentence {
        let line = Sentence::default().strong(&self.workflow_type);
        match (&self.error, self.step.as_str()) {
            (None, _) => line.plain(" timed out"),
            (Some(error), "") => line.plain(format!(" failed: {error}")),
            (Some(error), step) => {
                line.plain(" failed in ").strong(step).plain(format!(": {error}"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cause(error: &str) -> FailureCause {
        FailureCause {
            workflow_type: "Order".into(),
            step: "ship".into(),
            error: Some(error.into()),
        }
    }

    #[test]
    fn numbers_make_no_other_cause() {
        let (mut one, other) =
            (cause("refused order 7001 with 503"), cause("refused order 7002 with 503"));
        assert_eq!(one.key(), other.key());
        one.merge(&other);
        assert_eq!(one.line().text(), "Order failed in ship: refused order … with 503");
        assert_ne!(cause("S3Error: down").key(), cause("Ec2Error: down").key());
    }
}
