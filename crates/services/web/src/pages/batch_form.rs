//! The form that starts a batch job: a change of all executions that match a filter.

use actix_web::{HttpResponse, web};
use everspan_proto::{
    batch::{
        BatchOperationCancelActivities, BatchOperationCancelNexusOperations,
        BatchOperationCancellation, BatchOperationReset, BatchOperationSignal,
        BatchOperationTerminateActivities, BatchOperationTerminateNexusOperations,
        BatchOperationTermination,
    },
    common::{ResetOptions, reset_options::Target},
    workflowservice::{self as api, start_batch_operation_request::Operation},
};
use everspan_rpcs::batch::ReplacedRuns;
use everspan_types::retry_now;
use maud::{Html, html};

use super::{
    batch_reset,
    batches::RETRY_JOB_PREFIX,
    confirmation::{ConfirmationForm, Weight},
    failures,
};
use crate::{
    answer,
    extract::{Change, Segments},
    fetch::lists,
    filter::StateChoice,
    frame::{Frame, SidebarEntry},
    listing::{ExecutionKind, KINDS},
    paths::{Address, ROOT},
    pieces::{
        form::{self, Field, FormFields},
        text,
    },
    problem::{self, Problem},
    visit::Visit,
};

/// The checkbox by which a user agrees to more executions than the form has counted.
const INCLUDES_LATER: &str = "later";

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let path = format!("{ROOT}/{{namespace}}/batches/new");
    config.service(web::resource(path).route(web::get().to(show_form)).route(web::post().to(send)));
}

/// An operation that a batch job applies to many executions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bulk {
    Signal,
    Retry,
    Reset,
    Cancel,
    Terminate,
}

impl Bulk {
    const ALL: [Self; 5] = [Self::Signal, Self::Retry, Self::Reset, Self::Cancel, Self::Terminate];

    fn name(self) -> &'static str {
        match self {
            Self::Signal => "Signal",
            Self::Retry => "Retry",
            Self::Reset => "Reset",
            Self::Cancel => "Cancel",
            Self::Terminate => "Terminate",
        }
    }

    fn read(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|bulk| bulk.name().eq_ignore_ascii_case(name))
    }

    fn is_for(self, kind: ExecutionKind) -> bool {
        match kind {
            ExecutionKind::Workflow => true,
            ExecutionKind::Activity | ExecutionKind::Operation => {
                matches!(self, Self::Cancel | Self::Terminate)
            }
        }
    }

    /// True if the batch operation also applies to closed executions. Other operations skip closed executions.
    fn changes_closed(self) -> bool {
        self == Self::Reset
    }

    /// True if the user must type the number of executions to confirm.
    fn is_destructive(self) -> bool {
        !matches!(self, Self::Signal | Self::Retry)
    }

    fn address(self, namespace: &str, kind: ExecutionKind, filter: &str) -> String {
        let address = Address::within(namespace, &["batches", "new"]).with("do", self.name());
        address.with("kind", kind.segment()).with("query", filter).get()
    }

    fn effect(self) -> &'static str {
        match self {
            Self::Signal => "Each workflow receives the signal once.",
            Self::Retry => {
                "Failing workflow tasks, and activities that are waiting for a retry, get their next attempt now. \
                 The attempt counts against an activity's retry policy, so deploy your fix first. Running and paused \
                 activities are not affected."
            }
            Self::Reset => {
                "Each workflow restarts from its last workflow task, in a new run. Finished work keeps its result; \
                 work in progress runs again. Signals are sent again. The reset fails for a run that a later run has \
                 already replaced, and leaves that workflow alone."
            }
            Self::Cancel => {
                "Each execution receives a cancellation request, and can clean up first."
            }
            Self::Terminate => {
                "They end immediately: they cannot clean up, and this cannot be undone."
            }
        }
    }
}

/// The URL of the form that retries a filter's running workflows immediately.
pub(super) fn retry_address(namespace: &str, filter: &str) -> String {
    Bulk::Retry.address(namespace, ExecutionKind::Workflow, filter)
}

