//! The import state of a run from another server, the mode that follows from it, and what each mode permits.

use everspan_proto::common::SearchAttributes;
use everspan_types::{RunId, Time};
use serde::{Deserialize, Serialize};

use super::{Info, State};
use crate::convert::{is_mistyped_list, keyword, retype_keyword_list};

/// The namespace division that hides runs from ordinary lists while they are being imported.
pub const DIVISION: &str = "EverspanImport";
/// The search attribute with the mode of a run that is not live.
pub const MODE_ATTRIBUTE: &str = "EverspanRunMode";
/// The value of [`MODE_ATTRIBUTE`] for [`RunMode::Copy`].
pub const INACTIVE_COPY: &str = "InactiveCopy";
/// Placeholder worker identity for an imported activity, if it is unknown whether a worker started it.
pub(crate) const UNKNOWN_WORKER: &str = "(unknown)";

/// The run ID for a run imported from a file, if another namespace or workflow already uses the `usual` one.
#[must_use]
pub fn fallback_id(usual: RunId, namespace: &str, workflow_id: &str) -> RunId {
    usual.copy_id(&format!("{}:{namespace}{workflow_id}", namespace.len()))
}

/// The import state of a run from another server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Import {
    /// Address of the other server; empty for a file.
    pub source: String,
    pub stage: ImportStage,
    /// True if the history has new events for the workflow, and no workflow task delivers them yet.
    pub needs_workflow_task: bool,
}

/// The stage of a run's import. See the diagram at the top of [`crate::import`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImportStage {
    Arriving,
    Ready,
    Begun {
        at: Time,
        /// [`super::Info::next_event_id`] when the run was activated.
        next_event_id: i64,
    },
    /// A read-only copy, which is never activated.
    Copy,
}

/// Whether a run executes on this server. It follows from the stage of its import.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunMode {
    /// The run started here, or was activated here after its import.
    Live,
    /// The run will be activated here. Until then, callers that try to change it must retry.
    Importing,
    /// The run is a read-only import. Changes fail permanently.
    Copy,
}

/// What a run may do in a `RunMode`: live, being imported, or read-only. A run can be read and deleted in every mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunRules {
    /// True if calls, messages, timers and tasks change the run, and if it is archived after it closes.
    pub advances: bool,
    /// True if ordinary lists show the run. Otherwise it is in [`DIVISION`].
    pub is_listed: bool,
    /// True if the run answers queries.
    pub answers_queries: bool,
    /// True if the run is deleted after its retention period.
    pub expires: bool,
}

impl RunMode {
    /// What this mode permits.
    #[must_use]
    #[inline]
    pub const fn rules(self) -> RunRules {
        let (advances, is_listed, answers_queries, expires) = match self {
            Self::Live => (true, true, true, true),
            Self::Importing => (false, false, false, false),
            Self::Copy => (false, true, true, true),
        };
        RunRules { advances, is_listed, answers_queries, expires }
    }
}

impl Info {
    /// True if a search attribute holds a list of strings with the type Keyword, as release 0.4.0 imported it. Filters
    /// do not find such a value.
    #[must_use]
    pub fn has_mistyped_list(&self) -> bool {
        self.search_attributes.indexed_fields.values().any(is_mistyped_list)
    }

    /// Changes the type of each list that is stored as a Keyword to KeywordList.
    pub fn retype_keyword_lists(&mut self) {
        self.search_attributes.indexed_fields.values_mut().for_each(retype_keyword_list);
    }
}

impl State {
    /// True if the run was imported closed, from its history alone. Its transition count reveals this, since every
    /// change on this server increments the count, and importing a description sets it to the old server's count.
    pub(crate) fn has_only_history(&self) -> bool {
        self.info.close_time.is_some() && (self.info.transitions == 0 || self.only_shows_file())
    }

    /// When the retention period of a closed run began, by the wall clock. None while the run is open, or still being
    /// imported.
    #[must_use]
    pub fn retained_since(&self) -> Option<Time> {
        let closed = self.wall_clock(self.info.close_time?);
        match self.import.as_ref().map(|import| import.stage) {
            Some(ImportStage::Begun { at, .. }) => Some(closed.max(at)),
            _ => self.mode().rules().expires.then_some(closed),
        }
    }

    /// True if the run's history came from a file.
    #[must_use]
    pub fn is_from_file(&self) -> bool {
        self.import.as_ref().is_some_and(|import| import.source.is_empty())
    }

    /// True if the run is a read-only view of a file: it is a copy, or was imported closed.
    #[must_use]
    pub fn only_shows_file(&self) -> bool {
        self.is_from_file()
            && match self.import.as_ref().map(|import| import.stage) {
                Some(ImportStage::Copy) => true,
                Some(ImportStage::Begun { next_event_id, .. }) => {
                    self.info.close_time.is_some() && self.info.next_event_id == next_event_id
                }
                _ => false,
            }
    }

    /// True if this run came after `other`, a run of the same workflow ID. The order is total, even if coarse clocks
    /// give several runs of a chain the same start time.
    #[must_use]
    pub fn is_later_than(&self, other: &Self) -> bool {
        let rank = |Self { info, .. }: &Self| {
            let is_last = info.new_run_id.is_empty();
            (info.start_time, is_last, info.close_time.is_none(), info.close_time, info.run_id)
        };
        rank(self) > rank(other)
    }

    /// Adds the run's import mode to the search attributes in a description, unless the run is live.
    pub(crate) fn show_mode(&self, shown: &mut SearchAttributes) {
        let name = match self.mode() {
            RunMode::Live => return,
            RunMode::Importing => "Importing",
            RunMode::Copy => INACTIVE_COPY,
        };
        shown.indexed_fields.insert(MODE_ATTRIBUTE.to_owned(), keyword(name));
    }

    /// True for a read-only import that lacks [`MODE_ATTRIBUTE`], so that lists do not show its mode.
    #[must_use]
    pub fn lacks_mode_index(&self) -> bool {
        self.mode() == RunMode::Copy
            && !self.info.search_attributes.indexed_fields.contains_key(MODE_ATTRIBUTE)
    }

    /// Stores the mode of a read-only import as a search attribute, so that every release derives the same index rows.
    pub fn index_mode(&mut self) {
        if self.mode() == RunMode::Copy {
            let fields = &mut self.info.search_attributes.indexed_fields;
            fields.insert(MODE_ATTRIBUTE.to_owned(), keyword(INACTIVE_COPY));
        }
    }

    /// Whether the run is live on this server, still being imported, or a read-only import.
    #[must_use]
    #[inline]
    pub fn mode(&self) -> RunMode {
        match self.import.as_ref().map(|import| import.stage) {
            None | Some(ImportStage::Begun { .. }) => RunMode::Live,
            Some(ImportStage::Arriving | ImportStage::Ready) => RunMode::Importing,
            Some(ImportStage::Copy) => RunMode::Copy,
        }
    }
}
