//! Pauses and resumes all activities of a type or task queue, or all new workflows of a type.

use actix_web::web;
use everspan_admin_api::{PauseWorkRequest, ResumeWorkRequest};
use everspan_proto::workflowservice::DescribeWorkflowRuleRequest;
use everspan_rpcs::batch;
use everspan_types::{
    concurrency::{ConcurrencyScope, StartRate},
    remedy::pause_command,
    rpc::Needs,
    stuck::{PAUSED_BY_RULE, StuckCause},
};
use maud::html;
use tonic::Status;

use super::{
    collection::{self, Collection, EntryForm, FormContent, FormOutcome, FormRequest},
    confirmation::Weight,
};
use crate::{
    frame::SidebarEntry,
    paths::{Address, ROOT},
    pieces::{
        form::{Field, FieldErrors},
        text,
    },
};

/// Paused work shows above the list of executions.
const COLLECTION: Collection = Collection {
    segment: "workflows",
    title: "Executions",
    sidebar_entry: SidebarEntry::Executions,
};

pub(super) fn mount(config: &mut web::ServiceConfig) {
    config
        .service(collection::resource::<PauseWork>(format!("{ROOT}/{{namespace}}/pause/{{work}}")))
        .service(collection::resource::<ResumeWork>(format!(
            "{ROOT}/{{namespace}}/resume/{{work}}"
        )));
}

/// The work that the URL names as in `activity-type=charge`. Fails unless the user may change it.
fn requested_scope(request: &FormRequest) -> Result<ConcurrencyScope, Status> {
    request.visit.check(Needs::Write, Some(&request.namespace))?;
    let (kind, name) = request.id.split_once('=').unwrap_or_default();
    let name_if = |own: &str| (kind == own).then(|| name.to_owned());
    let (queue, activity) = (name_if("task-queue"), name_if("activity-type"));
    ConcurrencyScope::of(queue, activity, name_if("workflow-type"), None, false).map_err(|_| {
        Status::not_found("the address names no activity type, task queue or workflow type")
    })
}

struct PauseWork;

impl EntryForm for PauseWork {
    const COLLECTION: Collection = COLLECTION;

    async fn content(request: &FormRequest, _: &FieldErrors) -> Result<FormContent, Status> {
        let (FormRequest { namespace, id, sent, .. }, scope) = (request, requested_scope(request)?);
        Ok(FormContent {
            title: format!("Pause the {scope}?"),
            text: html! {
                @if scope.counts_activities() {
                    p { "They start no further attempt and use up no retry until you resume them. Running attempts finish." }
                } @else {
                    p { "New ones wait until you resume them. Workflows that have begun continue." }
                }
                p {
                    "The timeouts of activities stop, but those of workflows keep running. This command also counts the \
                     workflows that would reach one: "
                    code { (pause_command("pause", namespace, &scope).unwrap_or_default()) }
                }
            },
            to: Address::within(namespace, &["pause", id]).get(),
            fields: html! { (Field::new("reason", "Reason").value(sent.word("reason"))) },
            button: "Pause",
            weight: Weight::Usual,
        })
    }

    async fn submit(request: &FormRequest) -> Result<FormOutcome, Status> {
        let FormRequest { visit, namespace, sent, .. } = request;
        let pause = PauseWorkRequest {
            namespace: namespace.clone(),
            scope: Some((&requested_scope(request)?).into()),
            reason: sent.word("reason").to_owned(),
            identity: visit.identity(),
        };
        Ok(FormOutcome::of_save(visit.admin().pause_work(pause).await))
    }
}

struct ResumeWork;

impl EntryForm for ResumeWork {
    const COLLECTION: Collection = COLLECTION;

    async fn content(request: &FormRequest, wrong: &FieldErrors) -> Result<FormContent, Status> {
        let (FormRequest { namespace, id, sent, .. }, scope) = (request, requested_scope(request)?);
        let rate = Field::new("rate", "Rate").value(sent.word("rate")).wrong(wrong.of("rate"));
        Ok(FormContent {
            title: format!("Resume the {scope}?"),
            text: html! {
                @if scope.activity_type().is_some() {
                    p { "If a rule has paused some, delete it first. This then also unpauses those that users have paused one by one." }
                }
            },
            to: Address::within(namespace, &["resume", id]).get(),
            fields: html! {
                (rate.placeholder("All at once"))
                p."hint soft small" { "Starts per period, such as " code { "50/s" } ". The rate ends when the backlog is gone." }
            },
            button: "Resume",
            weight: Weight::Usual,
        })
    }

    async fn submit(request: &FormRequest) -> Result<FormOutcome, Status> {
        let (FormRequest { visit, namespace, sent, .. }, scope) =
            (request, requested_scope(request)?);
        let mut wrong = FieldErrors::default();
        let rate =
            Some(sent.word("rate")).filter(|typed| !typed.is_empty()).map(str::parse::<StartRate>);
        let rate = wrong.read_or_default(
            "rate",
            rate.transpose().map_err(|error| text::capital(&error.to_string())),
        );
        if !wrong.is_empty() {
            return Ok(FormOutcome::Invalid(wrong));
        }
        let resume = async {
            let request = ResumeWorkRequest {
                namespace: namespace.clone(),
                scope: Some((&scope).into()),
                rate: rate.map(Into::into),
            };
            visit.admin().resume_work(request).await?;
            let by_rule = visit.stuck(namespace).await.paused.into_iter().find(|group| {
                group.cause == StuckCause::ActivitiesPaused
                    && group.resume_scope.as_ref() == Some(&scope)
            });
            let Some(paused) = by_rule else { return Ok(()) };
            let rule_id = paused.identity.trim_start_matches(PAUSED_BY_RULE).to_owned();
            let rule = DescribeWorkflowRuleRequest { namespace: namespace.clone(), rule_id };
            if visit.call(&rule).await.is_ok() {
                return Err(Status::failed_precondition(batch::rule_exists_text(&rule.rule_id)));
            }
            let name = (namespace.clone(), visit.request_id());
            visit
                .call(&batch::unpause_all(name, &paused.subject, visit.identity(), rate))
                .await
                .map(drop)
        };
        Ok(FormOutcome::of_save(resume.await))
    }
}
