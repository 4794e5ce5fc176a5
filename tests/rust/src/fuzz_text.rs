//! Checks for the parsers of short texts: nothing panics, and what is accepted reads back as it is written.

use everspan_calendar::{Spec, rules};
use everspan_nexus_http::{content, protocol};
use everspan_proto::schedule::ScheduleSpec;
use everspan_types::{Time, amount, concurrency::StartRates, duration};
use tonic::codegen::http::{HeaderMap, HeaderValue};

const NOW: Time = Time::from_millis(1_800_000_000_000);

/// Checks a cron expression or an interval: of a workflow, of a schedule, and as an exclusion.
pub fn schedule(raw: &[u8]) {
    let text = String::from_utf8_lossy(raw).into_owned();
    let _ = everspan_calendar::validate(&text, NOW);
    if let Ok(interval) = rules::read_interval(&text) {
        check_times(&ScheduleSpec { interval: vec![interval], ..Default::default() });
    }
    let Some(spec) = check_times(&ScheduleSpec { cron_string: vec![text], ..Default::default() })
    else {
        return;
    };
    let exclude_structured_calendar = spec.structured_calendar;
    let cron_string = vec!["0 3 1 1 *".into()];
    check_times(&ScheduleSpec { cron_string, exclude_structured_calendar, ..Default::default() });
}

/// The canonical form of a valid spec, after a check that it has the same next time, which is in the future.
fn check_times(spec: &ScheduleSpec) -> Option<ScheduleSpec> {
    let compiled = Spec::compile(spec).ok()?;
    let next = compiled.next("seed", NOW);
    assert!(!matches!(&next, Ok(Some(due)) if due.nominal <= NOW), "{spec:?}");
    let again = Spec::compile(compiled.canonical()).map(|again| again.next("seed", NOW));
    assert!(again.is_ok_and(|again| again == next), "{spec:?}");
    Some(compiled.canonical().clone())
}

/// Checks durations, sizes and rates.
pub fn amounts(raw: &[u8]) {
    let text = String::from_utf8_lossy(raw);
    let _ = (duration::go(&text), duration::flag(&text), amount::count(&text));
    if let Ok(parsed) = duration::parse(&text) {
        assert_eq!(duration::parse(&duration::compact(parsed)).ok(), Some(parsed), "{text}");
    }
    if let Some(bytes) = amount::size(&text) {
        assert_eq!(amount::size(&amount::exact_size(bytes)), Some(bytes), "{text}");
    }
    if let Ok(rates) = text.parse::<StartRates>() {
        assert_eq!(rates.to_string().parse::<StartRates>().ok(), Some(rates), "{text}");
    }
}

/// Checks the value of a Nexus header: as links, a timeout, a date and a content type.
pub fn nexus_header(raw: &[u8]) {
    let Ok(value) = HeaderValue::from_bytes(raw) else { return };
    let names = ["nexus-link", "content-type", "content-encoding"];
    let header: HeaderMap =
        names.iter().flat_map(|name| name.parse().map(|name| (name, value.clone()))).collect();
    let text = protocol::get(&header, "nexus-link");
    let _ = (
        protocol::event_links(&header),
        protocol::parse_http_date(text),
        content::read(&header, "{}".into()),
    );
    let _ = protocol::duration(text).map(protocol::millis);
    let (links, mut written) = (protocol::links(&header), HeaderMap::new());
    protocol::add_links(&mut written, &links);
    assert!(protocol::links(&written).iter().all(|link| links.contains(link)), "{text}");
}
