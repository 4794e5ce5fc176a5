//! Compares specs of Schedules, and the backoff of cron schedules, with recorded results of the Temporal server's code.

#![allow(clippy::unwrap_used)]

use std::str::FromStr;

use everspan_calendar::{Cron, Spec, backoff, fill_defaults};
use everspan_proto::schedule::ScheduleSpec;
use everspan_types::Time;
use prost::Message;

/// If Berlin's clocks show an hour twice, the Temporal server uses only the second one. The API says that both
/// count, and so they do here.
const ONLY_THE_SECOND: [&str; 3] =
    ["1130620917 13083 0", "1162000774 82826 0", "1162078989 4611 0"];

/// The Temporal server gives up on a spec whose exclusions cover all times. Here it has no next time.
const ALL_EXCLUDED: [&str; 2] = ["0 -", "0 x"];

const SEED: &str = "0a1b2c3d-0000-4000-8000-000000000001-nightly";

fn number<T: FromStr>(text: &str) -> T {
    text.parse().ok().unwrap_or_else(|| panic!("{text:?} is no number"))
}

fn spec(hexadecimal: &str) -> ScheduleSpec {
    let bytes: Vec<u8> = hexadecimal
        .as_bytes()
        .chunks(2)
        .map(|pair| u8::from_str_radix(str::from_utf8(pair).unwrap(), 16).unwrap())
        .collect();
    ScheduleSpec::decode(bytes.as_slice()).unwrap()
}

/// The next time of a spec after `after`, in the format of `temporal.txt`.
fn spec_answer(spec: &Spec, after: i64) -> String {
    let start = Time::from_millis(u64::try_from(after).unwrap() * 1000);
    match spec.next(SEED, start) {
        Ok(Some(due)) => {
            let nominal = i64::try_from(due.nominal.as_nanos() / 1_000_000_000).unwrap();
            let jitter = due.next.since(due.nominal).as_millis();
            format!("{after} {} {jitter}", nominal - after)
        }
        Ok(None) => format!("{after} -"),
        Err(_) => format!("{after} x"),
    }
}

fn cron_answer(cron: &Cron, scheduled: u64, now: u64) -> String {
    match backoff(cron, Time::from_nanos(scheduled), Time::from_nanos(now)) {
        Some(wait) => format!("{scheduled} {now} {}", wait.as_secs()),
        None => format!("{scheduled} {now} -"),
    }
}

enum Subject {
    Nothing,
    Spec(ScheduleSpec),
    Compiled(Box<Spec>),
    Cron(Cron),
}

#[test]
fn schedule_times_and_cron_backoffs_match_recorded_temporal_results() {
    let (mut refused, mut compared, mut wrong) = (0, 0, Vec::new());
    let mut subject = Subject::Nothing;
    for line in include_str!("temporal.txt").lines().filter(|line| !line.starts_with('#')) {
        if let Some(bytes) = line.strip_prefix('=') {
            subject = Subject::Spec(spec(bytes));
            continue;
        }
        if let Some(cron) = line.strip_prefix('?') {
            subject = Subject::Cron(Cron::parse(cron).unwrap());
            continue;
        }
        if let (Some(words), Subject::Spec(spec)) = (line.strip_prefix('!'), &subject) {
            let message = Spec::compile(spec).map(drop).map_err(|e| e.to_string());
            if message != Err(words.to_owned()) {
                wrong.push(format!("{spec:?}: {message:?}, not {words:?}"));
            }
            refused += 1;
            continue;
        }
        if let (Some(bytes), Subject::Spec(given)) = (line.strip_prefix('~'), &subject) {
            match Spec::compile(given) {
                Ok(compiled) => {
                    let mut canonical = compiled.canonical().clone();
                    fill_defaults(&mut canonical);
                    let expected = spec(bytes);
                    if canonical != expected {
                        wrong.push(format!("{canonical:?}, not {expected:?}"));
                    }
                    subject = Subject::Compiled(Box::new(compiled));
                }
                Err(error) => {
                    wrong.push(format!("{given:?}: {error}"));
                    subject = Subject::Nothing;
                }
            }
            continue;
        }
        let words: Vec<&str> = line.split(' ').collect();
        let answer = match &subject {
            Subject::Compiled(spec) => spec_answer(spec, number(words[0])),
            Subject::Cron(cron) => cron_answer(cron, number(words[0]), number(words[1])),
            _ => continue,
        };
        compared += 1;
        if answer != line && !ONLY_THE_SECOND.contains(&line) && [&*answer, line] != ALL_EXCLUDED {
            let what = match &subject {
                Subject::Compiled(spec) => format!("{:?}", spec.canonical()),
                Subject::Cron(cron) => format!("{cron:?}"),
                _ => continue,
            };
            wrong.push(format!("{answer}, not {line}: {what}"));
        }
    }
    assert!(refused > 50 && compared > 1400, "{refused} refused, {compared} compared");
    let some = wrong.iter().take(20).cloned().collect::<Vec<_>>().join("\n");
    assert!(wrong.is_empty(), "{} of {compared}:\n{some}", wrong.len());
}
