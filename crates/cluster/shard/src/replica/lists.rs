//! Lists and counts. A shard with many runs reads them in steps and handles other inputs in
//! between.
//!
//! A filter that no index serves may match few of many runs. So a search ends after [`SEARCH_MAX`]. The page
//! has the runs found until then, and the requesting node continues from there.

use std::time::Duration;

use everspan_types::panics::{PanicScope, contain};
use everspan_visibility as visibility;

use crate::replica::{
    Replica,
    message::{Action, Driver, ReplicaContext, SelfMessage, ShardResponse},
    request_types::{CountCall, CountPart, ListCall, ListPart},
};

/// Longest search for a page of a list. The page may then be short, or empty: see
/// [`crate::Shards::list`].
const SEARCH_MAX: Duration = Duration::from_millis(500);
/// How many times shorter a step of a list or count is while several namespaces share the node. A step then takes about
/// 0.1 ms.
const SHARED_STEP_DIVISOR: usize = 16;

/// How many items one step of a list or count reads. `most` applies if only one namespace is active.
fn step_size(driver: &impl Driver, query: &visibility::Query, most: usize) -> usize {
    if driver.is_shared() && query.resumes_cheaply() {
        (most / SHARED_STEP_DIVISOR).max(1)
    } else {
        most
    }
}

impl<D: Driver> Replica<D> {
    pub(super) fn list(
        &mut self,
        at: &ReplicaContext<'_, D>,
        mut list: ListCall,
        caller: D::Caller,
    ) {
        if at.driver.is_gone(&caller) {
            return;
        }
        let slots = self.shard.store.slot_record().slots;
        let term = self.term();
        // If slots moved, so did their runs: start over.
        let part = list.part.take().filter(|part| part.slots == slots && part.term == term);
        let (mut found, from, began) = match part {
            Some(part) => (part.found, part.next, part.began),
            None => (Vec::new(), list.after.into(), at.counted),
        };
        let next = self.readable(at).and_then(|()| {
            let from = (from, step_size(at.driver, &list.query, self.options.records_at_once));
            contain(PanicScope::Request, || {
                self.shard.store.list_part(
                    list.namespace,
                    &list.query,
                    from,
                    list.limit,
                    &mut found,
                )
            })?
        });
        match next {
            Ok(Some(next))
                if at.counted.saturating_sub(began) < SEARCH_MAX || !next.may_end_page() =>
            {
                list.part = Some(ListPart { found, next, began, slots, term });
                self.act(Action::SendToSelf(SelfMessage::List(list, caller)));
            }
            Ok(next) => {
                let order = list.query.order();
                let page = match next {
                    Some(next) => visibility::page_until(found, list.limit, order, &next),
                    None => visibility::source_page(found, list.limit, order),
                };
                self.answer_after_pending(at, caller, ShardResponse::Listed((slots, page)));
            }
            Err(error) => self.act(Action::Answer(caller, Err(error))),
        }
    }

