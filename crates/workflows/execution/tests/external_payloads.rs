//! Payloads that clients store elsewhere are counted in every field that can have one.

#![allow(clippy::unwrap_used)]

use everspan_execution::state::ExternalPayloads;
use everspan_proto::{
    DESCRIPTORS,
    common::{Payload, payload::ExternalPayloadDetails},
    history::HistoryEvent,
};
use prost::Message;
use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MapKey, MessageDescriptor, Value,
};

/// Messages that never have external payloads: indexed values, labels, and callbacks with a payload, which
/// workflows cannot have.
const SMALL: [&str; 3] = [
    "temporal.api.common.v1.SearchAttributes",
    "temporal.api.sdk.v1.EventGroupMarker",
    "temporal.api.common.v1.Callback",
];
/// Nesting depth of messages. A failure's cause is a nested message.
const DEPTH: usize = 8;

/// Builds a message with an external payload in each possible field, and counts them.
fn filled_message(of: &MessageDescriptor, depth: usize) -> (DynamicMessage, i64) {
    let mut message = DynamicMessage::new(of.clone());
    if of.full_name() == "temporal.api.common.v1.Payload" {
        let external_payloads = vec![ExternalPayloadDetails { size_bytes: 10 }];
        let payload = Payload { external_payloads, ..Payload::default() };
        message.merge(&payload.encode_to_vec()[..]).unwrap();
        return (message, 1);
    }
    let mut count = 0;
    if depth > 0 && !SMALL.contains(&of.full_name()) {
        for field in of.fields() {
            count += fill(&mut message, &field, depth - 1);
        }
    }
    (message, count)
}

/// Fills one field. In a `oneof`, the last one stays.
fn fill(message: &mut DynamicMessage, field: &FieldDescriptor, depth: usize) -> i64 {
    let of = |kind: Kind| kind.as_message().map(|of| filled_message(of, depth));
    let (value, count) = if field.is_map() {
        let Some(entry) = field.kind().as_message().cloned() else { return 0 };
        let Some((value, count)) = of(entry.map_entry_value_field().kind()) else { return 0 };
        let key = MapKey::String("key".into());
        (Value::Map([(key, Value::Message(value))].into()), count)
    } else {
        let Some((value, count)) = of(field.kind()) else { return 0 };
        let value = Value::Message(value);
        (if field.is_list() { Value::List(vec![value]) } else { value }, count)
    };
    if count == 0
        || field.containing_oneof().is_some_and(|one| one.fields().any(|f| message.has_field(&f)))
    {
        return 0;
    }
    message.set_field(field, value);
    count
}

#[test]
fn external_payloads_are_counted_in_every_field_of_every_event() {
    let pool = DescriptorPool::decode(DESCRIPTORS).unwrap();
    let event = pool.get_message_by_name("temporal.api.history.v1.HistoryEvent").unwrap();
    let attributes = event.oneofs().find(|one| one.name() == "attributes").unwrap();
    let mut with_payloads = 0;
    for field in attributes.fields() {
        let mut message = DynamicMessage::new(event.clone());
        let count = fill(&mut message, &field, DEPTH);
        let typed = HistoryEvent::decode(&message.encode_to_vec()[..]).unwrap();
        let expected = ExternalPayloads { count, bytes: 10 * count };
        assert_eq!(ExternalPayloads::of(&typed), expected, "{}", field.name());
        with_payloads += i32::from(count > 0);
    }
    assert!(with_payloads > 30, "{with_payloads}");
}
