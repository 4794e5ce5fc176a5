//! Finds the payloads in any message of the API, for a codec.

use everspan_proto::common::Payload;
use prost::{Message, Name};
use prost_reflect::{DynamicMessage, ReflectMessage, Value};

use crate::{JsonError, descriptors, payload::PAYLOAD};

/// The server reads search attributes, and workers expect plain headers by default.
const NEVER_ENCODED: [&str; 2] =
    ["temporal.api.common.v1.SearchAttributes", "temporal.api.common.v1.Header"];

/// A message whose payloads can be read and replaced, always in the same order.
#[derive(Debug)]
pub struct MessagePayloads(DynamicMessage);

impl MessagePayloads {
    /// Decodes a message of the type `M`.
    ///
    /// # Errors
    /// If it is damaged.
    pub fn of<M: Name>(encoded: &[u8]) -> Result<Self, JsonError> {
        Ok(Self(DynamicMessage::decode(descriptors::of::<M>()?, encoded)?))
    }

    /// All payloads that a codec converts.
    ///
    /// # Errors
    /// If one is damaged.
    pub fn payloads(&mut self) -> Result<Vec<Payload>, JsonError> {
        let mut found = Vec::new();
        visit(&mut self.0, &mut |payload| found.push(payload.transcode_to()));
        Ok(found.into_iter().collect::<Result<_, _>>()?)
    }

    /// The encoded message with these payloads in place of [`Self::payloads`].
    ///
    /// # Errors
    /// If one is damaged.
    pub fn replace(mut self, payloads: Vec<Payload>) -> Result<Vec<u8>, JsonError> {
        let (mut payloads, mut outcome) = (payloads.into_iter(), Ok(()));
        visit(&mut self.0, &mut |old| {
            old.clear();
            if let Err(error) = old.transcode_from(&payloads.next().unwrap_or_default()) {
                outcome = Err(error);
            }
        });
        outcome?;
        Ok(self.0.encode_to_vec())
    }
}

fn visit(message: &mut DynamicMessage, found: &mut dyn FnMut(&mut DynamicMessage)) {
    match message.descriptor().full_name() {
        PAYLOAD => found(message),
        name if NEVER_ENCODED.contains(&name) => {}
        _ => message.fields_mut().for_each(|(_, value)| visit_value(value, found)),
    }
}

fn visit_value(value: &mut Value, found: &mut dyn FnMut(&mut DynamicMessage)) {
    match value {
        Value::Message(message) => visit(message, found),
        Value::List(items) => items.iter_mut().for_each(|item| visit_value(item, found)),
        Value::Map(entries) => entries.values_mut().for_each(|item| visit_value(item, found)),
        _ => {}
    }
}
