//! Fault injection on one node, to show how a cluster copes.
//!
//! A process has fault switches only if it was started with fault injection enabled. It then reports that in its log,
//! in `everspan cluster status` and in `/metrics`. Otherwise every call here is refused. Each fault has a deadline,
//! which this process enforces even without a further call.

use std::{
    sync::{Arc, LazyLock, OnceLock},
    thread,
    time::{Duration, Instant},
};

use everspan_admin_api::StartFaultRequest;
use everspan_chaos::DrillPart;
use everspan_clock::set_ahead;
use everspan_gateway::CallObserver;
use everspan_peers::{Cut, CutSwitch};
use everspan_storage::DiskSwitch;
use everspan_types::{Error, Result};
use parking_lot::Mutex;
use prometheus::{IntGauge, register_int_gauge};
use tracing::{info, warn};

/// Longest time of a fault.
const DURATION_MAX: Duration = Duration::from_secs(600);
/// Longest delay of a sync. Beyond it, other nodes would take the log's thread for dead.
const SYNC_DELAY_MAX: Duration = Duration::from_secs(1);
/// Farthest that the clock can be ahead.
const CLOCK_AHEAD_MAX: Duration = Duration::from_secs(24 * 3_600);
/// Delay of each sync in a drill.
const DRILL_SYNC_DELAY: Duration = Duration::from_millis(400);
/// How long a lossy link stalls, as TCP does until it resends a packet, and how long it then works.
const LOSS_STALL: Duration = Duration::from_millis(270);
const LOSS_GAP: Duration = Duration::from_millis(100);

static SWITCHES: OnceLock<FaultSwitches> = OnceLock::new();

static BREAKABLE: LazyLock<Option<IntGauge>> = LazyLock::new(|| {
    let help = "1 if fault injection is enabled on the node";
    register_int_gauge!("everspan_breakable", help).ok()
});

static BROKEN: LazyLock<Option<IntGauge>> = LazyLock::new(|| {
    let help = "1 while an injected fault is active on the node";
    register_int_gauge!("everspan_broken", help).ok()
});

/// Who may break a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Breaker {
    /// `everspan dev --chaos`, which may start any fault.
    Chaos,
    /// Drills, which only cut links and slow disks down.
    Drills,
}

/// What can be broken in this process.
#[derive(Debug)]
pub struct FaultSwitches {
    pub cuts: CutSwitch,
    pub disk: DiskSwitch,
    /// Records what the node acknowledges.
    observer: Option<Arc<dyn CallObserver>>,
    breaker: Breaker,
    current: Mutex<CurrentFault>,
}

#[derive(Debug, Default)]
struct CurrentFault {
    /// Counts the faults, so that the end of one does not end the next.
    number: u64,
    is_on: bool,
}

/// Lets this process be broken until it ends.
pub fn allow(observer: Option<Arc<dyn CallObserver>>, breaker: Breaker) {
    let switches = FaultSwitches {
        cuts: CutSwitch::default(),
        disk: DiskSwitch::default(),
        observer,
        breaker,
        current: Mutex::default(),
    };
    if SWITCHES.set(switches).is_ok() {
        warn!("fault injection is enabled on this node");
    }
    set(&BREAKABLE, 1);
    set(&BROKEN, 0);
}

/// The switches, if this process may be broken.
pub fn switches() -> Option<&'static FaultSwitches> {
    SWITCHES.get()
}

/// The observer of answered calls, if this process allows fault injection.
pub fn observer() -> Option<Arc<dyn CallObserver>> {
    switches()?.observer.clone()
}

fn require_fault_switches() -> Result<&'static FaultSwitches> {
    let what =
        "fault injection is disabled on this node: only nodes of `everspan dev --chaos` allow it";
    let switches = switches().filter(|switches| switches.breaker == Breaker::Chaos);
    switches.ok_or_else(|| Error::FailedPrecondition(what.into()))
}

/// Starts a fault.
///
/// # Errors
/// `FAILED_PRECONDITION` if this process may not be broken, or has a fault; `INVALID_ARGUMENT` if the fault has no
/// end, or is worse than allowed.
pub(crate) fn start(request: StartFaultRequest) -> Result<()> {
    let switches = require_fault_switches()?;
    let [lasts, delay, ahead] = [request.lasts_ms, request.sync_delay_ms, request.clock_ahead_ms]
        .map(Duration::from_millis);
    for (what, value, max) in [
        ("lasts_ms", lasts, DURATION_MAX),
        ("sync_delay_ms", delay, SYNC_DELAY_MAX),
        ("clock_ahead_ms", ahead, CLOCK_AHEAD_MAX),
    ] {
        if value > max {
            return Err(Error::invalid(format!("{what} is more than {}", max.as_millis())));
        }
    }
    if lasts.is_zero() {
        return Err(Error::invalid("lasts_ms is missing: each fault needs a duration"));
    }
    let cut = Cut {
        from: request.cut_from.into_iter().collect(),
        to: request.cut_to.into_iter().collect(),
    };
    let lossy = request.is_lossy.then(|| cut.clone());
    switches.begin(lasts, lossy, move |switches| {
        info!(
            ?lasts,
            ?cut,
            ?delay,
            is_disk_full = request.is_disk_full,
            ?ahead,
            "injecting a fault"
        );
        switches.cuts.set(cut);
        switches.disk.set(delay, request.is_disk_full);
        set_ahead(ahead);
    })
}

