//! Finds the objects that no retained restore point needs.

use std::collections::{BTreeMap, BTreeSet};

use crate::{manifest::Manifest, names};

/// Decides by its name alone whether an object may be deleted, so it also finds those that no manifest names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expiry {
    oldest: u64,
    floor: u64,
    /// For each shard, the number of the oldest snapshot in use, or `oldest` if that is lower.
    snapshots: BTreeMap<u32, u64>,
    named: BTreeSet<String>,
}

impl Expiry {
    /// Keeps what the restore point `oldest` and all later ones need. `take_overs` are the first manifests of all later
    /// epochs, which may build on a manifest before `oldest`. `None` if `oldest` is no restore point.
    #[must_use]
    pub fn new(oldest: &Manifest, take_overs: &[Manifest]) -> Option<Self> {
        let mut this = Self {
            oldest: oldest.number,
            floor: oldest.number,
            snapshots: BTreeMap::new(),
            named: BTreeSet::new(),
        };
        for manifest in take_overs.iter().chain([oldest]) {
            this.named.insert(manifest.meta.clone());
            for at in &manifest.shards {
                let Some(snapshot) = &at.snapshot else { continue };
                let number = names::number(&snapshot.name).unwrap_or(0);
                let known = this.snapshots.entry(at.shard.0).or_insert(oldest.number);
                *known = number.min(*known);
                this.floor = this.floor.min(snapshot.after);
                this.named.insert(snapshot.name.clone());
            }
        }
        oldest.is_restore_point().then_some(this)
    }

    /// No manifest, segment or meta object with this number or a later one is expired.
    #[must_use]
    pub fn floor(&self) -> u64 {
        self.floor
    }

    /// True if no kept restore point needs this object, or this folder of a snapshot. False for a name of another form.
    #[must_use]
    pub fn is_expired(&self, name: &str) -> bool {
        let Some(number) = names::number(name).filter(|_| !self.named.contains(name)) else {
            return false;
        };
        match name.split('/').collect::<Vec<_>>()[..] {
            [names::MANIFESTS | names::SEGMENTS | names::META, _, _] => number < self.floor,
            [names::SNAPSHOTS, snapshot] => {
                let shard = snapshot.split('-').nth(1).and_then(|shard| shard.parse().ok());
                // A copy that began after the shard's oldest snapshot in use may be named by a later manifest.
                shard.is_some_and(|shard| {
                    number <= *self.snapshots.get(&shard).unwrap_or(&self.oldest)
                })
            }
            _ => false,
        }
    }
}
