//! Events to JSON and back.

use std::{
    fmt,
    io::{Read, Write},
    sync::LazyLock,
};

use everspan_proto::{DESCRIPTORS, history::HistoryEvent};
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, EnumDescriptor, Kind, MessageDescriptor};
use serde::de::{
    DeserializeSeed, Deserializer, Error as _, IgnoredAny, MapAccess, SeqAccess, Visitor,
};
use serde_json::Value;

const EVENT: &str = "temporal.api.history.v1.HistoryEvent";

static EVENTS: LazyLock<Result<MessageDescriptor, String>> = LazyLock::new(|| {
    let pool = DescriptorPool::decode(DESCRIPTORS).map_err(|e| e.to_string())?;
    pool.get_message_by_name(EVENT).ok_or_else(|| format!("{EVENT} has no descriptor"))
});

/// Writes an event.
///
/// # Errors
/// If the writer fails, or a time is out of JSON's range.
pub fn write_event(event: &HistoryEvent, out: &mut impl Write) -> Result<(), String> {
    let kind = EVENTS.clone()?;
    let message = DynamicMessage::decode(kind, event.encode_to_vec().as_slice());
    serde_json::to_writer(out, &message.map_err(|e| e.to_string())?).map_err(|e| e.to_string())
}

/// Reads a history, and passes its events to `take` one by one, until that returns false.
///
/// # Errors
/// If the text is no history.
pub fn read_events(from: impl Read, take: impl FnMut(HistoryEvent) -> bool) -> Result<(), String> {
    let mut reader = EventReader { take, is_over: false };
    let read =
        HistorySeed(&mut reader).deserialize(&mut serde_json::Deserializer::from_reader(from));
    match read {
        Err(_) if reader.is_over => Ok(()),
        read => read.map_err(|e| e.to_string()),
    }
}

struct EventReader<F> {
    take: F,
    /// True once nobody wants more events.
    is_over: bool,
}

impl<F: FnMut(HistoryEvent) -> bool> EventReader<F> {
    fn read(&mut self, mut value: Value) -> Result<(), String> {
        let kind = EVENTS.clone()?;
        name_enums(&kind, &mut value);
        let message = DynamicMessage::deserialize(kind, value).map_err(|e| e.to_string())?;
        let event = HistoryEvent::decode(message.encode_to_vec().as_slice());
        self.is_over = !(self.take)(event.map_err(|e| e.to_string())?);
        if self.is_over { Err("nobody wants more events".into()) } else { Ok(()) }
    }
}

/// Reads the object around the events.
struct HistorySeed<'r, F>(&'r mut EventReader<F>);

impl<'de, F: FnMut(HistoryEvent) -> bool> DeserializeSeed<'de> for HistorySeed<'_, F> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        from.deserialize_map(self)
    }
}

impl<'de, F: FnMut(HistoryEvent) -> bool> Visitor<'de> for HistorySeed<'_, F> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a history: an object with events")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let mut is_found = false;
        while let Some(key) = map.next_key::<String>()? {
            if key == "events" {
                is_found = true;
                map.next_value_seed(EventsSeed(self.0))?;
            } else {
                map.next_value::<IgnoredAny>()?;
            }
        }
        if is_found { Ok(()) } else { Err(A::Error::custom("a history has events")) }
    }
}

/// Reads the list of events.
struct EventsSeed<'r, F>(&'r mut EventReader<F>);

impl<'de, F: FnMut(HistoryEvent) -> bool> DeserializeSeed<'de> for EventsSeed<'_, F> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        from.deserialize_seq(self)
    }
}

impl<'de, F: FnMut(HistoryEvent) -> bool> Visitor<'de> for EventsSeed<'_, F> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of events")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut events: A) -> Result<(), A::Error> {
        while let Some(event) = events.next_element()? {
            self.0.read(event).map_err(A::Error::custom)?;
        }
        Ok(())
    }
}

