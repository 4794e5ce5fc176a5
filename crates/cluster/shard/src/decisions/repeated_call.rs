//! Recognizes requests that a run or an earlier run has already applied. [`crate::store::requests`] has the rule.

use everspan_execution::{
    message::{Body, Message},
    requests::RequestKind,
};
use everspan_types::{Result, RunId};

use crate::{
    call::Call, outcome::Outcome, rows::request::RequestKey, run::Run, shard::Shard,
    store::requests::key_of,
};

impl Run {
    /// True if the run has already applied this signal, cancel request, pause or unpause.
    pub(crate) fn has_taken(&self, call: &Call) -> bool {
        matches!(key_of(call), Some(RequestKey::Change(key)) if self.state.has_request_key(&key))
    }

    /// Finds the run that applied a request: this one, which must be the latest, or an earlier one.
    pub(crate) fn find_request(&self, shard: &Shard, key: &RequestKey) -> Result<Option<RunId>> {
        shard.store.find_request(self.key(), self.state.info.first_run_id, key)
    }

    /// True if `message` repeats another workflow's signal or cancel request that has already taken effect.
    pub(crate) fn received_earlier(&self, shard: &Shard, message: &Message) -> Result<bool> {
        let key = match &message.body {
            _ if message.run_id.is_some() => return Ok(false),
            Body::Signal { request, .. } => request.request_id.clone(),
            Body::Cancel { request, answer: true, .. } => {
                RequestKind::Cancel.key(&request.request_id)
            }
            _ => return Ok(false),
        };
        let (is_known, first) = (self.state.has_request_key(&key), self.state.info.first_run_id);
        Ok(is_known
            || shard
                .store
                .find_earlier_request(self.key(), first, &RequestKey::Change(key))?
                .is_some())
    }

    /// Remembers a cancel request without a run ID, even if it found this run closed or canceling. Otherwise its
    /// repetition would cancel a later run.
    pub(crate) fn record_cancel(&mut self, shard: &mut Shard, request_id: &str, out: &mut Outcome) {
        if !request_id.is_empty() && !self.state.has_request(RequestKind::Cancel, request_id) {
            self.state.record_request(RequestKind::Cancel, request_id);
            self.record_rows(shard, out);
        }
    }
}
