//! Compares one run on both servers.

use everspan_admin_api::{ImportOrder, ImportStage};
use everspan_history::next_run_id;
use everspan_proto::{
    common::WorkflowExecution,
    enums::EventType,
    history::{HistoryEvent, history_event::Attributes},
};
use tokio::time::sleep;

use super::Verification;
use crate::{
    duplicate_runs::DuplicateRunAction,
    error::{Error, Result, none_if_missing},
    family::{SETTLE_ATTEMPTS_MAX, SETTLE_POLL_INTERVAL},
    histories::{self, HistoryReader},
    lists,
    merge::{is_message, is_signal, time, was_open},
    migration::Migration,
    move_blockers::{self, Requests},
    report::Purpose,
    source::{Ending, Member},
    steps::{SourceStatus, TargetStatus},
    target::target_status,
    unknown_fields,
};

/// What the comparison found in one run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Finding {
    /// It has moved whole, gone back, or been merged.
    Verified,
    /// It closed on the old server, and no migration did that.
    Closed,
    /// It is open only on the old server.
    Remaining,
    /// Another move fixes this.
    Unfinished(String),
    Fault(String),
    Warning(String),
}

/// The server that wrote an event.
#[derive(Clone, Copy, Debug)]
enum Side {
    Old,
    New,
}