/// Draws the "Change all" menu of batch operations above a filtered list.
pub(super) fn menu(namespace: &str, kind: ExecutionKind, filter: &str, count: Option<u64>) -> Html {
    let bulks: Vec<Bulk> = Bulk::ALL.into_iter().filter(|bulk| bulk.is_for(kind)).collect();
    let to = |bulk: Bulk| bulk.address(namespace, kind, filter);
    html! {
        @if !bulks.is_empty() {
            details.menu {
                summary { "Change all" @if let Some(count) = count { " " (text::number(count)) } }
                ul {
                    @for bulk in bulks {
                        li { a.fail[bulk == Bulk::Terminate] href=(to(bulk)) { (bulk.name()) @if bulk == Bulk::Retry { " now" } "…" } }
                    }
                }
            }
        }
    }
}

#[derive(Clone, Debug, Default, serde::Deserialize)]
#[serde(default)]
struct BulkParameters {
    #[serde(rename = "do")]
    bulk: String,
    kind: String,
    query: String,
}

impl BulkParameters {
    fn read(&self) -> Option<(Bulk, ExecutionKind)> {
        let kind = KINDS.into_iter().find(|kind| kind.segment() == self.kind)?;
        Some((Bulk::read(&self.bulk)?, kind)).filter(|(bulk, kind)| bulk.is_for(*kind))
    }
}

/// The numbers of the executions that match a filter.
struct BulkMatches {
    /// Those that the job changes.
    count: u64,
    /// Those that it skips because they have closed.
    closed: u64,
    failed: u64,
    replaced: ReplacedRuns,
}

impl BulkMatches {
    async fn count(
        visit: &Visit,
        namespace: &str,
        (bulk, kind): (Bulk, ExecutionKind),
        filter: &str,
    ) -> Result<Self, tonic::Status> {
        let counts = lists::count(visit, kind, namespace, filter).await?;
        let matches = StateChoice::All.count(&counts);
        let count =
            if bulk.changes_closed() { matches } else { StateChoice::Running.count(&counts) };
        let mut replaced = ReplacedRuns::default();
        if bulk == Bulk::Reset {
            replaced = ReplacedRuns::find(
                namespace,
                filter,
                async |list| visit.call(&list).await.ok(),
                async |describe| visit.call(&describe).await.ok(),
            )
            .await;
        }
        let (closed, failed) = (matches - count, StateChoice::Failed.count(&counts));
        Ok(Self { count: count.saturating_sub(replaced.count), closed, failed, replaced })
    }
}

async fn show_form(
    Segments([namespace]): Segments<1>,
    params: web::Query<BulkParameters>,
    visit: Visit,
) -> HttpResponse {
    confirmation_page(&visit, &namespace, &params, &FormFields(Vec::new()), "").await
}

