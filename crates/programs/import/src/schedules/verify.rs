//! Compares the schedules of both servers. It changes nothing.

use std::time::Duration;

use everspan_execution::state::schedule::ScheduleStage;
use everspan_proto::{
    schedule::schedule_action::Action,
    workflowservice::{DescribeScheduleResponse, ListScheduleMatchingTimesRequest},
};
use everspan_types::Time;
use futures::{StreamExt, stream};
use prost_types::Timestamp;

use super::{
    AT_ONCE, DELETED_ON_TARGET, Schedules, has_moved,
    read::{near_clock_change, now},
};
use crate::{
    error::{Error, Result},
    migration::Migration,
    report::{Purpose, Report},
};

/// Next actions are compared for this long, if the new server shows none.
const COMPARISON_HORIZON: Duration = Duration::from_secs(366 * 24 * 3600);

impl Migration {
    /// Checks that each schedule of the old server is active on one server, and at the same times. It skips those that
    /// the report has refused.
    pub(crate) async fn verify_schedules(
        &self,
        purpose: Purpose,
        report: &mut Report,
    ) -> Result<()> {
        let mut ids = self.all_schedule_ids().await?;
        for refused in &report.refused_schedules {
            ids.remove(&refused.schedule_id);
        }
        let checks =
            ids.into_iter().map(|id| async move { (self.verify_schedule(&id, purpose).await, id) });
        let mut checks = stream::iter(checks).buffered(AT_ONCE);
        while let Some((checked, id)) = checks.next().await {
            match checked {
                Err(error) if error.is_of_all() => return Err(error),
                Err(error) => report.fault_schedule(&id, error.to_string()),
                Ok(has_moved) => report.verified_schedules += u64::from(has_moved),
            }
        }
        Ok(())
    }

    /// Returns false for a schedule that only one server has, and a fault as an error.
    async fn verify_schedule(&self, id: &str, purpose: Purpose) -> Result<bool> {
        let (old, new) = (self.old_schedules(), self.new_schedules());
        let fault = |reason: &str| Err(Error::Invalid(reason.to_owned()));
        let import = new.snapshot(id).await?.and_then(|copy| copy.import);
        if import.is_some_and(|import| import.stage != ScheduleStage::Begun) {
            return fault(
                "it is suspended on the new server: repeat the command that was interrupted",
            );
        }
        let Some(on_source) = self.original(id).await? else { return Ok(false) };
        let on_target = match (has_moved(&on_source), new.describe(id).await?) {
            (true, Some(on_target)) => on_target,
            (true, None) => return fault(DELETED_ON_TARGET),
            (false, Some(_)) => return self.on_both().await,
            (false, None) if purpose == Purpose::Move => return fault("it was not migrated"),
            (false, None) => return Ok(false),
        };
        let info = on_target.info.clone().unwrap_or_default();
        let changed = info.update_time.as_ref().map(Time::from_proto);
        let original =
            on_source.info.as_ref().and_then(|info| info.update_time.or(info.create_time));
        if changed > original.as_ref().map(Time::from_proto) {
            // A client has given it another definition since.
            return Ok(true);
        }
        if let Some(what) = difference(&on_source, &on_target) {
            return fault(&format!("its {what} differs between the servers"));
        }
        let start = now();
        let end = info
            .future_action_times
            .last()
            .map_or(start + COMPARISON_HORIZON, Time::from_proto)
            .max(start);
        let (mut before, mut after) =
            (old.times(id, start, end).await?, new.times(id, start, end).await?);
        let is_near = near_clock_change(&on_target.schedule.unwrap_or_default());
        for times in [&mut before, &mut after] {
            times.retain(|time| !is_near(Time::from_proto(time)));
        }
        match (0..before.len().max(after.len())).find(|at| before.get(*at) != after.get(*at)) {
            None => Ok(true),
            Some(at) => {
                let shown =
                    |times: &[Timestamp]| times.get(at).map_or("none".into(), Timestamp::to_string);
                let (before, after) = (shown(&before), shown(&after));
                fault(&format!(
                    "its next actions differ: {before} on the old server, {after} on the new one"
                ))
            }
        }
    }
}

impl Schedules<'_> {
    async fn times(&self, id: &str, start: Time, end: Time) -> Result<Vec<Timestamp>> {
        let request = ListScheduleMatchingTimesRequest {
            namespace: self.namespace.to_owned(),
            schedule_id: id.to_owned(),
            start_time: Some(start.to_proto()),
            end_time: Some(end.to_proto()),
        };
        Ok(self.remote.list_schedule_matching_times(request).await?.start_time)
    }
}

/// Names the part in which two schedules differ, besides their times.
pub(super) fn difference(
    on_source: &DescribeScheduleResponse,
    on_target: &DescribeScheduleResponse,
) -> Option<&'static str> {
    let policies = |found: &DescribeScheduleResponse| found.schedule.as_ref()?.policies;
    let action = |found: &DescribeScheduleResponse| {
        let Action::StartWorkflow(start) = found.schedule.clone()?.action?.action?;
        let queue = start.task_queue.map(|queue| queue.name);
        Some((start.workflow_id, start.workflow_type, queue, start.input))
    };
    if action(on_source) != action(on_target) {
        return Some("action");
    }
    (policies(on_source) != policies(on_target)).then_some("policy")
}