    pub(super) fn count(
        &mut self,
        at: &ReplicaContext<'_, D>,
        mut count: CountCall,
        caller: D::Caller,
    ) {
        if at.driver.is_gone(&caller) {
            return;
        }
        let slots = self.shard.store.slot_record().slots;
        let term = self.term();
        let part = count.part.take().filter(|part| part.slots == slots && part.term == term);
        let (mut counts, from) = part.map(|part| (part.counts, part.next)).unwrap_or_default();
        let next = self.readable(at).and_then(|()| {
            let from = (from, step_size(at.driver, &count.query, self.options.rows_at_once));
            contain(PanicScope::Request, || {
                self.shard.store.count_part(count.namespace, &count.query, from, &mut counts)
            })?
        });
        match next {
            Ok(Some(next)) => {
                count.part = Some(CountPart { counts, next, slots, term });
                self.act(Action::SendToSelf(SelfMessage::Count(count, caller)));
            }
            Ok(None) => {
                self.answer_after_pending(at, caller, ShardResponse::Counted((slots, counts)));
            }
            Err(error) => self.act(Action::Answer(caller, Err(error))),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use everspan_replication::LogEvent;
    use everspan_storage::{Batch, MemStore, Table};
    use everspan_types::{Limits, NamespaceId, RunId, ShardId, Time};
    use everspan_visibility::{Cursor, ListPage, Query, Record, rows};
    use uuid::Uuid;

    use super::*;
    use crate::{
        replica::{
            ReplicaOptions,
            message::{Input, ShardRequest},
        },
        rows::keys,
        shard::Shard,
        slots::ShardMap,
    };

    const NAMESPACE: NamespaceId = NamespaceId(Uuid::from_u128(1));

    struct WaitingCallers;

    impl Driver for WaitingCallers {
        type Caller = ();

        fn is_gone(&self, (): &()) -> bool {
            false
        }

        fn fresh_id(&self) -> Uuid {
            Uuid::from_u128(7)
        }
    }

    /// A replica of a shard with 100 closed runs, two of which have a rare task queue.
    fn replica() -> Replica<WaitingCallers> {
        let mut batch = Batch::default();
        for n in 1..=100 {
            let record = Record {
                namespace: NAMESPACE,
                run_id: RunId(Uuid::from_u128(n)),
                task_queue: if n % 50 == 0 { "rare" } else { "common" }.into(),
                status: 2,
                close_time: Some(Time::from_millis(9)),
                ..Record::default()
            };
            rows(keys::VISIBILITY, &record).into_iter().for_each(|(key, row)| batch.put(key, row));
        }
        let mut table = Table::open(ShardId(1), Arc::<MemStore>::default()).unwrap();
        table.apply(1, batch);
        let limits = Arc::new(Limits::default());
        let shard = Shard::new(ShardId(1), table, limits, ShardMap::initial(1));
        let options = ReplicaOptions {
            me: 1,
            is_alone: true,
            checkpoint_every: Duration::from_secs(60),
            checkpoint_bytes: 1 << 20,
            table_bytes_max: 1 << 20,
            idle_ticks: 10,
            page_bytes: 1 << 20,
            records_at_once: 10,
            rows_at_once: 10,
        };
        Replica::new(shard, options, Duration::ZERO)
    }

    /// Lists one page of runs, and advances the clock by `step` after each step of the search.
    fn list(
        replica: &mut Replica<WaitingCallers>,
        after: Option<Cursor>,
        step: Duration,
    ) -> ListPage {
        let mut at = ReplicaContext {
            now: Time::from_millis(1_000),
            counted: Duration::ZERO,
            stalled: None,
            is_congested: false,
            leader: 1,
            driver: &WaitingCallers,
        };
        let query = Arc::new(Query::parse("TaskQueue = 'rare'", &|_| None).unwrap());
        let call = ListCall { namespace: NAMESPACE, query, after, limit: 5, part: None };
        let mut input = Input::Request(ShardRequest::List(call), ());
        loop {
            let mut next = None;
            for action in replica.handle(&at, input) {
                match action {
                    Action::Answer((), answer) => {
                        let Ok(ShardResponse::Listed((_, page))) = answer else {
                            panic!("{answer:?}")
                        };
                        return page;
                    }
                    Action::SendToSelf(own @ SelfMessage::List(..)) => {
                        next = Some(Input::FromSelf(own))
                    }
                    _ => {}
                }
            }
            at.counted += step;
            input = next.unwrap();
        }
    }

    #[test]
    fn slow_list_returns_partial_page_and_next_page_continues() {
        let mut replica = replica();
        let at = ReplicaContext {
            now: Time::from_millis(1_000),
            counted: Duration::ZERO,
            stalled: None,
            is_congested: false,
            leader: 1,
            driver: &WaitingCallers,
        };
        replica.handle(&at, Input::LogEvents(vec![LogEvent::Leader { term: 1 }]));
        let whole = list(&mut replica, None, Duration::ZERO);
        assert_eq!((whole.records.len(), whole.next), (2, None));

        let (mut found, mut after, mut pages) = (Vec::new(), None, 0);
        loop {
            let page = list(&mut replica, after, SEARCH_MAX / 2);
            found.extend(page.records);
            pages += 1;
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        assert_eq!(found, whole.records);
        assert!((3..=5).contains(&pages), "{pages}");
    }
}
