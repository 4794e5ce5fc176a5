use jiff::{
    Timestamp,
    tz::{TimeZone, TimeZoneDatabase},
};

use crate::civil;

const DAY: i64 = 86_400;
/// Largest change of the clocks that counts as daylight saving time. Zones that have moved the date line skip whole days.
pub(crate) const SHIFT_MAX: i64 = 3 * 3600;

/// A time zone: from an instant to the date and clock there, and back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Zone(Option<TimeZone>);

/// The local date and time of day in a zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Local {
    pub(crate) year: i64,
    /// 1 is January.
    pub(crate) month: i64,
    pub(crate) day: i64,
    /// 0 is Sunday.
    pub(crate) weekday: i64,
    pub(crate) hour: i64,
    pub(crate) minute: i64,
    pub(crate) second: i64,
}

impl Zone {
    /// Coordinated universal time.
    pub const UTC: Zone = Zone(None);

    /// The zone with exactly this IANA name. The empty name and `UTC` are UTC.
    ///
    /// So is `Local`, for which the Temporal server uses its machine's zone. Those machines run in UTC, and
    /// this function reads no machine's zone.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Zone> {
        if matches!(name, "" | "UTC" | "Local") {
            return Some(Zone::UTC);
        }
        let zone = TimeZoneDatabase::bundled().get(name).ok()?;
        // The database ignores letter case, and has an entry for "unknown".
        let exact = zone.iana_name() == Some(name) && !zone.is_unknown();
        exact.then_some(Zone(Some(zone)))
    }

    /// The zone in a file of the zone database (TZif).
    #[must_use]
    pub fn from_data(name: &str, data: &[u8]) -> Option<Zone> {
        TimeZone::tzif(name, data).ok().map(|zone| Zone(Some(zone)))
    }

    /// Seconds by which the zone is ahead of UTC at `unix`, in seconds since the epoch.
    pub(crate) fn offset(&self, unix: i64) -> i64 {
        let Zone(Some(zone)) = self else { return 0 };
        Timestamp::from_second(unix).map_or(0, |at| zone.to_offset(at).seconds().into())
    }

    pub(crate) fn local(&self, unix: i64) -> Local {
        let shown = unix + self.offset(unix);
        let (days, seconds) = (shown.div_euclid(DAY), shown.rem_euclid(DAY));
        let civil::Date { year, month, day } = civil::date(days);
        Local {
            year,
            month,
            day,
            weekday: civil::weekday(days),
            hour: seconds / 3600,
            minute: seconds / 60 % 60,
            second: seconds % 60,
        }
    }

    /// The earliest local time, in seconds, that the clocks have not passed before `unix`. It is that of `unix`, except
    /// at the end of a skipped hour and during the second pass of a repeated one.
    pub(crate) fn first_unshown(&self, unix: i64) -> i64 {
        let offset = self.offset(unix);
        let before = self.offset(unix - SHIFT_MAX - 1);
        if before == offset || (before - offset).abs() > SHIFT_MAX {
            return unix + offset;
        }
        match self.next_change(unix - SHIFT_MAX - 1) {
            Some(change) if change == unix => change + before,
            Some(change) => (change + before).max(unix + offset),
            None => unix + offset,
        }
    }

    /// The next change of the offset after `unix`, if there is one: the first second with the new offset.
    pub(crate) fn next_change(&self, unix: i64) -> Option<i64> {
        let Zone(Some(zone)) = self else { return None };
        let at = Timestamp::from_second(unix).ok()?;
        zone.following(at).next().map(|change| change.timestamp().as_second())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_zone_lookup_requires_exact_name() {
        for name in ["", "UTC", "Local", "Europe/Berlin", "Etc/GMT+5", "EST5EDT", "Asia/Kolkata"] {
            assert!(Zone::from_name(name).is_some(), "{name}");
        }
        for name in ["utc", "europe/berlin", "Europe", "Mars/Base", "Etc/Unknown", "../UTC", " "] {
            assert!(Zone::from_name(name).is_none(), "{name}");
        }
    }

    #[test]
    fn next_change_finds_daylight_saving_transitions() {
        let zone = Zone::from_name("America/New_York").unwrap();
        let clock = |unix| {
            let local = zone.local(unix);
            (local.day, local.hour, local.minute)
        };
        // 2026-03-08 02:00 is skipped, 2026-11-01 01:00 comes twice.
        let spring = zone.next_change(1_767_225_600).unwrap();
        assert_eq!((clock(spring - 60), clock(spring)), ((8, 1, 59), (8, 3, 0)));
        let autumn = zone.next_change(spring).unwrap();
        assert_eq!((clock(autumn - 60), clock(autumn)), ((1, 1, 59), (1, 1, 0)));
        assert_eq!(Zone::UTC.next_change(0), None);
    }
}
