//! Changes to the metadata Raft group's state that administrators request, their outcomes, and checks of both.

use std::{sync::Arc, time::Duration};

use everspan_meta::Snapshot;
use everspan_types::{Error, Result, Time};

/// Time limit for a change: to find a leader, and to get its answer.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);

/// A change that an administrator requested.
#[derive(Debug)]
struct ChangeRequest {
    /// The namespace that the change creates, if any.
    namespace: Option<String>,
    began: Time,
    ended: Option<(Time, Result<u64>)>,
}

/// All requested changes, in order.
#[derive(Debug, Default)]
pub(crate) struct Changes(Vec<ChangeRequest>);

impl Changes {
    pub(crate) fn begin(&mut self, began: Time, namespace: Option<String>) -> usize {
        self.0.push(ChangeRequest { namespace, began, ended: None });
        self.0.len() - 1
    }

    /// Records the outcome of a change.
    pub(crate) fn end(&mut self, now: Time, number: usize, outcome: Result<u64>) {
        if let Some(requested) = self.0.get_mut(number) {
            requested.ended.get_or_insert((now, outcome));
        }
    }

    /// True if a change may still be made.
    pub(crate) fn are_under_way(&self, now: Time) -> bool {
        self.0.iter().any(|requested| {
            requested.ended.is_none() && now.since(requested.began) < CHANGE_TIMEOUT
        })
    }

    /// The namespace that a change created, if a snapshot lacks it.
    pub(crate) fn missing_namespace(&self, number: usize, shown: &Snapshot) -> Option<&str> {
        let name = self.0.get(number)?.namespace.as_deref()?;
        (!shown.by_name.contains_key(name)).then_some(name)
    }

    /// True if the change was made; none while that is unknown.
    pub(crate) fn is_made(&self, number: usize) -> Option<bool> {
        Some(self.0.get(number)?.ended.as_ref()?.1.is_ok())
    }

    /// Lost changes, wrong orders, internal errors, and nodes that disagree. `shown` is each node's state
    /// at the end.
    pub(crate) fn faults(&self, shown: &[(u64, Arc<Snapshot>)]) -> Vec<String> {
        let mut wrong = Vec::new();
        for (number, requested) in self.0.iter().enumerate() {
            match &requested.ended {
                Some((_, Ok(_))) => {
                    let lacks = |(_, shown): &&(u64, Arc<Snapshot>)| {
                        self.missing_namespace(number, shown).is_some()
                    };
                    if let Some((node, _)) = shown.iter().find(lacks) {
                        wrong.push(format!("node {node} lost change {number}: {requested:?}"));
                    }
                }
                Some((_, Err(Error::Internal(what)))) => {
                    wrong.push(format!("change {number} got an internal error: {what}"));
                }
                Some((_, Err(_))) | None => {}
            }
        }
        self.order(&mut wrong);
        if let Some(((one, first), (other, _))) = shown
            .iter()
            .zip(shown.iter().skip(1))
            .find(|((_, one), (_, other))| format!("{one:?}") != format!("{other:?}"))
        {
            wrong.push(format!("nodes {one} and {other} show different states: {first:?}"));
        }
        wrong
    }

    /// If a change was requested after another was acknowledged, its log entry must come later.
    fn order(&self, wrong: &mut Vec<String>) {
        let made = || {
            let made = self.0.iter().filter(|requested| requested.namespace.is_some());
            made.filter_map(|requested| match &requested.ended {
                Some((ended, Ok(index))) => Some((requested.began, *ended, *index)),
                _ => None,
            })
        };
        for (_, ended, index) in made() {
            if let Some((_, _, later)) =
                made().find(|(began, _, at)| *began > ended && *at <= index)
            {
                wrong.push(format!("a change at entry {later} came after the one at {index}"));
            }
        }
    }
}
