//! Replaces enum values that older clients do not know.
//!
//! Some SDKs reject a whole list because of one unknown enum value. Their clients get the nearest known value
//! instead, anywhere in a response. The API's descriptors show which responses may contain such values, so new RPCs
//! need no code here.
//!
//! The search works on the encoded response, and only runs for old clients.

use std::{collections::HashMap, sync::LazyLock};

use everspan_api_json::descriptors;
use prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{DescriptorPool, Kind, MessageDescriptor};

use super::{context::ClientInfo, message::FramedMessage};

/// An enum value with its replacement for older clients. Both take one byte on the wire.
struct LateValue {
    of: &'static str,
    value: u8,
    instead: u8,
    /// The first release of each client that can read the value, by the client's name. Clients that are not listed
    /// can read any number.
    since: &'static [(&'static str, (u32, u32))],
}

/// No release can read the value.
const NEVER: (u32, u32) = (u32::MAX, 0);

const LATE: &[LateValue] = &[
    // PAUSED becomes RUNNING. The Python and PHP SDKs fail on PAUSED. Others show nothing, or a number. The SDKs
    // for .NET and Ruby pass the number on.
    LateValue {
        of: "temporal.api.enums.v1.WorkflowExecutionStatus",
        value: 8,
        instead: 1,
        since: &[
            ("temporal-cli", (1, 6)),
            ("temporal-go", (1, 39)),
            ("temporal-java", (1, 34)),
            ("temporal-php", NEVER),
            ("temporal-python", (1, 38)),
            ("temporal-typescript", (1, 15)),
            ("temporal-ui", (2, 45)),
        ],
    },
];

/// The values that a client cannot read, as a bit for each entry of [`LATE`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct UnreadableValues(u32);

impl UnreadableValues {
    /// Determines the values for a client. Clients without a name can read everything.
    pub(crate) fn to(client: &ClientInfo) -> Self {
        client.release().map_or(Self(0), |(name, version)| Self::to_release(name, version))
    }

    fn to_release(name: &str, version: &str) -> Self {
        let is_unknown = |late: &LateValue| {
            let since = late.since.iter().find(|(known, _)| *known == name);
            since.is_some_and(|(_, since)| release(version).is_some_and(|v| v < *since))
        };
        let bits = LATE.iter().enumerate().filter(|(_, late)| is_unknown(late));
        Self(bits.map(|(n, _)| 1 << n).sum())
    }

    /// Replaces the values in an encoded response. `message` returns the response's full name.
    pub(crate) fn replace_in(
        self,
        message: fn() -> String,
        answer: FramedMessage,
    ) -> FramedMessage {
        if self.0 == 0 {
            return answer;
        }
        let Some(kind) = LATE_FIELDS.kinds.get(&message()) else { return answer };
        // `None` cannot happen, because the response was just encoded.
        answer.edit(|raw| LATE_FIELDS.replace(raw, *kind, self) == Some(true))
    }
}

/// Major and minor version.
fn release(version: &str) -> Option<(u32, u32)> {
    let mut parts = version.trim_start_matches('v').split('.');
    Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}

/// A field that may contain a late value.
#[derive(Clone, Copy, Debug)]
enum LateField {
    /// An enum, by its index in [`LATE`].
    Value(usize),
    /// A message that may contain one, by its index in [`LateFields::fields`].
    Message(usize),
}

/// All fields that may contain a late value.
#[derive(Debug, Default)]
struct LateFields {
    /// Indexes of messages that may contain one, by name.
    kinds: HashMap<String, usize>,
    /// Such fields of each message, by field number.
    fields: Vec<HashMap<u32, LateField>>,
}

static LATE_FIELDS: LazyLock<LateFields> =
    LazyLock::new(|| descriptors::pool().map(|pool| LateFields::of(&pool)).unwrap_or_default());

