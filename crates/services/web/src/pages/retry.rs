//! Retries the failed runs with one cause, each from its own failed step.
//!
//! This is no batch job: the API's job resets all runs to the same kind of point, and does not record why it left one
//! out. The form names each run with its point, so a retry does what its preview showed, and is idempotent.

use std::{
    collections::{BTreeMap, HashSet},
    time::Duration,
};

use actix_web::{HttpResponse, http::StatusCode, web};
use everspan_history::reset::{
    self, FailedStep, ResetBase, ResetEffect, RetryPlan, StepCounts, count_steps,
};
use everspan_types::rpc::Needs;
use futures::{StreamExt, stream};
use maud::{Html, html};
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use super::{
    confirmation::{ConfirmationForm, Weight},
    failures,
    reset::{effects, sentences},
};
use crate::{
    answer,
    extract::{Change, Segments},
    fetch::{
        self,
        failed::{AT_ONCE, FailureGroup, FailureScan},
        reader,
        reset::run_id,
        watch,
    },
    frame::{Frame, Screen, SidebarEntry},
    paths::{self, Address, ROOT},
    pieces::{
        form::{self, Field, FormFields},
        line::Sentence,
        mark::Mark,
        text,
    },
    problem::{self, Problem},
    run::{RunName, reset::ResetPreview},
    visit::Visit,
};

/// Most failed runs that this page groups by cause. It reads the latest ones.
const SCANNED_MAX: usize = 10_000;
/// Most causes on the page.
const CAUSES_MAX: usize = 100;
/// Most runs that one submission retries.
const RUNS_MAX: usize = 500;
/// Most characters of a run's warnings that are repeated on the result page.
const WARNINGS_MAX: usize = 300;
/// Most steps in the choice of where to go back to.
const STEPS_MAX: usize = 100;
/// Time limit for reading the causes, and again for reading the histories.
const READ_MAX: Duration = Duration::from_secs(10);

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let path = format!("{ROOT}/{{namespace}}/retry");
    config.service(web::resource(path).route(web::get().to(show)).route(web::post().to(send)));
}

#[derive(Debug, Default, serde::Deserialize)]
#[serde(default)]
struct RetryParameters {
    query: String,
    /// The key of the failure cause whose runs are to be retried. If it is empty, the page lists the causes.
    cause: String,
    /// The name of the step to go back to. If it is empty, each run goes back to its failure.
    from: String,
}

/// A run that the retry form lists: its workflow ID, its run ID, the event to reset to, and the reset's warnings.
type RetryTarget = (String, String, i64, String);

/// The reset point of one failed run, and a preview of its retry.
struct PlannedRetry {
    point: i64,
    preview: ResetPreview,
    /// True if the workflow's own code failed, rather than an activity, child workflow or Nexus operation.
    is_code: bool,
    /// True if the failed step runs again with its original input and options.
    keeps_input: bool,
    restarted_children: Vec<String>,
    /// The steps that the run can go back to.
    step_names: Vec<String>,
}

impl PlannedRetry {
    fn warnings(&self) -> Sentence {
        let all = self.preview.warnings.iter().cloned();
        all.reduce(|all, one| all.plain(" ").and(one)).unwrap_or_default()
    }
}

async fn answer(visit: &Visit, namespace: &str, screen: Result<Screen, Problem>) -> HttpResponse {
    let frame = Frame::read(visit, Some(namespace)).await;
    answer::page(visit, &frame, &screen.unwrap_or_else(|problem| problem.screen()))
}

async fn show(
    Segments([namespace]): Segments<1>,
    params: web::Query<RetryParameters>,
    visit: Visit,
) -> HttpResponse {
    answer(&visit, &namespace, screen(&visit, &namespace, &params).await).await
}

fn failed_list(namespace: &str, filter: &str) -> String {
    Address::within(namespace, &["workflows"]).with("query", filter).with("state", "failed").get()
}

