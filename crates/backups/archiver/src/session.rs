//! One writer's changes to one archive.
//!
//! A change writes new objects, then the next root, and then deletes what it replaced. The root is created under a
//! condition, so only one of two writers commits. A writer may stop between any two requests, and another may be at
//! work meanwhile. What it leaves behind is *garbage*: objects that no root names. A sweep deletes those.
//!
//! Callers keep one order: [`ArchiveSession::refresh`], then fetch from the shards, then add or erase, then
//! acknowledge. A run that is fetched before its deletion can then never be committed after its erasure.

mod add;
mod commit;
mod damage;
mod erase;
mod erasures;
mod give_up;
mod grace;
mod orphan_record;
mod orphans;
mod rebuild_catalogue;
mod rebuild_index;
mod sweep;
mod take_over;
mod upkeep;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::AtomicBool},
};

use everspan_archive_format::{Day, FormatError, Root, names};
use everspan_memory::Reservation;
use everspan_objects::StoreError;
use everspan_types::{RunId, Time};

pub use self::{
    add::AddedRuns,
    erase::{ErasedRuns, name_of},
    give_up::DayDamage,
    grace::ArchivePolicy,
    orphans::OrphanedRuns,
};
use crate::folder::Folder;

/// Why a change of an archive failed. It may have been committed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Format(#[from] FormatError),
    #[error("another node has written to the archive meanwhile")]
    Overtaken,
    #[error(
        "another cluster writes this archive. If that one is gone for good, run `everspan cluster promote`"
    )]
    Foreign,
    #[error(
        "the archive storage no longer has the archive. Restore its files, or give up all runs in that archive and \
         start a new one with `everspan cluster promote --accept-loss`"
    )]
    Lost,
    #[error(
        "the history storage no longer has the archive, or only an older state. Restore its files, or give up the \
         missing histories with `everspan cluster promote --accept-loss`"
    )]
    HistoriesLost,
    #[error(
        "the archive has files but no root. Bring its folder `roots` back, or move away {0} and all other files"
    )]
    Rootless(String),
    #[error(
        "the archive storage has gone back to an older state: it lacks {0}. Restore the newer objects, or give up \
         their archived runs with `everspan cluster promote --accept-loss`"
    )]
    Outdated(String),
    #[error(
        "the archive storage's newest root is outdated, and names {0}, which is gone. Bring the newer roots back, \
         or move the folder away to begin an empty archive"
    )]
    Incomplete(String),
    #[error(
        "the tables and the histories are from different points in time: {missing} is gone, and no table names \
         {unnamed}. Bring back the newer objects, or move away those that no table names"
    )]
    Mismatched { missing: String, unnamed: String },
    #[error("the folder lacks {0}")]
    Partial(String),
    /// A shard or the meta group did not take a request.
    #[error("{0}")]
    Cluster(String),
}

impl From<everspan_types::Error> for WriteError {
    fn from(error: everspan_types::Error) -> Self {
        Self::Cluster(error.to_string())
    }
}

impl WriteError {
    /// True if the store lacks runs that the shards take for archived.
    pub(crate) fn is_loss(&self) -> bool {
        matches!(self, Self::Lost | Self::HistoriesLost | Self::Outdated(_))
    }

    /// The error of a store that lacks the root with this number, and all later ones.
    #[must_use]
    pub fn outdated(promised_root: u64) -> Self {
        Self::Outdated(names::root(promised_root))
    }
}

type Result<T, E = WriteError> = std::result::Result<T, E>;

/// By what right a cluster writes an archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriterClaim {
    /// The cluster's ID.
    pub owner: String,
    /// The clusters whose roots it may continue, as a promoted standby does.
    pub predecessors: Vec<String>,
    /// True if the store had a root before.
    pub is_begun: bool,
    /// The store had this root, and must have it or a newer one.
    pub promised_root: u64,
    /// Orders new owners that know nothing of each other.
    pub now: Time,
}

