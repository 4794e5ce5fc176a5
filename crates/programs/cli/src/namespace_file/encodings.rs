//! Tells plain payloads from those that a codec has encoded.

use everspan_api_json::visit::MessagePayloads;
use prost::{Message, Name};

/// The encodings of the SDKs' own converters. A codec has made any other.
const PLAIN_ENCODINGS: [&str; 5] =
    ["json/plain", "json/protobuf", "binary/plain", "binary/protobuf", "binary/null"];

/// The numbers of payloads in a message, without search attributes.
#[derive(Clone, Copy, Debug)]
pub(super) struct PayloadCounts {
    pub(super) plain: usize,
    pub(super) encoded: usize,
}

impl PayloadCounts {
    pub(super) fn of<M: Message + Name>(message: &M) -> Self {
        let payloads =
            MessagePayloads::of::<M>(&message.encode_to_vec()).and_then(|mut all| all.payloads());
        let payloads = payloads.unwrap_or_default();
        let encodings = payloads.iter().filter_map(|payload| payload.metadata.get("encoding"));
        let encoded = encodings
            .filter(|name| !PLAIN_ENCODINGS.iter().any(|plain| name[..] == *plain.as_bytes()))
            .count();
        Self { plain: payloads.len() - encoded, encoded }
    }
}
