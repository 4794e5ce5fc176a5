//! Icons, and the status indicators of executions.

use maud::{Html, Output, ToHtml, html};

/// Draws an icon from `icons.svg`. It is decorative, so screen readers skip it.
pub(crate) fn icon(name: &str) -> Html {
    html! { svg.i aria-hidden="true" { use href={ "#" (name) } {} } }
}

/// A status icon, distinguished by shape and colour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mark {
    /// Work is in progress.
    Works,
    /// Waiting as expected.
    Waits,
    /// Blocked until somebody intervenes.
    Stuck,
    Completed,
    /// The execution failed or timed out.
    Failed,
    /// The execution was cancelled or terminated.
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

    /// Draws the icon hidden from screen readers, for when the text beside it says the same.
    pub(crate) fn silent(self) -> Html {
        let (icon, tone, _) = self.parts();
        html! { svg class={ "i " (tone) } aria-hidden="true" { use href={ "#" (icon) } {} } }
    }
}

impl ToHtml for Mark {
    fn append_html_to(&self, output: &mut Output) {
        let (icon, tone, label) = self.parts();
        output.push(html! {
            svg class={ "i " (tone) } role="img" aria-label=(label) { use href={ "#" (icon) } {} }
        });
    }
}

/// The colour of a text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Tone {
    #[default]
    Plain,
    /// The text colour for what is less important or has ended.
    Soft,
    /// The text colour for work in progress.
    Now,
    /// The text colour for something that needs intervention.
    Wait,
    Fail,
}

impl Tone {
    /// The CSS class of this text colour.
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