/// What a writer knows of one archive. After an error, call [`ArchiveSession::refresh`] before anything else.
#[derive(Debug)]
pub struct ArchiveSession {
    tables: Arc<dyn Folder>,
    histories: Arc<dyn Folder>,
    /// Largest file that a merge makes, in bytes.
    merged_bytes_max: u64,
    /// The newest root that this writer has seen. Its number is 0 if there is none.
    root: Root,
    /// The root that this writer last tried to create.
    attempted: Option<Root>,
    /// True from the start of a change until its end. Its objects may be in the store, and its root too.
    is_unsettled: bool,
    /// The low bits of the next file's number.
    serial: u64,
    /// True if any folder may have garbage.
    needs_listing: bool,
    /// The folders that may have garbage, by the last parts of their names.
    unswept: BTreeSet<String>,
    /// The folders that it changed since the last [`Self::sweep_changed`], and between the last two.
    changed: [BTreeSet<String>; 2],
    /// Days whose files may need a merge now, and days that may need one when they are over.
    unmerged: BTreeSet<Day>,
    resting: BTreeSet<Day>,
    /// True once `unswept` has the folders that the archive's removal must empty.
    is_removing: bool,
    damage: damage::KnownDamage,
    policy: ArchivePolicy,
    /// The files of erasures that it has read, by their numbers.
    erasures: BTreeMap<u64, (Vec<RunId>, Reservation)>,
    /// True if no object was set aside since it last erased runs from those.
    are_orphans_checked: AtomicBool,
    rebuild: Option<rebuild_index::IndexRebuild>,
}

impl ArchiveSession {
    /// Prepares to write, without a request. `random` keeps its files apart from those of other writers. If the two
    /// folders are one, pass clones of one `Arc`.
    #[must_use]
    pub fn new(
        tables: Arc<dyn Folder>,
        histories: Arc<dyn Folder>,
        merged_bytes_max: u64,
        random: u64,
    ) -> Self {
        Self {
            tables,
            histories,
            merged_bytes_max,
            root: Root::default(),
            attempted: None,
            is_unsettled: true,
            serial: random,
            needs_listing: true,
            unswept: BTreeSet::new(),
            changed: Default::default(),
            unmerged: BTreeSet::new(),
            resting: BTreeSet::new(),
            is_removing: false,
            damage: damage::KnownDamage::default(),
            policy: ArchivePolicy::default(),
            erasures: BTreeMap::new(),
            are_orphans_checked: AtomicBool::new(false),
            rebuild: None,
        }
    }

    /// Reads the newest root. If a change may be unfinished, commits another root, so that it can never finish.
    ///
    /// # Errors
    /// [`WriteError::Foreign`], [`WriteError::Lost`], [`WriteError::Outdated`], or a failure.
    pub async fn refresh(&mut self, claim: &WriterClaim) -> Result<()> {
        self.read_founded_root(claim).await?;
        if self.root.number == 0 {
            if claim.is_begun {
                return Err(WriteError::Lost);
            }
            self.check_empty().await?;
        }
        if self.root.number < claim.promised_root {
            return Err(WriteError::outdated(claim.promised_root));
        }
        self.check_owner(claim)?;
        if !claim.is_begun {
            self.mark_histories_store().await?;
        }
        self.check_histories_store().await?;
        self.check_last_histories().await?;
        if self.root.number > 0 && self.root.owner != claim.owner {
            self.replace_owner(claim).await?;
        } else if self.is_unsettled {
            self.commit_owner(&claim.owner).await?;
        }
        Ok(())
    }

    /// The first root comes before any file. A sweep would take those for garbage.
    async fn check_empty(&mut self) -> Result<()> {
        self.any_object().await?.map_or(Ok(()), |name| Err(WriteError::Rootless(name)))
    }

