//! `NOW()` in filters.

use std::time::Duration;

use everspan_types::{Result, Time};
use everspan_visibility::{Query, Record};

/// 2023-11-14T22:13:20Z.
const NOW: Time = Time::from_millis(1_700_000_000_000);

fn parse(text: &str) -> Result<Query> {
    Query::parse_at(text, &|_| None, NOW)
}

#[test]
fn now_expressions_in_filters_resolve_to_absolute_times() {
    for (text, absolute) in [
        ("StartTime>now( )", "StartTime> '2023-11-14T22:13:20Z'"),
        (" StartTime > NOW() - '1h' ", "StartTime > '2023-11-14T21:13:20Z'"),
        ("CloseTime < NOW()+\"1d\"-'1.5s'", "CloseTime < '2023-11-15T22:13:18.5Z'"),
        (
            "WorkflowId = 'ü NOW()' AND StartTime BETWEEN NOW() /* a */ - '01:00:00' AND NOW() -- b",
            "WorkflowId = 'ü NOW()' AND StartTime BETWEEN '2023-11-14T21:13:20Z' AND \
             '2023-11-14T22:13:20Z' -- b",
        ),
        ("NOT StartTime IN (NOW())", "NOT StartTime IN ( '2023-11-14T22:13:20Z')"),
    ] {
        let query = parse(text).unwrap();
        assert_eq!(query.now(), Some(NOW));
        assert_eq!(query.absolute_text(text).unwrap(), absolute);
        let plain = Query::parse(absolute, &|_| None).unwrap();
        assert_eq!(query.start_times(), plain.start_times(), "{text}");
        assert_eq!(query.close_times(), plain.close_times(), "{text}");
    }
    assert_eq!(parse("WorkflowId = 'NOW()'").unwrap().now(), None);
}

#[test]
fn filter_relative_to_now_matches_runs_by_age() {
    let query = parse("StartTime >= NOW() - '2m'").unwrap();
    let aged = |seconds: u64| Record {
        start_time: Time::from_millis(1_699_999_000_000) + Duration::from_secs(1000 - seconds),
        ..Record::default()
    };
    assert!(query.matches(&aged(120)) && !query.matches(&aged(121)));
}

#[test]
fn invalid_now_expressions_get_specific_errors() {
    let far = format!("StartTime > NOW(){}", " + '100000d'".repeat(30));
    let long = format!("StartTime > NOW(){}", " + '1s'".repeat(5000));
    for (text, words) in [
        ("StartTime > NOW() - 3600", "quoted duration with a unit"),
        ("StartTime > NOW() - '3600'", "quoted duration with a unit"),
        ("StartTime > NOW() - '1 day'", "quoted duration with a unit"),
        ("StartTime > NOW() - INTERVAL 1 hour", "quoted duration with a unit"),
        ("StartTime > NOW() - '1h' * 2", "quoted duration with a unit"),
        ("StartTime > NOW() - NOW()", "quoted duration with a unit"),
        ("StartTime > NOW() * '1h'", "unexpected value type"),
        ("StartTime > '1h' + NOW()", "unexpected value type"),
        ("StartTime > NOW(3)", "nested func"),
        ("WorkflowId = NOW()", "WorkflowId has the type Keyword"),
        ("NOW() > StartTime", "must be a column name"),
        (&far, "outside the years"),
        (&long, "max ast depth"),
    ] {
        let error = parse(text).unwrap_err().to_string();
        assert!(error.contains(words), "{text}: {error}");
    }
}
