//! Remembers the requests that created schedules which were deleted soon after. A delayed retry of such a request would
//! otherwise recreate its schedule, which would then run unnoticed.

use std::time::Duration;

use everspan_execution::state::Info;
use everspan_storage::Batch;
use everspan_types::{Error, Result, Slots, Time, decode, encode, slot};
use uuid::Uuid;

use crate::{rows::keys, store::ShardStore};

const VERSION: u8 = 1;
/// How long after a schedule's creation its request is remembered. SDKs give up their retries much sooner.
const REQUEST_RETENTION: Duration = Duration::from_secs(10 * 60);
/// Most creation requests of deleted schedules that are remembered per hash slot. The oldest is forgotten first.
const REQUESTS_MAX: usize = 8;

/// The hashes of requests that created schedules, each with the time until which it is remembered.
pub(crate) type CreationRequests = Vec<(Uuid, Time)>;

fn hash(schedule: &Info) -> Uuid {
    let id = Uuid::new_v5(&schedule.namespace.0, schedule.workflow_id.as_bytes());
    Uuid::new_v5(&id, schedule.start_request_id.as_bytes())
}

fn key(schedule: &Info) -> Vec<u8> {
    keys::deleted_schedules(slot(schedule.namespace, &schedule.workflow_id))
}

impl ShardStore {
    fn creation_requests(&self, now: Time, schedule: &Info) -> Result<CreationRequests> {
        let Some(raw) = self.get(&key(schedule))? else { return Ok(Vec::new()) };
        let mut requests: CreationRequests = decode(VERSION, &raw)
            .map_err(|e| Error::internal(format!("deleted schedules: {e}")))?;
        requests.retain(|(_, until)| now < *until);
        Ok(requests)
    }

    /// The batch that remembers the creation request of a schedule that is being deleted. Empty if that is not needed.
    pub(crate) fn deleted_schedule_rows(&self, now: Time, schedule: &Info) -> Result<Batch> {
        let (until, mut batch) = (schedule.start_time + REQUEST_RETENTION, Batch::default());
        if now < until && !schedule.start_request_id.is_empty() {
            let mut requests = self.creation_requests(now, schedule)?;
            requests.insert(0, (hash(schedule), until));
            requests.truncate(REQUESTS_MAX);
            batch.put(key(schedule), encode(VERSION, &requests));
        }
        Ok(batch)
    }

    /// Refuses to create a schedule if the same request created it before, and it was deleted since. Reporting success
    /// would mislead a caller who reuses the request ID.
    pub(crate) fn check_not_revived(&self, now: Time, schedule: &Info) -> Result<()> {
        if self.creation_requests(now, schedule)?.iter().any(|(known, _)| *known == hash(schedule))
        {
            let reason =
                "this request created the schedule before its deletion; use a new request ID";
            return Err(Error::FailedPrecondition(reason.into()));
        }
        Ok(())
    }

    /// Adds to `rows` the records of deleted schedules in hash slots that move to another shard.
    pub(crate) fn take_deleted_schedules(&self, slots: Slots, rows: &mut Batch) -> Result<()> {
        let (start, end) =
            (keys::deleted_schedules(slots.start), keys::deleted_schedules(slots.end));
        for (key, value) in self.scan(&start, &end, usize::MAX)? {
            rows.put(key, value);
        }
        Ok(())
    }
}
