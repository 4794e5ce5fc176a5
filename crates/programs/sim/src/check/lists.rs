//! Checks lists. Each run appears, or is missing, as it was at some moment between the request and the reply.
//! The runs are in the requested order.

use std::collections::BTreeMap;

use everspan_types::{Time, filter::ListOrder};

use crate::{
    histories::Histories,
    record::{Observations, lists::RunList},
};

/// A key that ascends along a list. Lists compare microseconds, and no run counts as closed before its start.
fn sort_key(order: ListOrder, (start, close): (Time, Option<Time>)) -> (bool, i128) {
    let time = close.filter(|_| !order.is_by_start()).map_or(start, |close| close.max(start));
    let micros = i128::from(time.as_nanos() / 1_000);
    let is_in_second_part = match order {
        ListOrder::Default => close.is_some(),
        _ => order.is_by_close() && close.is_none(),
    };
    (is_in_second_part, if order.is_ascending() { micros } else { -micros })
}

/// Adds all violations to `wrong`.
pub(super) fn check(record: &Observations, histories: &Histories, wrong: &mut Vec<String>) {
    for RunList { filter, span, runs, order, times } in &record.lists {
        let mut report =
            |what| wrong.push(format!("the list {:?} of {span:?} {what}", filter.text));
        if !times.is_sorted_by_key(|times| sort_key(*order, *times)) {
            report("is out of order".to_owned());
        }
        let mut listed = BTreeMap::new();
        for (id, status) in runs {
            if listed.insert(id, *status).is_some() {
                report(format!("has run {id} twice"));
            }
        }
        for run in histories.runs.values() {
            let matches = |status| (filter.matches)(&run.workflow_id, status);
            let mut statuses = run.states_in(*span).map(|state| state.info.status);
            // By close time, a run that closes moves ahead of the open runs, where the search may have passed.
            let first = run.states_in(*span).next().map(|state| state.info.status);
            let may_move = order.is_by_close()
                && run.states_in(*span).any(|state| Some(state.info.status) != first);
            if let Some(status) = listed.remove(&run.id) {
                if !matches(status) || !statuses.any(|then| then == status) {
                    report(format!("has run {} with status {status}", run.id));
                }
            } else if run.created.at < span.from
                && span.until < run.deleted.at
                && !may_move
                && statuses.all(matches)
            {
                report(format!("lacks run {}", run.id));
            }
        }
        listed.keys().for_each(|id| report(format!("has run {id}, which never existed")));
    }
}
