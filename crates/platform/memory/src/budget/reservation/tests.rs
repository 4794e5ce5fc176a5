use futures::{
    FutureExt,
    future::{BoxFuture, MaybeDone, maybe_done},
};
use proptest::prelude::*;

use super::*;
use crate::budget::tests::{MB, hundred_mb};

/// A claim that waits or is granted.
struct Call(MaybeDone<BoxFuture<'static, Reservation>>);

impl Call {
    fn begin(budget: &'static Budget, claim: Claim) -> Self {
        let mut call = Self(maybe_done(budget.reserve(claim).boxed()));
        call.is_granted();
        call
    }

    fn is_granted(&mut self) -> bool {
        (&mut self.0).now_or_never().is_some()
    }
}

fn request(connection: &Arc<Holder>, bytes: usize, urgency: Urgency) -> Claim {
    Claim { urgency, connection: Some(connection.clone()), ..Claim::new(Pool::Requests, bytes) }
}

fn flood(budget: &'static Budget, claim: &Claim) -> Vec<Call> {
    (0..100).map(|_| Call::begin(budget, claim.clone())).collect()
}

fn count_granted(calls: &mut [Call]) -> usize {
    calls.iter_mut().map(Call::is_granted).filter(|is| *is).count()
}

#[test]
fn heavy_connection_waits_for_memory_while_light_one_is_served() {
    let (budget, heavy, light) = (hundred_mb(), Arc::default(), Arc::default());
    let mut calls = flood(budget, &request(&heavy, MB, Urgency::Normal));
    assert_eq!((count_granted(&mut calls), budget.waiting_claims(Pool::Requests)), (8, 92));
    let mut others = flood(budget, &request(&light, MB, Urgency::Normal));
    assert_eq!(count_granted(&mut others), 1);
    // What the heavy one releases goes to the other, until both hold as much.
    calls.drain(..5);
    assert_eq!((count_granted(&mut calls), count_granted(&mut others)), (4, 4));
}

#[test]
fn namespace_with_many_connections_cannot_take_all_response_memory() {
    let budget = hundred_mb();
    let response = |namespace: &Arc<Holder>| Claim {
        namespace: Some(namespace.clone()),
        connection: Some(Arc::default()),
        ..Claim::new(Pool::Responses, MB)
    };
    let (noisy, quiet) = (Arc::default(), Arc::default());
    let mut calls: Vec<Call> = (0..100).map(|_| Call::begin(budget, response(&noisy))).collect();
    assert_eq!(count_granted(&mut calls), 11);
    assert!(Call::begin(budget, response(&quiet)).is_granted());
}

#[test]
fn requests_that_finish_work_get_memory_when_pool_is_full() {
    let (budget, connection) = (hundred_mb(), Arc::default());
    let mut giant = Call::begin(budget, request(&connection, 50 * MB, Urgency::Normal));
    assert!(giant.is_granted());
    let mut results = flood(budget, &request(&connection, MB, Urgency::FinishesWork));
    while !results.is_empty() {
        assert_eq!(count_granted(&mut results), 1);
        results.remove(0);
    }
}

#[test]
fn requests_wait_for_memory_while_table_pool_is_overfull() {
    let (budget, connection) = (hundred_mb(), Arc::default());
    let mut tables = budget.account(Pool::Tables);
    tables.set(12 * MB);
    let [mut start, mut result] = [Urgency::Normal, Urgency::FinishesWork]
        .map(|urgency| Call::begin(budget, request(&connection, MB, urgency)));
    assert!(!start.is_granted() && !result.is_granted());
    tables.set(6 * MB);
    assert!(!start.is_granted() && result.is_granted());
    tables.set(5 * MB);
    assert!(start.is_granted());
}

#[test]
fn waiting_calls_of_one_connection_leave_memory_for_workers_and_other_connections() {
    let (budget, crowd, other) = (hundred_mb(), Arc::default(), Arc::default());
    let call = |connection: &Arc<Holder>, urgency| {
        budget.try_reserve(Claim { pool: Pool::Calls, ..request(connection, MB, urgency) }).ok()
    };
    let fill = |urgency| std::iter::from_fn(|| call(&crowd, urgency)).collect::<Vec<_>>();
    budget.record_resident(40 * MB);
    let (waiting, polls) = (fill(Urgency::Normal), fill(Urgency::FinishesWork));
    assert_eq!((waiting.len(), polls.len()), (40, 5));
    assert!(call(&other, Urgency::Normal).is_some());
}

proptest! {
    /// Calls begin, and end or give up, in any order.
    #[test]
    fn reservations_stay_bounded_and_all_are_eventually_granted(
        steps in prop::collection::vec((0..4_usize, 1..MB, any::<bool>(), any::<Option<usize>>()), 0..300),
    ) {
        let budget = hundred_mb();
        let connections: [Arc<Holder>; 4] = Default::default();
        let mut calls = Vec::new();
        for (connection, bytes, finishes, ends) in steps {
            let urgency = if finishes { Urgency::FinishesWork } else { Urgency::Normal };
            calls.push(Call::begin(budget, request(&connections[connection], bytes, urgency)));
            if let Some(ends) = ends.filter(|ends| ends % 3 > 0) {
                calls.swap_remove(ends % calls.len());
            }
            prop_assert!(budget.used_bytes(Pool::Requests) <= 2 * budget.share(Pool::Requests));
        }
        while !calls.is_empty() {
            let before = calls.len();
            calls.retain_mut(|call| !call.is_granted());
            prop_assert!(calls.len() < before, "{before} calls wait for ever");
        }
        prop_assert_eq!((budget.pooled_bytes(), budget.waiting_claims(Pool::Requests)), (0, 0));
        prop_assert!(connections.iter().all(|holder| holder.held_bytes(Pool::Requests) == 0));
    }
}
