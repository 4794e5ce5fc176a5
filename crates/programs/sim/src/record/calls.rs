//! Kinds of calls, and how a new call enters the record.

use std::{fmt, time::Duration};

use everspan_execution::State;
use everspan_proto::history::history_event::Attributes;
use everspan_shard::{
    call::{Call, Reply, Request},
    reset_base,
};
use everspan_types::{Error, Time};

use super::{CallRecord, Issuer, Observations, SentReply};
use crate::{
    histories::{Histories, Run, TimeSpan},
    rng::Rng,
    setup::NAMESPACE,
};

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
    /// From the request to the reply.
    pub(crate) span: TimeSpan,
    pub(crate) reply: &'a Reply,
    pub(crate) record: &'a Observations,
    pub(crate) histories: &'a Histories,
}

impl AcknowledgedCall<'_> {
    /// A run that the reply names.
    pub(crate) fn run(&self, id: &str) -> Result<&Run, String> {
        let run = self.histories.run(id)?;
        ensure(run.workflow_id == self.op.request.workflow_id, "its run is of another workflow")?;
        ensure(run.created.at <= self.span.until, "its run was not committed yet")?;
        Ok(run)
    }

    /// The call's run had such a state during the call.
    pub(crate) fn must_have_state(
        &self,
        what: &str,
        is_so: impl Fn(&Run, &State) -> bool,
    ) -> CheckResult {
        let (id, named) = (&self.op.request.workflow_id, self.op.named_run());
        if self.histories.targets(id, &named, self.span).any(|(run, state)| is_so(run, state)) {
            return Ok(());
        }
        Err(format!("no run {what} in {:?}", self.span))
    }

    /// The call's run had such an event when the reply left.
    pub(crate) fn must_have_event(&self, is_it: impl Fn(&Attributes) -> bool) -> CheckResult {
        self.must_have_state("had its event", |run, _| run.has_event_by(self.span.until, &is_it))
    }
}

impl CallRecord {
    /// The run that the request names; empty for the latest one.
    pub(crate) fn named_run(&self) -> String {
        let call = &self.request.call;
        let run = reset_base(call).or_else(|| call.run().ok()?);
        run.map(|run| run.to_string()).unwrap_or_default()
    }

    /// From an attempt's request to its reply.
    pub(crate) fn span_of(&self, reply: &SentReply) -> TimeSpan {
        TimeSpan { from: self.sent[reply.attempt as usize - 1], until: reply.sent }
    }

    /// True if a copy of the request may have been on its way during a span.
    fn is_pending_in(&self, span: TimeSpan) -> bool {
        let is_over = |reply: &SentReply| {
            reply.sent < span.from && matches!(reply.result, Ok(_) | Err(Error::NotFound(_)))
        };
        let has_all_replies = !self.is_duplicated && self.left.len() == self.sent.len();
        self.first_sent.is_some_and(|sent| sent <= span.until)
            && !(has_all_replies && self.left.iter().all(is_over))
    }
}

impl fmt::Display for CallRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({} of {})", self.name, self.kind.name, self.request.workflow_id)
    }
}

impl Observations {
    /// The call with this name.
    pub(crate) fn op(&self, name: &str) -> Option<&CallRecord> {
        self.ops.get(name.strip_prefix("op")?.parse::<usize>().ok()?)
    }

    /// True if such a call may have reached a run during a span.
    pub(crate) fn may_have_called(
        &self,
        run: &Run,
        span: TimeSpan,
        is_such: impl Fn(&Call) -> bool,
    ) -> bool {
        self.ops.iter().filter(|op| is_such(&op.request.call)).any(|op| {
            op.issuer != Issuer::Stranger
                && op.request.workflow_id == run.workflow_id
                && op.is_pending_in(span)
                && ["", run.id.as_str()].contains(&op.named_run().as_str())
        })
    }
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
    /// None if another check covers the call's effect.
    pub(crate) check: Option<fn(&AcknowledgedCall<'_>) -> CheckResult>,
}

pub(crate) fn ensure(is_so: bool, otherwise: &str) -> CheckResult {
    if is_so { Ok(()) } else { Err(otherwise.to_owned()) }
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
    let request = Request::new(NAMESPACE, workflow_id.to_owned(), make(&name), Time::MAX);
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