impl LateFields {
    fn of(pool: &DescriptorPool) -> Self {
        let mut late_fields = Self::default();
        let leads = |late_fields: &Self, message: &MessageDescriptor| {
            message.fields().any(|field| late_fields.late_field(&field.kind()).is_some())
        };
        // Starts with messages that contain an enum directly, then adds messages that contain those, until none is
        // left.
        let mut found: Vec<MessageDescriptor> = Vec::new();
        loop {
            let is_new = |m: &MessageDescriptor| !late_fields.kinds.contains_key(m.full_name());
            let more = pool.all_messages().filter(|m| is_new(m) && leads(&late_fields, m));
            let more: Vec<_> = more.collect();
            if more.is_empty() {
                break;
            }
            for message in more {
                late_fields.kinds.insert(message.full_name().to_owned(), found.len());
                found.push(message);
            }
        }
        let fields = |message: MessageDescriptor| {
            let fields = message.fields();
            fields.filter_map(|f| Some((f.number(), late_fields.late_field(&f.kind())?))).collect()
        };
        late_fields.fields = found.into_iter().map(fields).collect();
        late_fields
    }

    fn late_field(&self, kind: &Kind) -> Option<LateField> {
        match kind {
            Kind::Enum(kind) => {
                LATE.iter().position(|late| late.of == kind.full_name()).map(LateField::Value)
            }
            Kind::Message(kind) => {
                self.kinds.get(kind.full_name()).copied().map(LateField::Message)
            }
            _ => None,
        }
    }

    /// Replaces unreadable values in an encoded message. Returns true if there were any.
    fn replace(&self, raw: &mut [u8], kind: usize, unknown: UnreadableValues) -> Option<bool> {
        let (mut at, mut found) = (0, false);
        while at < raw.len() {
            let mut rest = &raw[at..];
            let (number, wire) = decode_key(&mut rest).ok()?;
            let late_field = self.fields[kind].get(&number).copied();
            let begin = raw.len() - rest.len();
            at = match wire {
                WireType::Varint => {
                    decode_varint(&mut rest).ok()?;
                    let end = raw.len() - rest.len();
                    if let Some(LateField::Value(late)) = late_field {
                        found |= swap(&mut raw[begin..end], late, unknown);
                    }
                    end
                }
                WireType::LengthDelimited => {
                    let length = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
                    let begin = raw.len() - rest.len();
                    let end = begin.checked_add(length)?;
                    let part = raw.get_mut(begin..end)?;
                    match late_field {
                        Some(LateField::Message(kind)) => {
                            found |= self.replace(part, kind, unknown)?
                        }
                        // A packed list of enums, each of one byte.
                        Some(LateField::Value(late)) => {
                            for value in part.chunks_mut(1) {
                                found |= swap(value, late, unknown);
                            }
                        }
                        None => {}
                    }
                    end
                }
                WireType::ThirtyTwoBit => begin + 4,
                WireType::SixtyFourBit => begin + 8,
                WireType::StartGroup | WireType::EndGroup => return None,
            };
        }
        Some(found)
    }
}

