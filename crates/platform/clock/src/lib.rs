//! The clock of a node: the machine's clock, corrected for timers.
//!
//! What lives here: [`now`] and [`monotonic_time`], the only source of the time that decisions get, and [`Clock`],
//! which corrects it. What may not: anything that waits.
//!
//! A machine's clock jumps when people or NTP set it, and when a sleeping machine wakes. Timers use that
//! clock, so a node treats a jump with care:
//!
//! - *Ahead*: the node follows at once. The time may really have passed, and overdue timers are late. A jump
//!   of a day or more must last for a minute first, and a single node then deletes nothing for an hour ([`expiry`]).
//! - *Back*: time continues at half speed until the machine's clock has caught up. So it never runs
//!   backwards, no timer fires early, and none takes more than twice as long as it should.
//!
//! In a cluster, a jump counts only once the majority of the nodes has made it too: see [`confirm`]. Until then, time
//! continues by the monotonic clock. Each jump is logged once.
//!
//! A test server may skip time ([`skipping`]): a timer of a year fires at once. Then [`now`] is ahead of the
//! machine's clock. Connections use [`unskipped_time`], because their time passes at normal speed for clients.
//!
//! Fault injection may set a server's clock ahead ([`set_ahead`]).

pub mod expiry;
mod majority;
pub mod skipping;
mod wrong;

use std::{
    sync::LazyLock,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use everspan_base::Time;
use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use tracing::{info, warn};

pub use majority::{CLOCK_TOLERANCE, ClockOffset, ClockVerdict};
pub use wrong::set_ahead;

/// Smaller differences are normal corrections of the clock, and are not logged.
const JUMP_MIN: Duration = Duration::from_secs(1);

/// A jump ahead of this size counts only once it has lasted for [`LEAP_CONFIRMATION_DELAY`]. If the clock is wrong,
/// closed runs would pass their retention, and be deleted permanently.
const LEAP_MIN: Duration = Duration::from_secs(24 * 60 * 60);
const LEAP_CONFIRMATION_DELAY: Duration = Duration::from_secs(60);

/// A jump of the machine's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Jump {
    /// It went ahead by this, beyond the time that passed.
    Ahead(Duration),
    /// It went back, and is this far behind.
    Back(Duration),
    /// It has caught up.
    Over,
}

/// Calculates the time from two clocks: the wall clock, which is right but jumps, and a monotonic one.
#[derive(Debug, Default)]
pub struct Clock {
    /// The last result, and the counting clock at that moment.
    last: Option<(Time, Duration)>,
    is_back: bool,
    /// See [`follow_leaps`].
    follows_leaps: bool,
    /// Since when the wall clock is a day or more ahead, while the jump does not count yet.
    leapt: Option<Duration>,
    /// The wall clock when a majority last agreed with it; `None` without a cluster.
    agreed: Option<ClockOffset>,
}

static CLOCK: LazyLock<Mutex<Clock>> = LazyLock::new(Mutex::default);

impl Clock {
    /// Records that a majority agrees with this wall clock. Later jumps are ignored until the next call.
    pub fn confirm(&mut self, offset: ClockOffset) {
        self.agreed = Some(offset);
    }

    /// The current time. `wall` is the wall clock, and `counted` the time since a fixed moment. The result
    /// never goes backwards.
    pub fn now(&mut self, wall: Time, counted: Duration) -> (Time, Option<Jump>) {
        let has_jumped =
            |from: &ClockOffset| ClockOffset::new(wall, counted).distance(*from) >= JUMP_MIN;
        let wall = self.agreed.filter(has_jumped).map_or(wall, |agreed| agreed.at(counted));
        let Some((last, at)) = self.last else {
            self.last = Some((wall, counted));
            return (wall, None);
        };
        let passed = counted.saturating_sub(at);
        if wall.since(last + passed) >= LEAP_MIN && !self.follows_leaps {
            let since = *self.leapt.get_or_insert(counted);
            if counted.saturating_sub(since) < LEAP_CONFIRMATION_DELAY {
                let now = last + passed;
                self.last = Some((now, counted));
                return (now, None);
            }
        }
        self.leapt = None;
        let slow = last + passed / 2;
        let (now, jump) = if wall >= slow {
            let ahead = wall.since(last + passed);
            let jump = (ahead >= JUMP_MIN).then_some(Jump::Ahead(ahead));
            let was_back = std::mem::take(&mut self.is_back);
            (wall, jump.or(was_back.then_some(Jump::Over)))
        } else {
            let behind = slow.since(wall);
            let is_new = behind >= JUMP_MIN && !self.is_back;
            self.is_back |= is_new;
            (slow, is_new.then_some(Jump::Back(behind)))
        };
        self.last = Some((now, counted));
        (now, jump)
    }
}

/// Time since a fixed moment, including the machine's sleep. So the clock of a resumed machine has not
/// jumped.
#[must_use]
pub fn monotonic_time() -> Duration {
    #[cfg(target_os = "linux")]
    let at = clock_gettime(ClockId::Boottime);
    // On macOS this clock counts sleep, and `Instant` does not.
    #[cfg(not(target_os = "linux"))]
    let at = clock_gettime(ClockId::Monotonic);
    Duration::new(at.tv_sec.unsigned_abs(), u32::try_from(at.tv_nsec).unwrap_or(0))
}

/// The machine's wall clock, without corrections. No decision may use it.
#[must_use]
pub fn machine_time() -> Time {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Time::from_nanos(u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)) + wrong::ahead()
}

/// The same, for comparisons with other machines.
#[must_use]
pub fn machine_offset() -> ClockOffset {
    ClockOffset::new(machine_time(), monotonic_time())
}

