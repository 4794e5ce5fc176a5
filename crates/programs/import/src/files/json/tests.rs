#![allow(clippy::unwrap_used)]

use everspan_proto::{
    common::{Payload, Payloads},
    enums::EventType,
    history::{WorkflowExecutionStartedEventAttributes, history_event::Attributes},
};
use prost_reflect::Kind;

use super::*;

fn payload(encoding: &str, data: &str) -> Payload {
    let metadata = [("encoding".to_owned(), encoding.to_owned().into())].into();
    Payload { metadata, data: data.to_owned().into(), ..Payload::default() }
}

fn events() -> Vec<HistoryEvent> {
    let started = WorkflowExecutionStartedEventAttributes {
        workflow_id: "größe 😀".into(),
        input: Some(Payloads { payloads: vec![payload("json/plain", "7")] }),
        attempt: 1,
        ..Default::default()
    };
    let event = |event_id, kind: EventType, attributes| HistoryEvent {
        event_id,
        event_time: Some(prost_types::Timestamp { seconds: 5, nanos: 3_000 }),
        event_type: kind as i32,
        task_id: 1_048_587,
        attributes: Some(attributes),
        ..HistoryEvent::default()
    };
    let started = Attributes::WorkflowExecutionStartedEventAttributes(Box::new(started));
    let timer = Attributes::TimerStartedEventAttributes(Default::default());
    vec![
        event(1, EventType::WorkflowExecutionStarted, started),
        event(2, EventType::TimerStarted, timer),
    ]
}

fn text(event: &HistoryEvent) -> String {
    let mut text = Vec::new();
    write_event(event, &mut text).unwrap();
    String::from_utf8(text).unwrap()
}

