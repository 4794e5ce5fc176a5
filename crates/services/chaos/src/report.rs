//! The report at the end of `everspan dev --chaos`.

use std::{collections::BTreeMap, fmt, time::Duration};

use crate::{
    acknowledged::{Acknowledgement, Promise},
    fault::{FaultKind, Seconds},
    history::Repetition,
    verdict::LostAttempts,
};

/// Most broken promises, and most repeated activities, that the report names.
const LINES_MAX: usize = 20;

/// How much was acknowledged, by its kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AcknowledgedCounts {
    starts: u64,
    signals: u64,
    updates: u64,
    activities: u64,
    others: u64,
}

impl AcknowledgedCounts {
    /// Counts one more.
    pub fn add(&mut self, one: &Acknowledgement) {
        *match one.promise {
            Promise::Started => &mut self.starts,
            Promise::Signaled(_) => &mut self.signals,
            Promise::UpdateAccepted(_) | Promise::UpdateCompleted(_) => &mut self.updates,
            Promise::ActivityCompleted(_) => &mut self.activities,
            Promise::CancelRequested | Promise::Terminated => &mut self.others,
            // These are no effects that somebody could miss.
            Promise::ActivityGiven(..) | Promise::Deleted => return,
        } += 1;
    }
}

impl fmt::Display for AcknowledgedCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [
            (self.starts, "starts"),
            (self.signals, "signals"),
            (self.updates, "updates"),
            (self.activities, "results of activities"),
            (self.others, "cancels and terminations"),
        ];
        let parts = parts.iter().filter(|(count, _)| *count > 0);
        let parts: Vec<String> = parts.map(|(count, what)| format!("{count} {what}")).collect();
        f.write_str(if parts.is_empty() { "nothing" } else { "" })?;
        f.write_str(&parts.join(", "))
    }
}

/// What broke, and what came of it.
#[derive(Clone, Debug, Default)]
pub struct ChaosReport {
    pub seed: u64,
    /// For each fault: the longest time that a call to another node waited meanwhile.
    pub waits: BTreeMap<FaultKind, Vec<Duration>>,
    /// For each kind of fault: the longest [`crate::Suffering`] of those callers.
    pub suffered: BTreeMap<FaultKind, Duration>,
    pub acknowledged: AcknowledgedCounts,
    /// How often activities ran again.
    pub repetitions: BTreeMap<Repetition, u32>,
    pub lost_attempts: LostAttempts,
    /// Broken promises: the workflow, and what is wrong.
    pub breaches: Vec<(String, String)>,
    /// What could not be checked, and why.
    pub unchecked: Vec<String>,
}

impl ChaosReport {
    /// The first broken promise, for the last line; `None` if all were kept.
    #[must_use]
    pub fn verdict(&self) -> Option<String> {
        let (workflow, what) = self.breaches.first()?;
        let more = match self.breaches.len() {
            1 => String::new(),
            count => format!(" (and {} more)", count - 1),
        };
        Some(format!("a guarantee was violated: {workflow}: {what}{more}"))
    }
}

fn median(waits: &[Duration]) -> Duration {
    let mut sorted = waits.to_vec();
    sorted.sort_unstable();
    sorted.get(sorted.len() / 2).copied().unwrap_or_default()
}

impl fmt::Display for ChaosReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.waits.is_empty() {
            writeln!(
                f,
                "Maximum request latency on the unaffected nodes, for each fault (seed {}):",
                self.seed
            )?;
            writeln!(
                f,
                "  {:<11} {:>5} {:>8} {:>8}  AFFECTED",
                "FAULT", "TIMES", "MEDIAN", "LONGEST"
            )?;
        }
        for (kind, waits) in &self.waits {
            let longest = waits.iter().max().copied().unwrap_or_default();
            let (median, longest) = (Seconds(median(waits)).to_string(), Seconds(longest));
            let (name, times, longest) = (kind.name(), waits.len(), longest.to_string());
            let suffered =
                Seconds(self.suffered.get(kind).copied().unwrap_or_default()).to_string();
            writeln!(f, "  {name:<12} {times:>4} {median:>8} {longest:>8} {suffered:>9}")?;
        }
        if !self.repetitions.is_empty() {
            writeln!(f, "Activities that ran again:")?;
        }
        let mut repetitions: Vec<_> = self.repetitions.iter().collect();
        repetitions.sort_by_key(|(_, times)| std::cmp::Reverse(**times));
        for (Repetition { activity, reason }, times) in repetitions.iter().take(LINES_MAX) {
            writeln!(f, "  {activity}, {times} times: {reason}")?;
        }
        if let Some(rest) = repetitions.len().checked_sub(LINES_MAX).filter(|rest| *rest > 0) {
            writeln!(f, "  and {rest} more")?;
        }
        let LostAttempts { stranded, repeated } = self.lost_attempts;
        writeln!(
            f,
            "Activity attempts: {stranded} stranded without a worker, {repeated} repeated although a worker had them."
        )?;
        for what in &self.unchecked {
            writeln!(f, "Not checked: {what}")?;
        }
        write!(f, "Acknowledged: {}. ", self.acknowledged)?;
        if self.breaches.is_empty() {
            return writeln!(f, "No acknowledged write was lost.");
        }
        writeln!(f, "BROKEN PROMISES: {}", self.breaches.len())?;
        for (workflow, what) in self.breaches.iter().take(LINES_MAX) {
            writeln!(f, "  {workflow}: {what}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chaos_report_lists_faults_retries_and_violations() {
        let seconds = |all: &[u64]| all.iter().map(|s| Duration::from_secs(*s)).collect();
        let mut report = ChaosReport {
            seed: 7,
            suffered: [(FaultKind::Kill, Duration::from_secs(4))].into(),
            waits: [(FaultKind::Kill, seconds(&[3, 1, 2]))].into(),
            ..ChaosReport::default()
        };
        let repetition = Repetition { activity: "charge".into(), reason: "no answer".into() };
        report.repetitions.insert(repetition, 2);
        let text = report.to_string();
        assert!(text.contains("  kill            3      2 s      3 s       4 s\n"), "{text}");
        assert!(text.contains("  charge, 2 times: no answer\n"), "{text}");
        assert!(
            text.ends_with("Acknowledged: nothing. No acknowledged write was lost.\n"),
            "{text}"
        );
        assert_eq!(report.verdict(), None);
        report.breaches = vec![("order-1".into(), "it is gone".into()); 2];
        let verdict = report.verdict().unwrap_or_default();
        assert_eq!(verdict, "a guarantee was violated: order-1: it is gone (and 1 more)");
    }
}
