//! Lists whose rows keep their order during live updates.

use maud::{Html, html};

use crate::{frame::Parts, paths::url_encode};

/// The order of a list's rows, by their keys.
#[derive(Debug, Default)]
pub(crate) struct RowOrder(Option<Vec<String>>);

impl RowOrder {
    /// Sorts the current rows so that those seen before keep their order, and new ones come last. Also returns whether
    /// any row was added or removed.
    pub(crate) fn keep<T>(&mut self, mut rows: Vec<T>, key: impl Fn(&T) -> &str) -> (Vec<T>, bool) {
        let known = self.0.take().unwrap_or_default();
        let position = |row: &T| known.iter().position(|known| known == key(row));
        rows.sort_by_key(|row| position(row).unwrap_or(usize::MAX));
        let keys: Vec<String> = rows.iter().map(|row| key(row).to_owned()).collect();
        let is_other = keys != known;
        self.0 = Some(keys);
        (rows, is_other)
    }
}

/// The ID of a row's element. `key` may be arbitrary user input.
pub(crate) fn row_id(kind: &str, key: &str) -> String {
    format!("{kind}-{}", url_encode(key))
}

/// Draws a table whose rows get live updates individually. Each row comes with its element's ID. The whole table is
/// resent only if `is_other`, which means that rows were added or removed.
pub(crate) fn table(
    parts: &mut Parts,
    id: &str,
    is_other: bool,
    heads: &Html,
    rows: Vec<(String, Html)>,
) -> Html {
    let rows: Vec<Html> = rows.into_iter().map(|(id, row)| parts.keep(id, row)).collect();
    let table = html! {
        table.list id=(id) hidden[rows.is_empty()] {
            thead { tr { (heads) } }
            tbody { @for row in rows { (row) } }
        }
    };
    if is_other { parts.keep(id, table) } else { table }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn live_update_keeps_row_order_and_appends_new_rows() {
        let mut order = RowOrder::default();
        let mut keep = |rows: &[&'static str]| order.keep(rows.to_vec(), |row| row);
        assert_eq!(keep(&["b", "a"]), (vec!["b", "a"], true));
        assert_eq!(keep(&["a", "b"]), (vec!["b", "a"], false));
        assert_eq!(keep(&["c", "a", "b"]), (vec!["b", "a", "c"], true));
        assert_eq!(keep(&["c", "b"]), (vec!["b", "c"], true));
    }

    #[test]
    fn whole_table_is_resent_only_if_its_set_of_rows_changed() {
        let row = || vec![("r-1".to_owned(), html! { tr id="r-1" {} })];
        let sent = |is_other| {
            let mut parts = Parts::default();
            table(&mut parts, "all", is_other, &html! {}, row());
            parts.0.into_iter().map(|(id, _)| id).collect::<Vec<_>>()
        };
        assert_eq!(
            (sent(true), sent(false)),
            (vec!["r-1".into(), "all".into()], vec!["r-1".into()])
        );
    }
}