async fn screen(
    visit: &Visit,
    namespace: &str,
    params: &RetryParameters,
) -> Result<Screen, Problem> {
    if !params.cause.is_empty() {
        visit.check(Needs::Write, Some(namespace))?;
    }
    let mut scan = FailureScan::list(visit, (namespace, &params.query), SCANNED_MAX).await?;
    scan.read_until(visit, namespace, Instant::now() + READ_MAX).await;
    if let Some(group) = scan.groups.iter().find(|group| group.key == params.cause) {
        return Ok(confirmation_page(visit, namespace, params, &scan, group).await);
    }
    let main = html! {
        div.head {
            div {
                p { a.link href=(failed_list(namespace, &params.query)) { "Executions" } }
                h1 { "Failed workflows by cause" }
                @if !params.query.is_empty() { p { "That match " code { (params.query) } } }
            }
        }
        @if scan.unread.is_some() {
            p.strip role="status" { "Some runs could not be read, so causes may be missing. Reload to try again" }
        } @else if scan.groups.is_empty() {
            div.note { p { b { "No workflows to retry" } } }
        } @else if !params.cause.is_empty() {
            p."strip calm" role="status" { "No run with that cause is left. These have other causes" }
        }
        div.causes { (failures::causes(visit, (namespace, &params.query), &scan, CAUSES_MAX)) }
    };
    Ok(Screen::new("Failed workflows by cause", SidebarEntry::Executions, main))
}

/// Plans the retry of one run. `None` if it has no point to reset to, or no step `from`.
async fn plan(visit: &Visit, run: &RunName, from: &str) -> Result<Option<PlannedRetry>, Status> {
    let described = watch::describe(visit, run).await?;
    let info = described.workflow_execution_info.unwrap_or_default();
    let pending = &described.pending_activities;
    let (steps, last) = reader::uncached_steps(visit, run).await?;
    let children = reset::unfinished_children(&steps, &run.namespace);
    let children = fetch::reset::running_children(visit, children).await?;
    let base =
        ResetBase { steps: &steps, is_open: false, children: &children, pending, now: visit.now };
    let Some(plan) = last.and_then(|last| RetryPlan::new(&base, &last)) else { return Ok(None) };
    let step_names = plan.step_names(&base).into_iter().map(str::to_owned).collect();
    let Some(plan) = (if from.is_empty() { Some(plan) } else { plan.going_back_to(&base, from) })
    else {
        return Ok(None);
    };
    let preview = ResetPreview {
        effects: base.effects_by_type(plan.point, plan.failed.step()),
        warnings: sentences(run, plan.warnings(&base, &info)),
    };
    Ok(Some(PlannedRetry {
        point: plan.point,
        preview,
        is_code: matches!(plan.failed, FailedStep::Code),
        restarted_children: plan.restarted_children(&base),
        keeps_input: plan.kept_input().is_some(),
        step_names,
    }))
}

/// Adds up the effects of several resets.
pub(super) fn total_effects<'p>(
    previews: impl Iterator<Item = &'p ResetPreview>,
) -> BTreeMap<ResetEffect, StepCounts> {
    let mut all: BTreeMap<ResetEffect, Vec<_>> = BTreeMap::new();
    for (effect, steps) in previews.flat_map(|preview| &preview.effects) {
        let steps = steps.iter().map(|(kind, name, count)| (*kind, name.as_str(), *count));
        all.entry(*effect).or_default().extend(steps);
    }
    all.into_iter().map(|(effect, steps)| (effect, count_steps(steps.into_iter()))).collect()
}

/// Draws a hidden field with a JSON value. JSON keeps any ID intact on its way through the browser.
fn hidden_json_field(name: &str, value: &serde_json::Value) -> Html {
    html! { input type="hidden" name=(name) value=(value); }
}

fn member(to: &str, id: &str, remark: &Sentence) -> Html {
    html! { li { a.link href=(to) { (id) } @if !remark.is_empty() { " " span.soft { (remark) } } } }
}

