//! Why an execution waits for a permit of a concurrency limit, and who holds the permits.

use std::time::Duration;

use everspan_admin_api::{ConcurrencyLimit, ConcurrencyLimitDescription, Gate, GateMember};
use everspan_proto::{common::SearchAttributes, workflow::PendingActivityInfo};
use everspan_types::{
    duration::rough,
    stuck::{StuckCause, StuckGroup},
};
use serde::Deserialize;

use crate::{
    paths::{self, Address},
    pieces::{line::Sentence, text},
};

/// The path segment of the concurrency limit pages, after the namespace.
pub(crate) const SEGMENT: &str = "concurrency";
/// The search attribute by which filters find queued executions. Its values are `LIMIT` and `LIMIT/KEY`.
pub(crate) const WAITS_FOR: &str = "EverspanWaitsFor";
/// The search attribute in an execution's description that lists, as one JSON text each, the execution's waits for
/// concurrency limits.
const WAITERS: &str = "EverspanWaiters";
/// Most entries in the search attribute [`WAITERS`], which lists an execution's waits for concurrency limits.
const WAITERS_MAX: usize = 100;
/// Most holders of a concurrency limit's permits that the status of a waiting execution names.
pub(crate) const HOLDERS_NAMED: u32 = 3;

#[derive(Deserialize)]
struct Waiter {
    limit: u64,
    key: String,
    activity: Option<String>,
}

/// An execution's wait for a permit of one concurrency limit and key.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct PermitWait {
    pub(crate) namespace: String,
    pub(crate) limit: u64,
    pub(crate) key: String,
    /// The IDs of the activities that wait for the concurrency limit; empty if the workflow itself waits.
    pub(crate) activities: Vec<String>,
    /// The type of the first waiting activity; empty for a standalone activity.
    name: String,
    /// True if more activities may wait for the concurrency limit than the execution's description lists.
    is_cut: bool,
    /// True if the server did not report, or not in time, whether the concurrency limit's queue is stalled or
    /// deadlocked.
    pub(crate) lacks_verdict: bool,
    /// The server's description of the concurrency limit and of this key's running and queued work, if it gave one.
    pub(crate) found: ConcurrencyLimitDescription,
}

/// True for the internal search attributes that record waits for concurrency limits. Tables of attributes omit them.
pub(crate) fn is_attribute(name: &str) -> bool {
    matches!(name, WAITS_FOR | WAITERS)
}

/// Reads from an execution's search attributes which concurrency limits it waits for. Who holds their permits is not
/// filled in yet.
pub(crate) fn waits(
    namespace: &str,
    attributes: Option<&SearchAttributes>,
    pending: &[PendingActivityInfo],
) -> Vec<PermitWait> {
    let Some(payload) = attributes.and_then(|all| all.indexed_fields.get(WAITERS)) else {
        return Vec::new();
    };
    let texts: Vec<String> = serde_json::from_slice(&payload.data).unwrap_or_default();
    let mut waits: Vec<PermitWait> = Vec::new();
    for Waiter { limit, key, activity } in texts.iter().filter_map(|t| serde_json::from_str(t).ok())
    {
        if let Some(wait) = waits.iter_mut().find(|wait| wait.limit == limit && wait.key == key) {
            wait.activities.extend(activity);
            continue;
        }
        let info = pending.iter().find(|info| Some(&info.activity_id) == activity.as_ref());
        let name = info.and_then(|info| info.activity_type.as_ref()).map(|t| t.name.clone());
        waits.push(PermitWait {
            namespace: namespace.to_owned(),
            limit,
            key,
            activities: activity.into_iter().collect(),
            name: name.unwrap_or_default(),
            is_cut: texts.len() >= WAITERS_MAX,
            lacks_verdict: false,
            found: ConcurrencyLimitDescription::default(),
        });
    }
    waits
}

