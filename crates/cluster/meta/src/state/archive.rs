//! The archives of namespaces: whether closed runs go there, where they are stored, and which cluster writes them.

use std::{sync::Arc, time::Duration};

use everspan_proto::{enums::ArchivalState, namespace::NamespaceConfig, workflowservice as api};
use everspan_storage::Batch;
use everspan_types::{Error, NamespaceId, Result, encode, wire};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Meta, Snapshot, VERSION, archive_orders::ArchiveOrder, namespace_row};

/// The byte appended to a namespace's row key to form the key of its archive's row.
pub(crate) const ARCHIVE: u8 = b'a';
/// Shortest retention of an archive. Archived runs expire by whole days.
const RETENTION_MIN: Duration = Duration::from_secs(24 * 3_600);

/// The archive of a namespace. This record exists from the first time that archival is enabled, until the namespace is
/// purged and none of its objects remain in the archive storage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespaceArchive {
    pub namespace: NamespaceId,
    /// True if history archival is enabled, as the API reports it.
    pub keeps_histories: bool,
    /// True if visibility archival is enabled, as the API reports it.
    pub keeps_lists: bool,
    pub history_uri: String,
    pub visibility_uri: String,
    /// How long runs stay in the archive after they close. `None` keeps them forever.
    pub retention: Option<Duration>,
    /// The ID of the cluster that writes the archive. A cluster restored from a backup has another ID, so it does not
    /// write there. Nil if the archive is abandoned.
    pub writer: Uuid,
    /// The IDs of former primaries whose version of the archive a promoted standby may continue, until it has committed
    /// a version (a root object) of its own.
    pub predecessors: Vec<Uuid>,
    /// True once the archive's first root object (a committed version of its state) was written. If the storage has no
    /// root after that, the archive is lost.
    pub is_begun: bool,
    /// A counter that increases whenever the archive may lack runs that the shards have: when archival or history
    /// archival is enabled, when another cluster takes it over, and when it is moved or lost. Shards then no longer
    /// trust their records of runs archived under an earlier value.
    pub generation: u32,
    /// The latest value of `generation` for which all runs that closed before it began have been marked for archiving.
    pub marked: u32,
    /// The error that stops the archive's writer; empty while it works.
    pub problem: String,
    /// Number of the newest root object (a version of the archive's state) that the writer has committed. If the
    /// storage has only older roots, it has lost changes. After a takeover, root numbers continue above this one.
    pub promised_root: u64,
    /// The last request that this cluster become the archive's writer, if it is pending or has failed.
    pub take_over: Option<ArchiveTakeOver>,
}

/// The state of a request that this cluster become an archive's writer. The writer retries while the storage fails, and
/// stops if the takeover is refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArchiveTakeOver {
    /// The cluster with this ID is waiting to become the archive's writer. A cluster restored from its backup does not
    /// attempt that.
    Requested(Uuid),
    Failed(String),
}

impl NamespaceArchive {
    /// True if closed runs go to the archive.
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.keeps_histories || self.keeps_lists
    }

    /// True if the cluster `cluster_id` has a pending request to become this archive's writer.
    #[must_use]
    pub fn awaits_take_over(&self, cluster_id: Uuid) -> bool {
        self.take_over == Some(ArchiveTakeOver::Requested(cluster_id))
    }

    /// The text with which `problem` starts while this cluster retries its current request to become the archive's
    /// writer.
    #[must_use]
    pub fn take_over_problem(&self) -> String {
        format!("the take-over failed, and the writer keeps trying (request {}): ", self.generation)
    }

    /// The history archival URI and the visibility archival URI.
    #[must_use]
    pub fn uris(&self) -> [&str; 2] {
        [&self.history_uri, &self.visibility_uri]
    }

    fn at(self, location: &ArchiveLocation) -> Self {
        Self {
            history_uri: location.history_uri.clone(),
            visibility_uri: location.visibility_uri.clone(),
            generation: self.generation + 1,
            ..self
        }
    }

    /// Applies the outcome of the request, made in `generation`, that this cluster become the archive's writer. Ignores
    /// it if the archive's generation has changed since, because a later request needs its own attempt.
    fn after_take_over(self, generation: u32, outcome: &Result<u64, String>) -> Self {
        let Some(ArchiveTakeOver::Requested(writer)) = self.take_over else { return self };
        match outcome {
            _ if generation != self.generation => self,
            Ok(root) => Self {
                writer,
                predecessors: Vec::new(),
                is_begun: true,
                problem: String::new(),
                promised_root: self.promised_root.max(*root),
                take_over: None,
                ..self
            },
            Err(reason) => {
                Self { take_over: Some(ArchiveTakeOver::Failed(reason.clone())), ..self }
            }
        }
    }

    /// Copies the archival states and URIs into the API's namespace configuration.
    pub fn describe(&self, config: &mut NamespaceConfig) {
        let state = |is_on| if is_on { ArchivalState::Enabled } else { ArchivalState::Disabled };
        config.set_history_archival_state(state(self.keeps_histories));
        config.set_visibility_archival_state(state(self.keeps_lists));
        config.history_archival_uri.clone_from(&self.history_uri);
        config.visibility_archival_uri.clone_from(&self.visibility_uri);
    }
}