    /// Commits a root that changes nothing but the owner.
    async fn commit_owner(&mut self, owner: &str) -> Result<()> {
        let mut change = self.begin();
        owner.clone_into(&mut change.root.owner);
        self.commit(change).await
    }

    /// The number of the newest root that this writer has seen.
    #[must_use]
    pub fn root_number(&self) -> u64 {
        self.root.number
    }

    /// False if the histories have a folder of their own, and it is not there: an empty mount point takes writes too.
    async fn has_histories_store(&self) -> Result<bool> {
        if Arc::ptr_eq(&self.tables, &self.histories) {
            return Ok(true);
        }
        match self.histories.get(names::HISTORIES_MARKER).await {
            Ok(_) => Ok(true),
            Err(StoreError::Missing { .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    async fn mark_histories_store(&self) -> Result<()> {
        if !self.has_histories_store().await? {
            let text = "Everspan writes histories here only while this object exists.\n";
            self.histories.put(names::HISTORIES_MARKER, text.into()).await?;
        }
        Ok(())
    }

    async fn check_histories_store(&self) -> Result<()> {
        if self.has_histories_store().await? { Ok(()) } else { Err(WriteError::HistoriesLost) }
    }

    async fn check_last_histories(&self) -> Result<()> {
        let last = self.root.last_histories.filter(|(day, _)| self.root.day(*day).is_some());
        let Some((day, number)) = last else { return Ok(()) };
        match self.histories.get_range(&names::histories(day, number), 0..1).await {
            Err(StoreError::Missing { .. }) => {
                self.check_newest().await.and(Err(WriteError::HistoriesLost))
            }
            Ok(_) | Err(StoreError::Damaged { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Call it before an object counts as lost: another writer deletes what it replaces.
    async fn check_newest(&self) -> Result<()> {
        let is_newest = root_numbers(self.tables.as_ref()).await?.last() == Some(&self.root.number);
        if is_newest { Ok(()) } else { Err(WriteError::Overtaken) }
    }

    fn check_owner(&self, claim: &WriterClaim) -> Result<()> {
        let is_own = self.root.number == 0 || self.root.owner == claim.owner;
        // A promoted standby may have crashed after its root without an owner.
        let is_inherited =
            claim.predecessors.iter().any(|id| [id.as_str(), ""].contains(&&*self.root.owner));
        if is_own || is_inherited { Ok(()) } else { Err(WriteError::Foreign) }
    }

    async fn read_root(&mut self) -> Result<()> {
        let number = root_numbers(self.tables.as_ref()).await?.pop().unwrap_or(0);
        if number == self.root.number {
            return Ok(());
        }
        let root = match number {
            0 => Root::default(),
            _ => Root::decode(&self.tables.get(&names::root(number)).await?)?,
        };
        self.needs_listing |= self.attempted.as_ref() != Some(&root);
        (self.root, self.is_unsettled) = (root, true);
        Ok(())
    }
}

/// The numbers of the roots in a folder, in order.
async fn root_numbers(tables: &dyn Folder) -> Result<Vec<u64>> {
    Ok(tables.list(names::ROOTS).await?.iter().filter_map(|n| names::root_number(n)).collect())
}

/// The newest root in a folder, if it has one.
///
/// # Errors
/// If it cannot be read.
pub async fn newest_root(tables: &dyn Folder) -> Result<Option<Root>> {
    let Some(number) = root_numbers(tables).await?.pop() else { return Ok(None) };
    Ok(Some(Root::decode(&tables.get(&names::root(number)).await?)?))
}

/// Runs long work off the runtime's threads. Without a runtime, as under a test's own scheduler, it runs in place.
pub(crate) async fn offload<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, FormatError> + Send + 'static,
) -> Result<T> {
    let Ok(runtime) = tokio::runtime::Handle::try_current() else { return Ok(work()?) };
    let stopping = |_| StoreError::Unavailable("the process is stopping".into());
    Ok(runtime.spawn_blocking(work).await.map_err(stopping)??)
}
