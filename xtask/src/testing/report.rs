//! The outcomes of a run of tests, and its summary.

use std::{collections::BTreeMap, time::Duration};

/// More failures than this have a common cause, and repeating them would only take time.
const REPEATED_MAX: usize = 20;

/// The outcomes of one command.
#[derive(Debug, Default)]
pub(super) struct Outcomes {
    pub(super) passed: Vec<String>,
    pub(super) failed: Vec<String>,
    /// The reason of each skipped test.
    pub(super) skipped: Vec<String>,
    /// Set if the command failed, even without a failed test.
    pub(super) error: Option<String>,
}

impl Outcomes {
    /// Repeats the failed tests, and labels each as flaky or broken. It remains a failure.
    pub(super) fn label_failures(&mut self, repeat: impl FnOnce(&[&str]) -> Self) {
        if !(1..=REPEATED_MAX).contains(&self.failed.len()) {
            return;
        }
        let second = repeat(&self.failed.iter().map(String::as_str).collect::<Vec<_>>());
        for test in &mut self.failed {
            if second.failed.contains(test) {
                test.push_str(" (broken: it failed again)");
            } else if second.passed.contains(test) {
                test.push_str(" (flaky: it passed when repeated)");
            }
        }
    }

    fn failures(&self) -> &[String] {
        if self.failed.is_empty() { self.error.as_slice() } else { &self.failed }
    }

    fn counts(&self) -> [usize; 3] {
        [self.passed.len(), self.failures().len(), self.skipped.len()]
    }
}

#[derive(Debug, Default)]
pub(super) struct Report {
    parts: Vec<(String, Outcomes)>,
}

impl Report {
    pub(super) fn add(&mut self, name: &str, outcomes: Outcomes) {
        self.parts.push((name.into(), outcomes));
    }

    pub(super) fn has_passed(&self) -> bool {
        self.parts.iter().all(|(_, outcomes)| outcomes.failures().is_empty())
    }

    pub(super) fn summary(&self, time: Duration, left_out: &[&str]) -> String {
        let (minutes, seconds) = (time.as_secs() / 60, time.as_secs() % 60);
        let mut lines = vec![format!("── Summary, after {minutes} min {seconds} s")];
        let (mut totals, mut skips) = ([0; 3], BTreeMap::<_, usize>::new());
        for (name, outcomes) in &self.parts {
            let counts @ [passed, failed, _] = outcomes.counts();
            totals = [0, 1, 2].map(|at| totals[at] + counts[at]);
            lines.push(format!("{passed:6} passed {failed:3} failed  {name}"));
            lines.extend(outcomes.failures().iter().map(|test| format!("       FAILED {test}")));
            for reason in &outcomes.skipped {
                *skips.entry(reason).or_default() += 1;
            }
        }
        lines.extend(skips.iter().map(|(reason, count)| format!("{count:6} skipped: {reason}")));
        lines.extend(left_out.iter().map(|line| format!("\n{line}")));
        let [passed, failed, skipped] = totals;
        lines.push(format!("\n{passed} passed, {failed} failed, {skipped} skipped"));
        lines.join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcomes(passed: &str, failed: &str) -> Outcomes {
        let [passed, failed] =
            [passed, failed].map(|names| names.split_whitespace().map(Into::into).collect());
        Outcomes { passed, failed, ..Outcomes::default() }
    }

    fn verdict(outcomes: Outcomes) -> (bool, String) {
        let mut report = Report::default();
        report.add("tests", outcomes);
        (report.has_passed(), report.summary(Duration::ZERO, &[]))
    }

    #[test]
    fn rerun_labels_failure_as_flaky_or_broken_and_run_still_fails() {
        for (second, line) in [
            (outcomes("b", ""), "FAILED b (flaky"),
            (outcomes("", "b"), "FAILED b (broken"),
            (outcomes("", ""), "FAILED b\n"),
        ] {
            let mut first = outcomes("a", "b");
            first.label_failures(|_| second);
            let (has_passed, summary) = verdict(first);
            assert!(!has_passed && summary.contains(line), "{summary}");
            assert!(summary.ends_with("\n1 passed, 1 failed, 0 skipped"), "{summary}");
        }
    }

    #[test]
    fn crashed_command_fails_the_run_even_if_no_test_failed() {
        let crashed = Outcomes { error: Some("signal: 9".into()), ..outcomes("a", "") };
        let (has_passed, summary) = verdict(crashed);
        assert!(!has_passed && summary.contains("FAILED signal: 9"), "{summary}");
    }

    #[test]
    fn skips_are_counted_by_reason() {
        let skipped = vec!["no go".into(); 2];
        let (has_passed, summary) = verdict(Outcomes { skipped, ..outcomes("a", "") });
        assert!(has_passed && summary.contains("2 skipped: no go"), "{summary}");
    }
}
