//! Errors in reading a restore point.

use std::fmt;

use everspan_backup_format::{PlanError, names};
use everspan_objects::StoreError;

/// A backup object that is missing, damaged, or inconsistent with the others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The object's name, relative to the backup storage's URL.
    pub object: String,
    /// Description of the damage. `None` if the object is missing.
    pub damage: Option<String>,
    /// For a missing manifest, how many manifests directly before it are missing too.
    pub more: u64,
}

impl Fault {
    pub(super) fn missing(object: String) -> Self {
        Self { object, damage: None, more: 0 }
    }

    pub(super) fn damaged(object: String, reason: impl fmt::Display) -> Self {
        Self { object, damage: Some(reason.to_string()), more: 0 }
    }

    /// The number of the manifest for which the object was written.
    #[must_use]
    pub fn number(&self) -> u64 {
        let object = self.object.as_str();
        let folder = object.rsplit_once('/').filter(|_| object.starts_with(names::SNAPSHOTS));
        names::number(folder.map_or(object, |(folder, _)| folder)).unwrap_or(0)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.damage, self.more) {
            (Some(reason), _) => write!(f, "object {} is damaged: {reason}", self.object),
            (None, 0) => write!(f, "object {} is missing", self.object),
            (None, more) => {
                write!(f, "object {} and the {more} before it are missing", self.object)
            }
        }
    }
}

/// Why a restore point cannot be found or read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestorePointError {
    /// The backup storage does not respond, or its URL or a key is wrong.
    #[error(transparent)]
    Store(StoreError),
    #[error("{0}")]
    Fault(Fault),
    #[error("the backup storage has no manifests")]
    Empty,
    /// No readable manifest in the searched range is a restore point.
    #[error("the backup storage has no such restore point{}", format_faults(.unreadable))]
    NoRestorePoint { unreadable: Vec<Fault> },
    /// The manifest is not a restore point, and a shard that must be loaded has no snapshot.
    #[error("manifest {number} is not a restore point: shard {shard} has no snapshot yet")]
    NoSnapshot { number: u64, shard: u32 },
    /// The restore point is past its retention period, so some of its objects are deleted or about to be.
    #[error("restore point {number} has expired: the oldest is now {oldest}")]
    Expired { number: u64, oldest: u64 },
}

fn format_faults(faults: &[Fault]) -> String {
    const SHOWN_MAX: usize = 3;
    let shown: String = faults.iter().take(SHOWN_MAX).map(|fault| format!("; {fault}")).collect();
    match faults.len().saturating_sub(SHOWN_MAX) {
        0 => shown,
        more => format!("{shown}; and {more} more"),
    }
}

impl RestorePointError {
    /// True if the same request may succeed later.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Store(StoreError::Unavailable(_)))
    }
}

impl From<StoreError> for RestorePointError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Missing { name } => Self::Fault(Fault::missing(name)),
            StoreError::Damaged { name, reason } => Self::Fault(Fault::damaged(name, reason)),
            other => Self::Store(other),
        }
    }
}

impl From<PlanError> for RestorePointError {
    fn from(error: PlanError) -> Self {
        match error {
            PlanError::NoSnapshot { number, shard } => Self::NoSnapshot { number, shard: shard.0 },
            other => Self::Fault(Fault::damaged(names::manifest(other.number()), other)),
        }
    }
}
