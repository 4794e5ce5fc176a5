//! The file in which a single node remembers its clock, to notice a jump across a restart.

use std::{fs, path::PathBuf, time::Duration};

use everspan_clock::{
    expiry::{self, ClockRecord},
    unskipped_time,
};
use everspan_types::Time;
use tracing::debug;

use super::files::replace;

/// Has the two times of a [`ClockRecord`] in nanoseconds, with a space between them.
const CLOCK: &str = "everspan.clock";
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How old the stored reading may become.
const WRITE_INTERVAL: Duration = Duration::from_secs(600);

fn parse(text: &str) -> Option<ClockRecord> {
    let (seen, until) = text.trim().split_once(' ')?;
    let time = |nanos: &str| nanos.parse().ok().map(Time::from_nanos);
    Some(ClockRecord { seen: time(seen)?, suspended_until: time(until)? })
}

fn read_clock(record: ClockRecord) -> ClockRecord {
    expiry::observe(unskipped_time()).unwrap_or(record)
}

/// Suspends expiry now if the clock is far beyond the stored reading. The future keeps watching, and never completes.
pub(crate) fn follow(dir: PathBuf) -> impl Future<Output = ()> + use<> {
    let mut stored = fs::read_to_string(dir.join(CLOCK)).ok().and_then(|text| parse(&text));
    let first = stored.unwrap_or_else(|| ClockRecord::first(unskipped_time()));
    expiry::enforce(first);
    let mut record = read_clock(first);
    async move {
        loop {
            let is_current = stored.is_some_and(|stored| {
                stored.suspended_until == record.suspended_until
                    && (stored.seen..stored.seen + WRITE_INTERVAL).contains(&record.seen)
            });
            if !is_current {
                let (seen, until) = (record.seen.as_nanos(), record.suspended_until.as_nanos());
                let dir = dir.clone();
                let write = move || replace(&dir, CLOCK, format!("{seen} {until}\n").as_bytes());
                match tokio::task::spawn_blocking(write).await {
                    Ok(Ok(())) => stored = Some(record),
                    error => debug!(?error, "the data directory cannot record the time yet"),
                }
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
            record = read_clock(record);
        }
    }
}