/// Ends the fault of this process, if it has one.
///
/// # Errors
/// `FAILED_PRECONDITION` if this process may not be broken.
pub(crate) fn end() -> Result<()> {
    require_fault_switches()?;
    heal();
    Ok(())
}

/// Breaks this process's links or disk for a drill.
///
/// # Errors
/// `FAILED_PRECONDITION` if this process may not be broken, or has a fault.
pub(crate) fn start_for_drill(part: &DrillPart, lasts: Duration) -> Result<()> {
    let what = "fault injection is disabled on this node";
    let switches = switches().ok_or_else(|| Error::FailedPrecondition(what.into()))?;
    match part {
        DrillPart::CutOff(nodes) | DrillPart::Lossy(nodes) => {
            let cut = Cut { from: nodes.clone(), to: nodes.clone() };
            let lossy = matches!(part, DrillPart::Lossy(_)).then(|| cut.clone());
            switches.begin(lasts, lossy, move |switches| switches.cuts.set(cut))
        }
        DrillPart::SlowDisk => {
            switches.begin(lasts, None, |switches| switches.disk.set(DRILL_SYNC_DELAY, false))
        }
        _ => Ok(()),
    }
}

/// Ends the fault of this process, if it has one.
pub(crate) fn heal() {
    if let Some(switches) = switches() {
        let number = switches.current.lock().number;
        switches.end(number);
    }
}

impl FaultSwitches {
    /// Breaks this process, and has a thread repair it in time. Meanwhile, a `lossy` cut comes and goes.
    fn begin(
        &'static self,
        lasts: Duration,
        lossy: Option<Cut>,
        apply: impl FnOnce(&Self),
    ) -> Result<()> {
        let mut current = self.current.lock();
        if current.is_on {
            return Err(Error::FailedPrecondition(
                "another injected fault is active on this node".into(),
            ));
        }
        current.number += 1;
        let number = current.number;
        let ends = move || {
            match lossy {
                Some(cut) => self.flicker(number, cut, lasts),
                None => thread::sleep(lasts),
            }
            self.end(number);
        };
        let started = thread::Builder::new().name("fault".into()).spawn(ends);
        started
            .map_err(|e| Error::internal(format!("cannot schedule the end of the fault: {e}")))?;
        current.is_on = true;
        apply(self);
        set(&BROKEN, 1);
        Ok(())
    }

    fn flicker(&self, number: u64, cut: Cut, lasts: Duration) {
        let began = Instant::now();
        for (after, next) in [(LOSS_STALL, Cut::default()), (LOSS_GAP, cut)].into_iter().cycle() {
            thread::sleep(after);
            let current = self.current.lock();
            if current.number != number || !current.is_on || began.elapsed() >= lasts {
                return;
            }
            self.cuts.set(next);
        }
    }

    fn end(&self, number: u64) {
        let mut current = self.current.lock();
        if current.number != number || !current.is_on {
            return;
        }
        current.is_on = false;
        self.cuts.set(Cut::default());
        self.disk.set(Duration::ZERO, false);
        set_ahead(Duration::ZERO);
        set(&BROKEN, 0);
        info!("the injected fault has ended");
    }
}

fn set(gauge: &LazyLock<Option<IntGauge>>, value: i64) {
    if let Some(gauge) = gauge.as_ref() {
        gauge.set(value);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// One test, since a process has one set of switches.
    #[test]
    fn fault_injection_must_be_enabled_and_faults_expire() {
        let request =
            |lasts_ms| StartFaultRequest { lasts_ms, is_disk_full: true, ..Default::default() };
        assert!(matches!(start(request(10)), Err(Error::FailedPrecondition(_))));
        assert!(matches!(end(), Err(Error::FailedPrecondition(_))));
        allow(None, Breaker::Chaos);
        let switches = switches().unwrap();
        for bad in [
            request(0),
            request(600_001),
            StartFaultRequest { clock_ahead_ms: 90_000_000, ..request(10) },
            StartFaultRequest { sync_delay_ms: 5_000, ..request(10) },
        ] {
            assert!(matches!(start(bad), Err(Error::InvalidArgument(_))));
        }
        start(request(600_000)).unwrap();
        assert!(switches.disk.check_room().is_err());
        assert!(matches!(start(request(10)), Err(Error::FailedPrecondition(_))), "one at a time");
        end().unwrap();
        assert!(switches.disk.check_room().is_ok());
        start(request(10)).unwrap();
        while switches.disk.check_room().is_err() {
            thread::yield_now();
        }
        start(request(10)).unwrap();
    }
}