async fn confirmation_page(
    visit: &Visit,
    namespace: &str,
    params: &BulkParameters,
    sent: &FormFields,
    refused: &str,
) -> HttpResponse {
    let frame = Frame::read(visit, Some(namespace)).await;
    let Some((bulk, kind)) = params.read() else {
        let list = Address::within(namespace, &["workflows"]).get();
        return answer::redirect(&list);
    };
    // The confirmation names the number, so it must be right: it is counted now.
    let BulkMatches { count, closed, failed, replaced } =
        match BulkMatches::count(visit, namespace, (bulk, kind), &params.query).await {
            Ok(matches) => matches,
            Err(status) => return answer::page(visit, &frame, &Problem::from(status).screen()),
        };
    let number = format!("{}{}", replaced.qualifier(), text::number(count));
    let many = if count == 1 { kind.one().to_owned() } else { kind.name().to_lowercase() };
    let back = Address::within(namespace, &[kind.segment()]).with("query", &params.query).get();
    if count == 0 && bulk == Bulk::Retry && failed > 0 {
        return answer::redirect(&failures::address(namespace, &params.query).get());
    }
    if count == 0 {
        let title = format!("There is nothing to {}", bulk.name().to_lowercase());
        let why = match closed {
            _ if replaced.count > 0 => "Later runs have replaced all that match.".to_owned(),
            0 => format!("No {} matches.", kind.one()),
            _ => format!("Every {} that matches has closed.", kind.one()),
        };
        let problem = Problem::new(actix_web::http::StatusCode::OK, title, why);
        return answer::page(visit, &frame, &problem.screen());
    }
    let preview = match bulk {
        Bulk::Reset => batch_reset::preview(visit, namespace, &params.query, count).await,
        _ => html! {},
    };
    let confirmation = ConfirmationForm {
        back: html! { p { a.link href=(back) { "Executions" } } },
        title: &format!("{} {number} {many}?", bulk.name()),
        text: html! {
            p {
                @if params.query.is_empty() { "All in the namespace. " }
                @else { "All that match " code { (params.query) } ". " }
                (bulk.effect())
            }
            (preview)
            @if closed > 0 {
                p.soft {
                    (text::number(closed))
                    @if closed == 1 { " more has closed, and stays as it is." }
                    @else { " more have closed, and stay as they are." }
                }
            }
            @if replaced.count > 0 {
                p.soft { "Later runs have replaced " (text::number(replaced.count)) " more." }
            }
            @if bulk == Bulk::Reset && failed > 0 {
                p.wait {
                    (text::number(failed)) " of the matches failed, and this reset keeps the failure of an activity, \
                        child workflow or Nexus operation. "
                    a href=(failures::address(namespace, &params.query).get()) { "Retry from the point of failure" }
                    " instead."
                }
            }
        },
        refused,
        to: &Address::within(namespace, &["batches", "new"]).get(),
        fields: html! {
            @for (name, value) in [("do", &params.bulk), ("kind", &params.kind), ("query", &params.query)] {
                input type="hidden" name=(name) value=(value);
            }
            input type="hidden" name="count" value=(count);
            @if bulk == Bulk::Signal {
                (Field::new("signal", "Name of the signal").value(sent.get("signal")).required())
                (form::json("input", "Input, as JSON", &sent.json("input")))
            }
            @if bulk == Bulk::Retry {
                input type="hidden" name="reason" value="Retry now";
            } @else {
                (Field::new("reason", "Reason").value(sent.get("reason")).required())
            }
            // Otherwise nobody could stop a flood of new executions.
            @if sent.get("count").parse().is_ok_and(|confirmed: u64| count > confirmed) {
                (form::tick(INCLUDES_LATER, "Include any that match until the job starts", sent.is_on(INCLUDES_LATER)))
            }
            @if bulk.is_destructive() {
                (Field::new("sure", &format!("Type {count} to confirm")).required())
            }
        },
        leave: ("Go back", &back),
        button: &format!("{} {number} {many}", bulk.name()),
        weight: if bulk == Bulk::Terminate { Weight::Danger } else { Weight::Usual },
    };
    answer::page(visit, &frame, &confirmation.screen(visit, SidebarEntry::Executions))
}

/// Builds the batch operation from the submitted form.
///
/// # Errors
/// If the signal's input is not valid JSON.
fn operation(
    (bulk, kind): (Bulk, ExecutionKind),
    sent: &FormFields,
    visit: &Visit,
) -> Result<Operation, String> {
    let (identity, reason) = (visit.identity(), sent.word("reason").to_owned());
    Ok(match (bulk, kind) {
        (Bulk::Terminate, ExecutionKind::Activity) => {
            Operation::TerminateActivitiesOperation(BatchOperationTerminateActivities {
                identity,
                reason,
            })
        }
        (_, ExecutionKind::Activity) => {
            Operation::CancelActivitiesOperation(BatchOperationCancelActivities {
                identity,
                reason,
            })
        }
        (Bulk::Terminate, ExecutionKind::Operation) => {
            let terminate = BatchOperationTerminateNexusOperations { identity, reason };
            Operation::TerminateNexusOperationsOperation(terminate)
        }
        (_, ExecutionKind::Operation) => {
            let cancel = BatchOperationCancelNexusOperations { identity, reason };
            Operation::CancelNexusOperationsOperation(cancel)
        }
        (Bulk::Terminate, _) => Operation::TerminationOperation(BatchOperationTermination {
            identity,
            ..Default::default()
        }),
        (Bulk::Cancel, _) => {
            Operation::CancellationOperation(BatchOperationCancellation { identity })
        }
        (Bulk::Signal, _) => Operation::SignalOperation(BatchOperationSignal {
            signal: sent.word("signal").to_owned(),
            input: visit.payloads(sent, "input")?,
            identity,
            ..Default::default()
        }),
        (Bulk::Retry, _) => {
            Operation::UpdateWorkflowOptionsOperation(retry_now::batch_operation(identity))
        }
        (Bulk::Reset, _) => {
            let options =
                ResetOptions { target: Some(Target::LastWorkflowTask(())), ..Default::default() };
            let reset =
                BatchOperationReset { identity, options: Some(options), ..Default::default() };
            Operation::ResetOperation(reset)
        }
    })
}

