//! Which failures have one cause, and what their records keep.

use std::collections::BTreeSet;

use everspan_proto::{
    common::SearchAttributes,
    failure::{ApplicationFailureInfo, Failure, failure::FailureInfo},
};
use everspan_types::failure::{FailureRecord, cause_of};

fn error(kind: &str, message: &str, cause: Option<Failure>) -> Failure {
    let info = ApplicationFailureInfo { r#type: kind.into(), ..Default::default() };
    Failure {
        message: message.into(),
        cause: cause.map(Box::new),
        failure_info: Some(FailureInfo::ApplicationFailureInfo(info)),
        ..Failure::default()
    }
}

#[test]
fn failure_cause_depends_on_error_codes_but_not_ids() {
    let long = format!("POST /{}/ID: CODE", "path/".repeat(99));
    let statuses = [
        "HTTP CODE for ID",
        "CODE Client Error: for url: /pay/ID",
        "ID: request failed with CODE.",
        r#"{"id":"ID","statusCode":CODE}"#,
        "HTTP_CODE (ID)",
        "订单ID返回CODE",
        &long,
    ];
    let others =
        ["ID: exit status CODE", "[Errno CODE] ID", "ID (SQLSTATE CODE)", "SCODEError in ID"];
    let statuses = statuses.into_iter().map(|form| (form, ["402", "429", "503"]));
    let ids = ["7", "order-402", "#503", "0b9e7c1a-55aa-4c1d", "2026-01-02", "402.50"];
    for (form, codes) in statuses.chain(others.map(|form| (form, ["1", "137", "23505"]))) {
        let mut all = BTreeSet::new();
        for code in codes {
            let message = |id: &str| form.replace("CODE", code).replace("ID", id);
            let causes = BTreeSet::from(
                ids.map(|id| FailureRecord::of(&error("", &message(id), None)).cause),
            );
            assert_eq!(causes.len(), 1, "{form} with {code}");
            all.extend(causes);
        }
        assert_eq!(all.len(), codes.len(), "{form}");
    }
    assert_eq!(cause_of("", "", "after 503 ms"), cause_of("", "", "after 77 ms"));
}

#[test]
fn failure_cause_hash_is_stable() {
    assert_eq!(cause_of("charge", "HttpError", "HTTP 402 for order-7"), "83bab03bc6f78ae9");
}

#[test]
fn failure_headline_mentions_innermost_error_once() {
    let inner = || Some(error("HttpError", "\nHTTP 402\nmore", None));
    let headline = |message| FailureRecord::of(&error("Unpaid", message, inner())).headline();
    assert_eq!(headline("gave up"), "Unpaid: gave up: HttpError: HTTP 402");
    assert_eq!(headline("got HTTP 402"), "Unpaid: got HTTP 402");
    assert_eq!(FailureRecord::of(&Failure::default()).headline(), "no reason given");
}

#[test]
fn failure_record_is_bounded_and_round_trips() {
    let huge = "é\"\0".repeat(9_999);
    let mut record = FailureRecord::of_step(&huge, &error(&huge, &huge, None));
    (0..50).for_each(|n| record.add_running(&format!("{n}{huge}")));
    assert_eq!((record.running.len(), record.running_count), (10, 50));
    for text in record.running.iter().chain([&record.step, &record.error_type, &record.message]) {
        assert!(text.chars().count() == 201 && text.ends_with('…'));
    }
    let mut attributes = SearchAttributes::default();
    assert_eq!(FailureRecord::from_attributes(&attributes), None);
    record.add_to(&mut attributes);
    assert_eq!(FailureRecord::from_attributes(&attributes), Some(record));
}
