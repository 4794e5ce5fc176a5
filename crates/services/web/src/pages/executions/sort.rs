//! The sortable columns of a list of executions.

use everspan_types::filter::ListOrder;
use maud::{Html, html};

/// Each sort order with its name in URLs.
const NAMES: [(&str, ListOrder); 4] = [
    ("started-desc", ListOrder::StartDescending),
    ("started-asc", ListOrder::StartAscending),
    ("closed-desc", ListOrder::CloseDescending),
    ("closed-asc", ListOrder::CloseAscending),
];
/// The label of each sortable column of the execution list, with its descending and ascending sort order.
const COLUMNS: [(&str, ListOrder, ListOrder); 2] = [
    ("Started", ListOrder::StartDescending, ListOrder::StartAscending),
    ("Closed", ListOrder::CloseDescending, ListOrder::CloseAscending),
];

pub(super) fn read(name: &str) -> ListOrder {
    NAMES.iter().find(|known| known.0 == name).map_or(ListOrder::Default, |known| known.1)
}

pub(super) fn name(order: ListOrder) -> &'static str {
    NAMES.iter().find(|known| known.1 == order).map_or("", |known| known.0)
}

/// Draws the headers of the sortable columns. Clicks cycle through descending, ascending and the default order.
pub(super) fn headers(current: ListOrder, address: impl Fn(ListOrder) -> String) -> Html {
    let header = |(label, descending, ascending): (&str, ListOrder, ListOrder)| {
        let (direction, next, hint) = if current == descending {
            (Some("descending"), ascending, "Sort earliest first")
        } else if current == ascending {
            (Some("ascending"), ListOrder::Default, "Return to the default order")
        } else {
            (None, descending, "Sort latest first")
        };
        html! { th."when n" aria-sort=[direction] { a href=(address(next)) title=(hint) { (label) } } }
    };
    html! { @for column in COLUMNS { (header(column)) } }
}
