//! Keeps the order of workflows that one change starts: the children of one task, or the starts of a backfill. They
//! begin on different shards, so their permit requests reach a concurrency limit in any order. Each gets a ticket with
//! the time that orders it in the queue.

use std::time::Duration;

use everspan_types::{Time, concurrency::KnownLimits};

use super::plan::has_started;
use crate::{
    message::{Body, Message},
    state::permits::WORKFLOW,
    transaction::{Ctx, Transaction},
};

/// How long a workflow that was started together with others still hands back a concurrency limit's only permit,
/// counted from when it got its ticket (its queue position). A request with an earlier ticket may still be on its way.
pub(super) const TICKET_REORDER_WINDOW: Duration = Duration::from_millis(250);

/// If `messages` start at least two workflows that a concurrency limit may apply to, inserts a ticket after each such
/// start, which fixes that workflow's position in the limit's queue. `ctx.now` is by the node's clock.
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
    if messages.iter().filter(|m| is_counted(m)).count() < 2 {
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
    /// Records the timestamp that fixes the workflow's position in a concurrency limit's queue. Does nothing if a
    /// worker has started the workflow, or if it has neither requested nor got permits.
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
