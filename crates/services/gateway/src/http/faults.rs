//! `/faults`: tests read and change what the server injects, and read its report. Only a server that may inject faults
//! has these pages.

use actix_web::{HttpRequest, HttpResponse, web};
use everspan_memory::Urgency;
use everspan_types::{Error, rpc::Needs};
use everspan_worker_faults::{
    FaultJournal, FaultPlan, FaultRates, FaultReport, FaultRule, FaultScope, FaultSite,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::request::{BodyLimit, read_body, who};
use crate::Frontend;

const PATHS: [&str; 2] = ["/faults", "/faults/"];

/// A rule, as tests write it.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RuleForm {
    faults: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    namespace: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    task_queue: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    workflow_type: Option<String>,
    /// The new seed of all rules.
    #[serde(skip_serializing_if = "Option::is_none")]
    seed: Option<u64>,
    /// Whether runs fail at once if they are not deterministic, under all rules.
    #[serde(skip_serializing_if = "Option::is_none")]
    fail_fast: Option<bool>,
}

/// The query string of a report.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ReportQuery {
    namespace: Option<String>,
}

/// What is injected.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct PlanForm {
    seed: u64,
    fail_fast: bool,
    rules: Vec<RuleForm>,
}

/// Adds the pages.
pub(super) fn add(app: &mut web::ServiceConfig, frontend: &Frontend) {
    if frontend.faults().is_some() {
        let page = web::resource(PATHS).route(web::get().to(read));
        app.service(page.route(web::put().to(set)).route(web::delete().to(clear)));
        let json = web::resource("/faults/report").route(web::get().to(report));
        app.service(json.route(web::delete().to(clear_report)));
        app.service(web::resource("/faults/report.txt").route(web::get().to(report)));
    }
}

fn plan_response(plan: &FaultPlan) -> HttpResponse {
    let rules = plan.rules().iter().cloned().map(|FaultRule { scope, rates }| RuleForm {
        faults: rates.to_string(),
        namespace: scope.namespace,
        task_queue: scope.task_queue,
        workflow_type: scope.workflow_type,
        seed: None,
        fail_fast: None,
    });
    HttpResponse::Ok().json(PlanForm {
        seed: plan.seed,
        fail_fast: plan.fails_fast,
        rules: rules.collect(),
    })
}

/// Changes the plan, if the caller may.
async fn change(
    request: &HttpRequest,
    frontend: &Frontend,
    change: impl FnOnce(&mut FaultPlan) -> Result<(), String>,
) -> HttpResponse {
    if let Err(error) = who(request, frontend.guard()).await.check(Needs::Admin, None) {
        return HttpResponse::Forbidden().body(format!("{error}\n"));
    }
    let Some(faults) = frontend.faults() else { return HttpResponse::NotFound().finish() };
    let mut decider = faults.decider();
    let mut plan = decider.plan().clone();
    if let Err(mistake) = change(&mut plan) {
        return HttpResponse::BadRequest().body(format!("{mistake}\n"));
    }
    let answer = plan_response(&plan);
    decider.set_plan(plan);
    answer
}

async fn read(request: HttpRequest, frontend: web::Data<Frontend>) -> HttpResponse {
    if let Err(error) = who(&request, frontend.guard()).await.check(Needs::Read, None) {
        return HttpResponse::Forbidden().body(format!("{error}\n"));
    }
    match frontend.faults() {
        Some(faults) => plan_response(faults.decider().plan()),
        None => HttpResponse::NotFound().finish(),
    }
}

