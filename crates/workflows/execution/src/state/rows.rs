//! Encodes a run's state as rows, and decodes it.

use everspan_proto::history::HistoryEvent;
use everspan_types::{EnvelopeError, decode, encode};

use super::{
    Activity, BufferedEvent, Info, Row, RunHead, State, StoredDetails, VERSION,
    import::{Import, ImportStage},
    permits::Permits,
    registry::Registry,
    schedule::Schedule,
    standalone,
};

/// Row type of a run's head record, `Info`. The row type is the first byte of a row's key within its run.
const INFO: u8 = 0;
const ACTIVITY: u8 = 1;
const TIMER: u8 = 2;
const SIGNAL_REQUEST: u8 = 3;
const BUFFERED: u8 = 4;
const CHILD: u8 = 5;
const EXTERNAL_SIGNAL: u8 = 6;
const EXTERNAL_CANCEL: u8 = 7;
const UPDATE: u8 = 10;
const SCHEDULE: u8 = 11;
const NEXUS: u8 = 12;
const CALLBACK: u8 = 13;
/// Row type of the data that only a standalone activity has.
const STANDALONE_ACTIVITY: u8 = 14;
/// Row type of a run's worker versioning state.
const VERSIONING: u8 = 15;
/// Row type of the data that only a standalone Nexus operation has.
const STANDALONE_OPERATION: u8 = 16;
/// Row type of a callback's delivery state.
const DELIVERY: u8 = 17;
/// Row type of the count and size of a run's externally stored payloads.
const EXTERNAL_PAYLOADS: u8 = 18;
/// Row type of a run's time skipping state.
const TIME_SKIPPING: u8 = 19;
/// Row type of the SDK of a standalone activity's last worker.
const WORKER_SDK: u8 = 20;
/// Row type of a run's import state.
const IMPORT: u8 = 21;
/// Row type of a request that attached to the run after its start.
const ATTACHED_REQUEST: u8 = 22;
/// Row type of a `Streak`, such as a series of consecutive failures.
const STREAK: u8 = 23;
/// Row type of a workflow's or an activity's concurrency-limit permits.
const PERMITS: u8 = 24;
/// Row type of a Nexus caller's serialization context.
const NEXUS_CONTEXT: u8 = 30;
/// Row type of the record of a standalone activity's workers.
const ACTIVITY_WORKERS: u8 = 31;
/// Row type of the list of workers that have evicted the run from their caches. The shard reads and writes it.
const CLEAN_CACHES: u8 = 32;
/// Row type of a cross-namespace command's target namespace.
const FOREIGN: u8 = 40;
/// Row type of the task queue on which an activity's worker receives cancel commands.
const CONTROL_QUEUE: u8 = 41;
/// Row type of a run's list of ancestors.
const ANCESTRY: u8 = 42;
/// Row type of the debouncing limits under which a newer run may replace this one.
const DEBOUNCE_GATES: u8 = 43;
/// Row type of the rarely changing fields of `Info`, if they are stored separately.
const DETAILS: u8 = 50;
/// Row type of the errors of an activity's attempts. The shard reads and writes them. They sort last, so that loading a
/// run skips them.
const ATTEMPT_ERRORS: u8 = 240;

/// A run's `Info` is split into two rows only after this many changes, or beyond a size threshold. For a run with one
/// activity or one long timer, a second row would cost more than it saves.
const WHOLE_TRANSITIONS_MAX: i64 = 6;
const WHOLE_BYTES_MAX: usize = 1 << 10;

/// Length of the prefix that the shard adds to each row key: one byte and the run ID.
const SHARD_PART: usize = 17;

/// Builds the key of a row within the run, with spare capacity for the shard's prefix.
pub(super) fn row_key(kind: u8, key: &[u8]) -> Vec<u8> {
    let mut row = Vec::with_capacity(SHARD_PART + 1 + key.len());
    row.push(kind);
    row.extend_from_slice(key);
    row
}

