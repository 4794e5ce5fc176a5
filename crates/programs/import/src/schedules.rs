//! Moves schedules with their whole state: the seed of their jitter, their buffer, and the workflows that they watch.
//!
//! The servers' times may differ when daylight saving time begins or ends, so comparisons leave those hours out.
//!
//! ```text
//!            old server                                       this server
//! hold       read ──────────────────────────────────────────▶ Copied: the copy stands still
//!            pause, read again ─ seam ──────────────────────▶ Held
//!            drop its triggers and backfills, if it has any ▶ Ready
//!            (the workflows move)
//! release                                                     Begun: it runs what was due meanwhile
//! give back  unpause, backfill what is owed ◀──────────────── Returning, then deleted
//! ```
//!
//! A repeated command finds where to resume from the stage of the copy and the `notes` field of the original.

mod empty;
mod give_back;
mod hold;
mod owed;
mod pause_snapshots;
mod read;
mod release;
mod scheduler;
#[cfg(test)]
mod tests;
mod verify;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use everspan_admin_api::ImportScheduleRequest;
use everspan_execution::{
    schedule::{ScheduleSnapshot, ScheduleStep},
    state::schedule::{ScheduleImport, ScheduleStage},
};
use everspan_proto::{
    schedule::{SchedulePatch, ScheduleState},
    workflowservice as api,
};
use tokio::time::{Instant, sleep};
use tonic::Code;
use uuid::Uuid;

use crate::{
    destination::Destination,
    error::{Error, Result, none_if_missing},
    migration::Migration,
    remote::Remote,
};

/// Prefix of the notes of a schedule that the migration paused on the old server. Its [`Destination`] follows.
const MOVED: &str = "this schedule moved to ";
const DELETED_ON_TARGET: &str = "it is marked as migrated on the old server, but is missing from the new one: \
     delete it on the old server too, or unpause it there";
const IDENTITY: &str = "everspan import";
/// Schedules that are handled at the same time.
const AT_ONCE: usize = 8;
/// How long a scheduler may take to carry out an order.
const SCHEDULER_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_PAUSE: Duration = Duration::from_millis(50);

/// The schedules of a namespace while its workflows move.
#[derive(Debug, Default)]
pub(crate) struct HeldSchedules {
    /// Schedules that wait for their workflows.
    waiting: Vec<String>,
    /// Schedules that stay, and keep all of their workflows.
    staying: BTreeSet<String>,
    /// Workflow IDs that a staying schedule watches, with the schedule's ID.
    watched: BTreeMap<String, String>,
}

impl HeldSchedules {
    /// Returns why a workflow must stay where it is, if so.
    pub(crate) fn blocker(
        &self,
        description: &api::DescribeWorkflowExecutionResponse,
    ) -> Option<String> {
        let info = description.workflow_execution_info.as_ref()?;
        let watcher = info.execution.as_ref().and_then(|run| self.watched.get(&run.workflow_id));
        let id = watcher.or_else(|| {
            let starter =
                info.search_attributes.as_ref()?.indexed_fields.get("TemporalScheduledById")?;
            self.staying.get(&serde_json::from_slice::<String>(&starter.data).ok()?)
        })?;
        Some(format!(
            "its schedule {id:?} stays on the old server, and would lose track of it: schedules are not \
             migrated with --query, or if the report lists a problem with them"
        ))
    }

    /// Records the running workflows of a schedule that stays.
    fn watch(&mut self, id: &str, found: &api::DescribeScheduleResponse) {
        let running = found.info.iter().flat_map(|info| &info.running_workflows);
        self.watched.extend(running.map(|run| (run.workflow_id.clone(), id.to_owned())));
    }
}

/// The schedules of a namespace on one server.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Schedules<'r> {
    pub(crate) remote: &'r Remote,
    pub(crate) namespace: &'r str,
}