async fn set(
    request: HttpRequest,
    body: web::Payload,
    frontend: web::Data<Frontend>,
    limit: web::Data<BodyLimit>,
) -> HttpResponse {
    let body = match read_body((&request, Urgency::Normal), body, limit.0).await {
        Ok(body) => body,
        Err((_, reason)) => return HttpResponse::BadRequest().body(format!("{reason}\n")),
    };
    change(&request, &frontend, |plan| {
        let form: RuleForm = serde_json::from_slice(&body).map_err(|e| e.to_string())?;
        let rates: FaultRates = form.faults.parse().map_err(|e| format!("faults: {e}"))?;
        let RuleForm { namespace, task_queue, workflow_type, seed, fail_fast, .. } = form;
        plan.seed = seed.unwrap_or(plan.seed);
        plan.fails_fast = fail_fast.unwrap_or(plan.fails_fast);
        let scope = FaultScope { namespace, task_queue, workflow_type };
        let has_room = plan.set(FaultRule { scope, rates });
        has_room.then_some(()).ok_or_else(|| "there are too many rules".to_owned())
    })
    .await
}

async fn clear(request: HttpRequest, frontend: web::Data<Frontend>) -> HttpResponse {
    change(&request, &frontend, |plan| {
        plan.clear();
        Ok(())
    })
    .await
}

/// `fields`, and those that name the workflow and the seed.
fn with_site(site: &FaultSite, mut fields: Value) -> Value {
    fields["namespace"] = json!(site.key.namespace);
    fields["workflowId"] = json!(site.key.workflow_id);
    fields["runId"] = json!(site.run_id.map(|id| id.to_string()));
    fields["seed"] = json!(site.seed);
    fields
}

fn report_json(report: &FaultReport) -> Value {
    let counts = report.counts.iter().map(|(fault, times)| (fault.name().to_owned(), json!(times)));
    let repeated = report.repetitions.iter().map(|work| {
        let faults: Vec<&str> = work.faults.iter().map(|fault| fault.name()).collect();
        let (target, times, text) = (&work.target, work.times, work.to_string());
        with_site(
            &work.site,
            json!({"target": target, "times": times, "faults": faults, "text": text}),
        )
    });
    let failures = report.replay_failures.iter().map(|failure| {
        let fields = json!({
            "workflowType": failure.workflow_type,
            "fault": failure.fault.map(everspan_worker_faults::InjectedFault::name),
            "message": failure.message,
            "text": failure.to_string(),
        });
        with_site(&failure.site, fields)
    });
    json!({
        "fired": Value::Object(counts.collect()),
        "repeated": repeated.collect::<Value>(),
        "nonDeterministic": failures.collect::<Value>(),
        "isCut": report.is_cut(),
    })
}

async fn report(
    request: HttpRequest,
    query: web::Query<ReportQuery>,
    frontend: web::Data<Frontend>,
) -> HttpResponse {
    let who = who(&request, frontend.guard()).await;
    let (mut response, text) = match frontend.fault_report(&who, query.namespace.as_deref()) {
        Ok(report) if request.path().ends_with("/report") => {
            return HttpResponse::Ok().json(report_json(&report));
        }
        Ok(report) => (HttpResponse::Ok(), report.to_string()),
        Err(error @ Error::PermissionDenied(_)) => {
            (HttpResponse::Forbidden(), format!("{error}\n"))
        }
        Err(error) => (HttpResponse::NotFound(), format!("{error}\n")),
    };
    response.content_type("text/plain; charset=utf-8").body(text)
}

async fn clear_report(
    request: HttpRequest,
    query: web::Query<ReportQuery>,
    frontend: web::Data<Frontend>,
) -> HttpResponse {
    if let Err(error) = who(&request, frontend.guard()).await.check(Needs::Admin, None) {
        return HttpResponse::Forbidden().body(format!("{error}\n"));
    }
    let Some(faults) = frontend.faults() else { return HttpResponse::NotFound().finish() };
    match query.namespace.as_deref().map(|name| frontend.meta().snapshot().namespace(name)) {
        Some(Ok(namespace)) => faults.records().journal().clear_namespace(namespace.id),
        Some(Err(error)) => {
            let mut response = HttpResponse::NotFound();
            return response.content_type("text/plain; charset=utf-8").body(format!("{error}\n"));
        }
        None => *faults.records().journal() = FaultJournal::default(),
    }
    HttpResponse::Ok().json(report_json(&FaultReport::default()))
}
