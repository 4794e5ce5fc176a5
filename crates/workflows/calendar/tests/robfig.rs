//! Compares with recorded results of the Temporal server's cron library.

#![allow(clippy::unwrap_used)]

use everspan_calendar::Cron;
use everspan_types::Time;

fn seconds(text: &str) -> i64 {
    text.parse().unwrap()
}

#[test]
fn cron_times_match_recorded_results_of_temporals_cron_library() {
    let (mut refused, mut compared, mut others, mut wrong) = (0, 0, 0, Vec::new());
    let mut current = ("", None);
    for line in include_str!("robfig.txt").lines().filter(|line| !line.starts_with('#')) {
        if let Some(text) = line.strip_prefix('!') {
            assert!(Cron::parse(text).is_err(), "{text:?} is to be refused");
            refused += 1;
        } else if let Some(text) = line.strip_prefix('=') {
            let cron = Cron::parse(text).unwrap_or_else(|e| panic!("{text:?}: {e}"));
            current = (text, Some(cron));
        } else {
            let (after, wait) = line.split_once(' ').unwrap();
            let after = seconds(after);
            let expected = (wait != "-").then(|| after + seconds(wait));
            let start = Time::from_millis(u64::try_from(after).unwrap() * 1000);
            let next = current.1.as_ref().unwrap().next(start);
            let next = next.map(|next| i64::try_from(next.as_nanos() / 1_000_000_000).unwrap());
            compared += 1;
            // Around a clock change, the library misses or repeats times, and may return one that does not match or
            // has passed. `scan.rs` proves that ours are right.
            let right = match (expected, next) {
                (Some(expected), Some(next)) if expected != next => {
                    others += 1;
                    let before = Time::from_millis(u64::try_from(expected - 1).unwrap() * 1000);
                    let at = Time::from_millis(u64::try_from(expected).unwrap() * 1000);
                    let is_due = current.1.as_ref().unwrap().next(before) == Some(at);
                    next > after && (next < expected || expected <= after || !is_due)
                }
                _ => next == expected,
            };
            if !right {
                wrong.push(format!("{} after {after}: {next:?}, not {expected:?}", current.0));
            }
        }
    }
    assert!(refused > 50 && compared > 4000, "{refused} refused, {compared} compared");
    assert!(wrong.is_empty(), "{} of {compared}:\n{}", wrong.len(), wrong.join("\n"));
    assert_eq!(others, 62, "times that differ around a clock change");
}
