//! The clock of a single run: how far it is ahead, and whether it may skip more time.

use std::time::Duration;

use everspan_proto::common::{
    TimeSkippingConfig, TimeSkippingFastForwardInfo, TimeSkippingStatePropagation,
};
use everspan_types::Time;
use serde::{Deserialize, Serialize};

use super::State;
use crate::{convert::duration, proto_serde};

/// Time skipping of a run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TimeSkipping {
    /// How far the run's clock is ahead of the node's.
    pub skipped: Duration,
    /// The current config. The server ends time skipping by setting `enabled` to false.
    #[serde(with = "proto_serde::option")]
    pub config: Option<TimeSkippingConfig>,
    /// End of the fast-forward, by the run's clock.
    pub target: Option<Time>,
    /// True if the run's clock has reached `target`.
    pub is_reached: bool,
    /// Number of skips since the config was set, including earlier runs of the chain.
    pub skips: i32,
}

impl TimeSkipping {
    /// True if the run may skip time.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.config.as_ref().is_some_and(|config| config.enabled)
    }

    /// End of the fast-forward, unless the clock has reached it.
    #[must_use]
    pub fn pending_target(&self) -> Option<Time> {
        self.target.filter(|_| self.is_enabled() && !self.is_reached)
    }

    /// Applies a config. A fast-forward counts from `now`, unless it began in an earlier run.
    pub(crate) fn set(
        &mut self,
        config: Option<TimeSkippingConfig>,
        target: Option<Time>,
        now: Time,
    ) {
        self.config = config;
        self.is_reached = false;
        let config = self.config.as_ref().filter(|config| config.enabled);
        let length = config.and_then(|config| config.fast_forward_config.as_ref());
        self.target = length.map(|fast_forward| {
            target.unwrap_or_else(|| now + duration(fast_forward.duration.as_ref()))
        });
    }

    pub(crate) fn disable(&mut self) {
        if let Some(config) = &mut self.config {
            config.enabled = false;
        }
    }

    /// The current fast-forward, as the API shows it.
    #[must_use]
    pub fn fast_forward(&self) -> Option<TimeSkippingFastForwardInfo> {
        let target = self.target?;
        let given = self.config.as_ref()?.fast_forward_config.clone()?;
        Some(TimeSkippingFastForwardInfo {
            fast_forward_duration: given.duration,
            fast_forward_id: given.id,
            target_time: Some(target.to_proto()),
            has_completed: self.is_reached,
        })
    }
}

impl State {
    /// Converts a time of the node's clock to the run's clock.
    #[must_use]
    pub fn clock(&self, now: Time) -> Time {
        now + self.time_skipping.skipped
    }

    /// Converts a time of the run's clock to the node's clock.
    #[must_use]
    pub fn wall_clock(&self, at: Time) -> Time {
        at - self.time_skipping.skipped
    }
}

/// The skipped time that a run inherits from its parent or its previous run.
pub(crate) fn skipped_before(passed_on: Option<&TimeSkippingStatePropagation>) -> Duration {
    duration(passed_on.and_then(|from| from.initial_skipped_duration.as_ref()))
}
