//! Sets request fields from the path and the query string.

use everspan_types::duration::{self, DurationSyntax};
use prost_reflect::{
    DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, ReflectMessage, Value,
};

use crate::{
    JsonError, input,
    scalar::{self, scalar},
    wire::{put_nested, put_scalar},
};

/// Appends a field from the path to an encoded message, where it replaces an earlier value.
///
/// # Errors
/// If the text is no valid value for the field.
pub fn path(
    kind: &MessageDescriptor,
    field: &str,
    text: &str,
    out: &mut Vec<u8>,
) -> Result<(), JsonError> {
    set_encoded(kind, field, text, out)
        .map_err(|reason| JsonError::Path { field: field.to_owned(), reason })
}

fn set_encoded(
    kind: &MessageDescriptor,
    path: &str,
    text: &str,
    out: &mut Vec<u8>,
) -> Result<(), String> {
    let (name, rest) = path.split_once('.').unwrap_or((path, ""));
    let field = find(kind, name).ok_or_else(|| format!("no field {name:?}"))?;
    match field.kind() {
        Kind::Message(kind) if !rest.is_empty() && !field.is_list() && !field.is_map() => {
            put_nested(field.number(), out, |out| set_encoded(&kind, rest, text, out))
        }
        kind => {
            let value = scalar(&kind, text).ok_or_else(|| invalid("field", &field, &kind, text))?;
            put_scalar(field.number(), &kind, &value, out);
            Ok(())
        }
    }
}

/// The error for a text that is no valid value.
fn invalid(what: &str, field: &FieldDescriptor, kind: &Kind, text: &str) -> String {
    format!("parsing {what} {:?}: {text:?} is not a valid {}", field.name(), scalar::name(kind))
}

/// Sets fields from the query string, except those in the path or the body. Ignores unknown parameters, as the
/// Temporal server does.
///
/// # Errors
/// If a text is no valid value for its field.
pub fn query(
    message: &mut DynamicMessage,
    parameters: &[(String, String)],
    bound: &[&str],
) -> Result<(), JsonError> {
    for (name, text) in parameters {
        let (name, key) = match name.strip_suffix(']').and_then(|n| n.rsplit_once('[')) {
            Some((name, key)) => (name, Some(key)),
            None => (name.as_str(), None),
        };
        let Some(names) = resolve(&message.descriptor(), name) else { continue };
        let dotted = names.join(".");
        let is_bound = bound.iter().any(|b| {
            dotted.strip_prefix(b).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
        });
        if is_bound {
            continue;
        }
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        set(message, &names, key, text).map_err(JsonError::Query)?;
    }
    Ok(())
}

fn find(kind: &MessageDescriptor, name: &str) -> Option<FieldDescriptor> {
    kind.get_field_by_name(name).or_else(|| kind.get_field_by_json_name(name))
}

/// Resolves a dotted path with proto or JSON names to proto names. `None` if there is no such field.
fn resolve(kind: &MessageDescriptor, path: &str) -> Option<Vec<String>> {
    let mut names = Vec::new();
    let mut kind = Some(kind.clone());
    for name in path.split('.') {
        let field = find(kind.as_ref()?, name)?;
        names.push(field.name().to_owned());
        kind = match field.kind() {
            Kind::Message(inner) => Some(inner),
            _ => None,
        };
    }
    Some(names)
}

fn set(
    message: &mut DynamicMessage,
    names: &[&str],
    key: Option<&str>,
    text: &str,
) -> Result<(), String> {
    let [name, rest @ ..] = names else { return Err("no field path".into()) };
    let Some(field) = find(&message.descriptor(), name) else {
        return Err(format!("no field {name:?}"));
    };
    if let Some(oneof) = field.containing_oneof()
        && oneof.fields().any(|other| other != field && message.has_field(&other))
    {
        return Err(format!("field already set for oneof {:?}", oneof.name()));
    }
    if !rest.is_empty() {
        if field.is_list() || field.is_map() {
            return Err(format!("invalid path: {name:?} is not a message"));
        }
        return match message.get_field_mut(&field) {
            Value::Message(inner) => set(inner, rest, key, text),
            _ => Err(format!("invalid path: {name:?} is not a message")),
        };
    }
    let bad = |what: &str, kind: &Kind| invalid(what, &field, kind, text);
    let kind = field.kind();
    if let (true, Kind::Message(entry)) = (field.is_map(), &kind) {
        let Some(key) = key else {
            return Err(format!("no key for map {:?}; write {0}[key]=value", field.name()));
        };
        let (key_kind, kind) =
            (entry.map_entry_key_field().kind(), entry.map_entry_value_field().kind());
        let key = scalar(&key_kind, key)
            .and_then(Value::into_map_key)
            .ok_or_else(|| bad("map key", &key_kind))?;
        let value = parse(&kind, text).ok_or_else(|| bad("map value", &kind))?;
        if let Some(map) = message.get_field_mut(&field).as_map_mut() {
            map.insert(key, value);
        }
    } else if field.is_list() {
        let value = parse(&kind, text).ok_or_else(|| bad("list", &kind))?;
        if let Some(list) = message.get_field_mut(&field).as_list_mut() {
            list.push(value);
        }
    } else {
        let value = parse(&kind, text).ok_or_else(|| bad("field", &kind))?;
        message.set_field(&field, value);
    }
    Ok(())
}

