//! The filters with which clients list runs, and the lists that they got.

use everspan_proto::enums::WorkflowExecutionStatus as Status;
use everspan_types::{Time, filter::ListOrder};
use everspan_visibility::{Query, Record};

use super::Observations;
use crate::{histories::TimeSpan, sched::Scheduler};

/// A filter, and its meaning.
#[derive(Debug)]
pub(crate) struct RunFilter {
    pub(crate) text: &'static str,
    /// Takes a workflow ID and a status.
    pub(crate) matches: fn(&str, i32) -> bool,
}

impl RunFilter {
    pub(crate) fn query(&self) -> Option<Query> {
        Query::parse_list(self.text, &|_| None, Time::ZERO).ok()
    }
}

pub(crate) const FILTERS: &[RunFilter] = &[
    RunFilter { text: "", matches: |_, _| true },
    RunFilter { text: "WorkflowId = 'workflow0'", matches: |id, _| id == "workflow0" },
    RunFilter {
        text: "ExecutionStatus = 'Running'",
        matches: |_, status| status == Status::Running as i32,
    },
    RunFilter {
        text: "WorkflowId STARTS_WITH 'child' OR ExecutionStatus != 'Terminated'",
        matches: |id, status| id.starts_with("child") || status != Status::Terminated as i32,
    },
    RunFilter { text: "ORDER BY StartTime", matches: |_, _| true },
    RunFilter { text: "ORDER BY CloseTime", matches: |_, _| true },
    RunFilter {
        text: "ExecutionStatus != 'Terminated' ORDER BY StartTime DESC",
        matches: |_, status| status != Status::Terminated as i32,
    },
    RunFilter {
        text: "WorkflowId STARTS_WITH 'workflow' ORDER BY CloseTime DESC",
        matches: |id, _| id.starts_with("workflow"),
    },
];

/// A list that a node returned.
#[derive(Debug)]
pub(crate) struct RunList {
    pub(crate) filter: &'static RunFilter,
    /// From the request to the reply.
    pub(crate) span: TimeSpan,
    /// ID and status of each run.
    pub(crate) runs: Vec<(String, i32)>,
    pub(crate) order: ListOrder,
    /// Start and close time of each run.
    pub(crate) times: Vec<(Time, Option<Time>)>,
}

impl Observations {
    /// Records a list that a node returns.
    pub(crate) fn record_list(
        &mut self,
        sched: &mut Scheduler,
        query: &Query,
        requested_at: Time,
        runs: &[Record],
    ) {
        sched.log(|| format!("{} runs are listed", runs.len()));
        let span = TimeSpan { from: requested_at, until: sched.now };
        let times = runs.iter().map(|run| (run.start_time, run.close_time)).collect();
        let runs = runs.iter().map(|run| (run.run_id.to_string(), run.status)).collect();
        let filter = FILTERS.iter().find(|filter| filter.query().as_ref() == Some(query));
        self.lists.extend(filter.map(|filter| RunList {
            filter,
            span,
            runs,
            order: query.order(),
            times,
        }));
    }
}
