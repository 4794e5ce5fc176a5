//! The causes of failed runs. Runs with one cause can be retried together.

use everspan_types::failure::{FailureRecord, common_words};
use uuid::Uuid;

use crate::pieces::line::Sentence;

/// A failure that runs of one workflow type have in common.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FailureCause {
    pub(crate) workflow_type: String,
    pub(crate) record: FailureRecord,
}

impl FailureCause {
    /// A hash that is equal for runs with the same cause, and short enough for a URL.
    pub(crate) fn key(&self) -> String {
        let parts = format!("{} {}", self.record.cause, self.workflow_type);
        Uuid::new_v5(&Uuid::NAMESPACE_OID, parts.as_bytes()).to_string()
    }

    /// Merges in another run's cause with the same key. The message keeps only the words that both share.
    pub(crate) fn merge(&mut self, other: &Self) {
        self.record.message = common_words(&self.record.message, &other.record.message);
        other.record.running.iter().for_each(|step| self.record.add_running(step));
    }

    /// Describes the cause, such as "Order failed in ship: BadAddress: address unknown".
    pub(crate) fn line(&self) -> Sentence {
        let line = Sentence::default().strong(&self.workflow_type);
        let doubt = if self.record.is_encoded() { ". The messages may differ" } else { "" };
        let error = self.record.headline() + doubt;
        match self.record.step.as_str() {
            _ if self.record.is_workflow_timeout() => line.plain(" timed out"),
            "" => line.plain(format!(" failed: {error}")),
            step => line.plain(" failed in ").strong(step).plain(format!(": {error}")),
        }
    }
}
