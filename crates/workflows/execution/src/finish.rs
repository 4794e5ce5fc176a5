//! Finishes changes and closes runs. [`Transaction::finish`] is the last step of each change: it applies the limits
//! on sizes, skips time, and notifies other executions if the run closed.

pub(crate) mod close;
mod notify;
mod skip_time;

use bytes::Bytes;
use everspan_proto::history::History;
use prost::Message as _;

use crate::transaction::{Transaction, Transition};

impl Transaction<'_> {
    /// Ends the change: writes buffered events unless a workflow task is running, enforces the size limits, and encodes
    /// the events.
    #[must_use]
    pub fn finish(mut self) -> Transition {
        if self.is_soft {
            debug_assert!(self.events.is_empty(), "a soft change writes no events");
            return Transition {
                tasks: self.tasks,
                is_soft: true,
                sent_tasks: self.sent_tasks,
                updates: self.updates,
                ..Transition::default()
            };
        }
        // The server causes the rest, such as a termination for the size of the history.
        self.ctx.principal = None;
        self.state.index_priority();
        if self.state.is_standalone() {
            // The event that closes the activity also closes the execution. It belongs into the history.
            self.flush_buffer();
        }
        let mut exceeded_limit = None;
        if self.state.is_running() {
            self.settle_speculative_workflow_task();
            self.limit_buffer();
            if self.state.started_workflow_task().is_none() {
                self.flush_buffer();
            }
            exceeded_limit = self.limit_sizes();
            self.skip_time();
        }
        if !self.state.is_running() {
            if self.was_running {
                self.abort_updates();
            }
            // A closed run drops the events that it still buffers.
            self.state.buffered.clear();
            self.state.info.buffered_bytes = 0;
            if self.state.info.workflow_task.as_ref().is_some_and(|t| t.is_speculative) {
                self.state.info.workflow_task = None;
            }
            if self.was_running {
                self.notify_of_close();
            }
        }
        self.settle_permits();
        self.settle_holds();
        let (cancel_commands, repeat_at) = self.take_cancel_commands();
        let info = &mut self.state.info;
        info.transitions += 1;
        let history = if self.events.is_empty() {
            Bytes::new()
        } else {
            let message = History { events: std::mem::take(&mut self.events) };
            let raw = Bytes::from(message.encode_to_vec());
            self.events = message.events;
            raw
        };
        info.history_bytes += i64::try_from(history.len()).unwrap_or(i64::MAX);
        let long_attempt_at = self.state.report_problems(self.ctx.now, self.ctx.limits);
        let long_attempt_at = long_attempt_at.filter(|_| self.state.is_running());
        let late_workers_at = self.state.next_worker_check(self.ctx.now);
        Transition {
            had_speculative_task: self.had_speculative_task,
            events: self.events,
            history,
            tasks: self.tasks,
            closed: self.was_running && !self.state.is_running(),
            exceeded_limit,
            messages: self.messages,
            cancel_commands,
            next: self.next,
            is_soft: false,
            timeouts: self.timeouts,
            sent_tasks: self.sent_tasks,
            measurements: self.measurements,
            retried_attempts: self.retried_attempts,
            updates: self.updates,
            next_worker_check: late_workers_at
                .into_iter()
                .chain(long_attempt_at)
                .chain(repeat_at)
                .min(),
        }
    }
}