/// The URL of the page of a concurrency limit, or of one of its keys.
pub(crate) fn address(namespace: &str, limit: u64, key: &str) -> String {
    Address::within(namespace, &[SEGMENT, &limit.to_string()]).with("key", key).get()
}

/// The ID and URL of the workflow or standalone activity that `member` (running or queued work of a concurrency limit)
/// belongs to.
pub(crate) fn execution<'m>(namespace: &str, member: &'m GateMember) -> (&'m str, String) {
    let GateMember { workflow_id, activity_id, run_id, .. } = member;
    if workflow_id.is_empty() {
        (activity_id, Address::within(namespace, &["activities", activity_id, run_id]).get())
    } else {
        (workflow_id, paths::run(namespace, workflow_id, run_id, ""))
    }
}

/// Names what a concurrency limit's permits are counted for: `key`, or if that is empty, the limit's task queue or its
/// activity or workflow type.
fn owner(limit: &ConcurrencyLimit, key: &str) -> String {
    match limit.scope.as_ref().filter(|_| key.is_empty()) {
        Some(scope) if !scope.activity_type.is_empty() => format!("type {}", scope.activity_type),
        Some(scope) if scope.task_queue.is_empty() => format!("type {}", scope.workflow_type),
        Some(scope) => format!("queue {}", scope.task_queue),
        None => key.to_owned(),
    }
}

impl PermitWait {
    /// True if `group` reports that the concurrency-limit queue in which this execution waits is stalled or deadlocked.
    pub(crate) fn is_in(&self, group: &StuckGroup) -> bool {
        let (limit, key) = group.subject.split_once('/').unwrap_or((&group.subject, ""));
        matches!(group.cause, StuckCause::Deadlock | StuckCause::QueueStalled)
            && limit.parse::<u64>() == Ok(self.limit)
            && key == self.key
    }

    /// Describes the wait, such as "Waiting for one of 3 permits of customer-42, held by order-1, order-2 and order-3".
    pub(crate) fn line(&self) -> Sentence {
        let line = self.awaited_permit();
        if self.lacks_verdict {
            line.plain(" (the server could not check whether the limit is stalled)")
        } else {
            line
        }
    }

    fn awaited_permit(&self) -> Sentence {
        let more = if self.is_cut { " or more" } else { "" };
        let line = match (self.activities.len(), self.name.as_str()) {
            (_, "") => Sentence::new("Waiting for "),
            (1, name) => Sentence::default().strong(name).plain(" waits for "),
            (count, _) => Sentence::new(format!("{count}{more} activities wait for ")),
        };
        let to = address(&self.namespace, self.limit, &self.key);
        let (Some(limit), Some(gate)) = (&self.found.limit, &self.found.gate) else {
            let limit = format!("limit {}", self.limit);
            let owner = if self.key.is_empty() { &limit } else { &self.key };
            return line.plain("a permit of ").link(owner, to);
        };
        if let Some(pause) = limit.pause_text() {
            return line
                .plain("its turn among the ")
                .link(&limit.description, to)
                .plain(format!(", which are {pause}"));
        }
        // A child may wait for the rate with a borrowed permit, and then only the next start shows that.
        let has_free_permit = gate.next_start_seconds.is_some()
            || gate.places.is_none_or(|permits| gate.holder_count < u64::from(permits));
        let rates = limit.rates_of(&self.key);
        if !rates.is_empty() && has_free_permit && !limit.is_counting {
            let next = match gate.start_seconds.map(Duration::from_secs) {
                Some(wait) => Some(format!(", starts in about {}", rough(wait))),
                None => gate.next_start().map(|when| format!(", next start {when}")),
            };
            let what = if next.is_some() { "" } else { "a worker to start earlier work, under " };
            let line =
                line.plain(format!("{what}the rate limit of ")).link(owner(limit, &self.key), to);
            return line.plain(format!(" ({}){}", rates.in_words(), next.unwrap_or_default()));
        }
        let line = match gate.places {
            None | Some(0) => line.plain("a permit of "),
            Some(1) => line.plain("the only permit of "),
            Some(permits) => line.plain(format!("one of {} permits of ", text::number(permits))),
        };
        let line = line.link(owner(limit, &self.key), to);
        match gate.places {
            _ if limit.is_counting => {
                line.plain(", whose new limit is still counting running work")
            }
            Some(0) => line.plain(", which has none"),
            _ => line.and(self.holders(gate)),
        }
    }