/// Gives enumerations their names in the API. Older tools write `WorkflowExecutionStarted` for
/// `EVENT_TYPE_WORKFLOW_EXECUTION_STARTED`.
fn name_enums(kind: &MessageDescriptor, value: &mut Value) {
    let Value::Object(fields) = value else { return };
    for (name, value) in fields {
        let field = kind.get_field_by_json_name(name).or_else(|| kind.get_field_by_name(name));
        let Some(field) = field else { continue };
        let each = |value: &mut Value| match field.kind() {
            Kind::Enum(kind) => name_enum(&kind, value),
            Kind::Message(kind) => name_enums(&kind, value),
            _ => {}
        };
        match value {
            Value::Array(values) if field.is_list() => values.iter_mut().for_each(each),
            Value::Object(entries) if field.is_map() => {
                if let Kind::Message(entry) = field.kind()
                    && let Kind::Message(kind) = entry.map_entry_value_field().kind()
                {
                    entries.values_mut().for_each(|value| name_enums(&kind, value));
                }
            }
            value => each(value),
        }
    }
}

fn name_enum(kind: &EnumDescriptor, value: &mut Value) {
    let Value::String(text) = value else { return };
    if kind.get_value_by_name(text).is_some() {
        return;
    }
    let name = format!("{}_{}", screaming(kind.name()), screaming(text));
    if kind.get_value_by_name(&name).is_some() {
        *text = name;
    }
}

/// `TaskQueueKind` as `TASK_QUEUE_KIND`.
fn screaming(name: &str) -> String {
    let mut out = String::with_capacity(name.len() + 8);
    for (n, c) in name.chars().enumerate() {
        if n > 0 && c.is_ascii_uppercase() {
            out.push('_');
        }
        out.push(c.to_ascii_uppercase());
    }
    out
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use everspan_proto::{
        common::{Payload, Payloads},
        enums::EventType,
        history::{WorkflowExecutionStartedEventAttributes, history_event::Attributes},
    };

    use super::*;

    fn events() -> Vec<HistoryEvent> {
        let payload = Payload {
            metadata: [("encoding".to_owned(), "json/plain".into())].into(),
            data: "7".into(),
            ..Payload::default()
        };
        let started = WorkflowExecutionStartedEventAttributes {
            workflow_id: "order".into(),
            input: Some(Payloads { payloads: vec![payload] }),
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
        vec![
            event(
                1,
                EventType::WorkflowExecutionStarted,
                Attributes::WorkflowExecutionStartedEventAttributes(Box::new(started)),
            ),
            event(
                2,
                EventType::TimerStarted,
                Attributes::TimerStartedEventAttributes(Default::default()),
            ),
        ]
    }

    fn read(text: &str) -> Result<Vec<HistoryEvent>, String> {
        let mut found = Vec::new();
        read_events(text.as_bytes(), |event| {
            found.push(event);
            true
        })?;
        Ok(found)
    }

    #[test]
    fn a_history_survives_its_file() {
        let texts = events().into_iter().map(|event| {
            let mut text = Vec::new();
            write_event(&event, &mut text).unwrap();
            String::from_utf8(text).unwrap()
        });
        let texts: Vec<String> = texts.collect();
        assert!(texts[0].contains(r#""eventType":"EVENT_TYPE_WORKFLOW_EXECUTION_STARTED""#));
        assert!(texts[0].contains(r#""taskId":"1048587""#), "{}", texts[0]);
        let text = format!(r#"{{"events":[{}]}}"#, texts.join(","));
        assert_eq!(read(&text).unwrap(), events());
        // Older tools have shorter names.
        let old = text.replace("EVENT_TYPE_WORKFLOW_EXECUTION_STARTED", "WorkflowExecutionStarted");
        assert_eq!(read(&old).unwrap(), events());
    }

    #[test]
    fn what_is_no_history_is_refused() {
        for text in ["", "[]", "{}", r#"{"events":7}"#, r#"{"events":[{"eventId":"x"}]}"#] {
            assert!(read(text).is_err(), "{text}");
        }
        assert_eq!(read(r#"{"events":[],"more":{}}"#), Ok(Vec::new()));
    }
}
