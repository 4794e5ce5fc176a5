//! The archives of namespaces: whether closed runs go there, where they are stored, and which cluster writes them.

use std::{sync::Arc, time::Duration};

use everspan_proto::{enums::ArchivalState, namespace::NamespaceConfig, workflowservice as api};
use everspan_storage::Batch;
use everspan_types::{Error, NamespaceId, Result, encode, wire};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Meta, Snapshot, VERSION, archive_orders::ArchiveOrder, namespace_row};

/// The byte after the key of the namespace's row. Since [`wire::ARCHIVES`].
pub(crate) const ARCHIVE: u8 = b'a';
/// Shortest retention of an archive. It expires by whole days.
const RETENTION_MIN: Duration = Duration::from_secs(24 * 3_600);

/// The archive of a namespace. It exists from the first time that archival is switched on, until the namespace is
/// removed and the store has none of its objects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespaceArchive {
    pub namespace: NamespaceId,
    /// The API's history archival state.
    pub keeps_histories: bool,
    /// The API's visibility archival state.
    pub keeps_lists: bool,
    pub history_uri: String,
    pub visibility_uri: String,
    /// How long runs stay after their close. None is for ever.
    pub retention: Option<Duration>,
    /// The cluster that writes the archive. A restored copy has another ID, and leaves the archive alone. Nil
    /// if the archive is abandoned.
    pub writer: Uuid,
    /// The former primaries whose roots a promoted standby may continue, until it has written one.
    pub predecessors: Vec<Uuid>,
    /// True once the store has had a root. A store without one has lost the archive then.
    pub is_begun: bool,
    /// Rises whenever the archive may lack what the shards have: when archival or history archival is switched on, at
    /// a take-over, a move and a loss. The shards' receipts of earlier generations count as none.
    pub generation: u32,
    /// The last generation for which the runs that had closed before are marked as pending.
    pub marked: u32,
    /// Why the writer fails; empty while it does not.
    pub problem: String,
    /// The newest root that the writer has recorded. A store whose roots are older has lost changes. After a
    /// take-over, the roots continue above it.
    pub promised_root: u64,
    /// The last take-over, unless it succeeded.
    pub take_over: Option<ArchiveTakeOver>,
}

/// A take-over of an archive. The writer repeats it while the store fails. A refusal ends it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArchiveTakeOver {
    /// This cluster's writer has yet to try. A restored copy of the cluster does not.
    Requested(Uuid),
    Failed(String),
}

impl NamespaceArchive {
    /// True if closed runs go to the archive.
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.keeps_histories || self.keeps_lists
    }

    /// True if this cluster's writer must try a take-over.
    #[must_use]
    pub fn awaits_take_over(&self, cluster_id: Uuid) -> bool {
        self.take_over == Some(ArchiveTakeOver::Requested(cluster_id))
    }

    /// What the problem begins with while the writer repeats this generation's take-over.
    #[must_use]
    pub fn take_over_problem(&self) -> String {
        format!("the take-over failed, and the writer keeps trying (request {}): ", self.generation)
    }

    /// The URIs of the histories and of the tables.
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

    /// The archive after the writer has tried the take-over of a generation. A later request needs a try of its own.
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

    /// Writes the states and URIs into a namespace's configuration.
    pub fn describe(&self, config: &mut NamespaceConfig) {
        let state = |is_on| if is_on { ArchivalState::Enabled } else { ArchivalState::Disabled };
        config.set_history_archival_state(state(self.keeps_histories));
        config.set_visibility_archival_state(state(self.keeps_lists));
        config.history_archival_uri.clone_from(&self.history_uri);
        config.visibility_archival_uri.clone_from(&self.visibility_uri);
    }
}

/// What a request says about archival. None and empty texts change nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivalRequest {
    pub keeps_histories: Option<bool>,
    pub keeps_lists: Option<bool>,
    pub history_uri: String,
    pub visibility_uri: String,
    /// The URI of a new archive if the request has none.
    pub default_uri: String,
}