impl State {
    /// Encodes the database rows that changed since the last call: always the run's `Info`, and other entries if they
    /// were touched.
    pub fn take_changed_rows(&mut self) -> Vec<Row> {
        let head = (row_key(INFO, &[]), Some(self.encoded_info()));
        self.add_changed_entries(vec![head])
    }

    /// Like [`State::take_changed_rows`], but an open run may store the rarely changing fields of its `Info` in a
    /// second row. The call updates `stored`, so the caller must either write the rows or reload the run.
    pub fn take_split_rows(&mut self, stored: &mut StoredDetails) -> Vec<Row> {
        let whole = if !self.is_running() {
            Some(self.encoded_info())
        } else if stored.has_row() || self.info.transitions > WHOLE_TRANSITIONS_MAX {
            None
        } else {
            Some(self.encoded_info()).filter(|row| row.len() <= WHOLE_BYTES_MAX)
        };
        let (head, details) = match whole {
            Some(whole) => (whole, std::mem::take(stored).has_row().then_some(None)),
            None => (self.info.split_head(), stored.update(&self.info).map(Some)),
        };
        // Most changes have no more rows.
        let mut rows = Vec::with_capacity(4);
        rows.push((row_key(INFO, &[]), Some(head)));
        rows.extend(details.map(|row| (row_key(DETAILS, &[]), row)));
        self.add_changed_entries(rows)
    }

    fn add_changed_entries(&mut self, mut rows: Vec<Row>) -> Vec<Row> {
        self.activities.take_changed(ACTIVITY, &mut rows);
        self.timers.take_changed(TIMER, |k| k.as_bytes().to_vec(), &mut rows);
        self.signal_requests.take_changed(SIGNAL_REQUEST, |k| k.as_bytes().to_vec(), &mut rows);
        self.attached_requests.take_changed(ATTACHED_REQUEST, |k| k.as_bytes().to_vec(), &mut rows);
        self.buffered.take_changed(BUFFERED, |k| k.to_be_bytes(), &mut rows);
        let event = |k: &i64| k.to_be_bytes();
        self.children.take_changed(CHILD, event, &mut rows);
        self.external_signals.take_changed(EXTERNAL_SIGNAL, event, &mut rows);
        self.external_cancels.take_changed(EXTERNAL_CANCEL, event, &mut rows);
        self.foreign.take_changed(FOREIGN, event, &mut rows);
        self.nexus.take_changed(NEXUS, event, &mut rows);
        self.callbacks.take_changed(CALLBACK, |k| k.to_be_bytes(), &mut rows);
        self.deliveries.take_changed(DELIVERY, |k| k.to_be_bytes(), &mut rows);
        self.updates.take_changed(UPDATE, |k| k.as_bytes().to_vec(), &mut rows);
        self.control_queues.take_changed(CONTROL_QUEUE, event, &mut rows);
        self.streaks.take_changed(STREAK, event, &mut rows);
        self.permits.take_changed(PERMITS, event, &mut rows);
        self.ancestry.take_changed(ANCESTRY, &mut rows);
        self.debounce_gates.take_changed(DEBOUNCE_GATES, &mut rows);
        self.nexus_contexts.take_changed(NEXUS_CONTEXT, |k| k.as_bytes().to_vec(), &mut rows);
        self.activity_workers.take_changed(ACTIVITY_WORKERS, &mut rows);
        if let Some(schedule) = &mut self.schedule {
            schedule.take_changed(SCHEDULE, &mut rows);
        }
        self.standalone_activity.take_changed(STANDALONE_ACTIVITY, |k| vec![*k], &mut rows);
        self.standalone_operation.take_changed(STANDALONE_OPERATION, &mut rows);
        self.versioning.take_changed(VERSIONING, &mut rows);
        self.time_skipping.take_changed(TIME_SKIPPING, &mut rows);
        self.worker_sdk.take_changed(WORKER_SDK, &mut rows);
        self.import.take_changed(IMPORT, &mut rows);
        self.external_payloads.take_changed(EXTERNAL_PAYLOADS, &mut rows);
        rows
    }

