//! Finds the fields of a newer server that this release does not know. Decoding drops them silently.

use std::{collections::BTreeSet, sync::LazyLock};

use everspan_proto::DESCRIPTORS;
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, ReflectMessage, Value};

static POOL: LazyLock<Option<DescriptorPool>> =
    LazyLock::new(|| DescriptorPool::decode(DESCRIPTORS).ok());

/// Unknown fields, each as its number and its message.
pub(crate) type UnknownFields = BTreeSet<String>;

/// Where in a message an unknown field counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Depth {
    Top,
    Any,
}

/// The unknown fields in `raw`, which was decoded to `message`. `name` is the full name of its type.
pub(crate) fn find(message: &impl Message, raw: &[u8], name: &str, depth: Depth) -> UnknownFields {
    let mut found = UnknownFields::new();
    // Nothing was dropped. Reflection takes many times as long as this.
    if message.encoded_len() == raw.len() {
        return found;
    }
    let descriptor = POOL.as_ref().and_then(|pool| pool.get_message_by_name(name));
    match descriptor.and_then(|descriptor| DynamicMessage::decode(descriptor, raw).ok()) {
        Some(message) => collect(&message, depth, &mut found),
        None => drop(found.insert(format!("parts of {name}"))),
    }
    found
}

fn collect(message: &DynamicMessage, depth: Depth, found: &mut UnknownFields) {
    for field in message.unknown_fields() {
        found.insert(format!("field {} of {}", field.number(), message.descriptor().name()));
    }
    if depth == Depth::Any {
        message.fields().for_each(|(_, value)| collect_in(value, found));
    }
}

fn collect_in(value: &Value, found: &mut UnknownFields) {
    match value {
        Value::Message(message) => collect(message, Depth::Any, found),
        Value::List(values) => values.iter().for_each(|value| collect_in(value, found)),
        Value::Map(values) => values.values().for_each(|value| collect_in(value, found)),
        _ => {}
    }
}

/// The fields as a readable list.
pub(crate) fn format_fields(fields: &UnknownFields) -> String {
    fields.iter().map(String::as_str).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use everspan_proto::history::{History, HistoryEvent};
    use prost::encoding::{bytes, int64};

    use super::*;

    #[test]
    fn unknown_protobuf_field_is_reported_by_number_and_message() {
        let find_in = |event: &Vec<u8>, depth| {
            let mut raw = Vec::new();
            bytes::encode(1, event, &mut raw);
            let history = History::decode(raw.as_slice()).unwrap();
            format_fields(&find(&history, &raw, "temporal.api.history.v1.History", depth))
        };
        let mut event = HistoryEvent { event_id: 1, ..HistoryEvent::default() }.encode_to_vec();
        assert_eq!(find_in(&event, Depth::Any), "");
        // A default value that is written out makes the message longer, too.
        int64::encode(4, &0, &mut event);
        assert_eq!(find_in(&event, Depth::Any), "");
        int64::encode(9_000, &7, &mut event);
        assert_eq!(find_in(&event, Depth::Any), "field 9000 of HistoryEvent");
        assert_eq!(find_in(&event, Depth::Top), "");
    }
}
