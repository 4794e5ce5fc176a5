//! Icons, and the status indicators of executions.

use maud::{Markup, Render, html};

/// An icon of the sheet in `icons.svg`. It says nothing that its neighbours do not say in words.
pub(crate) fn icon(name: &str) -> Markup {
    html! { svg.i aria-hidden="true" { use href={ "#" (name) } {} } }
}

/// How something is, by shape and colour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mark {
    /// It works at this moment.
    Works,
    /// It waits as planned.
    Waits,
    /// It waits for somebody.
    Stuck,
    Completed,
    /// It failed or timed out.
    Failed,
    /// Somebody cancelled or terminated it.
    Ended,
    Paused,
}

impl Mark {
    fn parts(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::Works => ("run", "now", "Running"),
            Self::Waits => ("idle", "now", "Running"),
            Self::Stuck => ("stuck", "wait", "Stuck"),
            Self::Completed => ("ok", "soft", "Completed"),
            Self::Failed => ("bad", "fail", "Failed"),
            Self::Ended => ("end", "soft", "Ended"),
            Self::Paused => ("pause", "soft", "Paused"),
        }
    }

    /// The mark where words beside it say the same.
    pub(crate) fn silent(self) -> Markup {
        let (icon, tone, _) = self.parts();
        html! { svg class={ "i " (tone) } aria-hidden="true" { use href={ "#" (icon) } {} } }
    }
}

impl Render for Mark {
    fn render(&self) -> Markup {
        let (icon, tone, label) = self.parts();
        html! {
            svg class={ "i " (tone) } role="img" aria-label=(label) { use href={ "#" (icon) } {} }
        }
    }
}

/// The colour of a text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Tone {
    #[default]
    Plain,
    /// Less important, or over.
    Soft,
    /// It happens at this moment.
    Now,
    /// It waits for somebody.
    Wait,
    Fail,
}

impl Tone {
    /// The class of the style sheet.
    pub(crate) fn class(self) -> &'static str {
        match self {
            Self::Plain => "",
            Self::Soft => "soft",
            Self::Now => "now",
            Self::Wait => "wait",
            Self::Fail => "fail",
        }
    }
}
