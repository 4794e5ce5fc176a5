//! The timeline of a run. It is drawn without knowing its width: all positions are fractions of it.
//!
//! ```text
//! Steps ─ group ─▶ Row ─┬─ scale ─▶ Scale (times to positions, with folds) ─┐
//!                       └────────────────── draw ◀──────────────────────────┘
//! ```

mod draw;
mod group;
mod labels;
mod names;
mod scale;

use everspan_history::RunSteps;
use everspan_types::Time;
use maud::{Html, html};

use crate::{pieces::text, run::trouble::Trouble};

/// Most steps (activities, timers and so on) that get a timeline row each. Beyond that, steps with the same name and
/// summary share a row, which expands when one of them is selected.
const ROWS_MAX: usize = 40;

/// What a timeline is drawn from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeline<'t> {
    pub(crate) steps: &'t RunSteps,
    pub(crate) troubles: &'t [Trouble],
    /// When the run closed; `None` if it is open.
    pub(crate) closed: Option<Time>,
    pub(crate) now: Time,
    /// Whether idle time is collapsed.
    pub(crate) folds: bool,
    pub(crate) faults: &'t crate::faults::RunFaults,
    /// The ID of the first event of the step (such as an activity) whose details panel is open.
    pub(crate) selected: Option<i64>,
}

impl Timeline<'_> {
    /// Draws the timeline. `link` gives the address that opens a step, or closes the open one. `panel` draws the open
    /// step, given all steps of its row.
    pub(crate) fn draw(
        &self,
        link: impl Fn(Option<i64>) -> String,
        panel: impl Fn(&[i64]) -> Html,
    ) -> Html {
        let (rows, left_out) = group::rows(self);
        let scale = scale::Scale::new(&rows, self);
        html! {
            ol.time {
                (draw::axis(&scale))
                @for row in &rows {
                    @let open = self.selected.filter(|step| row.steps.contains(step));
                    (draw::row(row, &scale, &link(open.is_none().then_some(row.event)), open.is_some(), false))
                    @match open {
                        Some(selected) if row.steps.len() > 1 => {
                            @for member in group::members(row, selected, self) {
                                @let is_open = member.event == selected;
                                (draw::row(&member, &scale, &link((!is_open).then_some(member.event)), is_open, true))
                                @if is_open { li #step { (panel(&row.steps)) } }
                            }
                        }
                        Some(_) => { li #step { (panel(&row.steps)) } }
                        None => {}
                    }
                }
                (self.faults.draw(|time| scale.position(time)))
            }
            @if left_out > 0 {
                p."soft small" { "And " (text::many(left_out, "more step type")) ". See the history below" }
            }
        }
    }
}
