//! Updates that are not accepted yet. They are only in memory, as in the Temporal server. If the node dies,
//! the caller repeats the update with the same ID. Updates that a reset carried over are in the history, and
//! return with the state.

use std::collections::BTreeMap;

use everspan_proto::{
    protocol::{Message, message::SequencingId},
    update::Request,
};
use everspan_types::Time;
use prost::{Message as _, Name as _};

/// Status of an update that is not accepted yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Waits for the next workflow task.
    Admitted,
    /// Sent to a worker, with a task that may still fail.
    Sent,
    /// The run closed before it was accepted.
    Aborted {
        /// True if another run continues the workflow.
        is_continued: bool,
    },
}

/// An update that is not accepted yet.
#[derive(Clone, Debug, PartialEq)]
pub struct PendingUpdate {
    /// The caller's request. None if the request is in history, where the worker reads it.
    pub request: Option<Request>,
    pub admitted_time: Time,
    /// Position in the order of admission.
    order: u64,
    pub stage: Stage,
}

/// The updates of one run that are not accepted yet.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Registry {
    pending: BTreeMap<String, PendingUpdate>,
    next_order: u64,
    /// IDs of the updates that were sent with the most recently started workflow task.
    outgoing: Vec<String>,
}

impl Registry {
    /// Returns the update with this ID.
    #[must_use]
    pub fn get(&self, id: &str) -> Option<&PendingUpdate> {
        self.pending.get(id)
    }

    /// The caller's request of a pending update; none if it is in history.
    pub(crate) fn request_mut(&mut self, id: &str) -> Option<&mut Request> {
        let pending = self.pending.get_mut(id)?;
        let is_alive = !matches!(pending.stage, Stage::Aborted { .. });
        pending.request.as_mut().filter(|_| is_alive)
    }

    /// True if every pending update is also in the history, so that dropping the run from memory loses none.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.alive().all(|(_, p)| p.request.is_none())
    }

    /// Number of pending updates.
    #[must_use]
    pub fn len(&self) -> usize {
        self.alive().count()
    }

    /// True if the registry is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Size of the pending updates in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let bytes = |p: &PendingUpdate| p.request.as_ref().map_or(0, Request::encoded_len);
        self.alive().map(|(id, p)| 2 * id.len() + bytes(p)).sum()
    }

    /// The pending updates that are not aborted, with their IDs.
    pub fn alive(&self) -> impl Iterator<Item = (&String, &PendingUpdate)> {
        self.pending.iter().filter(|(_, p)| !matches!(p.stage, Stage::Aborted { .. }))
    }

    /// True if the next workflow task would carry an update.
    #[must_use]
    pub fn has_outgoing(&self) -> bool {
        !self.is_idle()
    }

    pub(crate) fn admit(&mut self, id: String, request: Option<Request>, now: Time) {
        self.next_order += 1;
        let pending = PendingUpdate {
            request,
            admitted_time: now,
            order: self.next_order,
            stage: Stage::Admitted,
        };
        self.pending.insert(id, pending);
    }

    pub(crate) fn take(&mut self, id: &str) -> Option<PendingUpdate> {
        self.pending.remove(id)
    }

    /// Assigns the admitted updates to the workflow task that starts now. `resend` also includes updates that were sent
    /// with a failed task.
    pub(crate) fn send(&mut self, resend: bool) {
        let mut due: Vec<(u64, &String, &mut PendingUpdate)> = self
            .pending
            .iter_mut()
            .filter(|(_, p)| p.stage == Stage::Admitted || (resend && p.stage == Stage::Sent))
            .map(|(id, p)| (p.order, id, p))
            .collect();
        due.sort_unstable_by_key(|(order, ..)| *order);
        self.outgoing = due
            .into_iter()
            .map(|(_, id, pending)| {
                pending.stage = Stage::Sent;
                id.clone()
            })
            .collect();
    }

    /// The update messages to send with the most recently started workflow task.
    #[must_use]
    pub fn messages(&self, started_event_id: i64) -> Vec<Message> {
        self.outgoing
            .iter()
            .filter_map(|id| Some((id, self.pending.get(id)?.request.as_ref()?)))
            .map(|(id, request)| Message {
                id: request_message_id(id),
                protocol_instance_id: id.clone(),
                body: Some(prost_types::Any {
                    type_url: format!("type.googleapis.com/{}", Request::full_name()),
                    value: request.encode_to_vec(),
                }),
                sequencing_id: Some(SequencingId::EventId(started_event_id - 1)),
            })
            .collect()
    }

    /// IDs of the updates that were sent to a worker, in order of admission.
    pub(crate) fn sent_ids(&self) -> Vec<String> {
        self.in_order(|p| p.stage == Stage::Sent)
    }

    /// IDs of all pending updates, in order of admission.
    pub(crate) fn ids(&self) -> Vec<String> {
        self.in_order(|p| !matches!(p.stage, Stage::Aborted { .. }))
    }

    fn in_order(&self, is_meant: impl Fn(&PendingUpdate) -> bool) -> Vec<String> {
        let mut ids: Vec<(u64, String)> = self
            .pending
            .iter()
            .filter(|(_, p)| is_meant(p))
            .map(|(id, p)| (p.order, id.clone()))
            .collect();
        ids.sort_unstable();
        ids.into_iter().map(|(_, id)| id).collect()
    }

    /// Aborts all pending updates, since the run closed.
    pub(crate) fn abort(&mut self, is_continued: bool) {
        for pending in self.pending.values_mut() {
            if !matches!(pending.stage, Stage::Aborted { .. }) {
                pending.stage = Stage::Aborted { is_continued };
            }
        }
        self.outgoing.clear();
    }

    /// Forgets updates that `is_kept` rejects.
    pub fn retain(&mut self, mut is_kept: impl FnMut(&str, &PendingUpdate) -> bool) {
        self.pending.retain(|id, p| is_kept(id, p));
    }
}

/// ID of the message that carries an update to the worker.
pub(crate) fn request_message_id(update_id: &str) -> String {
    format!("{update_id}/request")
}
