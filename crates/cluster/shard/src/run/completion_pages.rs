//! Workflow task completions that are too large for one message. Workers send them in pages.
//!
//! Pages stay in memory until the last one arrives. If they are lost, for example with the shard's
//! leader, the worker gets an error and sends all of them again. It still has the task, so nothing
//! else is lost.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use everspan_proto::{command::Command, workflowservice::RespondWorkflowTaskCompletedRequest};
use everspan_types::{Error, Result, TaskToken};
use prost::Message;

use crate::run::Run;

/// Most pages of one completion. As in the Temporal server.
const PAGES_MAX: i32 = 1_024;
/// Most bytes of buffered pages in one shard.
const SHARD_BYTES_MAX: usize = 256 << 20;

/// Bytes of buffered pages in one shard.
#[derive(Clone, Debug, Default)]
pub(crate) struct Budget(Arc<AtomicUsize>);

/// Bytes reserved from a shard's memory budget for pages of workflow task completions. Dropping this returns them.
#[derive(Debug, Default)]
struct BufferedBytes {
    budget: Budget,
    bytes: usize,
}

impl BufferedBytes {
    /// Reserves more bytes. Returns false if the budget is exceeded.
    fn grow(&mut self, bytes: usize) -> bool {
        let taken = self.budget.0.fetch_add(bytes, Ordering::Relaxed);
        self.bytes += bytes;
        taken + bytes <= SHARD_BYTES_MAX
    }
}

