//! The spans of a run's trace: one for the run, and one for each activity attempt, timer, child and Nexus operation.
//!
//! Each span is built when its subject ends, from data that the shard has anyway. IDs derive from the run's ID, so
//! every leader computes the same ones, and nothing is stored.

use std::collections::HashMap;

use everspan_execution::{gate::fingerprint, state::Info};
use everspan_proto::common::Payload;
use everspan_types::{RunId, Time};
use uuid::Uuid;

/// Selects the runs that are traced among those whose start request has no trace context.
#[derive(Clone, Copy, Debug)]
pub struct SpanSampling {
    /// One in this many top-level runs is traced, together with its children. 0 traces none.
    pub one_in: u32,
}

/// A span that has ended. It contains no inputs, results or error messages.
#[derive(Clone, Debug, PartialEq)]
pub struct RunSpan {
    pub trace_id: u128,
    pub span_id: u64,
    /// The ID of the parent span; 0 for the root of a trace.
    pub parent_id: u64,
    /// The trace ID and span ID of the run that this one continues, retries or follows by cron.
    pub link: Option<(u128, u64)>,
    pub name: String,
    pub start: Time,
    pub end: Time,
    pub is_error: bool,
    pub texts: Vec<(&'static str, String)>,
    pub numbers: Vec<(&'static str, i64)>,
}

/// The trace and the parent span of a run's own span.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct RunTrace {
    pub(crate) trace_id: u128,
    pub(crate) parent_id: u64,
}

impl RunTrace {
    /// Determines a run's trace, from the trace context in its header or else by sampling. None if the run is not
    /// traced.
    pub(crate) fn of(
        info: &Info,
        header: &HashMap<String, Payload>,
        sampling: SpanSampling,
    ) -> Option<Self> {
        if let Some((trace, is_sampled)) =
            traceparent(header).as_deref().and_then(parse_traceparent)
        {
            return is_sampled.then_some(trace);
        }
        let root = info.root.as_ref().and_then(|root| Uuid::parse_str(&root.run_id).ok());
        let root = root.unwrap_or(info.run_id.0);
        let is_sampled =
            fingerprint(root.as_bytes()).checked_rem(sampling.one_in.into()) == Some(0);
        let parent =
            info.parent.as_ref().map(|parent| span_id(parent.run_id, parent.initiated_event_id, 0));
        is_sampled.then_some(Self { trace_id: root.as_u128(), parent_id: parent.unwrap_or(0) })
    }

    /// The trace ID and span ID of the run before this one in its chain. A chain can last for years, so each of its
    /// runs has its own trace, unless it is part of a parent's or a caller's.
    pub(crate) fn previous_run(self, info: &Info) -> Option<(u128, u64)> {
        let previous = Uuid::parse_str(&info.continued_run_id).ok()?;
        let is_own = self.trace_id == info.run_id.0.as_u128();
        let trace_id = if is_own { previous.as_u128() } else { self.trace_id };
        Some((trace_id, span_id(RunId(previous), 0, 0)))
    }
}

/// Reads the W3C `traceparent` from a run's header. The SDKs' tracing interceptors put a JSON object under
/// `_tracer-data`. Others write a JSON string.
fn traceparent(header: &HashMap<String, Payload>) -> Option<String> {
    let payload = header.get("_tracer-data").or_else(|| header.get("traceparent"))?;
    let value: serde_json::Value = serde_json::from_slice(&payload.data).ok()?;
    Some(value.get("traceparent").unwrap_or(&value).as_str()?.to_owned())
}

/// Parses a W3C `traceparent` into the caller's span, and whether it is sampled.
fn parse_traceparent(text: &str) -> Option<(RunTrace, bool)> {
    let mut parts = text.split('-').skip(1);
    let mut next = |digits: usize| {
        u128::from_str_radix(parts.next().filter(|part| part.len() == digits)?, 16).ok()
    };
    let (trace_id, parent_id, flags) = (next(32)?, u64::try_from(next(16)?).ok()?, next(2)?);
    (trace_id != 0 && parent_id != 0).then_some((RunTrace { trace_id, parent_id }, flags & 1 == 1))
}

/// Derives the ID of a span. `event_id` is the event that began its activity, timer, child or operation, or 0 for the
/// run itself.
pub(crate) fn span_id(run: RunId, event_id: i64, discriminator: i64) -> u64 {
    let parts = [&run.0.as_bytes()[..], &event_id.to_be_bytes(), &discriminator.to_be_bytes()];
    fingerprint(&parts.concat()).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_traceparent_is_parsed_and_malformed_ones_are_ignored() {
        let (trace, span) = (format!("{:032x}", 7), format!("{:016x}", 9));
        let caller = RunTrace { trace_id: 7, parent_id: 9 };
        assert_eq!(parse_traceparent(&format!("00-{trace}-{span}-01")), Some((caller, true)));
        assert_eq!(parse_traceparent(&format!("00-{trace}-{span}-02")), Some((caller, false)));
        let zero = "0".repeat(32);
        for text in [String::new(), format!("00-{zero}-{span}-01"), format!("00-{trace}-9-01")] {
            assert_eq!(parse_traceparent(&text), None, "{text}");
        }
    }
}
