//! Identifies the worker process that started an activity attempt.
//!
//! A restarted container has its old identity, but a new instance key. An attempt records a hash of that key in the
//! request ID of its start, which the server chooses. So it needs no further row, and every release can read it.

use serde::{Deserialize, Serialize};
use uuid::{Builder, Uuid, Version};

/// The bits of a UUID's first half that hold its version.
const VERSION_BITS: u64 = 0xf000;

/// A 60-bit hash of a worker's instance key. It is stored in request IDs, so all releases must compute the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct WorkerInstance(pub u64);

impl WorkerInstance {
    /// None for the empty key of an older SDK.
    #[must_use]
    pub fn of_key(key: &str) -> Option<Self> {
        let fnv = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        (!key.is_empty())
            .then(|| Self(key.bytes().fold(0xcbf2_9ce4_8422_2325, fnv) & !VERSION_BITS))
    }

    /// A request ID that names this instance. The last 62 bits of `unique` tell it from the instance's other ones.
    #[must_use]
    pub fn request_id(self, unique: u64) -> Uuid {
        Builder::from_custom_bytes(Uuid::from_u64_pair(self.0, unique).into_bytes()).into_uuid()
    }

    /// The instance that a request ID names. None for those of other servers, earlier releases and older SDKs.
    #[must_use]
    pub fn of_request_id(id: &str) -> Option<Self> {
        let id = Uuid::try_parse(id).ok().filter(|id| id.get_version() == Some(Version::Custom))?;
        Some(Self(id.as_u64_pair().0 & !VERSION_BITS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_ids_of_one_instance_differ_and_name_it() {
        let instance = WorkerInstance::of_key("a").unwrap();
        let ids = [1, u64::MAX].map(|unique| instance.request_id(unique).to_string());
        assert_eq!(ids[0], "af63dc4c-8601-8c8c-8000-000000000001");
        assert_ne!(ids[0], ids[1]);
        assert!(ids.iter().all(|id| WorkerInstance::of_request_id(id) == Some(instance)));
        assert_ne!(WorkerInstance::of_key("b"), Some(instance));
    }

    #[test]
    fn empty_key_and_ordinary_request_ids_name_no_instance() {
        assert_eq!(WorkerInstance::of_key(""), None);
        for id in ["", "poll", "af63dc4c-8601-4c8c-8000-000000000001"] {
            assert_eq!(WorkerInstance::of_request_id(id), None, "{id}");
        }
    }
}
