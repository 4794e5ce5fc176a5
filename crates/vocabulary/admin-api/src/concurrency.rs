//! Converts the scopes and rates of concurrency limits from and to their messages.

use std::time::Duration;

use everspan_types::{
    Result,
    concurrency::{ConcurrencyScope as Scope, StartRate as Rate},
    stuck::rough,
};

use crate::v1::{ConcurrencyLimit, ConcurrencyScope, Gate, StartRate};

impl From<Rate> for StartRate {
    fn from(Rate { starts, period_ms }: Rate) -> Self {
        Self { starts, period_ms }
    }
}

impl From<StartRate> for Rate {
    fn from(StartRate { starts, period_ms }: StartRate) -> Self {
        Self { starts, period_ms }
    }
}

impl ConcurrencyLimit {
    /// The rate, if the limit has one.
    #[must_use]
    pub fn start_rate(&self) -> Option<Rate> {
        self.rate.map(Rate::from)
    }

    /// The rate as users type it: "100/1m" or "unlimited".
    #[must_use]
    pub fn rate_text(&self) -> String {
        self.start_rate().map_or_else(|| "unlimited".to_owned(), |rate| rate.to_string())
    }
}

impl Gate {
    /// The time until the next start, such as "in 20 s", while the rate delays the queue.
    #[must_use]
    pub fn next_start(&self) -> Option<String> {
        self.next_start_seconds.map(|seconds| format!("in {}", rough(Duration::from_secs(seconds))))
    }
}

impl From<&Scope> for ConcurrencyScope {
    fn from(scope: &Scope) -> Self {
        Self {
            task_queue: scope.task_queue().unwrap_or_default().to_owned(),
            activity_type: scope.activity_type().unwrap_or_default().to_owned(),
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

    /// True if the limit counts activities. Otherwise it counts workflows.
    #[must_use]
    pub fn counts_activities(&self) -> bool {
        !self.task_queue.is_empty() || !self.activity_type.is_empty()
    }

    /// The scope that the fields name together.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if they name none.
    pub fn read(&self) -> Result<Scope> {
        let given = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
        let (queue, attribute) = (given(&self.task_queue), given(&self.by_attribute));
        Scope::of(
            queue,
            given(&self.activity_type),
            given(&self.workflow_type),
            attribute,
            self.by_fairness_key,
        )
    }
}
