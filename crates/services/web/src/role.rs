//! The banner shown on every page of a cluster that is not the primary, such as a standby.

use maud::{Html, html};

use crate::{
    pieces::{mark::Mark, text},
    visit::Visit,
};

/// ID of the banner's element.
pub(crate) const BANNER: &str = "role";

/// Draws the banner with the cluster's role, such as standby; empty on a primary. All users see it, since every refused
/// call reveals the role anyway.
pub(crate) fn banner(visit: &Visit) -> Html {
    html! {
        div id=(BANNER) {
            @if let Some(role) = visit.role() {
                @let is_planned = matches!(role.name, "standby" | "handing-over");
                p.strip.calm[is_planned] role="status" {
                    (if is_planned { Mark::Paused } else { Mark::Stuck }.silent())
                    span { (text::with_commands(&text::capital(&role.reason))) "." }
                }
            }
        }
    }
}
