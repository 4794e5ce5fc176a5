//! The number of connections that a process can have.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Open files that a process reserves for itself, if its limit is high enough: its log, its database, and
/// connections to other nodes.
const OWN_FILES: u64 = 1024;

/// Raises the limit of open files as far as the system allows, and returns it.
///
/// The limit is often 1,024 at first, for programs that cannot handle more.
pub fn raise_open_files() -> u64 {
    // If the limit cannot be raised, the current one counts.
    rlimit::increase_nofile_limit(u64::MAX).unwrap_or_else(|_| open_files())
}

fn open_files() -> u64 {
    rlimit::Resource::NOFILE.get_soft().unwrap_or(OWN_FILES)
}

/// The part of the limit of open files that is for connections.
fn for_connections(files: u64) -> usize {
    usize::try_from(files - OWN_FILES.min(files / 2)).unwrap_or(usize::MAX)
}

/// A limit on connections, or on calls. Clones share it.
#[derive(Clone, Debug)]
pub struct Permits {
    free: Arc<Semaphore>,
    all: usize,
}

/// One permit, which is free again once this is dropped.
#[derive(Debug)]
pub struct Permit(#[allow(dead_code, reason = "held for its drop")] OwnedSemaphorePermit);

impl Permits {
    /// Creates this many permits.
    #[must_use]
    pub fn new(all: usize) -> Self {
        let all = all.min(Semaphore::MAX_PERMITS);
        Self { free: Arc::new(Semaphore::new(all)), all }
    }

    /// As many permits as the process can open files: `part` in `of` of those for connections.
    #[must_use]
    pub fn of_open_files(part: usize, of: usize) -> Self {
        Self::new((for_connections(open_files()) / of * part).max(1))
    }

    /// The number of permits, free or not.
    #[must_use]
    pub fn all(&self) -> usize {
        self.all
    }

    /// The number of permits in use.
    #[must_use]
    pub fn in_use(&self) -> usize {
        self.all - self.free.available_permits()
    }

    /// Takes a permit, if one is free.
    #[must_use]
    pub fn take(&self) -> Option<Permit> {
        self.free.clone().try_acquire_owned().ok().map(Permit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_limit_reserves_file_descriptors_for_other_uses() {
        for (files, connections) in
            [(64, 32), (1024, 512), (4096, 3072), (1 << 20, (1 << 20) - 1024)]
        {
            assert_eq!(for_connections(files), connections);
        }
    }

    #[test]
    fn dropping_connection_permit_frees_it() {
        let permits = Permits::new(2);
        let (one, two) = (permits.take(), permits.take());
        assert!(one.is_some() && two.is_some() && permits.take().is_none());
        drop(one);
        assert!(permits.take().is_some());
    }
}
