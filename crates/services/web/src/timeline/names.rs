//! Shortens step names that the timeline would cut off. Frameworks build them from long common parts, such as
//! `agent__researcher__toolset__web__call_tool`.

use std::collections::BTreeSet;

use everspan_history::RunStep;

use super::ROWS_MAX;
use crate::run::step_labels::type_or_name;

/// Longest step name that fits in a timeline row, in bytes.
const FITS_MAX: usize = 28;

/// The rules for shortening a run's step names that are too long for the timeline.
#[derive(Debug, Default)]
pub(super) struct ShortNames {
    /// Length of the prefix that all long names share, up to a separator, in bytes.
    common_bytes: usize,
    /// False if there are too many different summaries to group steps by.
    uses_summaries: bool,
}

impl ShortNames {
    pub(super) fn of(steps: &[RunStep]) -> Self {
        let long = || steps.iter().filter(|step| is_long(step));
        let names: BTreeSet<&str> = long().map(type_or_name).collect();
        let summaries: BTreeSet<&str> = long().filter_map(|step| step.summary.as_deref()).collect();
        let common_bytes = match (names.first(), names.last()) {
            (Some(first), Some(last)) if first != last => {
                let same = first.bytes().zip(last.bytes()).take_while(|(a, b)| a == b);
                let same = &first.as_bytes()[..same.count().min(first.len() - 1)];
                same.iter().rposition(|byte| b"_./:-".contains(byte)).map_or(0, |at| at + 1)
            }
            _ => 0,
        };
        Self { common_bytes, uses_summaries: summaries.len() <= ROWS_MAX }
    }

    /// The step's summary, or else the part of its name that differs from the others. None if its name fits.
    pub(super) fn short<'s>(&self, step: &'s RunStep) -> Option<&'s str> {
        let rest = || type_or_name(step).get(self.common_bytes..).filter(|_| self.common_bytes > 0);
        is_long(step)
            .then(|| step.summary.as_deref().filter(|_| self.uses_summaries).or_else(rest))?
    }
}

fn is_long(step: &RunStep) -> bool {
    step.type_name.as_ref().is_some_and(|name| name.len() > FITS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_step_name_is_replaced_by_summary_or_distinct_suffix() {
        let step = |name: &str, summary: Option<&str>| RunStep {
            type_name: Some(name.into()),
            summary: summary.map(Into::into),
            ..RunStep::default()
        };
        let steps = [
            step("agent__researcher__toolset__web__call_tool", None),
            step("agent__researcher__toolset__wiki__call_tool", None),
            step("agent__researcher__toolset__web__call_tool", Some("call tool: search")),
            step("charge", Some("the deposit")),
        ];
        let names = ShortNames::of(&steps);
        let shown =
            [Some("web__call_tool"), Some("wiki__call_tool"), Some("call tool: search"), None];
        assert_eq!(steps.each_ref().map(|step| names.short(step)), shown);
        assert_eq!(ShortNames::of(&steps[..1]).short(&steps[0]), None);
    }
}