impl Drop for BufferedBytes {
    fn drop(&mut self) {
        self.budget.0.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The pages received so far of one workflow task completion that is too large for one message.
#[derive(Debug)]
pub(crate) struct Pages {
    /// The workflow task that these pages complete.
    task: TaskToken,
    pages: BTreeMap<i32, Vec<Command>>,
    held: BufferedBytes,
}

impl Pages {
    pub(crate) fn bytes(&self) -> usize {
        self.held.bytes
    }
}

/// The result of receiving one page of a workflow task completion.
#[derive(Debug, PartialEq)]
pub(crate) enum PageResult {
    /// The page is buffered; more will follow.
    More,
    /// All pages have arrived. These commands come before those of the last page.
    Whole(Vec<Command>),
    /// The pages together exceed the size limit of a workflow task completion.
    TooLarge,
}

fn check(request: &RespondWorkflowTaskCompletedRequest) -> Result<()> {
    if request.page_number < 0 {
        return Err(Error::invalid(
            "workflow task completion pagination page number must be non-negative",
        ));
    }
    if request.page_number >= PAGES_MAX {
        return Err(Error::InvalidArgument(format!(
            "workflow task completion pagination supports at most {PAGES_MAX} pages"
        )));
    }
    if request.intermediate_page && request.commands.is_empty() {
        return Err(Error::invalid(
            "intermediate workflow task page must carry at least one command",
        ));
    }
    Ok(())
}

/// Handles a page of the completion of `task`. Clears `kept` when its pages are no longer needed.
pub(crate) fn take(
    kept: &mut Option<Pages>,
    task: &TaskToken,
    request: &mut RespondWorkflowTaskCompletedRequest,
    bytes_max: usize,
    budget: &Budget,
) -> Result<PageResult> {
    check(request)?;
    let number = request.page_number;
    if !request.intermediate_page {
        let pages = kept.take().filter(|pages| pages.task == *task);
        let mut pages = pages.ok_or_else(|| {
            Error::PagesLost(format!(
                "workflow task completion buffer lost for attempt {}",
                task.attempt
            ))
        })?;
        // Pages numbered after the last one would otherwise be dropped silently.
        if pages.pages.len() != usize::try_from(number).unwrap_or(usize::MAX)
            || pages.pages.last_key_value().is_some_and(|(last, _)| *last >= number)
        {
            return Err(Error::PagesLost(format!(
                "workflow task completion buffer has {} of {number} pages",
                pages.pages.len()
            )));
        }
        let commands = std::mem::take(&mut pages.pages);
        return Ok(PageResult::Whole(commands.into_values().flatten().collect()));
    }
    kept.take_if(|pages| pages.task != *task);
    let pages = kept.get_or_insert_with(|| Pages {
        task: task.clone(),
        pages: BTreeMap::new(),
        held: BufferedBytes { budget: budget.clone(), bytes: 0 },
    });
    if pages.pages.contains_key(&number) {
        // The worker sent this page again, since it got no reply.
        return Ok(PageResult::More);
    }
    let commands = std::mem::take(&mut request.commands);
    let bytes: usize = commands.iter().map(Message::encoded_len).sum();
    if pages.held.bytes + bytes > bytes_max {
        *kept = None;
        return Ok(PageResult::TooLarge);
    }
    if !pages.held.grow(bytes) {
        *kept = None;
        return Err(Error::PagesLost(format!(
            "workflow task completion buffer memory limit reached while buffering page {number}"
        )));
    }
    pages.pages.insert(number, commands);
    Ok(PageResult::More)
}

impl Run {
    /// Drops the buffered pages of a workflow task completion if that task is no longer running.
    pub(crate) fn drop_stale_pages(&mut self) {
        self.pages.take_if(|pages| self.state.check_workflow_task(&pages.task).is_err());
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use everspan_types::{NamespaceId, RunId, TaskRef};
    use uuid::Uuid;

    use super::*;

    fn task(attempt: i32) -> TaskToken {
        TaskToken {
            namespace: NamespaceId(Uuid::nil()),
            workflow_id: "w".into(),
            run_id: RunId(Uuid::nil()),
            task: TaskRef::Workflow { scheduled_event_id: 2, stamp: 0 },
            attempt,
            started_event_id: 3,
        }
    }

    /// A page whose commands have these types.
    fn page(number: i32, more: bool, kinds: &[i32]) -> RespondWorkflowTaskCompletedRequest {
        RespondWorkflowTaskCompletedRequest {
            page_number: number,
            intermediate_page: more,
            commands: kinds
                .iter()
                .map(|kind| Command { command_type: *kind, ..Command::default() })
                .collect(),
            ..RespondWorkflowTaskCompletedRequest::default()
        }
    }

    fn kinds(taken: Result<PageResult>) -> Vec<i32> {
        match taken.unwrap() {
            PageResult::Whole(commands) => commands.iter().map(|c| c.command_type).collect(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn reordered_and_duplicate_completion_pages_are_reassembled() {
        let (mut kept, budget) = (None, Budget::default());
        for mut page in [page(1, true, &[3]), page(0, true, &[1, 2]), page(1, true, &[9])] {
            assert_eq!(take(&mut kept, &task(1), &mut page, 100, &budget), Ok(PageResult::More));
        }
        assert_eq!(budget.0.load(Ordering::Relaxed), 6);
        let done = take(&mut kept, &task(1), &mut page(2, false, &[4]), 100, &budget);
        assert_eq!(kinds(done), [1, 2, 3]);
        assert_eq!(budget.0.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn missing_completion_pages_fail_with_pages_lost() {
        let budget = Budget::default();
        let lost = |kept: &mut Option<Pages>, attempt, number| {
            let done = take(kept, &task(attempt), &mut page(number, false, &[4]), 100, &budget);
            assert!(matches!(done, Err(Error::PagesLost(_))), "{done:?}");
            assert!(kept.is_none());
        };
        lost(&mut None, 1, 1);
        let with = |numbers: &[i32]| {
            let mut kept = None;
            for number in numbers {
                take(&mut kept, &task(1), &mut page(*number, true, &[1]), 100, &budget).unwrap();
            }
            kept
        };
        lost(&mut with(&[1]), 1, 2);
        lost(&mut with(&[0, 2]), 1, 2);
        lost(&mut with(&[0, 1]), 1, 1);
        // These are pages of the previous attempt.
        lost(&mut with(&[0]), 2, 1);
        assert_eq!(budget.0.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn completion_pages_are_limited_per_completion_and_per_shard() {
        let (mut kept, budget) = (None, Budget::default());
        assert_eq!(
            take(&mut kept, &task(1), &mut page(0, true, &[1]), 3, &budget),
            Ok(PageResult::More)
        );
        let next = take(&mut kept, &task(1), &mut page(1, true, &[1]), 3, &budget);
        assert_eq!(next, Ok(PageResult::TooLarge));
        assert!(kept.is_none());
        let other = BufferedBytes { budget: budget.clone(), bytes: SHARD_BYTES_MAX - 1 };
        budget.0.store(other.bytes, Ordering::Relaxed);
        let full = take(&mut kept, &task(1), &mut page(0, true, &[1]), 3, &budget);
        assert!(matches!(full, Err(Error::PagesLost(_))), "{full:?}");
        drop(other);
        assert_eq!(budget.0.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn invalid_completion_pages_are_rejected() {
        let (mut kept, budget) = (None, Budget::default());
        for mut page in [page(-1, true, &[1]), page(PAGES_MAX, true, &[1]), page(0, true, &[])] {
            let refused = take(&mut kept, &task(1), &mut page, 100, &budget);
            assert!(matches!(refused, Err(Error::InvalidArgument(_))), "{refused:?}");
        }
    }
}
