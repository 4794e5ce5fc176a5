//! Encoded messages, read and written field by field. Descriptors tell the types.

use prost::encoding::{self, WireType, decode_key, decode_varint, encode_key, encode_varint};
use prost_reflect::{Kind, Value};

/// The number of a map entry's key.
pub(crate) const KEY: u32 = 1;
/// The number of a map entry's value.
pub(crate) const VALUE: u32 = 2;

/// A message up to this length has a length of one byte.
const SHORT_MAX: usize = 0x7f;

/// A value as it is encoded.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum WireValue<'m> {
    Varint(u64),
    /// Four or eight bytes, as a number.
    Fixed(u64),
    /// A text, bytes, a message, or a packed list.
    Bytes(&'m [u8]),
}

impl<'m> WireValue<'m> {
    /// The value of a field that is not there.
    pub(crate) fn default_of(kind: &Kind) -> Self {
        match wire_type(kind) {
            WireType::Varint => Self::Varint(0),
            WireType::LengthDelimited => Self::Bytes(&[]),
            _ => Self::Fixed(0),
        }
    }

    /// True for zero, false, and what is empty.
    pub(crate) fn is_default(self) -> bool {
        matches!(self, Self::Varint(0) | Self::Fixed(0) | Self::Bytes([]))
    }

    /// Splits a value off the bytes. `None` if they are no such value.
    fn read(wire: WireType, raw: &mut &'m [u8]) -> Option<Self> {
        Some(match wire {
            WireType::Varint => Self::Varint(decode_varint(raw).ok()?),
            WireType::SixtyFourBit => {
                Self::Fixed(u64::from_le_bytes(split(raw, 8)?.try_into().ok()?))
            }
            WireType::ThirtyTwoBit => {
                Self::Fixed(u32::from_le_bytes(split(raw, 4)?.try_into().ok()?).into())
            }
            WireType::LengthDelimited => {
                let length = usize::try_from(decode_varint(raw).ok()?).ok()?;
                Self::Bytes(split(raw, length)?)
            }
            // The API has no groups.
            WireType::StartGroup | WireType::EndGroup => return None,
        })
    }
}

fn split<'m>(raw: &mut &'m [u8], length: usize) -> Option<&'m [u8]> {
    let (first, rest) = raw.split_at_checked(length)?;
    *raw = rest;
    Some(first)
}

fn wire_type(kind: &Kind) -> WireType {
    match kind {
        Kind::Double | Kind::Fixed64 | Kind::Sfixed64 => WireType::SixtyFourBit,
        Kind::Float | Kind::Fixed32 | Kind::Sfixed32 => WireType::ThirtyTwoBit,
        Kind::String | Kind::Bytes | Kind::Message(_) => WireType::LengthDelimited,
        _ => WireType::Varint,
    }
}

/// Splits the next field off an encoded message: its number and its value. `None` if the message is damaged.
pub(crate) fn next_field<'m>(raw: &mut &'m [u8]) -> Option<(u32, WireValue<'m>)> {
    let (number, wire) = decode_key(raw).ok()?;
    Some((number, WireValue::read(wire, raw)?))
}

/// Calls `each` for the elements of a list's value: one, or those of a packed list. `None` if it is damaged.
pub(crate) fn elements<'m>(
    kind: &Kind,
    value: WireValue<'m>,
    mut each: impl FnMut(WireValue<'m>),
) -> Option<()> {
    match (value, wire_type(kind)) {
        (WireValue::Bytes(mut packed), wire) if wire != WireType::LengthDelimited => {
            while !packed.is_empty() {
                each(WireValue::read(wire, &mut packed)?);
            }
        }
        (value, _) => each(value),
    }
    Some(())
}

