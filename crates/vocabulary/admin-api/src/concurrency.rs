//! Converts the scopes of concurrency limits from and to their messages.

use everspan_types::{Result, concurrency::ConcurrencyScope as Scope};

use crate::v1::ConcurrencyScope;

impl From<&Scope> for ConcurrencyScope {
    fn from(scope: &Scope) -> Self {
        Self {
            task_queue: scope.task_queue().unwrap_or_default().to_owned(),
            workflow_type: scope.workflow_type().unwrap_or_default().to_owned(),
            by_fairness_key: scope.is_by_key() && scope.attribute().is_none(),
            by_attribute: scope.attribute().unwrap_or_default().to_owned(),
        }
    }
}

impl ConcurrencyScope {
    /// True if each key has places of its own.
    #[must_use]
    pub fn is_by_key(&self) -> bool {
        self.by_fairness_key || !self.by_attribute.is_empty()
    }

    /// The scope that the fields name together.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if they name none.
    pub fn read(&self) -> Result<Scope> {
        let given = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
        let (queue, attribute) = (given(&self.task_queue), given(&self.by_attribute));
        Scope::of(queue, None, given(&self.workflow_type), attribute, self.by_fairness_key)
    }
}