/// The input of a workflow whose start has these members.
fn input(members: &str) -> Result<Vec<Payload>, String> {
    let text = format!(r#"[{{"workflowExecutionStartedEventAttributes":{{{members}}}}}]"#);
    match read_history(text.as_bytes())?.events.remove(0).attributes {
        Some(Attributes::WorkflowExecutionStartedEventAttributes(a)) => {
            Ok(a.input.unwrap().payloads)
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn history_parses_identically_in_every_json_wrapper_and_text_encoding() {
    let [first, second] = [0, 1].map(|n| text(&events()[n]));
    assert!(first.contains(r#""taskId":"1048587""#), "{first}");
    let old = first.replace("EVENT_TYPE_WORKFLOW_EXECUTION_STARTED", "WorkflowExecutionStarted");
    assert_ne!(old, first);
    let wrappers =
        ["@", r#"{"events":@,"more":{}}"#, r#"{"history":{"events":@},"nextPageToken":""}"#];
    for list in [format!("[{first},{second}]"), format!("[{second},\r\n{old}]\r\n")] {
        for (wrapper, mark) in wrappers.iter().flat_map(|w| [(w, ""), (w, "\u{feff}")]) {
            let text = mark.to_owned() + &wrapper.replace('@', &list);
            let little = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
            for raw in [text.clone().into_bytes(), little, big] {
                let history = read_history(&raw).unwrap();
                assert_eq!((history.events, history.notes), (events(), Vec::new()), "{text}");
            }
        }
    }
}

#[test]
fn truncated_repeated_or_paginated_history_file_is_rejected() {
    let whole = format!(r#"{{"events":[{},{}]}}"#, text(&events()[0]), text(&events()[1]));
    for length in 0..whole.len() {
        assert!(read_history(&whole.as_bytes()[..length]).is_err(), "{length}");
    }
    assert!(read_history(whole.repeat(2).as_bytes()).is_err());
    let page = format!(r#"{{"history":{whole},"nextPageToken":"AA=="}}"#);
    assert!(read_history(page.as_bytes()).unwrap_err().contains("one page"));
}

#[test]
fn history_with_wrong_field_type_or_deep_nesting_is_rejected_with_reason() {
    let refused = input(r#""taskQueue":{"name":7}"#).unwrap_err();
    let path = "event 1: workflowExecutionStartedEventAttributes: taskQueue: name";
    assert_eq!(refused, format!("{path}: 7 is not a valid string"));
    let deep =
        format!(r#""continuedFailure":{}{{}}{}"#, r#"{"cause":"#.repeat(500), "}".repeat(500));
    assert!(input(&deep).unwrap_err().contains("levels deep"));
}

#[test]
fn unknown_history_fields_are_dropped_and_reported() {
    let text = r#"[{"eventId":1.0,"eventType":"Later","gone":null,
        "attributes":{"TimerStartedEventAttributes":{"timer_id":"t","more":[1]}}}]"#;
    let history = read_history(text.as_bytes()).unwrap();
    let Some(Attributes::TimerStartedEventAttributes(a)) = &history.events[0].attributes else {
        panic!("{history:?}")
    };
    assert_eq!((history.events[0].event_id, a.timer_id.as_str()), (1, "t"));
    let named = "EventType Later, TimerStartedEventAttributes.more";
    assert_eq!(history.notes, [format!("dropped fields that this release does not know: {named}")]);
}

#[test]
fn all_maps_in_events_have_strings_as_keys() {
    let (mut open, mut seen) = (vec![EVENTS.clone().unwrap()], Vec::new());
    while let Some(kind) = open.pop() {
        if !seen.contains(&kind) {
            assert!(!kind.is_map_entry() || kind.map_entry_key_field().kind() == Kind::String);
            open.extend(kind.fields().filter_map(|field| field.kind().as_message().cloned()));
            seen.push(kind);
        }
    }
}

#[test]
fn payload_parses_identically_in_every_json_form() {
    for value in [
        r#""approved""#,
        r#""a \" b \\""#,
        "12345678901234567890123.10",
        r#"{"z":[1,null],"a":"b c"}"#,
        r#"{"data":"abcd"}"#,
        r#"{"metadata":{"encoding":"text/csv"},"data":"a,b"}"#,
        "{}",
        "[]",
    ] {
        let spaced = value.replace("\":", "\":\r\n ");
        let readable = format!(r#"{{"metadata":{{"encoding":"json/plain"}},"data":{spaced}}}"#);
        for members in [
            format!(r#""input":{{"payloads":[{readable}]}}"#),
            format!(r#""input":[{spaced}]"#),
            format!(r#""input":{{"payloads":[{spaced}]}},"memo":{{"fields":{{"a":1}}}}"#),
        ] {
            assert_eq!(input(&members), Ok(vec![payload("json/plain", value)]), "{members}");
        }
    }
    let null = r#"{"metadata":{"encoding":"binary/null"},"data":null}"#;
    let encoded = r#"{"metadata":{"encoding":"YmluYXJ5L251bGw="}}"#;
    for form in [format!(r#"{{"payloads":[{null}]}}"#), format!("[{encoded}]"), "[null]".into()] {
        assert_eq!(input(&format!(r#""input":{form}"#)), Ok(vec![payload("binary/null", "")]));
    }
    let message = input(r#""input":[{"_protoMessageType":"a.B","x":1}]"#).unwrap().remove(0);
    assert_eq!(
        (&message.data[..], &message.metadata["messageType"][..]),
        (&b"{\"x\":1}"[..], &b"a.B"[..])
    );
}

#[test]
fn payload_with_ambiguous_encoding_is_rejected() {
    for payload in [
        r#"{"metadata":{"encoding":"binary/plain"},"data":"abcd"}"#,
        r#"{"metadata":{"encoding":"anNvbi9wbGFpbg=="},"data":"two words!"}"#,
    ] {
        let refused = input(&format!(r#""input":{{"payloads":[{payload}]}}"#));
        assert!(refused.unwrap_err().contains("payload"));
    }
}
