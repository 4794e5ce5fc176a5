//! A workflow's cron schedule.

mod backoff;
mod field;
mod search;

use everspan_types::Time;

pub use self::backoff::backoff;
use self::search::Fields;
use crate::zone::Zone;

const SECOND: u64 = 1_000_000_000;

/// A cron schedule: five fields, a name such as `@daily`, or `@every 1h30m`. Its zone is UTC, unless the text
/// starts with `CRON_TZ=Europe/Berlin` or `TZ=…` and a space.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cron(CronKind);

#[derive(Clone, Debug, PartialEq, Eq)]
enum CronKind {
    Fields(Fields),
    /// The interval in seconds, at least 1.
    Every(u64),
}

/// Why a text is not a cron schedule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The text is empty.
    #[error("the cron schedule is empty")]
    Empty,
    /// The zone does not exist, or nothing follows it.
    #[error("bad time zone in the cron schedule: {0}")]
    Zone(String),
    /// The text begins with `@`, but is not a known name.
    #[error("unknown descriptor in the cron schedule: {0}")]
    Descriptor(String),
    /// The text after `@every ` is not a duration.
    #[error("bad duration in the cron schedule: {0}")]
    Duration(String),
    /// The text does not have five fields.
    #[error("a cron schedule has 5 fields, this one has {0}")]
    Fields(usize),
    /// A field is not a list of ranges within its bounds.
    #[error("bad {name} in the cron schedule: {text}")]
    Field { name: &'static str, text: String },
}

/// Why a start with this cron schedule is refused. The messages are the Temporal server's, for
/// INVALID_ARGUMENT.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidCron {
    /// The text is not a cron schedule.
    #[error("invalid CronSchedule.")]
    Unreadable(#[source] Error),
    /// The schedule is never due.
    #[error("invalid CronSchedule, no time can be found to satisfy the schedule")]
    Never,
}

impl Cron {
    /// Parses a cron schedule.
    ///
    /// # Errors
    /// If the text is not a cron schedule.
    pub fn parse(text: &str) -> Result<Self, Error> {
        if text.is_empty() {
            return Err(Error::Empty);
        }
        let (zone, text) = match text.strip_prefix("CRON_TZ=").or(text.strip_prefix("TZ=")) {
            Some(rest) => {
                // A Temporal server answers INTERNAL if nothing follows the zone.
                let (name, rest) =
                    rest.split_once(' ').ok_or_else(|| Error::Zone(rest.to_owned()))?;
                let zone = Zone::from_name(name).ok_or_else(|| Error::Zone(name.to_owned()))?;
                (zone, rest.trim())
            }
            None => (Zone::UTC, text),
        };
        if text.starts_with('@') {
            return descriptor(text, zone).map(Self);
        }
        let fields: Vec<&str> = text.split_whitespace().take(6).collect();
        let &[minute, hour, day_of_month, month, day_of_week] = fields.as_slice() else {
            return Err(Error::Fields(text.split_whitespace().count()));
        };
        Ok(Self(CronKind::Fields(Fields {
            minute: field::MINUTE.parse(minute)?,
            hour: field::HOUR.parse(hour)?,
            day_of_month: field::DAY_OF_MONTH.parse(day_of_month)?,
            month: field::MONTH.parse(month)?,
            day_of_week: field::DAY_OF_WEEK.parse(day_of_week)?,
            zone,
        })))
    }

    /// The first time after `after` at which it is due, a whole second. `None` if there is none before the
    /// end of the fifth year from then.
    ///
    /// `@every` counts from `after`, without its fraction of a second.
    #[must_use]
    pub fn next(&self, after: Time) -> Option<Time> {
        let second = after.as_nanos() / SECOND;
        let next = match &self.0 {
            CronKind::Fields(fields) => {
                u64::try_from(fields.next(i64::try_from(second).ok()?)?).ok()?
            }
            CronKind::Every(delay) => second.checked_add(*delay)?,
        };
        next.checked_mul(SECOND).map(Time::from_nanos)
    }
}

/// Checks the cron schedule of a start. An empty one means that there is none.
///
/// # Errors
/// If it is invalid, with the Temporal server's message.
pub fn validate(text: &str, now: Time) -> Result<(), InvalidCron> {
    if text.is_empty() {
        return Ok(());
    }
    let cron = Cron::parse(text).map_err(InvalidCron::Unreadable)?;
    cron.next(now).map(|_| ()).ok_or(InvalidCron::Never)
}

fn descriptor(text: &str, zone: Zone) -> Result<CronKind, Error> {
    if let Some(delay) = text.strip_prefix("@every ") {
        let nanos =
            everspan_types::duration::go(delay).map_err(|_| Error::Duration(delay.to_owned()))?;
        // Rounded down to a second, but at least one.
        return Ok(CronKind::Every((u64::try_from(nanos).unwrap_or(0) / SECOND).max(1)));
    }
    let mut fields = Fields {
        minute: field::Set::one(0),
        hour: field::Set::one(0),
        day_of_month: field::DAY_OF_MONTH.all(),
        month: field::MONTH.all(),
        day_of_week: field::DAY_OF_WEEK.all(),
        zone,
    };
    match text {
        "@yearly" | "@annually" => {
            fields.day_of_month = field::Set::one(1);
            fields.month = field::Set::one(1);
        }
        "@monthly" => fields.day_of_month = field::Set::one(1),
        "@weekly" => fields.day_of_week = field::Set::one(0),
        "@daily" | "@midnight" => {}
        "@hourly" => fields.hour = field::HOUR.all(),
        _ => return Err(Error::Descriptor(text.to_owned())),
    }
    Ok(CronKind::Fields(fields))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_or_unsatisfiable_cron_is_rejected_with_its_error_message() {
        let now = Time::from_millis(1_790_000_000_000);
        let message = |text| validate(text, now).map_err(|e| e.to_string());
        assert_eq!(message(""), Ok(()));
        assert_eq!(message("CRON_TZ=Asia/Tokyo 0 9 * * MON-FRI"), Ok(()));
        for text in ["nonsense", "* * * *", "60 * * * *", "TZ=Mars/Base * * * * *", "TZ=UTC", "@x"]
        {
            assert_eq!(message(text), Err("invalid CronSchedule.".into()), "{text}");
        }
        let never = "invalid CronSchedule, no time can be found to satisfy the schedule";
        for text in ["0 0 30 2 *", ", * * * *", "* , * * *", "* * , * *", "* * * , *"] {
            assert_eq!(message(text), Err(never.into()), "{text}");
        }
    }

    #[test]
    fn next_cron_time_after_maximum_time_is_none() {
        let daily = Cron::parse("@daily").unwrap();
        assert_eq!(daily.next(Time::MAX), None);
        let every = Cron::parse("@every 2562047h").unwrap();
        assert_eq!(every.next(Time::MAX), None);
        assert!(every.next(Time::ZERO).is_some());
    }
}
