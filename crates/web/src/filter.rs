//! What a reader looks for, as a filter of the API's lists.

use std::time::Duration;

use everspan_types::Time;
use uuid::Uuid;

use crate::{listing::ExecutionKind, pieces::time};

/// Words and signs by which a filter differs from the name that a reader looks for.
const SIGNS: [char; 3] = ['=', '<', '>'];
const WORDS: [&str; 5] = [" IN ", " IS ", " BETWEEN ", " STARTS_WITH ", " NOT "];

/// A text as a value in a filter.
pub(crate) fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\\', "\\\\").replace('\'', "\\'"))
}

/// Executions of some statuses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum StateChoice {
    #[default]
    All,
    Running,
    Failed,
    Completed,
    Ended,
}

/// A choice with its name in addresses, its label, and its statuses.
pub(crate) const STATES: [(StateChoice, &str, &str, &[&str]); 5] = [
    (StateChoice::All, "", "All", &[]),
    (StateChoice::Running, "running", "Running", &["Running", "Paused"]),
    (StateChoice::Failed, "failed", "Failed", &["Failed", "TimedOut"]),
    (StateChoice::Completed, "completed", "Completed", &["Completed", "ContinuedAsNew"]),
    (StateChoice::Ended, "ended", "Ended early", &["Canceled", "Terminated"]),
];

impl StateChoice {
    /// The choice with this name in addresses.
    pub(crate) fn read(name: &str) -> Self {
        STATES.iter().find(|state| state.1 == name).map_or(Self::All, |state| state.0)
    }

    fn statuses(self) -> &'static [&'static str] {
        STATES.iter().find(|state| state.0 == self).map_or(&[], |state| state.3)
    }
}

/// When executions started. The text is that of the address.
pub(crate) const STARTED: [(&str, &str, Option<Duration>); 4] = [
    ("", "Any time", None),
    ("hour", "Last hour", Some(Duration::from_secs(3_600))),
    ("day", "Last 24 hours", Some(Duration::from_secs(86_400))),
    ("week", "Last 7 days", Some(Duration::from_secs(604_800))),
];

/// What a reader looks for.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Search {
    /// What they typed: a filter, or a name.
    pub(crate) text: String,
    pub(crate) state: StateChoice,
    /// One of [`STARTED`], or a time for all since then.
    pub(crate) started: String,
}

/// True if a text is a filter, not a name.
fn is_filter(text: &str) -> bool {
    let upper = text.to_ascii_uppercase();
    text.contains(SIGNS) || WORDS.iter().any(|word| upper.contains(word))
}

impl Search {
    /// True if nothing is left out.
    pub(crate) fn is_all(&self) -> bool {
        *self == Self::default()
    }

    /// Filters for what was typed. If the first finds nothing, the next may. Each reads an index, never all executions.
    pub(crate) fn attempts(&self, kind: ExecutionKind) -> Vec<String> {
        let text = self.text.trim();
        if text.is_empty() || is_filter(text) {
            return vec![text.to_owned()];
        }
        let (id, name) = kind.fields();
        let value = quoted(text);
        let run = Uuid::parse_str(text)
            .map_or_else(|_| String::new(), |_| format!(" OR RunId = {value}"));
        vec![
            format!("{id} = {value} OR {name} = {value}{run}"),
            format!("{id} STARTS_WITH {value}"),
        ]
    }

    /// The whole filter. `typed` is one of [`Self::attempts`].
    pub(crate) fn whole(&self, typed: &str, now: Time) -> String {
        let statuses: Vec<String> = self.state.statuses().iter().map(|s| quoted(s)).collect();
        let state =
            (!statuses.is_empty()).then(|| format!("ExecutionStatus IN ({})", statuses.join(", ")));
        joined(typed, state.into_iter().chain(self.since(now)))
    }

    /// The filter of the counts by status, which leaves the status out.
    pub(crate) fn of_all_states(&self, typed: &str, now: Time) -> String {
        joined(typed, self.since(now))
    }

    fn since(&self, now: Time) -> Option<String> {
        let known = STARTED.iter().find(|(name, ..)| *name == self.started);
        let since = match known {
            Some((_, _, ago)) => now - (*ago)?,
            None => return Some(format!("StartTime >= {}", quoted(&self.started))),
        };
        // A time on the minute lets several renders share a count.
        let minute = since.as_nanos() / 60_000_000_000 * 60_000;
        Some(format!("StartTime >= {}", quoted(&time::iso(Time::from_millis(minute)))))
    }
}

fn joined(typed: &str, more: impl IntoIterator<Item = String>) -> String {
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
        Search { text: text.into(), state: StateChoice::read(state), started: started.into() }
    }

    #[test]
    fn a_name_is_looked_up() {
        let attempts = search("it's", "", "").attempts(ExecutionKind::Workflow);
        assert_eq!(
            attempts,
            [r"WorkflowId = 'it\'s' OR WorkflowType = 'it\'s'", r"WorkflowId STARTS_WITH 'it\'s'"]
        );
        let run = "01a2b0f4-9c1e-7d35-b1c2-6f0a44e7d913";
        assert!(
            search(run, "", "").attempts(ExecutionKind::Workflow)[0]
                .ends_with(&format!("RunId = '{run}'"))
        );
    }

    #[test]
    fn a_filter_stays_as_it_is() {
        for text in ["Amount > 100", "WorkflowType in ('a')", "CloseTime is null", ""] {
            assert_eq!(search(text, "", "").attempts(ExecutionKind::Activity), [text]);
        }
    }

    #[test]
    fn choices_are_added() {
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
