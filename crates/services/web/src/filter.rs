//! Converts a user's search to a list filter.

use std::{collections::BTreeSet, time::Duration};

use everspan_types::{Time, filter::quote};
use uuid::Uuid;

use crate::{
    counts::StatusCounts,
    listing::{ExecutionKind, Listed},
    pieces::time,
};

/// Operators that mark a search text as a filter rather than a name.
const SIGNS: [char; 3] = ['=', '<', '>'];
const WORDS: [&str; 5] = [" IN ", " IS ", " BETWEEN ", " STARTS_WITH ", " NOT "];
/// Most workflow ID prefixes, and most type names, in the filters that a search for a partial name builds.
pub(crate) const NAMES_MAX: usize = 30;
/// The hint in a search box. Its example works for every kind of execution, without custom search attributes.
pub(crate) const PLACEHOLDER: &str = "ID, type, or filter: ExecutionStatus = 'Failed'";

/// A tab of the execution list, which selects a group of statuses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum StateChoice {
    #[default]
    All,
    Running,
    Failed,
    Completed,
    Ended,
}

/// Each [`StateChoice`] with its name in URLs, its label, and its statuses.
pub(crate) const STATES: [(StateChoice, &str, &str, &[&str]); 5] = [
    (StateChoice::All, "", "All", &[]),
    (StateChoice::Running, "running", "Running", &["Running", "Paused"]),
    (StateChoice::Failed, "failed", "Failed", &["Failed", "TimedOut"]),
    (StateChoice::Completed, "completed", "Completed", &["Completed", "ContinuedAsNew"]),
    (StateChoice::Ended, "ended", "Canceled or terminated", &["Canceled", "Terminated"]),
];

impl StateChoice {
    /// Parses the name of a status tab, as it appears in URLs.
    pub(crate) fn read(name: &str) -> Self {
        STATES.iter().find(|state| state.1 == name).map_or(Self::All, |state| state.0)
    }

    /// Sums the execution counts of the statuses that this tab selects.
    pub(crate) fn count(self, counts: &StatusCounts) -> u64 {
        match self.statuses() {
            [] => counts.values().sum(),
            some => some.iter().filter_map(|status| counts.get(*status)).sum(),
        }
    }

    fn statuses(self) -> &'static [&'static str] {
        STATES.iter().find(|state| state.0 == self).map_or(&[], |state| state.3)
    }
}

/// The choices of the start time filter: name in URLs, label, and maximum age.
pub(crate) const STARTED: [(&str, &str, Option<Duration>); 4] = [
    ("", "Any time", None),
    ("hour", "Last hour", Some(Duration::from_secs(3_600))),
    ("day", "Last 24 hours", Some(Duration::from_secs(86_400))),
    ("week", "Last 7 days", Some(Duration::from_secs(604_800))),
];

/// A user's search in a list of executions.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Search {
    /// The text in the search box: a filter, or a name.
    pub(crate) text: String,
    pub(crate) state: StateChoice,
    /// The start time condition: the name of a preset in [`STARTED`], or the earliest start time to include.
    pub(crate) started: String,
    pub(crate) hides_children: bool,
}

/// True if a search text is a list filter expression rather than an ID or type name.
fn is_filter(text: &str) -> bool {
    let upper = text.to_ascii_uppercase();
    text.contains(SIGNS)
        || upper.starts_with("ORDER BY ")
        || WORDS.iter().any(|word| upper.contains(word))
}

impl Search {
    /// True if the search has no conditions, and so matches every execution.
    pub(crate) fn is_all(&self) -> bool {
        *self == Self::default()
    }

    /// True if the search text is all or part of an ID or type name, rather than a filter expression.
    pub(crate) fn is_name(&self) -> bool {
        !self.text.trim().is_empty() && !is_filter(self.text.trim())
    }

    /// Builds the filter for an exact match of the search text. For a name it reads an index, and never scans all
    /// executions.
    pub(crate) fn exact(&self, kind: ExecutionKind) -> String {
        let text = self.text.trim();
        if !self.is_name() {
            return text.to_owned();
        }
        let (id, name) = kind.fields();
        let value = quote(text);
        let run = Uuid::parse_str(text)
            .map_or_else(|_| String::new(), |_| format!(" OR RunId = {value}"));
        format!("{id} = {value} OR {name} = {value}{run}")
    }

    /// Builds filters for a partial name: one for IDs that contain it, then one for types. Also returns whether some
    /// matches were left out.
    ///
    /// No index supports substring search. So the prefixes are taken from `recent` executions: for "wait",
    /// "order-wait-1" gives "order-wait". The index then finds all IDs with that prefix, however old.
    pub(crate) fn partial(&self, kind: ExecutionKind, recent: &[Listed]) -> (Vec<String>, bool) {
        let (text, (id, name)) = (self.text.trim(), kind.fields());
        let needle = text.to_ascii_lowercase();
        let end = |name: &str| name.to_ascii_lowercase().find(&needle).map(|at| at + needle.len());
        let mut starts = vec![text];
        let mut is_cut = false;
        for start in recent.iter().filter_map(|row| row.id.get(..end(&row.id)?)) {
            match starts.contains(&start) {
                true => {}
                false if starts.len() < NAMES_MAX => starts.push(start),
                false => is_cut = true,
            }
        }
        let starts = starts.iter().map(|start| format!("{id} STARTS_WITH {}", quote(start)));
        let mut filters = vec![starts.collect::<Vec<_>>().join(" OR ")];
        // The name of an operation's row has its service too, so it is no value of a filter.
        let typed = recent.iter().filter(|_| kind != ExecutionKind::Operation);
        let types: BTreeSet<&str> =
            typed.map(|row| row.name.as_str()).filter(|name| end(name).is_some()).collect();
        if !types.is_empty() {
            let types: Vec<String> = types.iter().take(NAMES_MAX).map(|name| quote(name)).collect();
            filters.push(format!("{name} IN ({})", types.join(", ")));
        }
        (filters, is_cut || types.len() > NAMES_MAX)
    }

