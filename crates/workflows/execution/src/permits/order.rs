//! Keeps the order of workflows that one change starts: the children of one task, or the starts of a backfill. They
//! begin on different shards, so their requests reach a gate in any order. Each gets a ticket with the time that orders
//! it in the queue.

use std::time::Duration;

use everspan_types::{Time, concurrency::KnownLimits, wire::PROVISIONAL_PERMITS};

use super::plan::has_started;
use crate::{
    message::{Body, Message},
    state::permits::WORKFLOW,
    transaction::{Ctx, Transaction},
};

/// How long after receiving its ticket a workflow still hands back a gate's only permit, because a request with an
/// earlier ticket may be on its way to that gate.
pub(super) const TICKET_REORDER_WINDOW: Duration = Duration::from_millis(250);

/// Inserts a ticket message after each start that a limit may apply to, if there are at least two such starts.
/// `ctx.now` is by the node's clock.
pub fn add_tickets(ctx: Ctx<'_>, messages: &mut Vec<Message>) {
    let KnownLimits::Some(all) = ctx.concurrency else { return };
    let is_counted = |message: &Message| {
        let start = message.start().filter(|_| message.namespace == all.namespace);
        start.and_then(|start| start.workflow_type.as_ref()).is_some_and(|own| {
            let mut scopes = all.limits.values().map(|limit| &limit.scope);
            scopes.any(|s| {
                !s.counts_activities() && s.workflow_type().is_none_or(|name| name == own.name)
            })
        })
    };
    if ctx.protocol < PROVISIONAL_PERMITS || messages.iter().filter(|m| is_counted(m)).count() < 2 {
        return;
    }
    let mut time = ctx.now;
    for message in std::mem::take(messages) {
        let ticket = message.start().filter(|_| is_counted(&message)).map(|start| Message {
            namespace: message.namespace,
            workflow_id: message.workflow_id.clone(),
            run_id: None,
            sender: message.sender.clone(),
            body: Body::Ticket {
                request_id: start.request_id.clone(),
                time,
                is_first: time == ctx.now,
            },
        });
        time = time + Duration::from_nanos(u64::from(ticket.is_some()));
        messages.push(message);
        messages.extend(ticket);
    }
}

impl Transaction<'_> {
    /// Records the time that orders the workflow in a gate's queue. Does nothing if it has started, or has no permits.
    pub fn take_ticket(&mut self, time: Time, is_first: bool) {
        let until = self.wall_clock() + TICKET_REORDER_WINDOW;
        if !has_started(self.state, WORKFLOW)
            && let Some(own) = self.state.permits.get_mut(&WORKFLOW)
        {
            let standing = &mut own.standing;
            (standing.ticket, standing.cohort) = (Some(time), None);
            standing.contested_until = (!is_first).then_some(until);
        }
    }
}
