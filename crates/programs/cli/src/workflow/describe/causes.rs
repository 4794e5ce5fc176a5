//! Why a described run is stuck, and what else only Everspan reports of it. The server decides, as it does for `everspan stuck`.

use std::time::Duration;

use everspan_admin_api::{ListStuckRequest, StuckExecutions};
use everspan_proto::common::WorkflowExecution;
use everspan_types::{duration::rough, remedy::RemedyCommands};
use tonic::Code;

use crate::{
    plural::pluralize,
    stuck,
    workflow::{
        error::{ClientError, Result},
        json::JsonObject,
        session::{self, Session},
    },
};

/// The check asks all shards, and one that is down must not hold back the description.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// What holds up one run.
#[derive(Default)]
pub(super) struct RunCauses {
    found: StuckExecutions,
    /// Why the check failed; empty if it succeeded.
    error: String,
}

impl RunCauses {
    pub(super) async fn find(session: &Session<'_>, run: &WorkflowExecution) -> Self {
        match session::within(CHECK_TIMEOUT, "the check", list(session, run.clone())).await {
            Ok(found) => Self { found, error: String::new() },
            // A Temporal server has no such check.
            Err(ClientError::Call(status)) if status.code() == Code::Unimplemented => {
                Self::default()
            }
            Err(error) => Self { error: error.to_string(), ..Self::default() },
        }
    }

    /// Only the errors of earlier attempts. A closed run is not stuck, so a failed check does not matter.
    pub(super) async fn of_closed(session: &Session<'_>, run: &WorkflowExecution) -> Self {
        let attempt_errors = Self::find(session, run).await.found.attempt_errors;
        Self {
            found: StuckExecutions { attempt_errors, ..Default::default() },
            error: String::new(),
        }
    }

    pub(super) fn is_stuck(&self) -> bool {
        !self.found.groups.is_empty()
    }

    /// Empty if the run is not stuck.
    pub(super) fn first_cause(&self) -> String {
        self.found.groups.first().map(|group| group.message.clone()).unwrap_or_default()
    }

    /// Adds nothing for a healthy run without retries, whose JSON equals that of `temporal`.
    pub(super) fn add_to(&self, mut object: JsonObject) -> Result<JsonObject> {
        if !self.found.attempt_errors.is_empty() {
            object =
                object.json("attemptErrors", &serde_json::to_string(&self.found.attempt_errors)?);
        }
        if !self.found.warnings.is_empty() {
            object = object.json("warnings", &serde_json::to_string(&self.found.warnings)?);
        }
        if !self.found.groups.is_empty() {
            object = object.json("stuck", &serde_json::to_string(&self.found.groups)?);
        }
        Ok(if self.error.is_empty() { object } else { object.text("stuckCheckError", &self.error) })
    }

    pub(super) fn print(&self, session: &Session<'_>, workflow_id: &str) -> Result<()> {
        let StuckExecutions { groups, delays, warnings, timers, attempt_errors, .. } = &self.found;
        let (out, time) = (&session.out, |text: &str| session.out.time(text.parse().ok()));
        for timer in timers {
            let fields = [
                ("Timer ID", timer.timer_id.clone()),
                ("Summary", timer.summary.clone()),
                ("Fires", time(&timer.fire_time)),
            ];
            out.next_card("Pending timer", &fields)?;
        }
        for errors in attempt_errors.chunk_by(|a, b| a.scheduled_event_id == b.scheduled_event_id) {
            let mut fields = Vec::new();
            for error in errors {
                let worker = if error.worker.is_empty() {
                    String::new()
                } else {
                    format!(" on {}", error.worker)
                };
                let text = format!("{}\n{}{worker}", error.message, time(&error.time));
                fields.push((format!("Attempt {}", error.attempt), text));
                if error.omitted_after > 0 {
                    fields.push(("Not kept".into(), pluralize(error.omitted_after, "error")));
                }
            }
            let title = format!(
                "Earlier attempts of activity {} ({})",
                errors[0].activity_id, errors[0].activity_type
            );
            let fields: Vec<_> =
                fields.iter().map(|(name, text)| (name.as_str(), text.clone())).collect();
            out.next_card(&title, &fields)?;
        }
        for warning in warnings {
            out.next_card("Warning", &[("History", warning.detail.replacen("has", "It has", 1))])?;
        }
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

async fn list(session: &Session<'_>, run: WorkflowExecution) -> Result<StuckExecutions> {
    let WorkflowExecution { workflow_id, run_id } = run;
    let request = ListStuckRequest { namespace: session.namespace(), workflow_id, run_id };
    let found = session.admin().await?.list_stuck(session.with_headers(request)).await;
    Ok(found.map_err(ClientError::Call)?.into_inner())
}