/// Parses a scalar, or a message with a text form.
fn parse(kind: &Kind, text: &str) -> Option<Value> {
    let Kind::Message(kind) = kind else { return scalar(kind, text) };
    if kind.full_name() == "google.protobuf.Duration" {
        // Go's form includes that of protobuf, `3.5s`.
        let nanos = duration::nanos(text, DurationSyntax::Go).ok()?;
        let (seconds, nanos) = (nanos / 1_000_000_000, nanos % 1_000_000_000);
        let mut message = DynamicMessage::new(kind.clone());
        message.set_field_by_name("seconds", Value::I64(seconds.try_into().ok()?));
        message.set_field_by_name("nanos", Value::I32(nanos.try_into().ok()?));
        return Some(Value::Message(message));
    }
    if !kind.full_name().starts_with("google.protobuf.") {
        return None;
    }
    // Timestamps and the like are strings in JSON; numbers, booleans and structs are not.
    let quoted = serde_json::to_string(text).ok()?;
    let message = input::read(kind, quoted.as_bytes(), false)
        .or_else(|_| input::read(kind, text.as_bytes(), false))
        .ok()?;
    DynamicMessage::decode(kind.clone(), &message[..]).ok().map(Value::Message)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use prost::Message;

    use super::*;
    use crate::{form::Form, output};

    fn set_all(kind: &str, parameters: &[(&str, &str)], bound: &[&str]) -> Result<String, String> {
        let pool = crate::descriptors::pool().unwrap();
        let name = format!("temporal.api.{kind}");
        let mut message = DynamicMessage::new(pool.get_message_by_name(&name).unwrap());
        let parameters: Vec<_> =
            parameters.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned())).collect();
        query(&mut message, &parameters, bound).map_err(|e| e.to_string())?;
        let (kind, message) = (message.descriptor(), message.encode_to_vec());
        Ok(String::from_utf8(output::write(&kind, &message, Form::DEFAULT).unwrap()).unwrap())
    }

    const HISTORY: &str = "workflowservice.v1.GetWorkflowExecutionHistoryRequest";
    const OPEN: &str = "workflowservice.v1.ListOpenWorkflowExecutionsRequest";

    #[test]
    fn query_accepts_snake_case_and_camel_case_field_names() {
        let parameters = [
            ("execution.run_id", "r"),
            ("maximumPageSize", "5"),
            ("waitNewEvent", "true"),
            ("nextPageToken", "YWI"),
            ("historyEventFilterType", "HISTORY_EVENT_FILTER_TYPE_CLOSE_EVENT"),
        ];
        assert_eq!(
            set_all(HISTORY, &parameters, &[]).unwrap(),
            r#"{"execution":{"runId":"r"},"maximumPageSize":5,"nextPageToken":"YWI=","waitNewEvent":true,"historyEventFilterType":"HISTORY_EVENT_FILTER_TYPE_CLOSE_EVENT"}"#
        );
    }

    #[test]
    fn query_ignores_unknown_and_path_bound_fields() {
        let parameters =
            [("namespace", "x"), ("execution.workflowId", "w"), ("pretty", ""), ("a.b", "c")];
        let bound = ["namespace", "execution.workflow_id"];
        assert_eq!(set_all(HISTORY, &parameters, &bound).unwrap(), "{}");
    }

    #[test]
    fn query_parses_times_durations_and_maps() {
        let times = [("startTimeFilter.earliestTime", "2026-01-02T03:04:05.5Z")];
        assert_eq!(
            set_all(OPEN, &times, &[]).unwrap(),
            r#"{"startTimeFilter":{"earliestTime":"2026-01-02T03:04:05.500Z"}}"#
        );
        let kind = "workflowservice.v1.RegisterNamespaceRequest";
        let parameters =
            [("workflowExecutionRetentionPeriod", "1h0m1.5s"), ("data[a]", "b"), ("data[c]", "d")];
        assert_eq!(
            set_all(kind, &parameters, &[]).unwrap(),
            r#"{"workflowExecutionRetentionPeriod":"3601.500s","data":{"a":"b","c":"d"}}"#
        );
    }

    #[test]
    fn invalid_query_value_error_names_field() {
        let wrong = |name, text| set_all(HISTORY, &[(name, text)], &[]).unwrap_err();
        assert_eq!(
            wrong("maximumPageSize", "many"),
            r#"parsing field "maximum_page_size": "many" is not a valid int32"#
        );
        for (name, text) in [
            ("waitNewEvent", "yes"),
            ("nextPageToken", "!"),
            ("historyEventFilterType", "Nothing"),
            ("execution", "x"),
            ("maximumPageSize", "99999999999"),
        ] {
            assert!(wrong(name, text).contains("is not a valid"), "{name}");
        }
        let both = [("executionFilter.workflowId", "a"), ("typeFilter.name", "b")];
        assert_eq!(
            set_all(OPEN, &both, &[]).unwrap_err(),
            r#"field already set for oneof "filters""#
        );
    }
}