/// Follows even a jump of days at once, for development servers. When a laptop wakes, its virtual machines see such a
/// jump. A workflow that started before the node followed it would time out a minute later.
pub fn follow_leaps() {
    CLOCK.lock().follows_leaps = true;
}

/// Calls [`Clock::confirm`] on this node's clock.
pub fn confirm(offset: ClockOffset) {
    CLOCK.lock().confirm(offset);
}

/// The difference between this node's time and the machine's clock.
#[must_use]
pub fn distance_from_machine() -> Duration {
    let (node, machine) = (unskipped_time(), machine_time());
    node.since(machine).max(machine.since(node))
}

/// True while time runs at half speed after a large jump back.
#[must_use]
pub fn is_far_ahead() -> bool {
    distance_from_machine() > CLOCK_TOLERANCE && CLOCK.lock().is_back
}

/// The time of this node, the same for all threads.
#[must_use]
pub fn now() -> Time {
    unskipped_time() + skipping::skipped_time()
}

/// The time of this node without skipped time, which only test servers have.
#[must_use]
pub fn unskipped_time() -> Time {
    let mut clock = CLOCK.lock();
    // Read under the lock, so that no thread brings an older time than the one before it.
    let (now, jump) = clock.now(machine_time(), monotonic_time());
    drop(clock);
    match jump {
        None => {}
        Some(Jump::Ahead(by)) => {
            warn!(?by, "the machine's clock jumped ahead: overdue timers fire now");
            expiry::observe(now);
        }
        Some(Jump::Back(by)) => {
            warn!(
                ?by,
                "the machine's clock jumped back: timers run at half speed until it has caught up"
            );
        }
        Some(Jump::Over) => info!("the machine's clock has caught up"),
    }
    now
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    fn at(seconds: u64) -> Time {
        Time::from_millis(seconds * 1_000)
    }

    fn after(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn forward_clock_jump_is_followed_and_reported_once() {
        let mut clock = Clock::default();
        assert_eq!(clock.now(at(10_000), after(0)), (at(10_000), None));
        assert_eq!(clock.now(at(10_005), after(5)), (at(10_005), None));
        assert_eq!(clock.now(at(13_606), after(6)), (at(13_606), Some(Jump::Ahead(HOUR))));
        assert_eq!(clock.now(at(13_607), after(7)), (at(13_607), None));
    }

    #[test]
    fn clock_jump_in_cluster_is_ignored_until_confirmed() {
        let mut clock = Clock::default();
        clock.confirm(ClockOffset::new(at(10_000), after(0)));
        assert_eq!(clock.now(at(13_601), after(1)), (at(10_001), None));
        assert_eq!(clock.now(at(2), after(2)), (at(10_002), None));
        assert_eq!(clock.now(at(13_900), after(300)), (at(10_300), None));
        clock.confirm(ClockOffset::new(at(13_900), after(300)));
        assert_eq!(clock.now(at(13_901), after(301)), (at(13_901), Some(Jump::Ahead(HOUR))));
    }

    #[test]
    fn long_machine_sleep_is_not_reported_as_clock_jump() {
        let (mut clock, weekend) = (Clock::default(), 3 * 24 * 3_600);
        clock.now(at(10_000), after(0));
        assert_eq!(clock.now(at(10_000 + weekend), after(weekend)), (at(10_000 + weekend), None));
    }

    #[test]
    fn very_large_clock_jump_is_followed_only_after_one_minute() {
        let (mut clock, year) = (Clock::default(), 365 * 24 * 3_600);
        clock.now(at(10_000), after(0));
        assert_eq!(clock.now(at(10_001 + year), after(1)), (at(10_001), None));
        assert_eq!(clock.now(at(10_002), after(2)), (at(10_002), None), "it was a mistake");
        assert_eq!(clock.now(at(10_003 + year), after(3)), (at(10_003), None));
        assert_eq!(clock.now(at(10_062 + year), after(62)), (at(10_062), None));
        let jump = Some(Jump::Ahead(Duration::from_secs(year)));
        assert_eq!(clock.now(at(10_063 + year), after(63)), (at(10_063 + year), jump));
    }

    #[test]
    fn clock_runs_at_half_speed_after_backward_jump() {
        let mut clock = Clock::default();
        clock.now(at(10_000), after(0));
        assert_eq!(clock.now(at(6_400), after(0)), (at(10_000), Some(Jump::Back(HOUR))));
        // A timer of ten seconds takes twenty.
        assert_eq!(clock.now(at(6_420), after(20)), (at(10_010), None));
        // The clocks meet after two hours, and not before.
        assert_eq!(clock.now(at(13_598), after(7_198)), (at(13_599), None));
        assert_eq!(clock.now(at(13_602), after(7_202)), (at(13_602), Some(Jump::Over)));
        assert_eq!(clock.now(at(13_603), after(7_203)), (at(13_603), None));
    }

    #[test]
    fn clock_never_runs_backwards() {
        let mut clock = Clock::default();
        let (mut wall, mut counted, mut last) = (1_000_000_000_u64, 0_u64, Time::ZERO);
        for step in 0..10_000_u64 {
            // Pseudo-random jumps, the same in every run.
            let draw = step.wrapping_mul(6_364_136_223_846_793_005) >> 33;
            counted += draw % 50;
            wall = if draw % 7 == 0 { wall - draw % 90_000 } else { wall + draw % 20_000 };
            let (now, _) = clock.now(Time::from_millis(wall), Duration::from_millis(counted));
            assert!(now >= last);
            last = now;
        }
    }
}
