//! Kinds of calls, and how a new call enters the record.

use std::time::Duration;

use everspan_shard::call::{Call, Reply, Request};
use everspan_types::Time;

use super::{CallRecord, Issuer, Observations};
use crate::{histories::Histories, rng::Rng, setup::NAMESPACE};

/// Input for a function that makes a call.
pub(crate) struct CallDraft<'a> {
    pub(crate) rng: &'a mut Rng,
    /// Unique for each call.
    pub(crate) name: &'a str,
    pub(crate) workflow_id: &'a str,
    /// A run of this workflow ID; empty for the latest one.
    pub(crate) run_id: String,
    /// An update that was requested before; empty if there is none.
    pub(crate) update_id: String,
}

/// An acknowledged call, whose effect must be in the histories.
pub(crate) struct AcknowledgedCall<'a> {
    pub(crate) op: &'a CallRecord,
    /// The node's clock when the answer left it.
    pub(crate) at: Time,
    pub(crate) reply: &'a Reply,
    pub(crate) histories: &'a Histories,
}

/// The result of a check, with the violation as its error.
pub(crate) type CheckResult = Result<(), String>;

/// A row of [`crate::workload::CALLS`], or of a table like it.
#[derive(Debug)]
pub(crate) struct CallKind {
    pub(crate) name: &'static str,
    /// How often clients make it; 0 for calls that only others make.
    pub(crate) weight: u32,
    /// None for calls that answer a task. The worker that has the task makes these.
    pub(crate) make: Option<fn(&mut CallDraft<'_>) -> Call>,
    pub(crate) check: fn(&AcknowledgedCall<'_>) -> CheckResult,
}

pub(crate) fn nothing(_: &AcknowledgedCall<'_>) -> CheckResult {
    Ok(())
}

/// How long and how often a caller tries.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RetryBudget {
    /// Timeout of each attempt.
    pub(crate) wait: Duration,
    pub(crate) attempts_max: u32,
}

/// Records a new call. Its name is `op` and its number.
pub(crate) fn new_op(
    record: &mut Observations,
    kind: &'static CallKind,
    issuer: Issuer,
    workflow_id: &str,
    RetryBudget { wait, attempts_max }: RetryBudget,
    make: impl FnOnce(&str) -> Call,
) -> usize {
    let number = record.ops.len();
    let name = format!("op{number}");
    let request = Request {
        namespace: NAMESPACE,
        workflow_id: workflow_id.to_owned(),
        call: make(&name),
        deadline: Time::MAX,
        attempt: None,
        principal: None,
    };
    record.ops.push(CallRecord {
        kind,
        name,
        issuer,
        request,
        wait,
        attempts: 0,
        attempts_max,
        is_duplicated: false,
        first_sent: None,
        sent: Vec::new(),
        left: Vec::new(),
    });
    number
}
