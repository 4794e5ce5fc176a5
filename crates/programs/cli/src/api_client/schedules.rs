//! Calls about schedules that take more than one request, or that need care when they are repeated.

use everspan_proto::{
    schedule::{Schedule, ScheduleListEntry, schedule_action::Action},
    workflow::NewWorkflowExecutionInfo,
    workflowservice as api,
};
use tonic::Code;
use uuid::Uuid;

use super::{
    error::{ClientError, Result},
    session::Session,
};

/// How often an update starts again because somebody else changed the schedule.
const CONFLICTS_MAX: usize = 5;

/// The workflow that a schedule starts.
pub(crate) fn workflow_of(schedule: &Schedule) -> Option<&NewWorkflowExecutionInfo> {
    let Action::StartWorkflow(workflow) = schedule.action.as_ref()?.action.as_ref()?;
    Some(workflow)
}

impl Session<'_> {
    pub(crate) async fn describe_schedule(
        &self,
        id: &str,
    ) -> Result<api::DescribeScheduleResponse> {
        let (namespace, schedule_id) = (self.namespace(), id.to_owned());
        self.call(&api::DescribeScheduleRequest { namespace, schedule_id }).await
    }

    /// None if there is no such schedule.
    pub(crate) async fn find_schedule(
        &self,
        id: &str,
    ) -> Result<Option<api::DescribeScheduleResponse>> {
        match self.describe_schedule(id).await {
            Err(error) if error.has_code(Code::NotFound) => Ok(None),
            found => found.map(Some),
        }
    }

    /// All schedules that match a filter, by ID.
    pub(crate) async fn list_schedules(&self, query: &str) -> Result<Vec<ScheduleListEntry>> {
        let (namespace, query) = (self.namespace(), query.to_owned());
        let mut request = api::ListSchedulesRequest { namespace, query, ..Default::default() };
        let mut all = Vec::new();
        loop {
            let page = self.call(&request).await?;
            all.extend(page.schedules);
            if page.next_page_token.is_empty() {
                all.sort_by(|one, other| one.schedule_id.cmp(&other.schedule_id));
                return Ok(all);
            }
            request.next_page_token = page.next_page_token;
        }
    }

    /// Replaces a schedule by what `change` makes of it. It never overwrites a concurrent change, such as a pause.
    pub(crate) async fn update_schedule(
        &self,
        id: &str,
        change: impl Fn(api::DescribeScheduleResponse) -> api::UpdateScheduleRequest,
    ) -> Result<()> {
        for _ in 0..CONFLICTS_MAX {
            let old = self.describe_schedule(id).await?;
            let request = api::UpdateScheduleRequest {
                namespace: self.namespace(),
                schedule_id: id.to_owned(),
                conflict_token: old.conflict_token.clone(),
                identity: self.identity(),
                request_id: Uuid::new_v4().to_string(),
                ..change(old)
            };
            match self.call(&request).await {
                Err(ClientError::Call(status)) if status.message().contains("conflict token") => {}
                done => return done.map(drop),
            }
        }
        Err(ClientError::Outcome(format!("somebody else keeps changing the schedule {id}")))
    }

    pub(crate) async fn delete_schedule(&self, id: &str) -> Result<()> {
        let request = api::DeleteScheduleRequest {
            namespace: self.namespace(),
            schedule_id: id.to_owned(),
            identity: self.identity(),
        };
        self.call_unless_done(&request, async || Ok(self.find_schedule(id).await?.is_none())).await
    }
}