    fn holders(&self, gate: &Gate) -> Sentence {
        let mut named: Vec<_> =
            gate.holders.iter().map(|h| execution(&self.namespace, h)).collect();
        let rest = gate.holder_count.saturating_sub(named.len() as u64);
        // Activities of one workflow are neighbours.
        named.dedup();
        let (count, mut line) = (named.len(), Sentence::default());
        for (n, (name, to)) in named.into_iter().enumerate() {
            let before = match n {
                0 => ", held by ",
                _ if n + 1 == count && rest == 0 => " and ",
                _ => ", ",
            };
            line = line.plain(before).link(name, to);
        }
        if count == 0 || rest == 0 {
            return line;
        }
        line.plain(format!(" and {} more", text::number(rest)))
    }

    /// Describes the execution's position in the concurrency limit's queue, and the limit, such as "Number 2 of 7 in
    /// the queue. The limit counts workflows of type Order".
    pub(crate) fn hint(&self) -> Sentence {
        let (Some(limit), Some(gate)) = (&self.found.limit, &self.found.gate) else {
            return Sentence::default();
        };
        let waiters = text::number(gate.waiter_count);
        let line = match gate.position {
            Some(1) => format!("First of {waiters} in the queue. "),
            Some(position) => {
                format!("Number {} of {waiters} in the queue. ", text::number(position))
            }
            None if gate.waiter_count > 1 => format!("{waiters} are queued. "),
            None => String::new(),
        };
        let to = address(&self.namespace, self.limit, "");
        let line = Sentence::new(line).plain("The limit counts ").link(&limit.description, to);
        if limit.reason.is_empty() { line } else { line.plain(format!(": {}", limit.reason)) }
    }
}

#[cfg(test)]
mod tests {
    use everspan_proto::common::Payload;

    use super::*;

    fn wait(permits: u32, holders: &[&str], holder_count: u64) -> String {
        let data = r#"["{\"limit\":7,\"key\":\"customer-42\",\"permit\":1}"]"#.into();
        let indexed_fields = [(WAITERS.to_owned(), Payload { data, ..Payload::default() })].into();
        let mut wait = waits("n", Some(&SearchAttributes { indexed_fields }), &[]).remove(0);
        let holder = |id: &&str| GateMember { workflow_id: (*id).into(), ..GateMember::default() };
        let holders = holders.iter().map(holder).collect();
        wait.found.limit = Some(ConcurrencyLimit::default());
        wait.found.gate =
            Some(Gate { places: Some(permits), holders, holder_count, ..Gate::default() });
        wait.line().text()
    }

    #[test]
    fn concurrency_wait_text_says_when_server_could_not_check_for_stall() {
        let line = PermitWait { limit: 7, lacks_verdict: true, ..PermitWait::default() }.line();
        assert_eq!(
            line.text(),
            "Waiting for a permit of limit 7 (the server could not check whether the limit is stalled)"
        );
    }

    #[test]
    fn concurrency_wait_text_names_executions_that_hold_the_permits() {
        let start = "Waiting for one of 3 permits of customer-42, held by ";
        assert_eq!(wait(3, &["a", "b", "c"], 3), format!("{start}a, b and c"));
        assert_eq!(wait(3, &["a", "a", "b"], 5), format!("{start}a, b and 2 more"));
        assert_eq!(wait(1, &["a"], 1), "Waiting for the only permit of customer-42, held by a");
        assert_eq!(wait(0, &[], 0), "Waiting for a permit of customer-42, which has none");
    }
}
