//! Converts the scopes and rates of concurrency limits from and to their messages, and describes them.

use std::{collections::BTreeSet, time::Duration};

use everspan_types::{
    Result,
    concurrency::{ConcurrencyScope as Scope, PermitCount, StartRate as Rate, StartRates},
    duration::rough,
};

use crate::v1::{
    ConcurrencyLimit, ConcurrencyLimitList, ConcurrencyScope, Gate, RateOverride,
    SetConcurrencyLimitRequest, StartRate,
};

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

impl StartRate {
    /// Converts all rates of a limit or a key.
    #[must_use]
    pub fn all(rates: &StartRates) -> Vec<Self> {
        rates.iter().copied().map(Self::from).collect()
    }

    /// Converts rates from a server. Invalid ones read as none.
    fn read(rates: &[Self]) -> StartRates {
        StartRates::new(rates.iter().copied().map(Rate::from)).unwrap_or_default()
    }
}

impl RateOverride {
    /// The key's rates.
    #[must_use]
    pub fn start_rates(&self) -> StartRates {
        StartRate::read(&self.rates)
    }
}

impl ConcurrencyLimit {
    /// The rates of each key without an override.
    #[must_use]
    pub fn start_rates(&self) -> StartRates {
        StartRate::read(&self.rates)
    }

    /// The rates of one key.
    #[must_use]
    pub fn rates_of(&self, key: &str) -> StartRates {
        let own = self.rate_overrides.iter().find(|own| own.key == key);
        own.map_or_else(|| self.start_rates(), RateOverride::start_rates)
    }

    /// The permits of one key.
    #[must_use]
    pub fn permits_of(&self, key: &str) -> PermitCount {
        self.overrides
            .iter()
            .find(|own| own.key == key)
            .map_or(self.places, |own| own.places)
            .into()
    }

    /// As in "paused by ada: outage" or "resuming at 50 starts per 1s". None without a pause.
    #[must_use]
    pub fn pause_text(&self) -> Option<String> {
        let pause = self.pause.as_ref()?;
        if let Some(rate) = pause.resume_rate {
            return Some(format!("resuming at {}", Rate::from(rate).in_words()));
        }
        let part = |start: &str, text: &str| {
            if text.is_empty() { String::new() } else { format!("{start}{text}") }
        };
        Some(format!("paused{}{}", part(" by ", &pause.identity), part(": ", &pause.reason)))
    }

    /// True if the limit or one of its keys has a rate.
    #[must_use]
    pub fn has_rates(&self) -> bool {
        self.rate.is_some() || !self.rate_overrides.is_empty()
    }

    /// The keys that have their own permits or rates.
    #[must_use]
    pub fn overridden_keys(&self) -> BTreeSet<&str> {
        let rated = self.rate_overrides.iter().map(|own| own.key.as_str());
        self.overrides.iter().map(|own| own.key.as_str()).chain(rated).collect()
    }
}

impl SetConcurrencyLimitRequest {
    /// Replaces the limit's rates.
    #[must_use]
    pub fn with_rates(self, rates: &StartRates) -> Self {
        match **rates {
            [] => Self { remove_rate: true, ..self },
            _ => Self { rates: StartRate::all(rates), ..self },
        }
    }
}

impl ConcurrencyLimitList {
    /// What enabling debounce would do to existing runs, for a confirmation. None if it would terminate none.
    #[must_use]
    pub fn replacement(&self) -> Option<String> {
        let runs = match (self.replaced_runs, self.is_replaced_runs_cut_off) {
            (Some(0), false) => return None,
            (None | Some(0), _) => "an unknown number of runs that have".to_owned(),
            (Some(1), false) => "1 run that has".to_owned(),
            (Some(count), false) => format!("{count} runs that have"),
            (Some(count), true) => format!("{count} or more runs that have"),
        };
        Some(format!("Terminate {runs} not begun"))
    }
}

impl Gate {
    /// The starts in the last period, such as "3", or "3 of 5/1m, 80 of 100/1d" under several rates. None without a rate.
    #[must_use]
    pub fn recent_starts_text(&self) -> Option<String> {
        let usage = self.rate_usage.iter().filter_map(|usage| {
            Some(format!("{} of {}", usage.recent_starts, Rate::from(usage.rate?)))
        });
        let several = Some(usage.collect::<Vec<_>>().join(", ")).filter(|text| !text.is_empty());
        several.or(self.recent_starts.map(|count| count.to_string()))
    }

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
    /// True if each key has permits of its own.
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
