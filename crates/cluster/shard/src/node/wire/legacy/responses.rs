//! The responses of earlier releases whose encoding differs from the current one.

use std::collections::BTreeSet;

use bytes::Bytes;
use everspan_execution::{FailingPart, SkippingSchedule};
use everspan_types::{Error, NamespaceId, Result, wire};
use serde::{Deserialize, Serialize};

use super::requests::LegacyRequest;
use crate::{
    replica::message::{
        ShardRequest, ShardResponse,
        request::{decode_result, encode_ok},
    },
    summaries::{
        queue_totals::QueueBacklog,
        stuck::{StuckFacts, StuckReport, WorkerRuns},
    },
};

/// Earlier releases send [`Error::OutcomeUnknown`] as [`Error::Unavailable`] with this text.
const OUTCOME_UNKNOWN: &str = "the shard's response was lost, and the call may have taken effect";

/// A report of stuck runs, with the namespaces for which it is incomplete.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct TruncatedStuckReport {
    pub(crate) report: StuckReport,
    /// The namespaces whose figures were truncated by a limit. They may have more stuck runs.
    pub(crate) cut: BTreeSet<NamespaceId>,
}

/// The fields that [`StuckFacts`] had in protocol 11.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct LegacyFacts {
    pub(crate) report: StuckReport,
    pub(crate) cut: BTreeSet<NamespaceId>,
    pub(crate) tasks: Vec<u64>,
    pub(crate) workers: Vec<WorkerRuns>,
    pub(crate) schedules: Vec<SkippingSchedule>,
}

impl From<LegacyFacts> for StuckFacts {
    fn from(LegacyFacts { report, cut, tasks, workers, schedules }: LegacyFacts) -> Self {
        Self { report, cut, tasks, workers, schedules, ..Self::default() }
    }
}

/// The form of the response that a legacy request expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LegacyResponse {
    Unchanged,
    Queues,
    Report,
    TruncatedReport,
    Facts,
    FactsWithOverlaps,
    FactsWithErrors,
}

impl LegacyResponse {
    pub(crate) fn to(request: &LegacyRequest) -> Self {
        match request {
            LegacyRequest::Backlogs { .. } => Self::Queues,
            LegacyRequest::Stuck { .. } => Self::Report,
            LegacyRequest::ReportStuck { .. } => Self::TruncatedReport,
            LegacyRequest::StuckFacts { .. } => Self::Facts,
            LegacyRequest::StuckOverlaps { .. } => Self::FactsWithOverlaps,
            LegacyRequest::StuckErrors { .. } => Self::FactsWithErrors,
            _ => Self::Unchanged,
        }
    }

    pub(crate) fn encode(self, answer: Result<ShardResponse>) -> Bytes {
        match answer {
            Ok(ShardResponse::Stuck(facts)) => self.encode_facts(facts),
            Ok(ShardResponse::Backlogs(report)) if self == Self::Queues => encode_ok(report.queues),
            Ok(answer) => answer.encode(),
            Err(Error::OutcomeUnknown) => self.encode(Err(Error::unavailable(OUTCOME_UNKNOWN))),
            Err(error) => wire::to_bytes(&Err::<(), _>(error)),
        }
    }

    fn encode_facts(self, facts: StuckFacts) -> Bytes {
        let StuckFacts { mut report, cut, tasks, workers, schedules, overlaps, errors, .. } = facts;
        if matches!(self, Self::Report | Self::TruncatedReport) {
            report.failing.retain(|failing| failing.part != FailingPart::Operation);
        }
        let old = LegacyFacts { report, cut, tasks, workers, schedules };
        match self {
            Self::Report => encode_ok(old.report),
            Self::TruncatedReport => {
                encode_ok(TruncatedStuckReport { report: old.report, cut: old.cut })
            }
            Self::Facts => encode_ok(old),
            Self::FactsWithOverlaps => encode_ok((old, overlaps)),
            _ => encode_ok((old, overlaps, errors)),
        }
    }

    pub(crate) fn decode(self, request: &ShardRequest, raw: &[u8]) -> Result<ShardResponse> {
        Ok(ShardResponse::Stuck(match self {
            Self::Unchanged => {
                return request.decode_response(raw).map_err(|error| match error {
                    Error::Unavailable(text) if text == OUTCOME_UNKNOWN => Error::OutcomeUnknown,
                    other => other,
                });
            }
            Self::Queues => {
                return Ok(ShardResponse::Backlogs(
                    decode_result::<Vec<QueueBacklog>>(raw)?.into(),
                ));
            }
            Self::Report => decode_result::<StuckReport>(raw)?.into(),
            Self::TruncatedReport => {
                let TruncatedStuckReport { report, cut } = decode_result(raw)?;
                StuckFacts { report, cut, ..StuckFacts::default() }
            }
            Self::Facts => decode_result::<LegacyFacts>(raw)?.into(),
            Self::FactsWithOverlaps => {
                let (old, overlaps): (LegacyFacts, _) = decode_result(raw)?;
                StuckFacts { overlaps, ..old.into() }
            }
            Self::FactsWithErrors => {
                let (old, overlaps, errors): (LegacyFacts, _, _) = decode_result(raw)?;
                StuckFacts { overlaps, errors, ..old.into() }
            }
        }))
    }
}
