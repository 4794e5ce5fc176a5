//! The report of injected faults, produced at shutdown and on request.

use std::fmt::{self, Write};

use crate::{FaultPlan, FaultSite, InjectedFault, RepeatedWork, ReplayFailure};

/// Most repetitions, and most failed replays, that the text names.
const LINES_MAX: usize = 20;

/// Which faults fired, and what followed from them.
#[derive(Clone, Debug, Default)]
pub struct FaultReport {
    /// What is injected now.
    pub plan: FaultPlan,
    /// How often each fault fired, if at all. No bound cuts these.
    pub counts: Vec<(InjectedFault, u64)>,
    pub repetitions: Vec<RepeatedWork>,
    pub replay_failures: Vec<ReplayFailure>,
    /// Number of faults whose time and workflow are no longer kept.
    pub dropped_faults: u64,
    /// Number of repetitions that are no longer kept.
    pub dropped_repetitions: u64,
    /// True if more runs did not replay than are kept.
    pub lacks_replay_failures: bool,
    /// True if the journal had no room for a namespace of this report.
    pub lacks_namespaces: bool,
}

impl FaultReport {
    /// Number of faults that fired.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.counts.iter().map(|(_, times)| times).sum()
    }

    /// True if a bound has dropped records.
    #[must_use]
    pub fn is_cut(&self) -> bool {
        self.dropped_faults + self.dropped_repetitions > 0
            || self.lacks_replay_failures
            || self.lacks_namespaces
    }

    /// The first failed replay, for the last line; `None` if there is none.
    #[must_use]
    pub fn verdict(&self) -> Option<String> {
        let first = self.replay_failures.first()?;
        Some(match self.replay_failures.len() {
            count if self.lacks_replay_failures => format!("{first} (and over {} more)", count - 1),
            1 => first.to_string(),
            count => format!("{first} (and {} more)", count - 1),
        })
    }
}

/// A user's text on one line, with the characters escaped that would steer a terminal.
struct Escaped<'t>(&'t str);

impl fmt::Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.chars().try_for_each(|c| {
            let is_bidi = matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
            if c.is_control() || is_bidi {
                write!(f, "{}", c.escape_default())
            } else {
                f.write_char(c)
            }
        })
    }
}

impl fmt::Display for FaultSite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Escaped(&self.key.workflow_id).fmt(f)?;
        match self.key.namespace.as_str() {
            "default" => Ok(()),
            namespace => write!(f, " in namespace {}", Escaped(namespace)),
        }
    }
}

impl fmt::Display for RepeatedWork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = if self.activity_id.is_some() { "ran" } else { "came" };
        write!(f, "{} of {} {verb} ", Escaped(&self.target), self.site)?;
        match self.times {
            1 => f.write_str("once")?,
            2 => f.write_str("twice")?,
            times => write!(f, "{times} times")?,
        }
        if self.is_waiting {
            f.write_str(", and has not run again")?;
        }
        let faults: Vec<&str> = self.faults.iter().map(|fault| fault.name()).collect();
        write!(f, " after {}; repeat with seed {}", faults.join(", "), self.site.seed)
    }
}

impl fmt::Display for ReplayFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "workflow {} ({}) did not replay", self.site, Escaped(&self.workflow_type))?;
        match self.fault {
            Some(fault) => write!(f, " after {fault}; repeat with seed {}", self.site.seed)?,
            None => f.write_str(", and no fault caused that replay")?,
        }
        write!(f, ": {}", Escaped(&self.message))
    }
}

fn list(f: &mut fmt::Formatter<'_>, lines: &[impl fmt::Display]) -> fmt::Result {
    for line in lines.iter().take(LINES_MAX) {
        writeln!(f, "  {line}")?;
    }
    match lines.len().saturating_sub(LINES_MAX) {
        0 => Ok(()),
        rest => writeln!(f, "  and {rest} more"),
    }
}

impl fmt::Display for FaultReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "Faults: {}", Escaped(&self.plan.to_string()))?;
        if self.counts.is_empty() {
            writeln!(f, "No fault fired.")?;
        } else {
            writeln!(f, "  {:<16} {:>7}", "FAULT", "TIMES")?;
        }
        for (fault, times) in &self.counts {
            writeln!(f, "  {:<16} {times:>7}", fault.name())?;
        }
        if !self.repetitions.is_empty() {
            writeln!(
                f,
                "Repeated work. The server cannot see whether each took effect only once:"
            )?;
        }
        list(f, &self.repetitions)?;
        if self.dropped_repetitions > 0 {
            writeln!(
                f,
                "Truncated: the oldest {} repetitions are not kept.",
                self.dropped_repetitions
            )?;
        }
        if self.dropped_faults > 0 {
            let count = self.dropped_faults;
            writeln!(f, "Truncated: the oldest {count} faults are counted, but not on timelines.")?;
        }
        if self.lacks_namespaces {
            writeln!(f, "Truncated: the server has faults in more namespaces than it records.")?;
        }
        match (self.replay_failures.len(), self.lacks_replay_failures) {
            (0, false) => writeln!(f, "No worker reported non-determinism."),
            (count, false) => writeln!(f, "RUNS THAT ARE NOT DETERMINISTIC: {count}"),
            (count, true) => writeln!(f, "RUNS THAT ARE NOT DETERMINISTIC: more than {count}"),
        }?;
        list(f, &self.replay_failures)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{FaultJournal, FaultTarget, journal::tests::site};

    #[test]
    fn fault_report_names_activity_fault_and_seed() {
        let mut journal = FaultJournal::default();
        let text = |journal: &FaultJournal| journal.report(FaultPlan::default(), None).to_string();
        let quiet = "Faults: none (seed 0)\nNo fault fired.\nNo worker reported non-determinism.\n";
        assert_eq!(text(&journal), quiet);
        let order = site(1, "order-7", 1);
        let pay = FaultTarget::Activity { id: "1", activity_type: "pay", attempt: 1 };
        journal.record_fault(order.clone(), InjectedFault::LostAnswer, pay);
        assert!(
            text(&journal).contains("order-7 ran once, and has not run again after lost-answer")
        );
        journal.record_retry(order.run_id.unwrap(), "1", 2);
        let line = "  activity pay of order-7 ran twice after lost-answer; repeat with seed 7\n";
        assert!(text(&journal).contains(line), "{}", text(&journal));

        let fault = Some(InjectedFault::NoCache);
        for run in [2, 2, 3] {
            let failure = ReplayFailure::new(site(1, "a\x1b[2J", run), "W", fault, "b\nc");
            journal.record_replay_failure(failure);
        }
        assert_eq!(
            journal.report(FaultPlan::default(), None).verdict().unwrap(),
            "workflow a\\u{1b}[2J (W) did not replay after no-cache; repeat with seed 7: b\\nc (and 1 more)"
        );
    }
}
