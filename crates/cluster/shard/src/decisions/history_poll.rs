//! Reads a run's history for clients, and waits for new events.

use std::time::Duration;

use bytes::Bytes;
use everspan_execution::{self as execution, Transition};
use everspan_proto::{
    enums::HistoryEventFilterType,
    history::{History, HistoryEvent},
    workflowservice as api,
};
use everspan_storage::Batch;
use everspan_types::{Error, Result, Time, rpc::Request};

use crate::{
    call::{CallId, Reply},
    outcome::{Effect, Outcome},
    rows::{bookmark::Bookmark, history::Token},
    run::{Run, waiters::HistoryWaiter},
    shard::Shard,
};

/// Longest wait for new events before an empty reply. As in the Temporal server.
pub(crate) const LONG_POLL_MAX: Duration = Duration::from_secs(20);
/// How long before the caller's deadline a long poll gets its reply.
pub(crate) const LONG_POLL_MARGIN: Duration = Duration::from_millis(500);
/// Most history long polls that may wait on one run.
const WAITERS_MAX: usize = 1_000;

impl Run {
    pub(crate) fn get_history(
        &mut self,
        shard: &Shard,
        now: Time,
        id: CallId,
        r: &api::GetWorkflowExecutionHistoryRequest,
        deadline: Time,
    ) -> Result<Option<Reply>> {
        let close_only = r.history_event_filter_type() == HistoryEventFilterType::CloseEvent;
        let limit = page_limit(r.maximum_page_size, shard);
        let end = self.state.info.next_event_id;
        let is_running = self.state.is_running();
        let is_first = r.next_page_token.is_empty();
        let mut token = if is_first {
            Token { run_id: self.id(), from: 1, to: end, is_running }
        } else {
            let token = Token::from_bytes(&r.next_page_token)?;
            if token.run_id != self.id() {
                return Err(Error::invalid(
                    "RunId in the request does not match the NextPageToken.",
                ));
            }
            // A client that waits for the result has read nothing, and may wait on after a restore.
            if !close_only {
                self.check_same_history(shard, &r.next_page_token, &token)?;
            }
            token
        };
        let has_read_all = token.from >= token.to;
        if !is_first && has_read_all && r.wait_new_event && token.is_running {
            token.to = end;
            token.is_running = is_running;
        }
        if !is_first && !has_read_all && !r.wait_new_event && token.is_running {
            // A worker's speculative task may have been written since the first page. The history
            // is incomplete without it. A query's history stays that of one moment.
            token.to = token.to.max(end);
        }
        let has_events = if close_only { !is_running } else { token.from < token.to };
        if r.waits() && is_running && !has_events {
            if self.waiters.len() >= WAITERS_MAX {
                return Err(Error::unavailable(
                    "too many history long polls are waiting on this workflow",
                ));
            }
            let deadline = (now + LONG_POLL_MAX).min(deadline - LONG_POLL_MARGIN).max(now);
            let continues = r.wait_new_event;
            self.waiters.push(HistoryWaiter {
                call: id,
                deadline,
                token,
                close_only,
                continues,
                limit,
            });
            return Ok(None);
        }
        if close_only {
            return self.close_event(shard).map(Some);
        }
        self.page(shard, token, limit, r.wait_new_event).map(Some)
    }

    /// Refuses a page token if the reader's earlier pages had events that the run has lost, as after a restore.
    fn check_same_history(&self, shard: &Shard, raw: &[u8], token: &Token) -> Result<()> {
        let seen = Bookmark::from_bytes(raw).seen;
        let continues = seen.map_or(Ok(true), |seen| self.continues(shard, seen))?;
        if continues && token.to <= self.state.info.next_event_id {
            return Ok(());
        }
        Err(Error::invalid(
            "NextPageToken belongs to another run, or to events that the server has lost, as by the \
             restore of a backup. Read the history again from its first page.",
        ))
    }

    /// The last event of a closed run; an empty reply for an open one.
    fn close_event(&self, shard: &Shard) -> Result<Reply> {
        let events = if self.state.is_running() {
            Vec::new()
        } else {
            vec![self.event(shard, self.state.info.next_event_id - 1)?]
        };
        Ok(self.history_reply(events, Bytes::new()))
    }

    fn page(&self, shard: &Shard, token: Token, limit: usize, wait: bool) -> Result<Reply> {
        let mut events = shard.store.events(self.id(), token.from..token.to, limit)?;
        let from = events.last().map_or(token.from, |e| e.event_id + 1);
        let has_more = from < token.to;
        if !has_more && token.from < token.to && token.is_running {
            events.extend(execution::transient_events(&self.state, false));
        }
        let continues = has_more || (wait && token.is_running);
        let next = if continues { Token { from, ..token }.to_bytes() } else { Bytes::new() };
        Ok(self.history_reply(events, self.bookmark(shard, &Batch::default(), next)?))
    }

