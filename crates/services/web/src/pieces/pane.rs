//! Boxes for an input, a result or a failure, each with a button that copies it.

use everspan_proto::common::Payload;
use maud::{Html, html};

use super::{changes::TextChanges, payload, text};

/// Draws payloads under a heading, or the text `absent` if there are none. `rest` is the URL of their full text.
pub(crate) fn data(title: &str, payloads: &[Payload], rest: Option<&str>, absent: &str) -> Html {
    html! {
        div {
            header {
                h2 { (title) }
                @if !payloads.is_empty() { (copy_button(title, payloads, rest)) }
            }
            @if payloads.is_empty() { pre."data soft" { (absent) } } @else { (payload::block(payloads, rest)) }
        }
    }
}

/// Draws payloads with only their changes unfolded. `since` is the URL of the step that they were compared with.
pub(crate) fn changed_data(
    title: &str,
    payloads: &[Payload],
    rest: &str,
    (changes, since): (&TextChanges, &str),
) -> Html {
    html! {
        div {
            header {
                h2 {
                    (title) " · "
                    @if changes.new_bytes == 0 { "nothing" } @else { (text::size(changes.new_bytes)) }
                    " new since " a.link href=(since) data-swap { "an earlier step" }
                    " · " a.link href=(rest) { "Show all" }
                }
                (copy_button(title, payloads, Some(rest)))
            }
            (changes.draw())
        }
    }
}

/// A large text is fetched on demand, unless only the browser's codec can read it.
fn copy_button(title: &str, payloads: &[Payload], rest: Option<&str>) -> Html {
    let bytes: usize = payloads.iter().map(|payload| payload.data.len()).sum();
    let is_fetched = bytes > payload::SHOWN_MAX && !payloads.iter().any(payload::needs_codec);
    match rest.filter(|_| is_fetched) {
        Some(rest) => text::copy_from(rest, &title.to_lowercase()),
        None => text::copy(&payload::whole(payloads), &title.to_lowercase()),
    }
}

/// Draws a failure's stack trace under a heading, across the full width of the surrounding grid.
pub(crate) fn failure(title: &str, trace: &str) -> Html {
    html! { div.failure { header { h2 { (title) } } (stack_trace(trace)) } }
}

/// Draws a failure's stack trace, collapsed until the user clicks its title.
pub(crate) fn collapsed_failure(title: &str, trace: &str) -> Html {
    html! { details.trace { summary { (title) } (stack_trace(trace)) } }
}

fn stack_trace(trace: &str) -> Html {
    html! { div.stack { pre { (trace) } (text::copy(trace, "stack trace")) } }
}