fn swap(value: &mut [u8], late: usize, unknown: UnreadableValues) -> bool {
    let LateValue { value: from, instead, .. } = LATE[late];
    let is_it = unknown.0 & (1 << late) != 0 && *value == [from];
    if is_it {
        value.fill(instead);
    }
    is_it
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use everspan_api_json::descriptors::pool;
    use everspan_proto::{
        enums::WorkflowExecutionStatus as Status, query::QueryRejected,
        workflow::WorkflowExecutionInfo, workflowservice as api,
    };
    use prost_reflect::{DynamicMessage, Value};

    use prost::{Message, Name};

    use super::*;

    fn is_old(name: &str, version: &str) -> bool {
        UnreadableValues::to_release(name, version) != UnreadableValues(0)
    }

    #[test]
    fn clients_too_old_for_new_enum_values_are_detected_by_version() {
        for (name, version) in [
            ("temporal-python", "1.35.0"),
            ("temporal-python", "1.9"),
            ("temporal-go", "1.38.0"),
            ("temporal-cli", "1.5.1"),
            ("temporal-ui", "v2.41.0"),
            ("temporal-php", "99.0.0"),
        ] {
            assert!(is_old(name, version), "{name} {version}");
        }
        for (name, version) in [
            ("temporal-python", "1.38.0"),
            ("temporal-python", "2.0.0"),
            ("temporal-go", "1.39.0-rc.1"),
            ("temporal-dotnet", "1.0.0"),
            ("somebody", "0.1"),
            ("temporal-python", "today's"),
        ] {
            assert!(!is_old(name, version), "{name} {version}");
        }
        assert_eq!(UnreadableValues::to(&ClientInfo::default()), UnreadableValues(0));
    }

    fn with_values_replaced<M: Message + Name + Default>(
        unknown: UnreadableValues,
        answer: &M,
    ) -> M {
        M::decode(unknown.replace_in(M::full_name, FramedMessage::encode(answer)).as_message())
            .unwrap()
    }

    #[test]
    fn paused_status_is_reported_as_running_to_old_clients() {
        let info = |status: Status| WorkflowExecutionInfo {
            status: status as i32,
            history_length: 8,
            task_queue: "\u{8}".into(),
            ..Default::default()
        };
        let list = |one, other| api::ListWorkflowExecutionsResponse {
            executions: vec![info(one), info(Status::Failed), info(other)],
            next_page_token: vec![8].into(),
        };
        let old = UnreadableValues::to_release("temporal-python", "1.35.0");
        let answer = list(Status::Paused, Status::Paused);
        assert_eq!(with_values_replaced(old, &answer), list(Status::Running, Status::Running));
        assert_eq!(with_values_replaced(UnreadableValues(0), &answer), answer);
        let rejected = |status: Status| api::QueryWorkflowResponse {
            query_rejected: Some(QueryRejected { status: status as i32 }),
            ..Default::default()
        };
        assert_eq!(with_values_replaced(old, &rejected(Status::Paused)), rejected(Status::Running));
    }

    /// True if a message may contain such a value at any depth.
    fn leads(kind: &MessageDescriptor) -> bool {
        let (mut seen, mut left) = (HashSet::new(), vec![kind.clone()]);
        while let Some(message) = left.pop() {
            for field in message.fields() {
                match field.kind() {
                    Kind::Enum(e) if e.full_name() == LATE[0].of => return true,
                    Kind::Message(inner) if seen.insert(inner.full_name().to_owned()) => {
                        left.push(inner);
                    }
                    _ => {}
                }
            }
        }
        false
    }

    /// A message with `value` in each field that accepts it, down to `deep` levels.
    fn filled_message(kind: &MessageDescriptor, value: i32, deep: usize) -> DynamicMessage {
        let mut message = DynamicMessage::new(kind.clone());
        for field in kind.fields() {
            let one = match field.kind() {
                Kind::Enum(kind) if kind.full_name() == LATE[0].of => Value::EnumNumber(value),
                Kind::Message(kind) if deep > 0 && !field.is_map() && leads(&kind) => {
                    Value::Message(filled_message(&kind, value, deep - 1))
                }
                _ => continue,
            };
            message.set_field(&field, if field.is_list() { Value::List(vec![one]) } else { one });
        }
        message
    }

    /// Every RPC's response is searched, wherever it may contain such a value.
    #[test]
    fn new_enum_values_are_replaced_in_every_response_type() {
        let mut seen = Vec::new();
        for service in pool().unwrap().services().filter(|s| s.full_name().starts_with("temporal."))
        {
            for method in service.methods() {
                let (name, answer) = (method.name(), method.output());
                let kind = LATE_FIELDS.kinds.get(answer.full_name());
                assert_eq!(kind.is_some(), leads(&answer), "{name}");
                let Some(kind) = kind else { continue };
                seen.push(name.to_owned());
                let mut raw = filled_message(&answer, 8, 9).encode_to_vec();
                assert_eq!(
                    LATE_FIELDS.replace(&mut raw, *kind, UnreadableValues(1)),
                    Some(true),
                    "{name}"
                );
                let decoded = DynamicMessage::decode(answer.clone(), &raw[..]).unwrap();
                assert_eq!(decoded, filled_message(&answer, 1, 9), "{name}");
            }
        }
        for rpc in ["ListWorkflowExecutions", "DescribeWorkflowExecution", "DescribeSchedule"] {
            assert!(seen.iter().any(|name| name == rpc), "{rpc} is not among {seen:?}");
        }
    }
}
