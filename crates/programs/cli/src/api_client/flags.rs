//! Flags that several commands have.

use clap::{ArgGroup, Args, ValueEnum};
use everspan_client::connect::NodeArgs;
pub(crate) use everspan_client::connect::pair;
use everspan_proto::common::WorkflowExecution;
use uuid::Uuid;

use super::codec::CodecFlags;
pub(crate) use crate::namespace::not_blank;
use crate::{namespace::NamespaceFlag, output::OutputFlags, temporal_only};

/// Flags of all commands over Temporal's API.
#[derive(Debug, Args)]
pub(crate) struct CommonFlags {
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    #[command(flatten)]
    pub(crate) namespace: NamespaceFlag,
    /// Identity that the server records for changes [default: everspan:USER]
    #[arg(long, value_name = "TEXT", global = true)]
    pub(crate) identity: Option<String>,
    /// Write payloads in JSON with their metadata, and their data in base64
    #[arg(long, global = true)]
    pub(crate) no_json_shorthand_payloads: bool,
    /// Format of times in text
    #[arg(long, value_name = "FORMAT", value_enum, default_value = "relative", global = true)]
    pub(crate) time_format: TimeFormat,
    #[command(flatten)]
    pub(crate) output: OutputFlags,
    #[command(flatten)]
    pub(crate) codec: CodecFlags,
    #[arg(long, value_parser = without_color, hide = true, global = true)]
    color: Option<String>,
}

impl CommonFlags {
    /// For a command of a group that has only some of these flags.
    pub(crate) fn of(node: NodeArgs, output: OutputFlags, codec: CodecFlags) -> Self {
        Self {
            node,
            namespace: NamespaceFlag::default(),
            identity: None,
            output,
            no_json_shorthand_payloads: false,
            time_format: TimeFormat::Iso,
            codec,
            color: None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum TimeFormat {
    Relative,
    Iso,
    Raw,
}

// One run.
#[derive(Debug, Args)]
pub(crate) struct RunFlags {
    /// Workflow ID
    #[arg(long, short = 'w', value_name = "ID", value_parser = not_blank)]
    pub(crate) workflow_id: String,
    /// Run ID [default: the latest run]
    #[arg(long, short = 'r', value_name = "ID", value_parser = not_blank)]
    pub(crate) run_id: Option<String>,
}

impl RunFlags {
    pub(crate) fn execution(&self) -> WorkflowExecution {
        let run_id = self.run_id.clone().unwrap_or_default();
        WorkflowExecution { workflow_id: self.workflow_id.clone(), run_id }
    }
}

// One run, or all that match a filter.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("target").required(true).args(["workflow_id", "query"])))]
pub(crate) struct TargetFlags {
    /// Workflow ID
    #[arg(long, short = 'w', value_name = "ID", value_parser = not_blank)]
    workflow_id: Option<String>,
    /// Run ID [default: the latest run]
    #[arg(long, short = 'r', value_name = "ID", value_parser = not_blank, conflicts_with = "query")]
    run_id: Option<String>,
    /// Start a batch job for all workflows that match this filter
    #[arg(long, short = 'q', value_name = "FILTER", value_parser = not_blank)]
    pub(crate) query: Option<String>,
    /// Reason that the server records
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    pub(crate) reason: Option<String>,
    /// Maximum workflows per second for the batch job
    #[arg(long, value_name = "N", value_parser = rate, conflicts_with = "workflow_id")]
    pub(crate) rps: Option<f32>,
    /// Start the batch job without confirmation
    #[arg(long, short = 'y')]
    pub(crate) yes: bool,
}

impl TargetFlags {
    /// `None` for a batch job.
    pub(crate) fn execution(&self) -> Option<WorkflowExecution> {
        let run_id = self.run_id.clone().unwrap_or_default();
        Some(WorkflowExecution { workflow_id: self.workflow_id.clone()?, run_id })
    }

    pub(crate) fn reason(&self) -> String {
        reason_or_default(self.reason.as_deref())
    }
}

/// The value of `--reason`, or else a text that names the user.
pub(crate) fn reason_or_default(given: Option<&str>) -> String {
    let given = given.filter(|reason| !reason.is_empty());
    given.map_or_else(|| format!("Requested from CLI by {}", user()), str::to_owned)
}

#[derive(Debug, Args)]
pub(crate) struct RequestIdFlag {
    /// Idempotency key: repeating the command with the same ID has no further effect. Needs --workflow-id [default: a
    /// random ID]
    #[arg(long, value_name = "ID", value_parser = not_blank, requires = "workflow_id")]
    request_id: Option<String>,
}

impl RequestIdFlag {
    pub(crate) fn is_given(&self) -> bool {
        self.request_id.is_some()
    }

    pub(crate) fn or_random(&self) -> String {
        self.request_id.clone().unwrap_or_else(|| Uuid::new_v4().to_string())
    }
}

/// The name of the user who runs the command.
pub(crate) fn user() -> String {
    std::env::var("USER").or_else(|_| std::env::var("LOGNAME")).unwrap_or_else(|_| "unknown".into())
}

pub(crate) fn timestamp(text: &str) -> Result<prost_types::Timestamp, &'static str> {
    text.parse().map_err(|_| "write a time such as 2027-01-31T09:00:00Z")
}

fn rate(text: &str) -> Result<f32, &'static str> {
    let rate = text.parse().ok().filter(|rate: &f32| rate.is_finite() && *rate >= 0.0);
    rate.ok_or("it must be a number of 0 or more")
}

pub(crate) fn without_color(text: &str) -> Result<String, String> {
    match text {
        "auto" | "never" => Ok(text.to_owned()),
        _ => Err(temporal_only::message("colored output")),
    }
}
