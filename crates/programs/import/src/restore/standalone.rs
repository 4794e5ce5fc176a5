//! Copies standalone activities and closed standalone Nexus operations, each in one idempotent step.

use std::cell::RefCell;

use bytes::Bytes;
use everspan_admin_api::{ExportStandaloneRequest, ExportedStandalone, ImportStep};
use everspan_execution::{State, UNDO_LEASE_ID, standalone::StandaloneKind, state::pause::Pause};
use everspan_proto::{
    common::WorkflowExecution,
    enums::{ActivityExecutionStatus, NexusOperationExecutionStatus},
    history::History,
    workflowservice as api,
};
use everspan_types::Time;
use futures::{StreamExt, TryStreamExt, stream};
use prost::Message;
use prost_types::Timestamp;

use super::{
    Copying, IDENTITY, ReportItem,
    claim::{self, StandaloneProgress},
    run_ids,
    runs::{CLOSED, OPEN},
    settings::{PAGE, pages},
};
use crate::{
    error::{Error, Result, none_if_missing},
    source::execution,
    task_queues::{self, UsedQueues},
};

/// Closed executions that are copied at a time.
const CLOSED_AT_ONCE: usize = 8;
const MAY_HAVE_RUN: &str = "an earlier command may have copied it, and the new namespace lacks it: start it again if it has not run";

const PAUSED: &str = "it is paused, since an interrupted restore was copying it: unpause it, unless that copy ran and was deleted";

/// What earlier commands have done with an execution. A copy that is missing may have run before its deletion.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EarlierCopy {
    None,
    Uncertain,
    Recorded,
}

/// An execution in the backup.
struct ListedStandalone {
    kind: StandaloneKind,
    id: String,
    run_id: String,
    scheduled: Option<Time>,
    closed: Option<Time>,
    is_expired: bool,
    earlier: EarlierCopy,
}

impl ListedStandalone {
    fn item(&self, reason: impl ToString) -> ReportItem {
        let kind = match self.kind {
            StandaloneKind::Activity => "activity",
            StandaloneKind::Operation => "Nexus operation",
        };
        ReportItem { run_id: self.run_id.clone(), ..ReportItem::new(kind, &self.id, reason) }
    }
}

fn state_of(exported: &ExportedStandalone) -> Result<State> {
    let rows = exported.rows.iter().map(|row| (&row.key[..], &row.value[..]));
    State::from_rows(rows).map_err(|e| Error::Invalid(e.to_string()))
}

/// Pauses an activity in its rows, so that no worker gets it between its arrival and a second call.
fn pause(exported: &mut ExportedStandalone, time: Time) -> Result<()> {
    let mut state = state_of(exported)?;
    let id = state.the_activity().map(|activity| activity.scheduled_event_id);
    if let Some(activity) = id.and_then(|id| state.activities.get_mut(&id))
        && activity.paused.is_none()
        && !activity.cancel_requested
    {
        let (identity, reason) = (IDENTITY.into(), PAUSED.into());
        activity.paused = Some(Pause { time, identity, reason, ..Pause::default() });
    }
    for (key, value) in state.take_changed_rows() {
        if key != State::head_row()
            && let Some(row) = exported.rows.iter_mut().find(|row| row.key == key)
            && let Some(value) = value
        {
            row.value = value;
        }
    }
    Ok(())
}

