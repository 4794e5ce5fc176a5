//! Describes the effects of a reset for the web UI.

use std::collections::BTreeMap;

use everspan_history::{
    StepKind,
    reset::{ResetEffect, StepCounts},
};

use crate::pieces::{line::Sentence, text};

/// Most step names (such as activity types) in one line of a reset's preview.
const NAMES_MAX: usize = 8;

/// The effects that a reset would have on a run's steps.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct ResetPreview {
    pub(crate) effects: BTreeMap<ResetEffect, StepCounts>,
    /// Warnings on why the run that the reset creates may do harm, fail or hang.
    pub(crate) warnings: Vec<Sentence>,
}

/// Names an activity, child workflow or other step for use in a sentence: "ship", "child invoice-7".
pub(crate) fn step_name(kind: StepKind, name: &str) -> Sentence {
    match kind {
        StepKind::Activity | StepKind::LocalActivity => Sentence::default().strong(name),
        _ => Sentence::new(format!("{} ", kind.name())).strong(name),
    }
}

/// Lists activities, child workflows or other steps for use in a sentence: "reserve, charge ×3 and 2 more".
pub(crate) fn step_names(steps: &[(StepKind, String, usize)]) -> Sentence {
    let (shown, others) = steps.split_at(steps.len().min(NAMES_MAX));
    let mut line = Sentence::default();
    for (n, (kind, name, count)) in shown.iter().enumerate() {
        line = line.plain(if n == 0 { "" } else { ", " }).and(step_name(*kind, name));
        if *count > 1 {
            line = line.plain(format!("\u{a0}×{}", text::number(*count)));
        }
    }
    match others.iter().map(|(.., count)| count).sum::<usize>() {
        0 => line,
        more => line.plain(format!(" and {} more", text::number(more))),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use everspan_history::{
        RunSteps,
        reset::{ResetBase, point},
    };

    use super::{
        super::step_labels::tests::{
            at, completed, fired, scheduled, signal, steps_from_events, task_done, timer,
        },
        *,
    };

    #[test]
    fn reset_preview_keeps_results_of_steps_before_reset_point() {
        let steps = steps_from_events(&[
            task_done(4, 0),
            scheduled(5, 0, "AuthorizeCard"),
            completed(7, 10, 5),
            task_done(10, 20),
            timer(11, 20, "cooling-off", 3_600),
            fired(12, 3_600_020, 11),
            task_done(15, 3_600_030),
            scheduled(16, 3_600_030, "ReserveStock"),
            signal(17, 4_000_000, "address-changed"),
        ]);
        let base = ResetBase {
            steps: &steps,
            is_open: true,
            children: &HashMap::new(),
            pending: &[],
            now: at(0),
        };
        let lines = |event| -> Vec<String> {
            let effects = base.effects(point(&steps, event).unwrap(), None);
            effects
                .iter()
                .map(|(effect, steps)| format!("{effect:?} {}", step_names(steps).text()))
                .collect()
        };
        let signal = "ArrivesAgain signal address-changed";
        assert_eq!(
            lines(None),
            ["RunsAgain ReserveStock", signal, "KeepsResult AuthorizeCard, timer cooling-off"]
        );
        assert_eq!(
            lines(Some(2)),
            ["RunsAgain timer cooling-off, ReserveStock", "RunsTwice AuthorizeCard", signal]
        );
    }

    #[test]
    fn reset_warning_names_steps_that_ran_after_failure() {
        let steps = steps_from_events(&[
            task_done(4, 0),
            scheduled(5, 0, "Ship"),
            completed(7, 10, 5),
            scheduled(11, 20, "Refund"),
        ]);
        let base = ResetBase {
            steps: &steps,
            is_open: false,
            children: &HashMap::new(),
            pending: &[],
            now: at(0),
        };
        let warning = base.warnings(4, steps.by_event(5))[0].to_string();
        assert_eq!(warning, "After the failure, the workflow ran activity Refund.");
    }

    #[test]
    fn run_without_workflow_task_has_no_reset_point() {
        assert_eq!(point(&RunSteps::default(), None), None);
    }
}
