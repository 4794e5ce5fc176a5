//! `everspan workflow query` and `stack`.

use clap::{Args, ValueEnum};
use everspan_proto::{
    enums::QueryRejectCondition,
    query::WorkflowQuery,
    workflowservice::{QueryWorkflowRequest, QueryWorkflowResponse},
};

use super::{
    error::{ClientError, Result},
    flags::{RunFlags, not_blank},
    input::InputFlags,
    session::Session,
    text,
};

/// The query that every SDK answers with the stack of the workflow's code.
const STACK_TRACE: &str = "__stack_trace";

#[derive(Debug, Args)]
pub(crate) struct QueryFlags {
    #[command(flatten)]
    target: QueryTarget,
    /// Name of the query
    #[arg(long, alias = "type", value_name = "NAME", value_parser = not_blank)]
    name: String,
    #[command(flatten)]
    input: InputFlags,
}

#[derive(Debug, Args)]
pub(crate) struct QueryTarget {
    #[command(flatten)]
    run: RunFlags,
    /// Fail if the workflow is in this state
    #[arg(long, value_name = "STATE", value_enum)]
    reject_condition: Option<RejectConditionFlag>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
#[value(rename_all = "snake_case")]
enum RejectConditionFlag {
    NotOpen,
    NotCompletedCleanly,
}

pub(super) async fn query(session: &Session<'_>, flags: &QueryFlags) -> Result<()> {
    let query = WorkflowQuery {
        query_type: flags.name.clone(),
        query_args: flags.input.payloads()?,
        header: flags.input.header(),
    };
    let (reply, out) = (send(session, &flags.target, query).await?, &session.out);
    out.line(&text::payloads(reply.query_result.as_ref()))?;
    out.json(&out.to_json(&reply)?)
}

pub(super) async fn stack(session: &Session<'_>, target: &QueryTarget) -> Result<()> {
    let query = WorkflowQuery { query_type: STACK_TRACE.into(), ..Default::default() };
    let (reply, out) = (send(session, target, query).await?, &session.out);
    out.lines(&text::prose(reply.query_result.as_ref().and_then(|all| all.payloads.first())))?;
    out.json(&out.to_json(&reply)?)
}

async fn send(
    session: &Session<'_>,
    target: &QueryTarget,
    query: WorkflowQuery,
) -> Result<QueryWorkflowResponse> {
    let condition = match target.reject_condition {
        None => QueryRejectCondition::Unspecified,
        Some(RejectConditionFlag::NotOpen) => QueryRejectCondition::NotOpen,
        Some(RejectConditionFlag::NotCompletedCleanly) => QueryRejectCondition::NotCompletedCleanly,
    };
    let request = QueryWorkflowRequest {
        namespace: session.namespace(),
        execution: Some(target.run.execution()),
        query: Some(query),
        query_reject_condition: condition.into(),
    };
    let reply = session.call(&request).await?;
    match &reply.query_rejected {
        Some(rejected) => Err(ClientError::Outcome(format!(
            "the query was rejected: the workflow has the status {}",
            text::status(rejected.status())
        ))),
        None => Ok(reply),
    }
}