/// Draws the choice of the step to go back to. Another choice than the previewed one leads to its own preview.
fn step_choice<'p>(plans: impl Iterator<Item = &'p PlannedRetry>, chosen: &str) -> Html {
    let mut seen = HashSet::new();
    let names = plans.flat_map(|plan| &plan.step_names).map(String::as_str).chain([chosen]);
    let names: Vec<&str> =
        names.filter(|name| !name.is_empty() && seen.insert(*name)).take(STEPS_MAX).collect();
    html! {
        @if !names.is_empty() {
            label for="from" { "Go back to" }
            div.step-choice {
                span.choice {
                    select.field #from name="from" autocomplete="off" data-reloads {
                        option value="" { "The point of failure" }
                        @for name in names { option value=(name) selected[name == chosen] { "The first " (name) } }
                    }
                }
                noscript { p.soft { "After another choice, the button shows its preview first." } }
            }
        }
    }
}

async fn confirmation_page(
    visit: &Visit,
    namespace: &str,
    RetryParameters { query: filter, cause, from }: &RetryParameters,
    scan: &FailureScan,
    group: &FailureGroup,
) -> Screen {
    let runs = stream::iter(group.runs.iter().take(RUNS_MAX));
    let plans =
        runs.map(|run| async move { (run, plan(visit, run, from).await) }).buffered(AT_ONCE);
    let plans: Vec<_> = plans.take_until(sleep(READ_MAX)).collect().await;
    let remaining = group.runs.len() - plans.len();
    let (mut ready, mut warned, mut unfit) = (Vec::new(), Vec::new(), Vec::new());
    let planned = plans.iter().filter_map(|(_, plan)| plan.as_ref().ok()?.as_ref());
    let choice = step_choice(planned.clone(), from);
    let restarted: HashSet<_> = planned.flat_map(|plan| plan.restarted_children.clone()).collect();
    for (run, plan) in plans {
        match plan {
            _ if restarted.contains(&run.id) => {
                unfit.push((run, "A retry of its parent starts it again.".to_owned()))
            }
            Ok(Some(plan)) if plan.preview.warnings.is_empty() => ready.push((run, plan)),
            Ok(Some(plan)) => warned.push((run, plan)),
            Ok(None) if !from.is_empty() => {
                unfit.push((run, format!("It has no step {from} up to its failure.")))
            }
            Ok(None) => unfit.push((run, "It has no workflow task to go back to.".to_owned())),
            Err(status) => {
                unfit.push((run, format!("It could not be read: {}.", problem::words(&status))))
            }
        }
    }
    let targets = |plans: &[(&RunName, PlannedRetry)]| -> serde_json::Value {
        let target = |(run, plan): &(&RunName, PlannedRetry)| {
            let warnings = text::short(&plan.warnings().text(), WARNINGS_MAX);
            serde_json::json!([run.id, run.run, plan.point, warnings])
        };
        plans.iter().map(target).collect()
    };
    let unfit_field =
        unfit.iter().map(|(run, why)| serde_json::json!([run.id, run.run, why])).collect();
    let preview = |run: &RunName| paths::run(namespace, &run.id, &run.run, "reset");
    let count = if ready.is_empty() { warned.len() } else { ready.len() };
    let list = failed_list(namespace, filter);
    let to = Address::within(namespace, &["retry"]).get();
    let point =
        if from.is_empty() { "the point of failure".into() } else { format!("the first {from}") };
    let confirmation = ConfirmationForm {
        back: html! { p { a.link href=(list) { "Executions" } } },
        title: &format!("Retry {} from {point}?", text::many(count, "workflow")),
        text: html! {
            p.soft { (group.cause.line()) }
            p {
                "Each workflow continues in a new run, which copies the history up to " (point) "."
                @if ready.iter().any(|(_, plan)| plan.is_code) {
                    " Where the workflow's own code failed, it fails again unless you have changed it."
                }
                @let kept = ready.iter().chain(&warned).filter(|(_, plan)| plan.keeps_input).count();
                @if kept > 0 {
                    " In " (text::many(kept, "workflow")) ", the activity runs with its old input \
                        and options, to keep the work that ran in parallel."
                }
            }
            (choice)
            @if !ready.is_empty() {
                (effects(&total_effects(ready.iter().map(|(_, plan)| &plan.preview))))
                details {
                    summary { "Show " (text::many(ready.len(), "workflow")) }
                    ul.members { @for (run, _) in &ready { (member(&preview(run), &run.id, &Sentence::default())) } }
                }
            }
            @if !warned.is_empty() {
                h2.wait { "Skipped unless you include them: " (text::number(warned.len())) " with a warning" }
                ul.members #warned {
                    @for (run, plan) in &warned { (member(&preview(run), &run.id, &plan.warnings())) }
                }
                (effects(&total_effects(warned.iter().map(|(_, plan)| &plan.preview))))
                (form::tick("include", &format!("Include {} with a warning", text::number(warned.len())), false))
            }
            @if !unfit.is_empty() {
                h2 { "Skipped: " (text::number(unfit.len())) }
                ul.members { @for (run, why) in &unfit { (member(&preview(run), &run.id, &Sentence::new(why))) } }
            }
            @if remaining > 0 {
                p."soft small" { (text::number(remaining)) " more have this cause. Retry them after these." }
            }
            @let gaps = failures::gaps(scan);
            @if !gaps.is_empty() { p."soft small hint" { (gaps.join(" ")) } }
        },
        refused: "",
        to: &to,
        fields: html! {
            (hidden_json_field("runs", &targets(&ready)))
            (hidden_json_field("warned", &targets(&warned)))
            (hidden_json_field("unfit", &unfit_field))
            input type="hidden" name="query" value=(filter);
            input type="hidden" name="cause" value=(cause);
            input type="hidden" name="previewed" value=(from);
            input type="hidden" name="remaining" value=(remaining);
            (Field::new("reason", "Reason"))
        },
        leave: ("Go back", &list),
        button: &if warned.is_empty() {
            format!("Retry {}", text::many(count, "workflow"))
        } else {
            "Retry".into()
        },
        weight: Weight::Usual,
    };
    confirmation.screen(visit, SidebarEntry::Executions)
}

