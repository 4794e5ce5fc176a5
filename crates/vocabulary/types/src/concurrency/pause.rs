//! The pause of a concurrency limit.

use crate::Time;

use super::StartRate;

/// Holds all work that a limit counts, or releases it at a rate. The limit's own settings stay as they are.
///
/// It is stored. Give a new field the next tag.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct LimitPause {
    #[prost(string, tag = "1")]
    pub reason: String,
    /// Who paused the work.
    #[prost(string, tag = "2")]
    pub identity: String,
    #[prost(uint64, tag = "3")]
    time_nanos: u64,
    /// Zero until the work is resumed at a rate.
    #[prost(uint32, tag = "4")]
    resume_starts: u32,
    #[prost(uint64, tag = "5")]
    resume_period_ms: u64,
}

impl LimitPause {
    /// A pause that holds all work from `time` on.
    #[must_use]
    pub fn new(time: Time, identity: String, reason: String) -> Self {
        Self { reason, identity, time_nanos: time.as_nanos(), ..Self::default() }
    }

    /// When the work was paused.
    #[must_use]
    pub fn time(&self) -> Time {
        Time::from_nanos(self.time_nanos)
    }

    /// The rate at which the backlog is being released. None while all work is held.
    #[must_use]
    pub fn resume_rate(&self) -> Option<StartRate> {
        let (starts, period_ms) = (self.resume_starts, self.resume_period_ms);
        (starts > 0).then_some(StartRate { starts, period_ms })
    }

    /// This pause, once its backlog is being released at `rate`.
    #[must_use]
    pub fn resumed_at(self, rate: StartRate) -> Self {
        Self { resume_starts: rate.starts, resume_period_ms: rate.period_ms, ..self }
    }
}