impl<T> Verification<'_, T> {
    pub(super) async fn status_on_target(&self, run: &WorkflowExecution) -> Result<TargetStatus> {
        let on_target =
            none_if_missing(self.migration.target().order(run, ImportOrder::Look).await)?;
        Ok(on_target.as_ref().map_or(TargetStatus::Missing, target_status))
    }

    pub(super) async fn findings(&self, member: &Member) -> Result<Vec<Finding>> {
        let on_target = self.status_on_target(&member.execution).await?;
        let is_copy = async || {
            let run = self.migration.target().order(&member.execution, ImportOrder::Look).await?;
            Result::<_>::Ok(run.stage() == ImportStage::None)
        };
        let destination = self.migration.to.destination().await?;
        let fault = |why: &str| Finding::Fault(why.to_owned());
        let finding = match (member.on_source, &member.ending, on_target) {
            (SourceStatus::Open, _, TargetStatus::Begun) => {
                Finding::Fault(self.migration.on_both_servers(member).await?)
            }
            (SourceStatus::Open, ..) if self.report.lock().is_refused(&member.execution) => {
                Finding::Remaining
            }
            (
                SourceStatus::Ended,
                Some(Ending::Moved(to)),
                TargetStatus::Arriving | TargetStatus::Ready,
            ) if to.differs_from(destination) => Finding::Fault(format!(
                "it was migrated to {to}, but the new server also has a suspended copy: delete that copy"
            )),
            (_, _, TargetStatus::Arriving | TargetStatus::Ready) => Finding::Unfinished(
                "its migration was interrupted, and its copy is suspended".into(),
            ),
            (SourceStatus::Open, _, TargetStatus::Missing) => self.compare_open(member).await?,
            (SourceStatus::Ended, _, TargetStatus::Begun) => {
                return self.compare_moved(member).await;
            }
            (SourceStatus::Ended, Some(Ending::Moved(to)), _) if !to.is(destination) => {
                Finding::Warning(format!("it was migrated to {to}, and is not on the new server"))
            }
            (SourceStatus::Ended, ..) => fault(
                "it has ended on the old server, and is not on the new one: unless it was deleted on purpose, \
                 reset it on the old server",
            ),
            (SourceStatus::Continued, Some(Ending::Moved(_)), TargetStatus::Begun)
                if !is_copy().await? =>
            {
                fault(
                    "it has resumed on the new server, and a reset has restarted it on the old server: terminate one",
                )
            }
            (SourceStatus::Continued, Some(Ending::Moved(_)), _) => {
                self.compare_returned(member).await?
            }
            (SourceStatus::Closed, Some(Ending::Merged), _) => self.compare_merged(member).await?,
            (SourceStatus::Closed, Some(Ending::Dropped), _) => {
                match self.source_events(&member.execution, is_message).await?.len() {
                    0 => Finding::Verified,
                    count => Finding::Warning(format!(
                        "it was terminated as a duplicate run, and no workflow got its {count} signals"
                    )),
                }
            }
            (_, Some(Ending::Displaced), _) => {
                match self.migration.displaced_signals(member).await?.len() {
                    0 => Finding::Closed,
                    count => Finding::Fault(format!(
                        "an undo ended this duplicate run, and its workflow lacks {count} of its signals: repeat \
                         the undo, or send them again and delete the duplicate run"
                    )),
                }
            }
            (SourceStatus::Closed | SourceStatus::Continued, ..) => Finding::Closed,
        };
        Ok(vec![finding])
    }

    async fn source_events(
        &self,
        run: &WorkflowExecution,
        is_match: impl Fn(&HistoryEvent) -> bool,
    ) -> Result<Vec<HistoryEvent>> {
        histories::matching_events(&self.migration.from, &self.migration.namespace, run, is_match)
            .await
    }

    async fn compare_open(&self, member: &Member) -> Result<Finding> {
        Ok(match self.migration.duplicate_run_action(member).await {
            Ok(DuplicateRunAction::Move) => Finding::Remaining,
            // Clients that still use the old address start duplicate runs without end.
            Ok(_) | Err(Error::Invalid(_)) if self.purpose == Purpose::Move => Finding::Remaining,
            Ok(_) => Finding::Unfinished(
                "it started on the old server after its workflow was migrated".into(),
            ),
            Err(Error::Invalid(why)) => Finding::Fault(why),
            Err(error) => return Err(error),
        })
    }

    async fn compare_merged(&self, duplicate_run: &Member) -> Result<Finding> {
        let mut attempts = 0;
        loop {
            let Some(missing) = self.migration.missing_messages(duplicate_run).await? else {
                let why = "its signals cannot be compared: the run that got them is deleted";
                return Ok(Finding::Warning(why.into()));
            };
            let missing = missing.len();
            if missing == 0 {
                return Ok(Finding::Verified);
            }
            // A signal enters the history when the worker has finished its task.
            attempts += 1;
            if attempts > SETTLE_ATTEMPTS_MAX {
                let why = format!("{missing} of its signals are missing on the new server");
                return Ok(Finding::Unfinished(why));
            }
            sleep(SETTLE_POLL_INTERVAL).await;
        }
    }

    /// Compares a run that went back with the one that its reset began.
    async fn compare_returned(&self, member: &Member) -> Result<Finding> {
        let next = member.sibling(&member.next_run.clone().unwrap_or_default());
        let signal = |event: &HistoryEvent| match &event.attributes {
            Some(Attributes::WorkflowExecutionSignaledEventAttributes(a)) => {
                Some((a.signal_name.clone(), a.input.clone()))
            }
            _ => None,
        };
        let before = self.source_events(&member.execution, is_signal).await?;
        let Some(after) = none_if_missing(self.source_events(&next, is_signal).await)? else {
            return Ok(Finding::Verified);
        };
        self.later_runs.lock().push(next);
        Ok(match before.iter().map(signal).eq(after.iter().take(before.len()).map(signal)) {
            true => Finding::Verified,
            false => {
                Finding::Fault("the run created by its reset lacks some of its signals".into())
            }
        })
    }

    async fn compare_moved(&self, member: &Member) -> Result<Vec<Finding>> {
        let mut findings = self.compare_histories(member).await?;
        // Only a worker or a client that was faster than the command brings these about.
        let late = move_blockers::blocker(&member.description).or(member.distant_relative.clone());
        findings.extend(late.map(|why| Finding::Fault(format!("it was migrated, although {why}"))));
        findings.extend(self.closed_duplicate_runs(member).await?);
        if !findings.iter().any(|finding| matches!(finding, Finding::Fault(_))) {
            findings.push(Finding::Verified);
        }
        Ok(findings)
    }

    /// Checks that the history on this server begins with that of the old server, except for its end.
    async fn compare_histories(&self, member: &Member) -> Result<Vec<Finding>> {
        let Migration { from, to, namespace, .. } = self.migration;
        let mut old = HistoryReader::new(from, namespace, &member.execution);
        let mut new = HistoryReader::new(to, namespace, &member.execution);
        let (mut copies, mut requests) = (Vec::new().into_iter(), Requests::default());
        let mut findings = Vec::new();
        while let Some(page) = old.next().await? {
            let is_end =
                |e: &&HistoryEvent| e.event_type() == EventType::WorkflowExecutionTerminated;
            for event in page.iter().filter(|event| !is_end(event)) {
                requests.record(event);
                findings.extend(self.lost_message(event, Side::Old).await?);
                while copies.len() == 0
                    && let Some(page) = new.next().await?
                {
                    copies = page.into_iter();
                }
                if !copies.next().is_some_and(|copy| is_same_event(event, &copy)) {
                    let why =
                        format!("its history on the new server lacks event {}", event.event_id);
                    return Ok(vec![Finding::Fault(why)]);
                }
            }
        }
        let mut next = self.check_messages(new, copies.collect(), &mut findings).await?;
        while let Some(run_id) = next {
            let run = member.sibling(&run_id);
            let reader = HistoryReader::new(to, namespace, &run);
            next = none_if_missing(self.check_messages(reader, Vec::new(), &mut findings).await)?
                .flatten();
        }
        let dropped = (!old.unknown_fields.is_empty()).then(|| {
            format!(
                "it was migrated without {}",
                unknown_fields::format_fields(&old.unknown_fields)
            )
        });
        let unsure = requests
            .in_progress()
            .map(|what| format!("it was migrated while {what}: check that this arrived once"));
        findings.extend(dropped.into_iter().chain(unsure).map(Finding::Warning));
        Ok(findings)
    }

    /// Finds the lost messages in `page` and in the rest of a history on this server. Returns the chain's next run.
    async fn check_messages(
        &self,
        mut reader: HistoryReader<'_>,
        mut page: Vec<HistoryEvent>,
        findings: &mut Vec<Finding>,
    ) -> Result<Option<String>> {
        let mut next = None;
        loop {
            for event in &page {
                findings.extend(self.lost_message(event, Side::New).await?);
                next = next_run_id(event).map(str::to_owned);
            }
            let Some(more) = reader.next().await? else { return Ok(next) };
            page = more;
        }
    }

    /// Checks whether an event records a message that failed because its receiver was on the other server.
    async fn lost_message(&self, event: &HistoryEvent, side: Side) -> Result<Option<Finding>> {
        let receiver = match &event.attributes {
            Some(Attributes::SignalExternalWorkflowExecutionFailedEventAttributes(a)) => {
                &a.workflow_execution
            }
            Some(Attributes::RequestCancelExternalWorkflowExecutionFailedEventAttributes(a)) => {
                &a.workflow_execution
            }
            _ => &None,
        };
        let Some(receiver) = receiver.as_ref().filter(|run| !run.workflow_id.is_empty()) else {
            return Ok(None);
        };
        let Some(source_run) =
            none_if_missing(self.migration.source().inspect(receiver, None).await)?
        else {
            return Ok(None);
        };
        let at = time(event.event_time.as_ref());
        let was_open_then = source_run.info().is_some_and(|info| was_open(info, at));
        let had_begun = source_run.info().is_some_and(|info| time(info.start_time.as_ref()) <= at);
        let is_lost = match side {
            Side::Old => source_run.on_source == SourceStatus::Ended && had_begun && !was_open_then,
            Side::New => was_open_then,
        };
        Ok(is_lost.then(|| {
            Finding::Fault(format!(
                "its signal or cancel request to {:?} failed in event {}, while that workflow was on the other server",
                receiver.workflow_id, event.event_id
            ))
        }))
    }

    /// Finds the later runs on the old server that have closed there, and that did work or got signals.
    async fn closed_duplicate_runs(&self, member: &Member) -> Result<Vec<Finding>> {
        let Migration { from, to, namespace, .. } = self.migration;
        let source = self.migration.source();
        let latest = none_if_missing(source.describe(&member.execution.workflow_id, "").await)?;
        let latest = latest.and_then(|latest| latest.workflow_execution_info);
        let Some(latest) = latest.filter(|info| info.execution.as_ref() != Some(&member.execution))
        else {
            return Ok(Vec::new());
        };
        self.later_runs.lock().extend(latest.execution.clone());
        let query = lists::runs_of(&member.execution.workflow_id);
        let on_target = lists::all(to, namespace, &query).await?;
        let ended = time(member.info().and_then(|info| info.close_time.as_ref()));
        let mut duplicate_runs = lists::all(from, namespace, &query).await?;
        duplicate_runs.retain(|duplicate_run| duplicate_run.execution != latest.execution);
        let mut findings = Vec::new();
        for duplicate_run in duplicate_runs.into_iter().chain([latest]) {
            let began = time(duplicate_run.start_time.as_ref());
            let overlaps = on_target
                .iter()
                .any(|run| run.execution != duplicate_run.execution && was_open(run, began));
            let run = duplicate_run.execution.unwrap_or_default();
            if duplicate_run.close_time.is_none() || began < ended || run == member.execution {
                continue;
            }
            let Some(duplicate_run) = none_if_missing(source.inspect(&run, None).await)? else {
                continue;
            };
            if !matches!(duplicate_run.ending, None | Some(Ending::ByParent)) {
                continue;
            }
            let is_work = |event: &HistoryEvent| {
                is_message(event) || event.event_type() == EventType::WorkflowTaskCompleted
            };
            let what = match self.source_events(&run, is_work).await? {
                events if events.is_empty() => continue,
                events if events.iter().all(is_message) => "closed with signals",
                _ => "ran",
            };
            let what = format!("its duplicate run {} {what} on the old server", run.run_id);
            findings.push(match overlaps {
                true => Finding::Fault(format!(
                    "{what} while the workflow was open on the new server: review what it did, then delete the \
                     duplicate run on the old server"
                )),
                false => Finding::Warning(format!("{what} after the workflow had closed on the new server")),
            });
        }
        Ok(findings)
    }
}

fn is_same_event(event: &HistoryEvent, copy: &HistoryEvent) -> bool {
    (event.event_id, event.event_type, &event.attributes)
        == (copy.event_id, copy.event_type, &copy.attributes)
}