/// The result of retrying one run.
enum RetryOutcome {
    /// The ID of the new run.
    Retried(String),
    /// The run was not retried, for this reason.
    Skipped(String),
    /// The call failed, and may or may not have taken effect.
    Unknown(String),
}

async fn retry_one(
    visit: &Visit,
    run: &RunName,
    point: i64,
    reason: &str,
) -> Result<RetryOutcome, Status> {
    let skipped = |why: &str| Ok(RetryOutcome::Skipped(why.to_owned()));
    let described = watch::describe(visit, run).await?;
    let status = described.workflow_execution_info.unwrap_or_default().status();
    let last =
        if reset::is_failed(status) { Vec::new() } else { reader::latest(visit, run, 1).await? };
    if !reset::is_retryable(status, last.first()) {
        return skipped("It has not failed.");
    }
    if described.workflow_extended_info.is_some_and(|info| !info.reset_run_id.is_empty()) {
        return skipped("It was retried already.");
    }
    // A reset would terminate a later run.
    if run_id(&fetch::reset::latest_or_deleted(visit, run).await?) != run.run {
        return skipped("Its workflow has a later run.");
    }
    fetch::reset::reset(visit, run, (point, &run.run), reason).await.map(RetryOutcome::Retried)
}

fn outcome_of(status: &Status) -> RetryOutcome {
    let words = problem::words(status);
    match status.code() {
        Code::NotFound => RetryOutcome::Skipped("It does not exist any more.".into()),
        Code::InvalidArgument
        | Code::FailedPrecondition
        | Code::PermissionDenied
        | Code::ResourceExhausted => {
            RetryOutcome::Skipped(format!("The server rejected the request: {words}"))
        }
        _ => RetryOutcome::Unknown(text::capital(words)),
    }
}

/// Parses the JSON list of runs in a hidden form field.
fn runs_in_field<T: serde::de::DeserializeOwned>(
    sent: &FormFields,
    name: &str,
) -> Result<Vec<T>, Problem> {
    let runs = match sent.get(name) {
        "" => Some(Vec::new()),
        json => serde_json::from_str::<Vec<T>>(json).ok().filter(|runs| runs.len() <= RUNS_MAX),
    };
    let text = "Its list of runs is invalid. Nothing has changed.";
    runs.ok_or_else(|| Problem::new(StatusCode::BAD_REQUEST, "This form was not accepted", text))
}

