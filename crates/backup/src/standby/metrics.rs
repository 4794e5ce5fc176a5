//! Metrics of a standby.

use std::{sync::LazyLock, time::Duration};

use prometheus::{Gauge, register_gauge};

static LAG: LazyLock<Option<Gauge>> = LazyLock::new(|| {
    let help = "Time since this standby last had the newest manifest in the store";
    register_gauge!("everspan_standby_lag_seconds", help).ok()
});

/// Sets the lag. It is zero on all nodes but the meta leader of a standby.
pub(super) fn set_lag(lag: Duration) {
    if let Some(gauge) = LAG.as_ref() {
        gauge.set(lag.as_secs_f64());
    }
}