    /// Encodes the run's whole `Info` as one row, but leaves out a speculative workflow task.
    fn encoded_info(&self) -> Vec<u8> {
        if self.info.workflow_task.as_ref().is_some_and(|task| task.is_speculative) {
            return encode(VERSION, &Info { workflow_task: None, ..self.info.clone() });
        }
        encode(VERSION, &self.info)
    }

    /// Key of an update's row within the run.
    #[must_use]
    pub fn update_row(update_id: &str) -> Vec<u8> {
        [&[UPDATE], update_id.as_bytes()].concat()
    }

    /// Key of a completed request's row within the run. `key` is a signal's ID, or comes from
    /// [`crate::requests::RequestKind::key`].
    #[must_use]
    pub fn request_row(key: &str) -> Vec<u8> {
        [&[SIGNAL_REQUEST], key.as_bytes()].concat()
    }

    /// Key of the row of a request that attached to the run, within the run.
    #[must_use]
    pub fn attached_request_row(request_id: &str) -> Vec<u8> {
        [&[ATTACHED_REQUEST], request_id.as_bytes()].concat()
    }

    /// True if a key within a run is that of a buffered event. Such keys sort in order of arrival.
    #[must_use]
    pub fn is_buffered_row(row: &[u8]) -> bool {
        row.first() == Some(&BUFFERED)
    }

    /// Decodes the value of a buffered event's row.
    ///
    /// # Errors
    /// If the bytes are damaged or of a newer version.
    pub fn buffered_event(value: &[u8]) -> Result<HistoryEvent, EnvelopeError> {
        decode(VERSION, value).map(|BufferedEvent(event)| event)
    }

    /// Key of the row with the import state within the run.
    #[must_use]
    pub fn import_row() -> Vec<u8> {
        vec![IMPORT]
    }

    /// If `row` is the key of a run's import state, returns whether the run is a read-only import. None for other rows.
    #[must_use]
    pub fn is_copy_row(row: &[u8], value: Option<&[u8]>) -> Option<bool> {
        (row == [IMPORT]).then(|| {
            let import = value.and_then(|value| decode::<Option<Import>>(VERSION, value).ok()?);
            import.is_some_and(|import| import.stage == ImportStage::Copy)
        })
    }

    /// Key, within the run, of the row that lists the workers that have evicted the run from their caches.
    #[must_use]
    pub fn clean_caches_row() -> Vec<u8> {
        vec![CLEAN_CACHES]
    }

    /// Key of the row with the errors of an activity's attempts, within the run.
    #[must_use]
    pub fn attempt_errors_row(scheduled_event_id: i64) -> Vec<u8> {
        row_key(ATTEMPT_ERRORS, &scheduled_event_id.to_be_bytes())
    }

    /// Key, within the run, of the row that stores its `Info` (the head record).
    #[must_use]
    pub fn head_row() -> Vec<u8> {
        vec![INFO]
    }

    /// Key, within the run, of the row with the rarely changing fields of `Info`, if those are stored separately.
    #[must_use]
    pub fn details_row() -> Vec<u8> {
        vec![DETAILS]
    }

    /// The state as it would be decoded from its rows, without the data that is only in memory.
    #[must_use]
    pub fn stored_state(&self) -> State {
        let mut state = State { registry: Registry::default(), ..self.clone() };
        state.info.workflow_task.take_if(|t| t.is_speculative);
        state.restore_registry();
        state
    }

    /// Decodes only the first row of a run, which has the identifying and often changing fields of its `Info`.
    ///
    /// # Errors
    /// If the row is damaged, of a newer version, or not a head record.
    pub fn head_of(row: &[u8], value: &[u8]) -> Result<RunHead, EnvelopeError> {
        if row != [INFO] {
            return Err(EnvelopeError::Body("the run's header record is missing".into()));
        }
        RunHead::from_row(value)
    }

