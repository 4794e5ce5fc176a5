//! The runs of a shard: loads them, and keeps the latest run of each workflow ID and the number of
//! open ones.

use bytes::Bytes;
use everspan_execution::{
    State,
    state::{Info, RunHead},
};
use everspan_proto::enums::WorkflowExecutionStatus as Status;
use everspan_storage::Batch;
use everspan_types::{
    Error, NamespaceId, Result, RunId,
    panics::{PanicScope, contain},
};
use everspan_visibility::{Record, Value, record_key};

use crate::{
    rows::keys::{self, Current},
    run::Run,
    run_key::RunKey,
    store::ShardStore,
};

impl ShardStore {
    /// The latest run of a workflow ID.
    pub(crate) fn current(
        &self,
        namespace: NamespaceId,
        workflow_id: &str,
    ) -> Result<Option<Current>> {
        let raw = self.get(&keys::current(namespace, workflow_id))?;
        raw.map(|raw| {
            Current::from_bytes(&raw)
                .map_err(|e| Error::internal(format!("current run of {workflow_id}: {e}")))
        })
        .transpose()
    }

    /// Writes the record of a workflow ID's latest run.
    pub(crate) fn record_current(&mut self, state: &State, batch: &mut Batch) {
        let info = &state.info;
        let is_paused = info.paused.is_some() && info.close_time.is_none();
        let status = if is_paused { Status::Running as i32 } else { info.status };
        self.record_current_as(state, status, batch);
    }

    /// Writes the record of a workflow ID's latest run, with this status.
    pub(crate) fn record_current_as(&mut self, state: &State, status: i32, batch: &mut Batch) {
        let info = &state.info;
        self.index_run(info);
        // Starts that find an open run ask the run itself, so a request that attaches to it changes nothing here.
        let attached = state.attached_requests.iter().filter(|_| status != Status::Running as i32);
        let current = Current {
            run_id: info.run_id,
            first_run_id: info.first_run_id,
            start_request_id: info.start_request_id.clone(),
            attached_request_ids: attached.map(|(id, _)| id.clone()).collect(),
            status,
        };
        batch
            .put(keys::current(info.namespace, &info.workflow_id), Bytes::from(current.to_bytes()));
    }

    /// Reads a run.
    ///
    /// # Errors
    /// `NOT_FOUND` if no run has this key.
    pub fn load(&self, key: RunKey<'_>) -> Result<Run> {
        self.find(key)?.ok_or_else(|| key.not_found())
    }

    /// Reads a run, if one has this key.
    pub(crate) fn find(&self, key: RunKey<'_>) -> Result<Option<Run>> {
        Ok(self.load_any(key.run_id)?.filter(|run| run.key() == key))
    }

    /// Reads only a run's `Info`, without its activities, timers and other state. None if no run has this key.
    pub(crate) fn head(&self, key: RunKey<'_>) -> Result<Option<Info>> {
        Ok(self.any_head(key.run_id)?.filter(|head| RunKey::of(head) == key))
    }

    /// True if a run of another namespace or workflow ID has the run ID of this key. A shard can store only one of the
    /// two.
    pub(crate) fn is_run_id_taken(&self, key: RunKey<'_>) -> Result<bool> {
        Ok(self.any_head(key.run_id)?.is_some_and(|head| RunKey::of(&head) != key))
    }

    /// Reads only a run's `Info`, by its run ID alone. The ID must come from the shard's own rows, as for
    /// [`crate::ShardStore::load_any`].
    pub(crate) fn any_head(&self, run: RunId) -> Result<Option<Info>> {
        let read = |row: Vec<u8>| self.get(&keys::run_row(run, &row));
        let Some(head) = read(State::head_row())? else { return Ok(None) };
        let details = if RunHead::is_split(&head) { read(State::details_row())? } else { None };
        let info = Info::from_rows(&head, details.as_deref());
        info.map(Some).map_err(|e| Error::internal(format!("run {run}: {e}")))
    }

    /// Reads one row of a run's state. None if the row is missing, or no run has this key.
    pub(crate) fn run_row(&self, key: RunKey<'_>, row: &[u8]) -> Result<Option<Bytes>> {
        let Some(raw) = self.get(&keys::run_row(key.run_id, row))? else { return Ok(None) };
        Ok(self.head(key)?.map(|_| raw))
    }

    /// Reads a run by its ID alone. The ID must come from the key of one of this shard's rows, such as a wake-up,
    /// and never from a call, a message or an event.
    ///
    /// # Errors
    /// If its rows are damaged.
    pub fn load_any(&self, run: RunId) -> Result<Option<Run>> {
        let prefix = keys::run(run);
        let end = keys::in_run(run, State::attempt_errors_row(0));
        let rows = self.scan(&prefix, &end, usize::MAX)?;
        let Some((_, head)) = rows.first() else { return Ok(None) };
        let parts = rows.iter().map(|(key, value)| (&key[prefix.len()..], value.as_ref()));
        let decode = || State::from_rows(parts).map(|state| Run::from_stored(state, head));
        let mut run = contain(PanicScope::Run, decode)?
            .map_err(|e| Error::internal(format!("run {run} on shard {}: {e}", self.id)))?;
        run.record.iter_mut().for_each(|record| self.use_stored_doubles(record));
        Ok(Some(run))
    }

    /// Replaces a visibility record's Double search attributes with those of the stored record. Releases up to 0.5
    /// indexed some under a neighbouring number, and the record's next change must delete those rows. An unreadable
    /// record must not stop the run.
    fn use_stored_doubles(&self, record: &mut Record) {
        let is_double = |value: &Value| matches!(value, Value::Double(_));
        if record.search_attributes.values().any(is_double)
            && let Ok(Some(raw)) = self.get(&record_key(keys::VISIBILITY, record))
            && let Ok(stored) = Record::from_bytes(&raw)
        {
            let doubles =
                stored.search_attributes.into_iter().filter(|(_, value)| is_double(value));
            record.search_attributes.extend(doubles);
        }
    }
}
