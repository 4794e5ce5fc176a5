//! Conditions on the task queue in which a run waits for a worker. Tasks come and go without a change of the run's
//! record. If few wait, the shard finds their runs in its backlog, and the condition becomes one on run IDs. Otherwise,
//! the search checks each open run that it visits against the shard.

use everspan_types::{Result, RunId};

use crate::{
    Query, Record,
    attribute::{DIVISION, Field, WAITS_IN_QUEUE},
    eval::{Comparison, Constant, Expr, Op, Test},
};

impl Query {
    /// True if the query has such a condition.
    pub(crate) fn names_queues(&self) -> bool {
        self.names().contains(&WAITS_IN_QUEUE)
    }

    /// The query with its conditions on waiting tasks resolved as far as possible; none if it has no such conditions.
    /// `runs` returns the runs with a task in a queue, or none if there are too many.
    ///
    /// # Errors
    /// Those of `runs`.
    pub fn with_waiting_runs(
        &self,
        mut runs: impl FnMut(&str) -> Result<Option<Vec<RunId>>>,
    ) -> Result<Option<Query>> {
        if !self.names_queues() {
            return Ok(None);
        }
        let mut query = self.clone();
        if let Some(filter) = &mut query.filter {
            resolve(filter, &mut runs)?;
        }
        Ok(Some(query))
    }

    /// Like [`Self::matches`], for a run with tasks in these queues.
    pub(crate) fn matches_waiting(&self, record: &Record, queues: &[String]) -> bool {
        (self.names_division || !record.search_attributes.contains_key(DIVISION))
            && self.filter.as_ref().is_none_or(|filter| holds(filter, record, queues))
    }
}

/// The queues that a condition asks for. No record has the attribute, so other conditions on it see none.
pub(crate) fn named_queues(test: &Test) -> Option<&[String]> {
    match &test.op {
        _ if test.field.name() != WAITS_IN_QUEUE => None,
        Op::Compare(Comparison::Equal, Constant::Text(queue)) => Some(std::slice::from_ref(queue)),
        Op::InTexts(queues) => Some(queues),
        _ => None,
    }
}

fn holds(expr: &Expr, record: &Record, queues: &[String]) -> bool {
    match expr {
        Expr::And(parts) => parts.iter().all(|part| holds(part, record, queues)),
        Expr::Or(parts) => parts.iter().any(|part| holds(part, record, queues)),
        Expr::Test(test) => match named_queues(test) {
            Some(named) => named.iter().any(|queue| queues.contains(queue)) != test.is_negated,
            None => expr.holds(record),
        },
    }
}

fn resolve(
    expr: &mut Expr,
    runs: &mut impl FnMut(&str) -> Result<Option<Vec<RunId>>>,
) -> Result<()> {
    let test = match expr {
        Expr::And(parts) | Expr::Or(parts) => {
            return parts.iter_mut().try_for_each(|part| resolve(part, runs));
        }
        Expr::Test(test) => test,
    };
    let Some(queues) = named_queues(test) else { return Ok(()) };
    let mut ids = Vec::new();
    for queue in queues {
        let Some(runs) = runs(queue)? else { return Ok(()) };
        ids.extend(runs.iter().map(RunId::to_string));
    }
    // The order in which they are searched.
    ids.sort_unstable();
    ids.dedup();
    (test.field, test.op) = (Field::RunId, Op::InTexts(ids));
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use uuid::Uuid;

    use super::*;

    #[test]
    fn waits_in_queue_filter_matches_runs_waiting_in_that_queue() {
        let query = |text| Query::parse(text, &|_| None).unwrap();
        let id = |n| RunId(Uuid::from_u128(n));
        let runs = |queue: &str| {
            Ok(Some(match queue {
                "mail" => vec![id(3), id(1)],
                "cards" => vec![id(2), id(1)],
                _ => Vec::new(),
            }))
        };
        let found = |text| {
            let query = query(text).with_waiting_runs(runs).unwrap().unwrap();
            let record = |n| Record { run_id: id(n), status: 1, ..Record::default() };
            (1..=4).filter(|n| query.matches(&record(*n))).collect::<Vec<_>>()
        };
        assert_eq!(found("EverspanWaitsInQueue = 'mail'"), [1, 3]);
        assert_eq!(found("EverspanWaitsInQueue IN ('mail', 'cards')"), [1, 2, 3]);
        assert_eq!(found("EverspanWaitsInQueue != 'mail' AND ExecutionStatus = 'Running'"), [2, 4]);
        assert!(found("EverspanWaitsInQueue = 'other'").is_empty());
        assert!(found("EverspanWaitsInQueue IS NOT NULL").is_empty());
        assert_eq!(query("TaskQueue = 'mail'").with_waiting_runs(runs), Ok(None));
    }

    #[test]
    fn waits_in_queue_filter_checks_each_run_when_backlog_is_too_long() {
        let matches = |text, queue: &str| {
            let query = Query::parse(text, &|_| None).unwrap();
            let query = query.with_waiting_runs(|_| Ok(None)).unwrap().unwrap();
            assert!(
                query.plan(crate::rows::DerivedIndexes::ALL).sets.is_empty(),
                "no index has the attribute"
            );
            query.matches_waiting(&Record { status: 1, ..Record::default() }, &[queue.into()])
        };
        let either = "EverspanWaitsInQueue IN ('mail', 'cards') AND ExecutionStatus = 'Running'";
        assert!(matches(either, "cards") && !matches(either, "other"));
        let other = "EverspanWaitsInQueue != 'mail'";
        assert!(matches(other, "cards") && !matches(other, "mail"));
    }
}