    /// Decodes a run from its rows, in any order.
    ///
    /// # Errors
    /// If a row is damaged, of a newer version, or the head record is missing.
    pub fn from_rows<'a>(
        rows: impl IntoIterator<Item = (&'a [u8], &'a [u8])>,
    ) -> Result<State, EnvelopeError> {
        let bad = || EnvelopeError::Body("unexpected key".into());
        let mut state = State::default();
        let (mut head, mut details) = (None, None);
        for (key, value) in rows {
            let (kind, key) = key.split_first().ok_or_else(bad)?;
            let text = || String::from_utf8(key.to_vec()).map_err(|_| bad());
            let event = || Ok(i64::from_be_bytes(key.try_into().map_err(|_| bad())?));
            let number = || Ok(u64::from_be_bytes(key.try_into().map_err(|_| bad())?));
            match *kind {
                INFO => head = Some(value),
                DETAILS => details = Some(value),
                ACTIVITY => state.activities.load(event()?, Activity::from_bytes(value)?),
                CHILD => state.children.load(event()?, decode(VERSION, value)?),
                EXTERNAL_SIGNAL => {
                    state.external_signals.load(event()?, decode(VERSION, value)?);
                }
                EXTERNAL_CANCEL => {
                    state.external_cancels.load(event()?, decode(VERSION, value)?);
                }
                CONTROL_QUEUE => state.control_queues.load(event()?, decode(VERSION, value)?),
                FOREIGN => state.foreign.load(event()?, decode(VERSION, value)?),
                TIMER => state.timers.load(text()?, decode(VERSION, value)?),
                SIGNAL_REQUEST => state.signal_requests.load(text()?, decode(VERSION, value)?),
                ATTACHED_REQUEST => state.attached_requests.load(text()?, decode(VERSION, value)?),
                BUFFERED => state.buffered.load(number()?, decode(VERSION, value)?),
                NEXUS => state.nexus.load(event()?, decode(VERSION, value)?),
                CALLBACK => state.callbacks.load(number()?, decode(VERSION, value)?),
                DELIVERY => state.deliveries.load(number()?, decode(VERSION, value)?),
                SCHEDULE => Schedule::load(&mut state.schedule, key, value)?,
                STANDALONE_ACTIVITY if key == [standalone::KEY] => {
                    state.standalone_activity.load(standalone::KEY, decode(VERSION, value)?);
                }
                STANDALONE_OPERATION => state.standalone_operation.load(decode(VERSION, value)?),
                UPDATE => state.updates.load(text()?, decode(VERSION, value)?),
                VERSIONING => state.versioning.load(decode(VERSION, value)?),
                EXTERNAL_PAYLOADS => state.external_payloads.load(decode(VERSION, value)?),
                TIME_SKIPPING => state.time_skipping.load(decode(VERSION, value)?),
                WORKER_SDK => state.worker_sdk.load(decode(VERSION, value)?),
                NEXUS_CONTEXT => state.nexus_contexts.load(text()?, decode(VERSION, value)?),
                ACTIVITY_WORKERS => state.activity_workers.load(decode(VERSION, value)?),
                STREAK => state.streaks.load(event()?, decode(VERSION, value)?),
                PERMITS => state.permits.load(event()?, Permits::from_bytes(value)?),
                ANCESTRY => state.ancestry.load(decode(VERSION, value)?),
                DEBOUNCE_GATES => state.debounce_gates.load(decode(VERSION, value)?),
                IMPORT => state.import.load(decode(VERSION, value)?),
                CLEAN_CACHES | ATTEMPT_ERRORS => {}
                _ => return Err(bad()),
            }
        }
        let head =
            head.ok_or_else(|| EnvelopeError::Body("the run's header record is missing".into()))?;
        state.info = Info::from_rows(head, details)?;
        // The next change gives them rows.
        for (id, request) in std::mem::take(&mut state.info.attached_requests) {
            state.attached_requests.insert(id, request);
        }
        state.restore_registry();
        Ok(state)
    }
}
