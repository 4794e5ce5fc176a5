//! Adds offers like those of a change that was never committed. Real ones rarely meet a later task of the same event.

use everspan_types::{Offer, TaskRef};

use super::NodeContext;

/// Sometimes returns a variant of a real offer: with another stamp, or for the first worker's sticky queue.
pub(super) fn lost_offer(cx: &mut NodeContext<'_>, real: &Offer) -> Option<Offer> {
    let chance = cx.setup.lost_offers;
    if chance == 0 || !cx.sched.rng.chance(chance) {
        return None;
    }
    let mut lost = real.clone();
    match &mut lost.task {
        TaskRef::Workflow { .. } if !real.sticky && cx.sched.rng.chance(50) => {
            (lost.queue.name, lost.sticky) = ("sticky-worker0.0".to_owned(), true);
        }
        // In a sticky queue without polls, the real task would wait for its timeout.
        TaskRef::Workflow { stamp, .. } | TaskRef::Activity { stamp, .. } if !real.sticky => {
            *stamp = stamp.wrapping_add(1);
        }
        _ => return None,
    }
    Some(lost)
}
