//! The encoding of messages between nodes. The API's messages inside them are protobuf bytes, because bincode
//! does not know their JSON form: use the modules below with `#[serde(with = …)]`.
//!
//! [`to_bytes`] encodes everything that nodes send each other. None of it is stored. Nodes of two releases work side by
//! side, so an encoding never changes: each crate that sends requests has a golden test for it. An optional field goes
//! into a [`Tagged`] member. Any other addition is a new variant at the end of an enumeration, or a new version of a
//! row. It raises [`PROTOCOL`], and nodes use it only once all of them speak that protocol: see
//! `everspan_peers::Peers::protocol`.
//!
//! A release speaks the newest protocol of the previous one, and its own. The constants below name what its own adds.

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use crate::{EnvelopeError, decode, encode};

/// The newest protocol that this release speaks.
pub const PROTOCOL: u8 = 18;
/// The oldest protocol that it speaks: the newest one of [`PREVIOUS_RELEASE`]. No shard opens before the cluster has
/// recorded it, so nothing needs to check for it.
pub const PROTOCOL_OLDEST: u8 = 17;
/// The release from which a cluster can be upgraded one node at a time.
pub const PREVIOUS_RELEASE: &str = "0.8.0";
/// First protocol in which the metadata records that clients must authenticate.
pub const REQUIRED_AUTHENTICATION: u8 = 18;
/// First protocol in which a shorter retention waits for a day, unless its caller has confirmed it.
pub const RETENTION_DELAYS: u8 = 18;
/// First protocol in which a shard asks the node with a worker's call whether it has sent the tasks of its response.
pub const CONFIRMED_TASKS: u8 = 18;
/// First protocol in which the pause of a workflow or of a limit stops the timeouts of waiting activities.
pub const HELD_TIMEOUTS: u8 = 18;
/// First protocol in which shards report the runs that keep losing their workers.
pub const WORKER_LOSSES: u8 = 18;
/// Format version of the envelope, in every protocol.
const FORM: u8 = 2;

/// Encodes a message to another node.
#[must_use]
pub fn to_bytes<T: Serialize>(value: &T) -> Bytes {
    encode(FORM, value).into()
}

/// Decodes a message from another node.
///
/// # Errors
/// If [`to_bytes`] did not encode it.
pub fn from_bytes<T: DeserializeOwned>(raw: &[u8]) -> Result<T, EnvelopeError> {
    decode(FORM, raw)
}

/// Reads a field through which a type contains itself. Every such field needs this, because bincode recurses until the
/// stack overflows.
///
/// # Errors
/// If the field is within `DEPTH_MAX` others.
pub fn nested<
    'de,
    const DEPTH_MAX: u16,
    T: serde::Deserialize<'de>,
    D: serde::Deserializer<'de>,
>(
    from: D,
) -> Result<T, D::Error> {
    thread_local! {
        static DEPTH: std::cell::Cell<u16> = const { std::cell::Cell::new(0) };
    }
    let depth = DEPTH.get();
    if depth >= DEPTH_MAX {
        return Err(serde::de::Error::custom("nested too deeply"));
    }
    DEPTH.set(depth + 1);
    let value = T::deserialize(from);
    DEPTH.set(depth);
    value
}

/// A member that is encoded as protobuf, so that it can gain fields without a new variant or version.
///
/// A node drops the fields that it does not know. So a field that the receiver must obey or store still waits for the
/// cluster's protocol. `Tagged<()>` reserves the place: replace `()` with a message to add the first field.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, serde::Deserialize)]
#[serde(bound = "M: prost::Message + Default")]
pub struct Tagged<M>(#[serde(with = "message")] pub M);

/// The content of a variant that no node sends any more. The variant stays, because bincode numbers them by position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, serde::Deserialize)]
pub enum Retired {}

/// Serde functions for a message, also in a box.
pub mod message {
    use prost::Message;
    use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

    /// Serialises.
    ///
    /// # Errors
    /// The serialiser's.
    pub fn serialize<M: Message, S: Serializer>(value: &M, to: S) -> Result<S::Ok, S::Error> {
        bytes::Bytes::from(value.encode_to_vec()).serialize(to)
    }

    /// Reads back.
    ///
    /// # Errors
    /// If it is not such a message.
    pub fn deserialize<'de, M: Message + Default, D: Deserializer<'de>>(
        from: D,
    ) -> Result<M, D::Error> {
        M::decode(bytes::Bytes::deserialize(from)?).map_err(D::Error::custom)
    }
}

/// Serde functions for a message that may be missing, also in a box.
pub mod optional {
    use prost::Message;
    use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

    /// Serialises.
    ///
    /// # Errors
    /// The serialiser's.
    pub fn serialize<M: Message, S: Serializer>(
        value: &Option<M>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        value.as_ref().map(|m| bytes::Bytes::from(m.encode_to_vec())).serialize(to)
    }

    /// Reads back.
    ///
    /// # Errors
    /// If it is no such message.
    pub fn deserialize<'de, M: Message + Default, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<M>, D::Error> {
        let raw = Option::<bytes::Bytes>::deserialize(from)?;
        raw.map(M::decode).transpose().map_err(D::Error::custom)
    }
}

/// Serde functions for an enumeration of the API.
pub mod enumeration {
    use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

    /// Serialises.
    ///
    /// # Errors
    /// The serialiser's.
    pub fn serialize<E: Copy + Into<i32>, S: Serializer>(
        value: &E,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        (*value).into().serialize(to)
    }

    /// Reads back.
    ///
    /// # Errors
    /// If the enumeration has no such value.
    pub fn deserialize<'de, E: TryFrom<i32>, D: Deserializer<'de>>(from: D) -> Result<E, D::Error> {
        let number = i32::deserialize(from)?;
        E::try_from(number).map_err(|_| D::Error::custom("not a value of the enumeration"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(PartialEq, prost::Message)]
    struct Newer {
        #[prost(string, tag = "1")]
        added: String,
    }

    #[test]
    fn adding_a_field_to_a_tagged_value_is_backward_and_forward_compatible() {
        let newer = to_bytes(&(Tagged(Newer { added: "text".into() }), 7_u8));
        assert_eq!(from_bytes(&newer).ok(), Some((Tagged(()), 7_u8)));
        let older = to_bytes(&(Tagged(()), 7_u8));
        assert_eq!(from_bytes(&older).ok(), Some((Tagged(Newer::default()), 7_u8)));
    }
}