impl ArchivalRequest {
    /// Reads the states and URIs of histories and of lists.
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

    /// True if it enables one of the two states.
    #[must_use]
    pub fn switches_on(&self) -> bool {
        self.keeps_histories == Some(true) || self.keeps_lists == Some(true)
    }

    /// The URIs that it names.
    pub fn uris(&self) -> impl Iterator<Item = &str> {
        [self.history_uri.as_str(), &self.visibility_uri].into_iter().filter(|uri| !uri.is_empty())
    }
}

/// Folders that have an archive, or a copy of one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveLocation {
    pub history_uri: String,
    pub visibility_uri: String,
    /// The newest root there, or 0.
    pub root: u64,
}

/// A change of an archive.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ArchiveChange {
    /// Registers a namespace with an archive, up to so many namespaces.
    Register(
        #[serde(with = "wire::message")] Box<api::RegisterNamespaceRequest>,
        u64,
        ArchivalRequest,
    ),
    /// Updates a namespace and its archive.
    Update(#[serde(with = "wire::message")] Box<api::UpdateNamespaceRequest>, ArchivalRequest),
    SetRetention(Option<Duration>),
    /// Asks this cluster's writer to continue the archive, even if another cluster writes it or the store has lost it.
    TakeOver,
    /// The writer has written a root.
    Begun,
    /// The runs that had closed before this generation are marked.
    Marked(u32),
    SetProblem(String),
    /// The namespace is removed, and the writer is done with its archive.
    Forget,
    /// The archive of a deleted namespace has only its roots left. A store without them has lost nothing.
    Emptied,
    /// Leaves the archive of a deleted namespace in its store, or what is left of it.
    Abandon,
    /// The writer has committed the root with this number.
    Committed(u64),
    /// The writer has tried the take-over of a generation: its first root, or why it failed.
    TakeOverEnded(u32, Result<u64, String>),
    /// Like `Committed`, unless this generation is over: the root may then be in a store that the archive has left.
    CommittedIn(u32, u64),
    /// Sets the problem of a store that has lost runs. Retention then keeps those that the shards still have.
    Lost(String),
    Order(ArchiveOrder),
    OrderDone(Uuid),
    /// Continues in a copy, unless that lacks a promised root.
    Move(ArchiveLocation),
    /// Requests a take-over of the archive in these folders.
    Attach {
        place: ArchiveLocation,
        /// The retention of a namespace that had no archive.
        retention: Option<Duration>,
        /// Deleted namespaces that had these folders. They abandon them.
        former: Vec<NamespaceId>,
    },
}

impl ArchiveChange {
    /// The first protocol that has the change.
    pub(crate) fn protocol(&self) -> u8 {
        match self {
            Self::CommittedIn(..)
            | Self::Lost(_)
            | Self::Order(_)
            | Self::OrderDone(_)
            | Self::Move(_)
            | Self::Attach { .. } => wire::ERASURES,
            _ => wire::ARCHIVES,
        }
    }
}

fn row(namespace: NamespaceId) -> Vec<u8> {
    let mut key = namespace_row(namespace);
    key.push(ARCHIVE);
    key
}

impl Snapshot {
    /// True if a namespace is deleted for good, so that its archive must go.
    #[must_use]
    pub fn is_archive_removed(&self, id: NamespaceId) -> bool {
        !self.mode_of(id).rules().exists
    }

    /// The archive after a request. None if there is still none.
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
    /// Those of [`Meta::register`] and [`Meta::update`]. `INVALID_ARGUMENT` for another URI, or a retention below one
    /// day. `FAILED_PRECONDITION` if the namespace has no archive, or must be deleted and is not.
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
            ArchiveChange::Attach { place: location, retention, former } => {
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

    /// Makes a standby that becomes the primary the writer of the archives that its primary wrote.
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