async fn send(Segments([namespace]): Segments<1>, Change { visit, sent }: Change) -> HttpResponse {
    let params = BulkParameters {
        bulk: sent.get("do").to_owned(),
        kind: sent.get("kind").to_owned(),
        query: sent.get("query").to_owned(),
    };
    let again = async |refused: &str| {
        confirmation_page(&visit.for_resubmission(&sent), &namespace, &params, &sent, refused).await
    };
    let Some(what) = params.read() else { return again("").await };
    if what.0.is_destructive() && sent.word("sure").replace(',', "") != sent.get("count") {
        return again("The number does not match. Nothing has changed.").await;
    }
    let operation = match operation(what, &sent, &visit) {
        Ok(operation) => operation,
        Err(reason) => return again(&reason).await,
    };
    let prefix = if what.0 == Bulk::Retry { RETRY_JOB_PREFIX } else { "" };
    let job = format!("{prefix}{}", visit.request_id());
    // The API takes no empty filter.
    let all = format!("{} IS NOT NULL", what.1.fields().0);
    let start = api::StartBatchOperationRequest {
        namespace: namespace.clone(),
        visibility_query: if params.query.is_empty() { all } else { params.query.clone() },
        job_id: job.clone(),
        reason: sent.word("reason").to_owned(),
        operation: Some(operation),
        ..Default::default()
    };
    let start = async {
        let words = |status| problem::words(&status).to_owned();
        if !sent.is_on(INCLUDES_LATER) {
            let now =
                BulkMatches::count(&visit, &namespace, what, &params.query).await.map_err(words)?;
            let more = now.count.saturating_sub(sent.get("count").parse().unwrap_or(0));
            if more > 0 {
                return Err(format!(
                    "{} more than you confirmed now match. Nothing has changed.",
                    text::number(more)
                ));
            }
        }
        visit.call(&start).await.map_err(words)
    };
    if let Err(reason) = start.await {
        // If the form arrived twice, the job exists.
        let describe = api::DescribeBatchOperationRequest {
            namespace: namespace.clone(),
            job_id: job.clone(),
        };
        if visit.call(&describe).await.is_err() {
            return again(&reason).await;
        }
    }
    answer::redirect(&Address::within(&namespace, &["batches", &job]).get())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_menu_offers_no_signal_for_activities_or_nexus_operations() {
        let html = menu("shop", ExecutionKind::Activity, "A = 1", Some(212)).into_string();
        assert!(
            html.contains("Change all 212")
                && html.contains("do=Terminate&amp;kind=activities&amp;query=A%20%3D%201")
        );
        assert!(!html.contains("Signal"), "{html}");
        let html = menu("shop", ExecutionKind::Operation, "", None).into_string();
        assert!(html.contains("Terminate") && !html.contains("Signal"), "{html}");
    }

    #[test]
    fn batch_form_accepts_only_operations_valid_for_execution_kind() {
        let params = |bulk: &str, kind: &str| {
            BulkParameters { bulk: bulk.into(), kind: kind.into(), ..BulkParameters::default() }
                .read()
        };
        assert_eq!(
            params("terminate", "workflows"),
            Some((Bulk::Terminate, ExecutionKind::Workflow))
        );
        assert_eq!(params("reset", "activities"), None);
        assert_eq!(params("", "workflows"), None);
    }
}