/// The archival settings in a request to register or update a namespace. `None` and empty strings change nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivalRequest {
    pub keeps_histories: Option<bool>,
    pub keeps_lists: Option<bool>,
    pub history_uri: String,
    pub visibility_uri: String,
    /// The URI to use for a new archive if the request names none.
    pub default_uri: String,
}

impl ArchivalRequest {
    /// Parses the API's archival state and URI, for history and for visibility.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for an unknown state.
    pub fn new(history: (i32, &str), visibility: (i32, &str)) -> Result<Self> {
        let is_on = |state| match ArchivalState::try_from(state) {
            Ok(ArchivalState::Unspecified) => Ok(None),
            Ok(state) => Ok(Some(state == ArchivalState::Enabled)),
            Err(_) => Err(Error::invalid(format!("Unknown archival state: {state}."))),
        };
        Ok(Self {
            keeps_histories: is_on(history.0)?,
            keeps_lists: is_on(visibility.0)?,
            history_uri: history.1.to_owned(),
            visibility_uri: visibility.1.to_owned(),
            default_uri: String::new(),
        })
    }

    /// True if the request enables history archival or visibility archival.
    #[must_use]
    pub fn switches_on(&self) -> bool {
        self.keeps_histories == Some(true) || self.keeps_lists == Some(true)
    }

    /// The request's archival URIs that are not empty.
    pub fn uris(&self) -> impl Iterator<Item = &str> {
        [self.history_uri.as_str(), &self.visibility_uri].into_iter().filter(|uri| !uri.is_empty())
    }
}

/// The storage location of an archive, or of a copy of one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveLocation {
    pub history_uri: String,
    pub visibility_uri: String,
    /// Number of the newest root object (a committed version of the archive's state) at this location; 0 if there is
    /// none.
    pub root: u64,
}

/// A change of an archive.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ArchiveChange {
    /// Registers a namespace with archival settings. The number is the maximum number of namespaces.
    Register(
        #[serde(with = "wire::message")] Box<api::RegisterNamespaceRequest>,
        u64,
        ArchivalRequest,
    ),
    /// Updates a namespace and its archive.
    Update(#[serde(with = "wire::message")] Box<api::UpdateNamespaceRequest>, ArchivalRequest),
    SetRetention(Option<Duration>),
    /// Asks this cluster to become the archive's writer, even if another cluster writes it or the storage has lost it.
    TakeOver,
    /// Records that the archive's writer has committed the first version of the archive's state (its first root
    /// object).
    Begun,
    /// Records that all runs which closed before the given generation of the archive (see
    /// `NamespaceArchive::generation`) have been marked for archiving.
    Marked(u32),
    SetProblem(String),
    /// Drops the archive's record, after its namespace is purged and the writer has finished with it.
    Forget,
    /// Records that only root objects (the versions of its state) remain of a deleted namespace's archive. Their
    /// absence then no longer counts as a loss.
    Emptied,
    /// Stops writing or deleting the archive of a deleted namespace. Its remaining objects stay in the storage.
    Abandon,
    /// Records that the archive's writer has committed the root object (a version of the archive's state) with this
    /// number.
    Committed(u64),
    /// Records the outcome of the request, made in the given generation, that this cluster become the archive's writer:
    /// the number of the first root object that it committed, or why it failed.
    TakeOverEnded(u32, Result<u64, String>),
    /// Records a committed root object like `Committed`, with the archive's generation as the first field. Fails if
    /// that generation is over, because the archive may have moved away from the storage that has the root.
    CommittedIn(u32, u64),
    /// Records that the archive's storage has lost runs, with this error text. Retention then keeps the runs that the
    /// shards still have.
    Lost(String),
    Order(ArchiveOrder),
    OrderDone(Uuid),
    /// Moves the archive to a copy at this location. Fails if the copy lacks the newest committed version of the
    /// archive (its root object).
    Move(ArchiveLocation),
    /// Attaches the existing archive at a location to the namespace, and requests that this cluster become its writer.
    Attach {
        location: ArchiveLocation,
        /// The archive's retention, used only if the namespace had no archive before.
        retention: Option<Duration>,
        /// Deleted namespaces whose archives were at this location. Those archives are abandoned.
        former: Vec<NamespaceId>,
    },
}

impl ArchiveChange {}

fn row(namespace: NamespaceId) -> Vec<u8> {
    let mut key = namespace_row(namespace);
    key.push(ARCHIVE);
    key
}

