//! Why a described run is stuck. The server decides, as it does for `everspan stuck`.

use std::time::Duration;

use everspan_admin_api::{ListStuckRequest, StuckExecutions};
use everspan_proto::common::WorkflowExecution;
use everspan_types::{remedy::RemedyCommands, stuck::rough};
use tonic::Code;

use crate::{
    stuck,
    workflow::{
        error::{Result, WorkflowError},
        json::JsonObject,
        session::{self, Session},
    },
};

/// The check asks all shards, and one that is down must not hold back the description.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// What holds up one run.
#[derive(Default)]
pub(super) struct RunCauses {
    found: StuckExecutions,
    /// Why the check failed; empty if it succeeded.
    error: String,
}

impl RunCauses {
    pub(super) async fn find(session: &Session<'_>, run: &WorkflowExecution) -> Self {
        match session::within(WAIT_MAX, "the check", check(session, run)).await {
            Ok(found) => Self { found, error: String::new() },
            // A Temporal server has no such check.
            Err(WorkflowError::Call(status)) if status.code() == Code::Unimplemented => {
                Self::default()
            }
            Err(error) => Self { error: error.to_string(), ..Self::default() },
        }
    }

    /// Adds nothing for a healthy run, whose JSON equals that of `temporal`.
    pub(super) fn add_to(&self, mut object: JsonObject) -> Result<JsonObject> {
        if !self.found.groups.is_empty() {
            object = object.json("stuck", &serde_json::to_string(&self.found.groups)?);
        }
        Ok(if self.error.is_empty() { object } else { object.text("stuckCheckError", &self.error) })
    }

    pub(super) fn print(&self, session: &Session<'_>, workflow_id: &str) -> Result<()> {
        let StuckExecutions { groups, delays, .. } = &self.found;
        let commands = RemedyCommands::for_workflow(&session.namespace(), workflow_id)
            .with_server_flags(&session.address_flag());
        for (title, groups) in [("Stuck", groups), ("Delayed", delays)] {
            let causes = groups.iter().map(|group| {
                let age = rough(Duration::from_secs(group.seconds));
                let waited = if group.cause == "rate_limited" { "queued for" } else { "for" };
                ("Cause", format!("{} ({waited} {age})", group.message))
            });
            let remedies = stuck::remedies(groups, std::slice::from_ref(&commands));
            let fields: Vec<_> = causes.chain(remedies).collect();
            if !fields.is_empty() {
                session.out.next_card(title, &fields)?;
            }
        }
        if self.error.is_empty() {
            return Ok(());
        }
        session.out.next_card("Cannot check whether it is stuck", &[("Reason", self.error.clone())])
    }
}

async fn check(session: &Session<'_>, run: &WorkflowExecution) -> Result<StuckExecutions> {
    let found = list(session, run.clone()).await?;
    if found.workflow_id.is_empty() {
        let why = "the node runs release 0.5.0 or earlier; use `everspan stuck`";
        return Err(WorkflowError::Outcome(why.into()));
    }
    Ok(found)
}

async fn list(session: &Session<'_>, run: WorkflowExecution) -> Result<StuckExecutions> {
    let WorkflowExecution { workflow_id, run_id } = run;
    let request = ListStuckRequest { namespace: session.namespace(), workflow_id, run_id };
    let found = session.admin().await?.list_stuck(session.with_headers(request)).await;
    Ok(found.map_err(WorkflowError::Call)?.into_inner())
}