impl Migration {
    fn old_schedules(&self) -> Schedules<'_> {
        Schedules { remote: &self.from, namespace: &self.namespace }
    }

    fn new_schedules(&self) -> Schedules<'_> {
        Schedules { remote: &self.to, namespace: &self.namespace }
    }

    /// The schedule IDs of both servers. An interrupted command may have left a schedule on only one.
    async fn all_schedule_ids(&self) -> Result<BTreeSet<String>> {
        let mut ids = self.old_schedules().ids().await?;
        ids.extend(self.new_schedules().ids().await?);
        Ok(ids)
    }

    /// The notes of a schedule that has left the old server.
    async fn moved_notes(&self) -> Result<String> {
        Ok(format!("{MOVED}{}", self.to.destination().await?))
    }

    /// The original of a schedule, unless it has moved to another server and has no copy here. It has the notes of
    /// its move, even if somebody has edited them.
    ///
    /// # Errors
    /// If such a copy waits here, which would act beside the other one.
    async fn original(&self, id: &str) -> Result<Option<api::DescribeScheduleResponse>> {
        let this_server = self.to.destination().await?;
        let mut on_source = self.old_schedules().describe(id).await?;
        if let Some(found) = &mut on_source
            && self.has_edited_notes(id, found).await?
        {
            found.schedule.get_or_insert_default().state.get_or_insert_default().notes =
                self.moved_notes().await?;
        }
        let Some(to) =
            on_source.as_ref().and_then(destination).filter(|to| to.differs_from(this_server))
        else {
            return Ok(on_source);
        };
        match self.new_schedules().snapshot(id).await?.and_then(|copy| copy.import) {
            None => Ok(None),
            // This cluster was restored from a backup of that one.
            Some(import) if import.stage == ScheduleStage::Begun => Ok(on_source),
            Some(_) => Err(Error::Invalid(format!(
                "it was migrated to {to}, which is another cluster: delete it on {}",
                this_server.address
            ))),
        }
    }

    /// True if a schedule is paused with other notes than those of a move, and its copy has begun here.
    async fn has_edited_notes(
        &self,
        id: &str,
        original: &api::DescribeScheduleResponse,
    ) -> Result<bool> {
        if has_moved(original) || !state_of(original).paused {
            return Ok(false);
        }
        let Some(copy) = self.new_schedules().snapshot(id).await? else { return Ok(false) };
        let source = self.old_schedules().namespace_id().await?;
        if stage_of(&copy, &source) != Some(ScheduleStage::Begun) {
            return Ok(false);
        }
        let info = original.info.clone().unwrap_or_default();
        if info.create_time == copy.info.create_time {
            return Ok(true);
        }
        // The move creates an original again if it has triggers or backfills. That one has never acted.
        let times = |found: &api::DescribeScheduleResponse| {
            let spec = found.schedule.as_ref()?.spec.clone()?;
            Some((spec.interval, spec.structured_calendar, spec.timezone_name))
        };
        let Some(copy) = self.new_schedules().describe(id).await? else { return Ok(false) };
        Ok(info.action_count == 0
            && times(original) == times(&copy)
            && verify::difference(original, &copy).is_none())
    }

    /// Pauses an original with the notes of a move.
    async fn pause_original(&self, id: &str) -> Result<()> {
        let pause = SchedulePatch { pause: self.moved_notes().await?, ..Default::default() };
        self.old_schedules().patch(id, pause, Uuid::new_v4()).await?;
        self.old_schedules().describe_when(id, "pause it", has_moved).await.map(drop)
    }

    /// The error for an original that a client took back before its copy began.
    fn unpaused_error(&self) -> Error {
        Error::Invalid(format!(
            "it was unpaused or got another note during its migration: delete its copy on {}, and repeat the command",
            self.to.address()
        ))
    }

    /// The error for an original that a client took back after its copy began.
    async fn on_both<T>(&self) -> Result<T> {
        Err(Error::Invalid(format!(
            "both servers have it: delete one of them, or pause it on the old server with the note {:?}",
            self.moved_notes().await?
        )))
    }
}

