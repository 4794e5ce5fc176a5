//! Metrics of a standby.

use std::{sync::LazyLock, time::Duration};

use prometheus::{Gauge, register_gauge};

static LAG: LazyLock<Option<Gauge>> = LazyLock::new(|| {
    let help = "Time since this standby last had everything that a running primary had written to the backup storage";
    register_gauge!("everspan_standby_lag_seconds", help).ok()
});

/// Sets the standby lag metric. It is zero on all nodes except a standby's metadata leader.
pub(super) fn set_lag(lag: Duration) {
    if let Some(gauge) = LAG.as_ref() {
        gauge.set(lag.as_secs_f64());
    }
}

static SILENCE: LazyLock<Option<Gauge>> = LazyLock::new(|| {
    let help = "Longest time since a standby of this primary has reported to the backup storage";
    register_gauge!("everspan_standby_silence_seconds", help).ok()
});

/// Sets the metric for the longest time since a standby reported. It is zero on all nodes except a primary's metadata
/// leader.
pub(super) fn set_silence(silence: Duration) {
    if let Some(gauge) = SILENCE.as_ref() {
        gauge.set(silence.as_secs_f64());
    }
}
