//! The three states of a cluster's health.

/// The `state` of a verdict or a finding. The numbers are those of the metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HealthState {
    Healthy = 0,
    /// All calls work, but something needs attention.
    Degraded = 1,
    /// Some or all calls fail.
    Unavailable = 2,
}

impl HealthState {
    /// Its name in responses.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Unavailable => "unavailable",
        }
    }

    /// The state with this name. An unknown one counts as the worst.
    #[must_use]
    pub fn from_name(name: &str) -> Self {
        let known = [Self::Healthy, Self::Degraded].into_iter().find(|state| state.name() == name);
        known.unwrap_or(Self::Unavailable)
    }
}