impl Schedules<'_> {
    async fn namespace_id(&self) -> Result<String> {
        Ok(self.remote.namespace_id(self.namespace).await?.to_owned())
    }

    /// All schedule IDs; none if the namespace does not exist yet.
    pub(crate) async fn ids(&self) -> Result<BTreeSet<String>> {
        let (mut ids, mut token) = (BTreeSet::new(), bytes::Bytes::new());
        loop {
            let request = api::ListSchedulesRequest {
                namespace: self.namespace.to_owned(),
                maximum_page_size: 200,
                next_page_token: token,
                ..Default::default()
            };
            let page =
                none_if_missing(self.remote.list_schedules(request).await)?.unwrap_or_default();
            ids.extend(page.schedules.into_iter().map(|entry| entry.schedule_id));
            token = page.next_page_token;
            if token.is_empty() {
                return Ok(ids);
            }
        }
    }

    async fn describe(&self, id: &str) -> Result<Option<api::DescribeScheduleResponse>> {
        let request = api::DescribeScheduleRequest {
            namespace: self.namespace.to_owned(),
            schedule_id: id.to_owned(),
        };
        none_if_missing(self.remote.describe_schedule(request).await)
    }

    /// Waits until the description of a schedule meets a condition. `what` names it.
    async fn describe_when(
        &self,
        id: &str,
        what: &str,
        condition: impl Fn(&api::DescribeScheduleResponse) -> bool,
    ) -> Result<api::DescribeScheduleResponse> {
        let matching = poll(async || Ok(self.describe(id).await?.filter(&condition))).await?;
        matching.ok_or_else(|| {
            Error::Invalid(format!("{} did not {what}: repeat the command", self.remote.address()))
        })
    }

    async fn patch(&self, id: &str, patch: SchedulePatch, request_id: Uuid) -> Result<()> {
        let request = api::PatchScheduleRequest {
            namespace: self.namespace.to_owned(),
            schedule_id: id.to_owned(),
            patch: Some(patch),
            identity: IDENTITY.into(),
            request_id: request_id.to_string(),
        };
        self.remote.patch_schedule(request).await.map(drop)
    }

    async fn delete(&self, id: &str) -> Result<()> {
        let request = api::DeleteScheduleRequest {
            namespace: self.namespace.to_owned(),
            schedule_id: id.to_owned(),
            identity: IDENTITY.into(),
        };
        none_if_missing(self.remote.delete_schedule(request).await).map(drop)
    }

    /// Performs a step of an import on an Everspan server, and returns the schedule, if there is one.
    pub(crate) async fn step(
        &self,
        id: &str,
        step: &ScheduleStep,
    ) -> Result<Option<ScheduleSnapshot>> {
        let request = ImportScheduleRequest {
            namespace: self.namespace.to_owned(),
            schedule_id: id.to_owned(),
            step: step.to_bytes(),
        };
        let answer =
            none_if_missing(self.remote.import_schedule(request).await)?.unwrap_or_default();
        let snapshot = Some(answer.snapshot).filter(|raw| !raw.is_empty());
        snapshot.map(|raw| ScheduleSnapshot::from_bytes(&raw)).transpose().map_err(|error| {
            Error::Invalid(format!("{} has a newer release: {error}", self.remote.address()))
        })
    }

    /// Like [`Self::step`], for a schedule that must be there afterwards.
    pub(crate) async fn change(&self, id: &str, step: &ScheduleStep) -> Result<ScheduleSnapshot> {
        self.step(id, step).await?.ok_or_else(|| self.deleted_error())
    }

    /// Stores an inactive copy at this stage.
    async fn put(
        &self,
        id: &str,
        mut snapshot: ScheduleSnapshot,
        stage: ScheduleStage,
    ) -> Result<ScheduleSnapshot> {
        snapshot.import = snapshot.import.map(|import| ScheduleImport { stage, ..import });
        self.change(id, &ScheduleStep::Put(Box::new(snapshot))).await
    }

    fn deleted_error(&self) -> Error {
        Error::Invalid(format!("it was deleted on {}", self.remote.address()))
    }
}

/// Retries until `attempt` returns a value, for [`SCHEDULER_TIMEOUT`] at most.
async fn poll<T>(attempt: impl AsyncFn() -> Result<Option<T>>) -> Result<Option<T>> {
    let (until, mut pause) = (Instant::now() + SCHEDULER_TIMEOUT, POLL_PAUSE);
    loop {
        let answer = attempt().await?;
        if answer.is_some() || Instant::now() >= until {
            return Ok(answer);
        }
        sleep(pause).await;
        pause += POLL_PAUSE;
    }
}

/// True if a server does not import schedules: it is no Everspan, or denies it to the caller.
fn lacks_steps(error: &Error) -> bool {
    error.is_unsupported() || matches!(error, Error::Call { code: Code::FailedPrecondition, .. })
}

fn state_of(found: &api::DescribeScheduleResponse) -> ScheduleState {
    found.schedule.as_ref().and_then(|schedule| schedule.state.clone()).unwrap_or_default()
}

/// Where a schedule went, if a migration paused it.
fn destination(found: &api::DescribeScheduleResponse) -> Option<Destination> {
    let state = state_of(found);
    state.notes.strip_prefix(MOVED).filter(|_| state.paused).map(Destination::parse)
}

fn has_moved(found: &api::DescribeScheduleResponse) -> bool {
    destination(found).is_some()
}

/// The stage of a copy, if it came from the namespace with the ID `source`.
fn stage_of(copy: &ScheduleSnapshot, source: &str) -> Option<ScheduleStage> {
    copy.import.as_ref().filter(|import| import.source == source).map(|import| import.stage)
}