/// Appends a scalar field to an encoded message, even if it has its default value.
pub(crate) fn put_scalar(number: u32, kind: &Kind, value: &Value, out: &mut Vec<u8>) {
    match (value, kind) {
        (Value::Bool(b), _) => encoding::bool::encode(number, b, out),
        (Value::I32(n), Kind::Sint32) => encoding::sint32::encode(number, n, out),
        (Value::I32(n), Kind::Sfixed32) => encoding::sfixed32::encode(number, n, out),
        (Value::I32(n) | Value::EnumNumber(n), _) => encoding::int32::encode(number, n, out),
        (Value::I64(n), Kind::Sint64) => encoding::sint64::encode(number, n, out),
        (Value::I64(n), Kind::Sfixed64) => encoding::sfixed64::encode(number, n, out),
        (Value::I64(n), _) => encoding::int64::encode(number, n, out),
        (Value::U32(n), Kind::Fixed32) => encoding::fixed32::encode(number, n, out),
        (Value::U32(n), _) => encoding::uint32::encode(number, n, out),
        (Value::U64(n), Kind::Fixed64) => encoding::fixed64::encode(number, n, out),
        (Value::U64(n), _) => encoding::uint64::encode(number, n, out),
        (Value::F32(x), _) => encoding::float::encode(number, x, out),
        (Value::F64(x), _) => encoding::double::encode(number, x, out),
        (Value::String(text), _) => encoding::string::encode(number, text, out),
        (Value::Bytes(bytes), _) => encoding::bytes::encode(number, bytes, out),
        (Value::Message(_) | Value::List(_) | Value::Map(_), _) => {}
    }
}

/// Appends a field with what `write` appends, a message or a map's entry, after its length.
pub(crate) fn put_nested<T>(
    number: u32,
    out: &mut Vec<u8>,
    write: impl FnOnce(&mut Vec<u8>) -> T,
) -> T {
    encode_key(number, WireType::LengthDelimited, out);
    // Most messages are short, so one byte is kept for the length.
    let at = out.len();
    out.push(0);
    let written = write(out);
    let length = out.len() - at - 1;
    if length <= SHORT_MAX {
        out[at] = length as u8;
    } else {
        let mut prefix = Vec::with_capacity(5);
        encode_varint(length as u64, &mut prefix);
        out.splice(at..=at, prefix);
    }
    written
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use everspan_proto::common::{Payload, Payloads};
    use prost::Message;

    use super::*;

    #[test]
    fn nested_messages_of_any_length_encode_like_prost() {
        for length in [0, 1, 125, 126, 127, 128, 20_000] {
            let payload = Payload { data: vec![7; length].into(), ..Payload::default() };
            let mut out = Vec::new();
            put_nested(1, &mut out, |out| payload.encode(out).unwrap());
            assert_eq!(out, Payloads { payloads: vec![payload] }.encode_to_vec(), "{length}");
            let mut rest = &out[..];
            assert!(matches!(next_field(&mut rest), Some((1, WireValue::Bytes(_)))));
            assert!(rest.is_empty());
            assert_eq!(next_field(&mut &out[..out.len() - 1]), None);
        }
    }

    #[test]
    fn packed_lists_split_into_elements() {
        let of = |kind: Kind, value: WireValue<'_>| {
            let mut numbers = Vec::new();
            elements(&kind, value, |element| match element {
                WireValue::Varint(n) | WireValue::Fixed(n) => numbers.push(n),
                WireValue::Bytes(bytes) => numbers.push(bytes.len() as u64),
            })?;
            Some(numbers)
        };
        assert_eq!(of(Kind::Int64, WireValue::Bytes(&[1, 0x80, 1])), Some(vec![1, 128]));
        assert_eq!(of(Kind::Fixed32, WireValue::Bytes(&[1, 0, 0, 0])), Some(vec![1]));
        assert_eq!(of(Kind::Int64, WireValue::Varint(5)), Some(vec![5]));
        assert_eq!(of(Kind::String, WireValue::Bytes(b"text")), Some(vec![4]));
        assert_eq!(of(Kind::Fixed32, WireValue::Bytes(&[1, 0])), None);
    }
}
