//! Reads histories page by page.

use everspan_history::{HistoryPager, RunSteps};
use everspan_proto::{
    common::WorkflowExecution, enums::HistoryEventFilterType, history::HistoryEvent,
};

use super::{
    error::{ClientError, Result},
    session::Session,
};

/// Which events are read, and in which order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HistoryOrder {
    Forward,
    /// Forward, and waits for more until the run closes.
    Follow,
    Reverse,
    /// Waits for the event that closes the run.
    CloseEvent,
}

pub(super) struct HistoryPages<'s> {
    session: &'s Session<'s>,
    order: HistoryOrder,
    pager: HistoryPager,
}

impl<'s> HistoryPages<'s> {
    pub(super) fn new(
        session: &'s Session<'s>,
        execution: &WorkflowExecution,
        order: HistoryOrder,
    ) -> Self {
        let mut pager = HistoryPager::new(&session.namespace(), execution.clone(), 0);
        pager.request.wait_new_event = order != HistoryOrder::Forward;
        pager.request.set_history_event_filter_type(match order {
            HistoryOrder::CloseEvent => HistoryEventFilterType::CloseEvent,
            _ => HistoryEventFilterType::AllEvent,
        });
        Self { session, order, pager }
    }

    /// The next page, which may be empty. `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<HistoryEvent>>> {
        let session = self.session;
        if self.order == HistoryOrder::Reverse {
            self.pager.backward(|request| async move { session.call(&request).await }).await
        } else {
            self.pager.forward(|request| async move { session.call(&request).await }).await
        }
    }

    /// The first event that `is_match` accepts.
    pub(super) async fn find(
        mut self,
        is_match: &mut dyn FnMut(&HistoryEvent) -> bool,
    ) -> Result<Option<HistoryEvent>> {
        while let Some(events) = self.next().await? {
            if let Some(event) = events.into_iter().find(|event| is_match(event)) {
                return Ok(Some(event));
            }
        }
        Ok(None)
    }
}

/// Waits until a run closes.
pub(super) async fn close_event(
    session: &Session<'_>,
    execution: &WorkflowExecution,
) -> Result<HistoryEvent> {
    let event =
        HistoryPages::new(session, execution, HistoryOrder::CloseEvent).find(&mut |_| true).await?;
    event.ok_or_else(|| ClientError::Outcome("the server sent no event that closes the run".into()))
}

/// The steps of a run, and its last event.
pub(super) async fn steps(
    session: &Session<'_>,
    run: &WorkflowExecution,
) -> Result<(RunSteps, Option<HistoryEvent>)> {
    let (mut steps, mut last) = (RunSteps::default(), None);
    let mut pages = HistoryPages::new(session, run, HistoryOrder::Forward);
    while let Some(mut events) = pages.next().await? {
        events.iter().for_each(|event| steps.fold(event));
        last = events.pop().or(last);
    }
    Ok((steps, last))
}