impl Copying<'_> {
    pub(super) async fn copy_closed_standalones(&self) -> Result<()> {
        self.list_standalones(CLOSED, async |page| {
            self.copy_standalones(&page, CLOSED_AT_ONCE).await
        })
        .await
    }

    /// Copies them one by one, so that they keep their order in queues.
    pub(super) async fn copy_open_standalones(
        &self,
        earlier: Option<StandaloneProgress>,
    ) -> Result<()> {
        let open = RefCell::new(Vec::new());
        self.list_standalones(OPEN, async |page| {
            open.borrow_mut().extend(page);
            Ok(())
        })
        .await?;
        let mut open: Vec<ListedStandalone> = open.into_inner();
        open.sort_by_key(|listed| listed.scheduled);
        let record = async |done: usize| {
            let progress = StandaloneProgress { done };
            claim::advance_standalones(self.to.remote, self.to.namespace, progress).await
        };
        if let Some(earlier) = earlier {
            let mut open = open.iter_mut();
            open.by_ref().take(earlier.done).for_each(|one| one.earlier = EarlierCopy::Recorded);
            if let Some(next) = open.next() {
                next.earlier = EarlierCopy::Uncertain;
            }
        } else if !open.is_empty() {
            record(0).await?;
        }
        for (done, one) in (1..).zip(open.chunks(1)) {
            self.copy_standalones(one, 1).await?;
            if earlier.is_none_or(|earlier| earlier.done < done) {
                record(done).await?;
            }
        }
        Ok(())
    }

    async fn list_standalones(
        &self,
        query: &str,
        visit: impl AsyncFn(Vec<ListedStandalone>) -> Result<()>,
    ) -> Result<()> {
        for kind in [StandaloneKind::Activity, StandaloneKind::Operation] {
            pages(async |token: Bytes| {
                let (listed, next) = self.standalone_page(kind, query, token).await?;
                visit(listed).await?;
                Ok(next)
            })
            .await?;
        }
        Ok(())
    }

    /// A page of the backup's list, and the token of the next page.
    async fn standalone_page(
        &self,
        kind: StandaloneKind,
        query: &str,
        next_page_token: Bytes,
    ) -> Result<(Vec<ListedStandalone>, Bytes)> {
        let (namespace, query, page_size) = (self.from.namespace.into(), query.into(), PAGE);
        let entry = |id, run_id, times: [Option<Timestamp>; 2], is_completed: bool| {
            let [scheduled, closed] = times.map(|time| time.as_ref().map(Time::from_proto));
            let kept = if is_completed { self.retention.shortest() } else { self.retention.closed };
            let is_expired = closed.is_some_and(|time| time + kept < self.now);
            ListedStandalone {
                kind,
                id,
                run_id,
                scheduled,
                closed,
                is_expired,
                earlier: EarlierCopy::None,
            }
        };
        Ok(match kind {
            StandaloneKind::Activity => {
                let request = api::ListActivityExecutionsRequest {
                    namespace,
                    page_size,
                    next_page_token,
                    query,
                };
                let page = self.from.remote.list_activity_executions(request).await?;
                let all = page.executions.into_iter().filter(|a| a.activity_id != UNDO_LEASE_ID);
                let all = all.map(|a| {
                    let is_completed = a.status() == ActivityExecutionStatus::Completed;
                    entry(a.activity_id, a.run_id, [a.schedule_time, a.close_time], is_completed)
                });
                (all.collect(), page.next_page_token)
            }
            StandaloneKind::Operation => {
                let request = api::ListNexusOperationExecutionsRequest {
                    namespace,
                    page_size,
                    next_page_token,
                    query,
                };
                let page = self.from.remote.list_nexus_operation_executions(request).await?;
                let all = page.operations.into_iter().map(|o| {
                    let is_completed = o.status() == NexusOperationExecutionStatus::Completed;
                    entry(o.operation_id, o.run_id, [o.schedule_time, o.close_time], is_completed)
                });
                (all.collect(), page.next_page_token)
            }
        })
    }

    async fn copy_standalones(&self, all: &[ListedStandalone], at_once: usize) -> Result<()> {
        for some in all.chunks(run_ids::CHECKED_AT_ONCE) {
            let ids = some.iter().map(|listed| listed.run_id.clone()).collect();
            let erased =
                run_ids::erased_run_ids(self.from, self.to.remote, self.old_id, ids).await?;
            let copy = async |listed: &ListedStandalone| -> Result<()> {
                let leave_out =
                    |why: &str| self.record(|report| report.leave_out(listed.item(why)));
                if erased.contains(&listed.run_id) {
                    self.remove_copy(&self.standalone_copy(listed)).await?;
                    self.record(|report| report.erased_runs += 1);
                } else if listed.is_expired {
                    self.record(|report| report.expired_runs += 1);
                } else if listed.kind == StandaloneKind::Operation && listed.closed.is_none() {
                    leave_out(
                        "its handler sends its result to the original: start it again if it may run twice",
                    );
                } else {
                    self.unless_fatal(self.copy_standalone(listed).await, |why| listed.item(why))?;
                }
                Ok(())
            };
            let copies = stream::iter(some).map(copy);
            copies.buffer_unordered(at_once).try_collect::<()>().await?;
        }
        Ok(())
    }

    fn standalone_copy(&self, listed: &ListedStandalone) -> WorkflowExecution {
        let mut copy = execution(&listed.kind.workflow_id(&listed.id), &listed.run_id);
        self.renaming.replace_run_id(&mut copy.run_id);
        copy
    }

    async fn copy_standalone(&self, listed: &ListedStandalone) -> Result<()> {
        let copy = self.standalone_copy(listed);
        let request = |namespace: &str, run_id: &str| ExportStandaloneRequest {
            namespace: namespace.into(),
            workflow_id: copy.workflow_id.clone(),
            run_id: run_id.into(),
        };
        let original = request(self.from.namespace, &listed.run_id);
        let mut exported = self.from.remote.export_standalone(original).await?;
        let state = state_of(&exported)?;
        let mut on_target = None;
        if listed.earlier != EarlierCopy::None {
            let request = request(self.to.namespace, &copy.run_id);
            on_target = none_if_missing(self.to.remote.export_standalone(request).await)?;
        }
        match (listed.earlier, &on_target) {
            (EarlierCopy::Recorded, None) => return Err(Error::Invalid(MAY_HAVE_RUN.into())),
            (EarlierCopy::Uncertain, None) => pause(&mut exported, self.restore_point_time)?,
            _ => {}
        }
        let is_held = state_of(on_target.as_ref().unwrap_or(&exported))?
            .the_activity()
            .is_some_and(|a| a.paused.as_ref().is_some_and(|pause| pause.reason == PAUSED));
        let mut history =
            History::decode(&exported.history[..]).map_err(|e| Error::Invalid(e.to_string()))?;
        history.events.iter_mut().for_each(|event| self.renaming.event(event));
        exported.history = history.encode_to_vec();
        let open = state.the_activity().filter(|_| state.is_running());
        let queues = open.map(|a| UsedQueues::of_activity(&a.task_queue)).unwrap_or_default();
        task_queues::copy_settings(self.from, self.to, &queues, &self.settled_queues).await?;
        if on_target.is_none() {
            self.to.import(&copy, ImportStep::Standalone(exported)).await?;
        }
        self.record(|report| {
            let Some(activity) = open else {
                report.closed_standalone_runs += 1;
                return;
            };
            report.standalone_activities += 1;
            report.started_activities += u64::from(activity.started.is_some());
            report.add_queues(queues.names());
            if is_held {
                report.warn(listed.item(PAUSED));
            }
            if !state.callbacks.is_empty() {
                report.warn(listed.item("its callback does not get the copy's result"));
            }
        });
        Ok(())
    }
}
