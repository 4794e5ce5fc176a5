//! Finds the paused workflows that reach their own timeout unless they are resumed before. A pause stops only the
//! timeouts of activities.

use everspan_proto::workflowservice as api;
use everspan_types::{Time, duration::rough};
use futures::{StreamExt, stream};
use prost_types::Timestamp;
use serde_json::{Value, json};
use tonic::Code;

use crate::api_client::{
    error::{ClientError, Result},
    session::Session,
};

/// Most workflows that are checked: the oldest ones.
const CHECKED_MAX: i32 = 1_000;
const AT_ONCE: usize = 16;

/// When one waiting workflow times out.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Deadline {
    time: Time,
    timeout: &'static str,
    workflow_id: String,
}

/// The timeouts of the work that waits under a pause.
#[derive(Debug, Default)]
pub(super) struct Timeouts {
    /// The earliest first.
    deadlines: Vec<Deadline>,
    /// True if more workflows wait than were checked.
    is_partial: bool,
}

impl Timeouts {
    /// Checks the workflows that are queued at the paused limit with this number.
    pub(super) async fn find(session: &Session<'_>, limit: u64) -> Result<Self> {
        let query = format!(
            "EverspanWaitsFor = '{limit}' AND ExecutionStatus = 'Running' ORDER BY StartTime ASC"
        );
        let (namespace, page_size) = (session.namespace(), CHECKED_MAX);
        let list = api::ListWorkflowExecutionsRequest {
            namespace,
            page_size,
            query,
            ..Default::default()
        };
        let page = session.call(&list).await?;
        let mut found =
            Self { deadlines: Vec::new(), is_partial: !page.next_page_token.is_empty() };
        let runs = stream::iter(page.executions.into_iter().filter_map(|info| info.execution));
        let mut described =
            runs.map(|run| async move { session.describe(&run).await }).buffer_unordered(AT_ONCE);
        while let Some(run) = described.next().await {
            match run {
                Err(ClientError::Call(status)) if status.code() == Code::NotFound => {}
                run => found.deadlines.extend(deadline(&run?)),
            }
        }
        found.deadlines.sort();
        Ok(found)
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        let now = everspan_clock::now();
        let mut all = Vec::new();
        if let (Some(first), Some(last)) = (self.deadlines.first(), self.deadlines.last()) {
            let count = self.deadlines.len();
            let (which, end) = match self.deadlines.len() {
                1 => ("", String::new()),
                _ => ("the first ", format!(", and the last in {}", rough(last.time.since(now)))),
            };
            all.push(format!(
                "unless you resume in time, {count} will time out: {which}in {} (the {} timeout in the workflow {}){end}",
                rough(first.time.since(now)),
                first.timeout,
                first.workflow_id
            ));
        }
        if self.is_partial {
            all.push(format!(
                "only the oldest {CHECKED_MAX} waiting workflows were checked for timeouts"
            ));
        }
        all
    }

    pub(super) fn to_json(&self) -> Value {
        let time =
            |deadline: Option<&Deadline>| deadline.map(|one| one.time.to_proto().to_string());
        json!({
            "count": self.deadlines.len(),
            "firstTime": time(self.deadlines.first()),
            "lastTime": time(self.deadlines.last()),
            "isPartial": self.is_partial,
        })
    }
}

fn time(timestamp: Option<Timestamp>) -> Option<Time> {
    timestamp.filter(|at| at.seconds > 0).as_ref().map(Time::from_proto)
}

fn deadline(run: &api::DescribeWorkflowExecutionResponse) -> Option<Deadline> {
    let execution = run.workflow_execution_info.as_ref()?.execution.as_ref()?;
    let extended = run.workflow_extended_info.as_ref()?;
    let timeouts =
        [(extended.execution_expiration_time, "execution"), (extended.run_expiration_time, "run")];
    let set = timeouts.into_iter().filter_map(|(at, name)| Some((time(at)?, name)));
    let (time, timeout) = set.min_by_key(|(at, _)| *at)?;
    Some(Deadline { time, timeout, workflow_id: execution.workflow_id.clone() })
}