async fn retry_all(visit: &Visit, namespace: &str, sent: &FormFields) -> Result<Screen, Problem> {
    visit.check(Needs::Write, Some(namespace))?;
    let mut targets: Vec<RetryTarget> = runs_in_field(sent, "runs")?;
    let mut warned: Vec<RetryTarget> = runs_in_field(sent, "warned")?;
    let unfit: Vec<(String, String, String)> = runs_in_field(sent, "unfit")?;
    if sent.is_on("include") {
        targets.append(&mut warned);
    }
    let name = |id, run| RunName { namespace: namespace.to_owned(), id, run };
    let reason = Some(sent.word("reason"))
        .filter(|r| !r.is_empty())
        .unwrap_or("Retry from the point of failure");
    let retry = |(id, run, point, _): RetryTarget| {
        let run = name(id, run);
        async move {
            let outcome = retry_one(visit, &run, point, reason).await;
            (run, outcome.unwrap_or_else(|status| outcome_of(&status)))
        }
    };
    let mut outcomes: Vec<_> = stream::iter(targets).map(retry).buffered(AT_ONCE).collect().await;
    let warned =
        warned.into_iter().map(|(id, run, _, why)| (id, run, format!("Not included. {why}")));
    let skipped = warned.chain(unfit);
    outcomes.extend(skipped.map(|(id, run, why)| (name(id, run), RetryOutcome::Skipped(why))));
    Ok(report(namespace, sent, &outcomes))
}

fn report(namespace: &str, sent: &FormFields, outcomes: &[(RunName, RetryOutcome)]) -> Screen {
    let (mut retried, mut skipped, mut unknown) = (Vec::new(), Vec::new(), Vec::new());
    for (run, outcome) in outcomes {
        let (list, run_id, remark) = match outcome {
            RetryOutcome::Retried(new) => (&mut retried, new, ""),
            RetryOutcome::Skipped(why) => (&mut skipped, &run.run, why.as_str()),
            RetryOutcome::Unknown(why) => (&mut unknown, &run.run, why.as_str()),
        };
        list.push(member(
            &paths::run(namespace, &run.id, run_id, ""),
            &run.id,
            &Sentence::new(remark),
        ));
    }
    let title = format!(
        "Retried {} of {}",
        text::number(retried.len()),
        text::many(outcomes.len(), "workflow")
    );
    let remaining: usize = sent.word("remaining").parse().unwrap_or(0);
    let part = |id: &str, heading: &str, members: &[Html]| {
        html! {
            @if !members.is_empty() {
                h2 { (heading) ": " (text::number(members.len())) }
                ul.members id=(id) { @for member in members { (member) } }
            }
        }
    };
    let main = html! {
        div.first {
            div.back { p { a.link href=(failed_list(namespace, sent.get("query"))) { "Executions" } } }
            div.ask {
                h1 { (title) }
                @if remaining > 0 { p { (text::number(remaining)) " more with this cause were not in this retry." } }
                @if !unknown.is_empty() {
                    p.strip role="alert" {
                        (Mark::Stuck.silent())
                        span { "Some calls failed. Load this page again to repeat them: no workflow is retried twice." }
                    }
                }
                (part("unknown", "Not confirmed", &unknown))
                (part("skipped", "Skipped", &skipped))
                (part("retried", "In a new run", &retried))
                p.acts {
                    a.button href=(failures::address(namespace, sent.get("query")).get()) { "View remaining failures" }
                    a."button main" href=(Address::within(namespace, &["workflows"]).get()) { "View executions" }
                }
            }
        }
    };
    Screen::new(&title, SidebarEntry::Executions, main)
}

async fn send(Segments([namespace]): Segments<1>, Change { visit, sent }: Change) -> HttpResponse {
    // The form's reset points are those of the previewed step.
    if sent.get("from") != sent.get("previewed") {
        let page = Address::within(&namespace, &["retry"]);
        let preview = ["query", "cause", "from"]
            .into_iter()
            .fold(page, |page, name| page.with(name, sent.get(name)));
        return answer::redirect(&preview.get());
    }
    answer(&visit, &namespace, retry_all(&visit, &namespace, &sent).await).await
}
