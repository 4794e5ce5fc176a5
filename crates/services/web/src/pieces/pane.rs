//! Boxes for an input, a result or a failure, each with a button that copies it.

use everspan_proto::common::Payload;
use maud::{Markup, html};

use super::{payload, text};

/// Draws payloads under a heading, or the text `absent` if there are none. `rest` is the URL of their full text.
pub(crate) fn data(title: &str, payloads: &[Payload], rest: Option<&str>, absent: &str) -> Markup {
    html! {
        div {
            header {
                h2 { (title) }
                @if !payloads.is_empty() { (text::copy(&payload::whole(payloads), &title.to_lowercase())) }
            }
            @if payloads.is_empty() { pre."data soft" { (absent) } } @else { (payload::block(payloads, rest)) }
        }
    }
}

/// Draws a failure's stack trace under a heading, across the full width of the surrounding grid.
pub(crate) fn failure(title: &str, trace: &str) -> Markup {
    html! { div.failure { header { h2 { (title) } } (stack_trace(trace)) } }
}

/// Draws a failure's stack trace, collapsed until the user clicks its title.
pub(crate) fn collapsed_failure(title: &str, trace: &str) -> Markup {
    html! { details.trace { summary { (title) } (stack_trace(trace)) } }
}

fn stack_trace(trace: &str) -> Markup {
    html! { div.stack { pre { (trace) } (text::copy(trace, "stack trace")) } }
}
