//! Parses scalar values from JSON and from URLs.

use std::borrow::Cow;

use prost_reflect::{EnumDescriptor, Kind, Value};

use crate::payload;

/// A JSON number, plain or as a string.
#[derive(Clone, Copy)]
pub(crate) enum JsonNumber {
    Integer(i128),
    Float(f64),
}

impl JsonNumber {
    pub(crate) fn of(text: &str) -> Option<JsonNumber> {
        match text {
            "NaN" => return Some(JsonNumber::Float(f64::NAN)),
            "Infinity" => return Some(JsonNumber::Float(f64::INFINITY)),
            "-Infinity" => return Some(JsonNumber::Float(f64::NEG_INFINITY)),
            _ => {}
        }
        // Rust's parser accepts more than JSON allows: "+1", "inf".
        if !text.starts_with(|c: char| c == '-' || c.is_ascii_digit()) {
            return None;
        }
        let integer = text.parse().ok().map(JsonNumber::Integer);
        integer.or_else(|| text.parse().ok().map(JsonNumber::Float))
    }
}

/// Converts a number to a field's type. `None` if it does not fit.
#[allow(clippy::cast_possible_truncation, clippy::cast_precision_loss)]
pub(crate) fn number(kind: &Kind, n: JsonNumber) -> Option<Value> {
    let integer = || match n {
        JsonNumber::Integer(n) => Some(n),
        JsonNumber::Float(x) if x.fract() == 0.0 && x.abs() < 1e19 => Some(x as i128),
        JsonNumber::Float(_) => None,
    };
    let float = || match n {
        JsonNumber::Integer(n) => n as f64,
        JsonNumber::Float(x) => x,
    };
    match kind {
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => {
            i32::try_from(integer()?).ok().map(Value::I32)
        }
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => {
            i64::try_from(integer()?).ok().map(Value::I64)
        }
        Kind::Uint32 | Kind::Fixed32 => u32::try_from(integer()?).ok().map(Value::U32),
        Kind::Uint64 | Kind::Fixed64 => u64::try_from(integer()?).ok().map(Value::U64),
        Kind::Enum(_) => i32::try_from(integer()?).ok().map(Value::EnumNumber),
        Kind::Float => Some(Value::F32(float() as f32)),
        Kind::Double => Some(Value::F64(float())),
        _ => None,
    }
}

/// Finds an enum value by its full name, or in camel case without the enum's prefix.
pub(crate) fn enum_value(kind: &EnumDescriptor, text: &str) -> Option<i32> {
    let long =
        || format!("{}_{}", to_screaming_snake_case(kind.name()), to_screaming_snake_case(text));
    let value = kind.get_value_by_name(text).or_else(|| kind.get_value_by_name(&long()))?;
    Some(value.number())
}

/// Converts `TimedOut` to `TIMED_OUT`.
fn to_screaming_snake_case(camel: &str) -> String {
    let chars: Vec<char> = camel.chars().collect();
    let mut out = String::with_capacity(camel.len() + 8);
    for (i, c) in chars.iter().enumerate() {
        let follows_lower = i > 0 && !chars[i - 1].is_uppercase() && chars[i - 1] != '_';
        let ends_acronym = i > 0
            && chars[i - 1].is_uppercase()
            && chars.get(i + 1).is_some_and(|next| next.is_lowercase());
        if c.is_uppercase() && (follows_lower || ends_acronym) {
            out.push('_');
        }
        out.extend(c.to_uppercase());
    }
    out
}

/// Name of a field type in errors.
pub(crate) fn name(kind: &Kind) -> Cow<'static, str> {
    Cow::Borrowed(match kind {
        Kind::Double => "double",
        Kind::Float => "float",
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => "int32",
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => "int64",
        Kind::Uint32 | Kind::Fixed32 => "uint32",
        Kind::Uint64 | Kind::Fixed64 => "uint64",
        Kind::Bool => "bool",
        Kind::String => "string",
        Kind::Bytes => "bytes",
        Kind::Message(m) => return m.name().to_owned().into(),
        Kind::Enum(e) => return e.name().to_owned().into(),
    })
}

/// Parses a scalar from plain text, as in URL parameters.
pub(crate) fn scalar(kind: &Kind, text: &str) -> Option<Value> {
    match kind {
        Kind::String => Some(Value::String(text.to_owned())),
        Kind::Bytes => payload::bytes(text).map(Value::Bytes),
        Kind::Bool => match text {
            "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(Value::Bool(true)),
            "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(Value::Bool(false)),
            _ => None,
        },
        Kind::Enum(e) => {
            let by_number = || e.get_value(text.parse().ok()?).map(|v| v.number());
            enum_value(e, text).or_else(by_number).map(Value::EnumNumber)
        }
        Kind::Message(_) => None,
        kind => number(kind, JsonNumber::of(text)?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn camel_case_converts_to_screaming_snake_case() {
        for (camel, expected) in [
            ("TimedOut", "TIMED_OUT"),
            ("WorkflowIdReusePolicy", "WORKFLOW_ID_REUSE_POLICY"),
            ("SDKMetadata", "SDK_METADATA"),
            ("ALREADY_SO", "ALREADY_SO"),
            ("running", "RUNNING"),
        ] {
            assert_eq!(to_screaming_snake_case(camel), expected);
        }
    }
}
