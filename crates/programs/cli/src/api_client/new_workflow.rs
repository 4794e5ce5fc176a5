//! The flags that describe a workflow to start, now or on a schedule.

use std::time::Duration;

use clap::Args;
use everspan_proto::{
    common::{Memo, Payload, Priority, SearchAttributes, WorkflowType},
    enums::TaskQueueKind,
    sdk::UserMetadata,
    taskqueue::TaskQueue,
    workflow::NewWorkflowExecutionInfo,
};
use everspan_types::duration;

use super::{
    error::Result,
    flags::not_blank,
    input::{self, InputFlags, json_pair},
};

#[derive(Debug, Args)]
pub(crate) struct NewWorkflowFlags {
    /// Workflow type
    #[arg(long = "type", alias = "name", value_name = "NAME", value_parser = not_blank)]
    pub(crate) workflow_type: String,
    /// Task queue that the workflow's workers poll
    #[arg(long, short = 't', value_name = "NAME", value_parser = not_blank)]
    pub(crate) task_queue: String,
    /// Workflow ID [default: a random ID, or the schedule's]
    #[arg(long, short = 'w', value_name = "ID", value_parser = not_blank)]
    workflow_id: Option<String>,
    /// Timeout for all runs together, such as 1h30m
    #[arg(long, value_name = "TIME", value_parser = duration::flag)]
    execution_timeout: Option<Duration>,
    /// Timeout for one run
    #[arg(long, value_name = "TIME", value_parser = duration::flag)]
    run_timeout: Option<Duration>,
    /// Timeout for one workflow task
    #[arg(long, value_name = "TIME", value_parser = duration::flag, default_value = "10s")]
    task_timeout: Duration,
    /// An entry of the memo. Repeatable
    #[arg(long, value_name = "KEY=JSON", value_parser = json_pair)]
    memo: Vec<(String, Payload)>,
    /// A search attribute. Repeatable
    #[arg(long, value_name = "KEY=JSON", value_parser = json_pair)]
    search_attribute: Vec<(String, Payload)>,
    /// One-line summary of the workflow
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    static_summary: Option<String>,
    /// Description of the workflow, in Markdown
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    static_details: Option<String>,
    /// Priority of its tasks, from 1 (first) to 5 [default: 3]
    #[arg(long, value_name = "N")]
    priority_key: Option<i32>,
    /// Tasks with the same fairness key get one share of the task queue's throughput
    #[arg(long, value_name = "KEY")]
    fairness_key: Option<String>,
    /// Weight of that share, from 0.001 to 1000 [default: 1]
    #[arg(long, value_name = "N")]
    fairness_weight: Option<f32>,
    #[command(flatten)]
    input: InputFlags,
}

/// The parsers of durations have refused what does not fit.
pub(crate) fn proto_duration(duration: Option<Duration>) -> Option<prost_types::Duration> {
    duration?.try_into().ok()
}

pub(crate) fn normal_queue(name: &str) -> TaskQueue {
    TaskQueue { name: name.into(), kind: TaskQueueKind::Normal.into(), ..Default::default() }
}

impl NewWorkflowFlags {
    /// Its workflow ID is empty if the flags have none.
    pub(crate) fn info(&self) -> Result<NewWorkflowExecutionInfo> {
        let timeout = |time: Option<Duration>| proto_duration(Some(time.unwrap_or_default()));
        let prose = |text: &Option<String>| {
            let text = text.as_deref().filter(|text| !text.is_empty())?;
            Some(input::json_payload(&serde_json::Value::from(text).to_string()))
        };
        let metadata = UserMetadata {
            summary: prose(&self.static_summary),
            details: prose(&self.static_details),
        };
        let priority = Priority {
            priority_key: self.priority_key.unwrap_or_default(),
            fairness_key: self.fairness_key.clone().unwrap_or_default(),
            fairness_weight: self.fairness_weight.unwrap_or_default(),
        };
        Ok(NewWorkflowExecutionInfo {
            workflow_id: self.workflow_id.clone().unwrap_or_default(),
            workflow_type: Some(WorkflowType { name: self.workflow_type.clone() }),
            task_queue: Some(normal_queue(&self.task_queue)),
            input: self.input.payloads()?,
            header: self.input.header(),
            workflow_execution_timeout: timeout(self.execution_timeout),
            workflow_run_timeout: timeout(self.run_timeout),
            workflow_task_timeout: timeout(Some(self.task_timeout)),
            memo: input::fields(&self.memo).map(|fields| Memo { fields }),
            search_attributes: input::fields(&self.search_attribute)
                .map(|indexed_fields| SearchAttributes { indexed_fields }),
            user_metadata: Some(metadata).filter(|given| *given != UserMetadata::default()),
            priority: Some(priority).filter(|given| *given != Priority::default()),
            ..Default::default()
        })
    }
}