    pub(crate) fn get_history_reverse(
        &self,
        shard: &Shard,
        r: &api::GetWorkflowExecutionHistoryReverseRequest,
    ) -> Result<Reply> {
        let limit = page_limit(r.maximum_page_size, shard);
        let token = if r.next_page_token.is_empty() {
            let to = self.state.info.next_event_id;
            Token { run_id: self.id(), from: 1, to, is_running: false }
        } else {
            let token = Token::from_bytes(&r.next_page_token)?;
            self.check_same_history(shard, &r.next_page_token, &token)?;
            token
        };
        // The newest events come first. A page that was cut for its size lacks them, so a shorter range before the
        // same end is read.
        let mut count =
            i64::try_from(limit).unwrap_or(i64::MAX).min(token.to.saturating_sub(1)).max(1);
        let mut events = loop {
            let events =
                shard.store.events(self.id(), token.to.saturating_sub(count)..token.to, limit)?;
            let is_cut = events.last().is_some_and(|e| e.event_id + 1 < token.to);
            if !is_cut || count == 1 {
                break events;
            }
            count /= 2;
        };
        let reached = events.first().map_or(1, |e| e.event_id);
        events.reverse();
        let next =
            if reached > 1 { Token { to: reached, ..token }.to_bytes() } else { Bytes::new() };
        let next_page_token = self.bookmark(shard, &Batch::default(), next)?;
        Ok(Reply::GetWorkflowExecutionHistoryReverse(Box::new(
            api::GetWorkflowExecutionHistoryReverseResponse {
                history: Some(History { events }),
                next_page_token,
            },
        )))
    }

    /// Answers the history long polls for which this transition has new events.
    pub(crate) fn notify(&mut self, shard: &Shard, t: &Transition, out: &mut Outcome) {
        if self.waiters.is_empty() || t.events.is_empty() {
            return;
        }
        let is_running = self.state.is_running();
        let end = self.state.info.next_event_id;
        let (ready, rest) = std::mem::take(&mut self.waiters)
            .into_iter()
            .partition(|w: &HistoryWaiter| !w.close_only || !is_running);
        self.waiters = rest;
        for mut waiter in ready {
            let reply = if waiter.close_only {
                Ok(self.history_reply(t.events.last().cloned().into_iter().collect(), Bytes::new()))
            } else {
                waiter.token.to = end;
                waiter.token.is_running = is_running;
                let ids = waiter.token.from..end;
                shard.store.events_with(&out.batch, self.id(), ids, waiter.limit).and_then(
                    |events| {
                        let from = events.last().map_or(waiter.token.from, |e| e.event_id + 1);
                        let continues = from < end || is_running;
                        let next = Token { from, ..waiter.token };
                        let next = if continues { next.to_bytes() } else { Bytes::new() };
                        Ok(self.history_reply(events, self.bookmark(shard, &out.batch, next)?))
                    },
                )
            };
            out.effects.push(Effect::Reply(waiter.call, reply));
        }
    }

    /// Answers the history long polls that have timed out. The reply has no events, and a page token if the reader
    /// asked to continue.
    pub(crate) fn expire_waiters(&mut self, shard: &Shard, now: Time, out: &mut Outcome) {
        let (due, rest) = std::mem::take(&mut self.waiters)
            .into_iter()
            .partition(|w: &HistoryWaiter| w.deadline <= now);
        self.waiters = rest;
        for waiter in due {
            let next = if waiter.continues { waiter.token.to_bytes() } else { Bytes::new() };
            let answer = self
                .bookmark(shard, &out.batch, next)
                .map(|next| self.history_reply(Vec::new(), next));
            out.effects.push(Effect::Reply(waiter.call, answer));
        }
    }

    fn history_reply(&self, events: Vec<HistoryEvent>, next_page_token: Bytes) -> Reply {
        Reply::GetWorkflowExecutionHistory(Box::new(api::GetWorkflowExecutionHistoryResponse {
            history: Some(History { events }),
            next_page_token,
            propagated_nexus_serialization_context: self.state.nexus_context(),
            ..Default::default()
        }))
    }
}

fn page_limit(requested: i32, shard: &Shard) -> usize {
    let default = shard.limits.history_page_default;
    match usize::try_from(requested) {
        Ok(n) if n > 0 => n.min(default),
        _ => default,
    }
}