    /// Builds the complete list filter. Adds the conditions on status, start time and child workflows to `typed`, the
    /// filter that [`Self::exact`] or [`Self::partial`] built from the search text.
    pub(crate) fn whole(&self, typed: &str, now: Time) -> String {
        let statuses: Vec<String> = self.state.statuses().iter().map(|s| quote(s)).collect();
        let state =
            (!statuses.is_empty()).then(|| format!("ExecutionStatus IN ({})", statuses.join(", ")));
        join_conditions(typed, state.into_iter().chain(self.scope(now)))
    }

    /// Builds the list filter like [`Self::whole`], but without the status condition, for counting executions by
    /// status.
    pub(crate) fn of_all_states(&self, typed: &str, now: Time) -> String {
        join_conditions(typed, self.scope(now))
    }

    /// Builds the search's filter conditions on the start time and on hiding child workflows.
    fn scope(&self, now: Time) -> Vec<String> {
        let top_level = self.hides_children.then(|| "ParentWorkflowId IS NULL".to_owned());
        self.since(now).into_iter().chain(top_level).collect()
    }

    fn since(&self, now: Time) -> Option<String> {
        let known = STARTED.iter().find(|(name, ..)| *name == self.started);
        let since = match known {
            Some((_, _, ago)) => now - (*ago)?,
            None => return Some(format!("StartTime >= {}", quote(&self.started))),
        };
        // A time on the minute lets several renders share a count.
        let minute = since.as_nanos() / 60_000_000_000 * 60_000;
        Some(format!("StartTime >= {}", quote(&time::iso(Time::from_millis(minute)))))
    }
}

fn join_conditions(typed: &str, more: impl IntoIterator<Item = String>) -> String {
    let more: Vec<String> = more.into_iter().collect();
    let typed = match (typed, more.is_empty()) {
        ("", _) => None,
        (typed, true) => Some(typed.to_owned()),
        (typed, false) => Some(format!("({typed})")),
    };
    typed.into_iter().chain(more).collect::<Vec<_>>().join(" AND ")
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Time = Time::from_millis(1_797_938_009_377);

    fn search(text: &str, state: &str, started: &str) -> Search {
        Search {
            text: text.into(),
            state: StateChoice::read(state),
            started: started.into(),
            hides_children: false,
        }
    }

    #[test]
    fn name_search_filters_by_id_type_or_run_id() {
        let exact = search("it's", "", "").exact(ExecutionKind::Workflow);
        assert_eq!(exact, r"WorkflowId = 'it\'s' OR WorkflowType = 'it\'s'");
        let run = "01a2b0f4-9c1e-7d35-b1c2-6f0a44e7d913";
        let exact = search(run, "", "").exact(ExecutionKind::Workflow);
        assert!(exact.ends_with(&format!("RunId = '{run}'")));
    }

    #[test]
    fn partial_name_search_builds_id_prefix_and_type_filters() {
        let row = |id: String| Listed {
            id,
            name: "Waiter".into(),
            ..everspan_proto::workflow::WorkflowExecutionInfo::default().into()
        };
        let partial = |ids: Vec<String>| {
            let recent: Vec<Listed> = ids.into_iter().map(row).collect();
            search("wait", "", "").partial(ExecutionKind::Workflow, &recent)
        };
        let ids = ["order-wait-1", "order-wait-2", "注文-WAIT", "other"].map(str::to_owned);
        let starts = "WorkflowId STARTS_WITH 'wait' OR WorkflowId STARTS_WITH 'order-wait' OR \
                      WorkflowId STARTS_WITH '注文-WAIT'";
        let filters = vec![starts.to_owned(), "WorkflowType IN ('Waiter')".to_owned()];
        assert_eq!(partial(ids.to_vec()), (filters, false));
        assert!(partial((0..NAMES_MAX).map(|n| format!("{n}-wait")).collect()).1);
    }

    #[test]
    fn search_text_that_is_a_filter_is_passed_unchanged() {
        for text in ["Amount > 100", "WorkflowType in ('a')", "CloseTime is null", ""] {
            assert_eq!(search(text, "", "").exact(ExecutionKind::Activity), text);
        }
    }

    #[test]
    fn state_and_start_time_choices_are_appended_to_filter() {
        let search = search("A = 1 OR B = 2", "failed", "hour");
        assert_eq!(
            search.whole(&search.text, NOW),
            "(A = 1 OR B = 2) AND ExecutionStatus IN ('Failed', 'TimedOut') AND StartTime >= '2026-12-22T10:13:00Z'"
        );
        assert_eq!(search.of_all_states("", NOW), "StartTime >= '2026-12-22T10:13:00Z'");
        assert_eq!(self::search("", "", "2026-12-01").whole("", NOW), "StartTime >= '2026-12-01'");
        assert_eq!(Search::default().whole("", NOW), "");
    }
}
