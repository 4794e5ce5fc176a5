//! Keeps a shard from going back to older concurrency limits, by storing the newest revision that it has seen. Its next
//! leader may be on a node whose copy of the metadata Raft group's state lags. That leader would start tasks beyond a
//! limit for which the shard has already counted its runs.

use everspan_storage::Batch;
use everspan_types::{
    Error, NamespaceId, Result,
    concurrency::{ConcurrencyLimits, KnownLimits},
};

use super::Gates;
use crate::rows::{
    gate::{self, LimitMarks},
    keys,
};

/// The namespace ID in the key of a [`LimitMarks`] row.
pub(super) fn namespace_of(key: &[u8]) -> Result<NamespaceId> {
    keys::parse_namespace(key)
        .ok_or_else(|| Error::internal("the key of a concurrency limit's marker record is damaged"))
}

impl Gates {
    pub(super) fn marks_of(&self, namespace: NamespaceId) -> LimitMarks {
        self.marks.get(&namespace).copied().unwrap_or_default()
    }

    pub(super) fn set_marks(
        &mut self,
        namespace: NamespaceId,
        marks: LimitMarks,
        batch: &mut Batch,
    ) {
        if marks != self.marks_of(namespace) {
            self.marks.insert(namespace, marks);
            batch.put(gate::marks_key(namespace), gate::encode(&marks));
        }
    }

    /// The concurrency limits of a namespace. They are unknown if the shard has seen newer ones than the node has.
    #[must_use]
    pub fn limits(&self, namespace: NamespaceId) -> KnownLimits {
        let known = self.concurrency.of(namespace);
        let revision = match &known {
            KnownLimits::Some(limits) => limits.revision,
            KnownLimits::None | KnownLimits::Unknown => 0,
        };
        if revision < self.marks_of(namespace).revision { KnownLimits::Unknown } else { known }
    }

    /// Stores the revision of each namespace's concurrency limits that the node has, and removes the records of purged
    /// namespaces.
    pub(super) fn update_marks(&mut self, batch: &mut Batch) {
        for limits in self.concurrency.all() {
            let old = self.marks_of(limits.namespace);
            let marks = LimitMarks { revision: old.revision.max(limits.revision), ..old };
            self.set_marks(limits.namespace, marks, batch);
        }
        self.marks.retain(|namespace, _| {
            let is_gone = matches!(self.concurrency.of(*namespace),
                KnownLimits::Some(limits) if *limits == ConcurrencyLimits::purged(*namespace));
            if is_gone {
                batch.delete(gate::marks_key(*namespace));
            }
            !is_gone
        });
    }
}