impl Snapshot {
    /// True if a namespace is permanently deleted, so that its archive must be deleted too.
    #[must_use]
    pub fn is_archive_removed(&self, id: NamespaceId) -> bool {
        !self.mode_of(id).rules().exists
    }

    /// Returns a namespace's archive with the request's settings applied. `None` if it has no archive and the request
    /// enables none.
    fn archive_after(
        &self,
        namespace: NamespaceId,
        r: &ArchivalRequest,
    ) -> Result<Option<NamespaceArchive>> {
        let mut new = match self.archives.get(&namespace) {
            Some(known) => (**known).clone(),
            None if r.switches_on() => {
                let first = r.uris().next().unwrap_or(&r.default_uri);
                let or_first = |uri: &str| if uri.is_empty() { first } else { uri }.to_owned();
                NamespaceArchive {
                    namespace,
                    keeps_histories: false,
                    keeps_lists: false,
                    history_uri: or_first(&r.history_uri),
                    visibility_uri: or_first(&r.visibility_uri),
                    retention: None,
                    writer: self.cluster_id,
                    predecessors: Vec::new(),
                    is_begun: false,
                    generation: 0,
                    marked: 0,
                    problem: String::new(),
                    promised_root: 0,
                    take_over: None,
                }
            }
            None if r.uris().next().is_none() => return Ok(None),
            None => return Err(Error::invalid("An archival URI needs archival to be enabled.")),
        };
        let uris = [(&r.history_uri, &new.history_uri), (&r.visibility_uri, &new.visibility_uri)];
        if uris.iter().any(|(requested, fixed)| !requested.is_empty() && requested != fixed) {
            // Code and message as in the Temporal server.
            return Err(Error::invalid("Cannot update existing archival URI"));
        }
        let (was_on, kept_histories) = (new.is_on(), new.keeps_histories);
        new.keeps_histories = r.keeps_histories.unwrap_or(new.keeps_histories);
        new.keeps_lists = r.keeps_lists.unwrap_or(new.keeps_lists);
        let takes_more = (new.is_on() && !was_on) || (new.keeps_histories && !kept_histories);
        new.generation += u32::from(takes_more);
        Ok(Some(new))
    }
}

impl Meta {
    pub(crate) fn load_archive(&mut self, archive: NamespaceArchive) {
        self.snapshot.archives.insert(archive.namespace, Arc::new(archive));
    }

    fn store_archive(&mut self, archive: NamespaceArchive, batch: &mut Batch) {
        if self.snapshot.archives.get(&archive.namespace).is_none_or(|known| **known != archive) {
            batch.put(row(archive.namespace), encode(VERSION, &archive));
            self.load_archive(archive);
        }
    }

