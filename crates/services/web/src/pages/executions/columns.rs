//! Search attributes as columns of a list of workflows.

use maud::{Html, html};

use super::Executions;
use crate::{listing::Listed, pieces::payload};

/// Most search attribute columns. More would leave no room for the IDs.
const COLUMNS_MAX: usize = 4;

impl Executions {
    /// The search attributes chosen as columns, from the comma-separated query parameter.
    pub(super) fn columns(&self) -> Vec<&str> {
        self.params.columns.split(',').filter(|name| !name.is_empty()).take(COLUMNS_MAX).collect()
    }

    /// Draws the menu that toggles each attribute's column. Adding one beyond [`COLUMNS_MAX`] drops the first.
    pub(super) fn column_menu(&self, attributes: &[String]) -> Html {
        let shown = self.columns();
        let toggled = |name: &str| {
            let mut names: Vec<&str> =
                shown.iter().copied().filter(|other| *other != name).collect();
            names.extend((!shown.contains(&name)).then_some(name));
            let names = names[names.len().saturating_sub(COLUMNS_MAX)..].join(",");
            self.search_address(&self.params.state, self.order()).with("columns", &names).get()
        };
        html! {
            @if !attributes.is_empty() {
                details."menu columns" {
                    summary { "Columns" }
                    ul {
                        @for name in attributes {
                            li { a href=(toggled(name)) { @if shown.contains(&name.as_str()) { "Hide " } @else { "Show " } (name) } }
                        }
                    }
                }
            }
        }
    }

    pub(super) fn cells(&self, listed: &Listed) -> Html {
        let attributes = listed.info.as_ref().and_then(|info| info.search_attributes.as_ref());
        html! {
            @for name in self.columns() {
                @let value = attributes.and_then(|all| all.indexed_fields.get(name)).map(payload::plain);
                td.attribute title=[&value] { (value.as_deref().unwrap_or_default()) }
            }
        }
    }
}