    /// Changes the archive of a namespace.
    ///
    /// # Errors
    /// Those of [`Meta::register`] and [`Meta::update`]. `INVALID_ARGUMENT` if a URI differs from the existing one, or
    /// for a retention below one day. `FAILED_PRECONDITION` if the namespace has no archive, or if the change is only
    /// for deleted namespaces.
    pub fn change_archive(&mut self, id: NamespaceId, change: &ArchiveChange) -> Result<Batch> {
        let known = |meta: &Meta| {
            let none = || Error::FailedPrecondition("the namespace has no archive".into());
            meta.snapshot.archives.get(&id).map(|known| (**known).clone()).ok_or_else(none)
        };
        let mut batch = Batch::default();
        let new = match change {
            ArchiveChange::Register(request, max, archival) => {
                let new = self.snapshot.archive_after(id, archival)?;
                batch = self.register(id, request, usize::try_from(*max).unwrap_or(usize::MAX))?;
                new
            }
            ArchiveChange::Update(request, archival) => {
                // The name may be that of a newer namespace by now.
                let id = self.snapshot.namespace(&request.namespace)?.id;
                let new = self.snapshot.archive_after(id, archival)?;
                batch = self.update(request)?;
                new
            }
            ArchiveChange::SetRetention(Some(retention)) if *retention < RETENTION_MIN => {
                return Err(Error::invalid("the retention of an archive must be at least one day"));
            }
            ArchiveChange::SetRetention(retention) => {
                Some(NamespaceArchive { retention: *retention, ..known(self)? })
            }
            ArchiveChange::TakeOver => {
                let known = known(self)?;
                let take_over = Some(ArchiveTakeOver::Requested(self.snapshot.cluster_id));
                Some(NamespaceArchive { take_over, generation: known.generation + 1, ..known })
            }
            ArchiveChange::TakeOverEnded(generation, outcome) => {
                Some(known(self)?.after_take_over(*generation, outcome))
            }
            ArchiveChange::Abandon if !self.snapshot.is_archive_removed(id) => {
                return Err(Error::FailedPrecondition("the namespace is not deleted".into()));
            }
            ArchiveChange::Abandon => {
                Some(NamespaceArchive { writer: Uuid::nil(), take_over: None, ..known(self)? })
            }
            ArchiveChange::Emptied => Some(NamespaceArchive { is_begun: false, ..known(self)? }),
            ArchiveChange::Begun => {
                Some(NamespaceArchive { predecessors: Vec::new(), is_begun: true, ..known(self)? })
            }
            ArchiveChange::CommittedIn(generation, _) if *generation != known(self)?.generation => {
                return Err(Error::unavailable("the archive has changed meanwhile"));
            }
            ArchiveChange::Committed(root) | ArchiveChange::CommittedIn(_, root) => {
                let known = known(self)?;
                Some(NamespaceArchive { promised_root: known.promised_root.max(*root), ..known })
            }
            ArchiveChange::Marked(marked) => {
                let known = known(self)?;
                Some(NamespaceArchive { marked: known.marked.max(*marked), ..known })
            }
            ArchiveChange::SetProblem(problem) => {
                Some(NamespaceArchive { problem: problem.clone(), ..known(self)? })
            }
            ArchiveChange::Lost(problem) => {
                let (known, problem) = (known(self)?, problem.clone());
                Some(NamespaceArchive { problem, generation: known.generation + 1, ..known })
            }
            ArchiveChange::Order(order) => {
                known(self)?;
                self.edit_archive_orders(id, &mut batch, |all| all.push(order.clone()))?;
                None
            }
            ArchiveChange::OrderDone(done) => {
                let mut has_given_up = false;
                self.edit_archive_orders(id, &mut batch, |all| {
                    for order in all.extract_if(.., |order| order.id == *done) {
                        has_given_up = matches!(
                            order.kind,
                            super::archive_orders::ArchiveOrderKind::GiveUp { .. }
                        );
                    }
                })?;
                let known = known(self).ok().filter(|_| has_given_up);
                known.map(|known| NamespaceArchive { generation: known.generation + 1, ..known })
            }
            ArchiveChange::Move(location) if location.root < known(self)?.promised_root => {
                return Err(Error::invalid("the archive has changed meanwhile: copy it again"));
            }
            ArchiveChange::Move(location) => Some(known(self)?.at(location)),
            ArchiveChange::Attach { location, retention, former } => {
                self.attach_archive(id, location, *retention, former, &mut batch)?
            }
            ArchiveChange::Forget => {
                if !self.snapshot.by_id.contains_key(&id)
                    && self.snapshot.archives.remove(&id).is_some()
                {
                    batch.delete(row(id));
                    self.edit_archive_orders(id, &mut batch, Vec::clear)?;
                }
                None
            }
        };
        if let Some(new) = new {
            self.store_archive(new, &mut batch);
        }
        Ok(batch)
    }

    fn attach_archive(
        &mut self,
        id: NamespaceId,
        location: &ArchiveLocation,
        retention: Option<Duration>,
        former: &[NamespaceId],
        batch: &mut Batch,
    ) -> Result<Option<NamespaceArchive>> {
        let snapshot = &self.snapshot;
        let mut others = snapshot
            .archives
            .values()
            .filter(|other| other.namespace != id && !snapshot.is_archive_removed(other.namespace));
        if snapshot.is_archive_removed(id)
            || others.any(|other| other.visibility_uri == location.visibility_uri)
        {
            return Err(Error::FailedPrecondition("the namespaces have changed meanwhile".into()));
        }
        let on = ArchivalRequest {
            keeps_histories: Some(true),
            keeps_lists: Some(true),
            ..ArchivalRequest::default()
        };
        let archive = match snapshot.archives.get(&id) {
            Some(known) => Some((**known).clone()),
            None => snapshot.archive_after(id, &on)?.map(|new| NamespaceArchive {
                retention,
                is_begun: true,
                promised_root: location.root,
                ..new
            }),
        };
        let take_over = Some(ArchiveTakeOver::Requested(snapshot.cluster_id));
        for deleted in former {
            // It fails only if the cluster has forgotten that archive.
            batch.merge(self.change_archive(*deleted, &ArchiveChange::Abandon).unwrap_or_default());
        }
        Ok(archive.map(|archive| NamespaceArchive { take_over, ..archive.at(location) }))
    }

    /// Makes this cluster the writer of all archives that `primary` wrote. A standby calls it when it becomes the
    /// primary.
    pub(crate) fn inherit_archives(&mut self, primary: Uuid, batch: &mut Batch) {
        let writer = self.snapshot.cluster_id;
        for archive in self.snapshot.archives.clone().values().filter(|a| a.writer == primary) {
            let mut new = NamespaceArchive { writer, ..(**archive).clone() };
            if !new.predecessors.contains(&primary) {
                new.predecessors.push(primary);
            }
            self.store_archive(new, batch);
        }
    }
}
