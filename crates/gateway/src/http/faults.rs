//! `/faults`: tests read and change what the server injects. Only a server that may inject faults has this page.

use actix_web::{HttpRequest, HttpResponse, web};
use everspan_types::rpc::Needs;
use everspan_worker_faults::{FaultPlan, FaultRule, FaultScope, FaultShares};
use serde::{Deserialize, Serialize};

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
}

/// What is injected.
#[derive(Debug, Serialize)]
struct PlanForm {
    seed: u64,
    rules: Vec<RuleForm>,
}

/// Adds the page.
pub(super) fn add(app: &mut web::ServiceConfig, frontend: &Frontend) {
    if frontend.faults().is_some() {
        let page = web::resource(PATHS).route(web::get().to(read));
        app.service(page.route(web::put().to(set)).route(web::delete().to(clear)));
    }
}

fn shown(plan: &FaultPlan) -> HttpResponse {
    let rules = plan.rules().iter().cloned().map(|FaultRule { scope, shares }| RuleForm {
        faults: shares.to_string(),
        namespace: scope.namespace,
        task_queue: scope.task_queue,
        workflow_type: scope.workflow_type,
        seed: None,
    });
    HttpResponse::Ok().json(PlanForm { seed: plan.seed, rules: rules.collect() })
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
    let mut courses = faults.courses();
    let mut plan = courses.plan().clone();
    if let Err(mistake) = change(&mut plan) {
        return HttpResponse::BadRequest().body(format!("{mistake}\n"));
    }
    let answer = shown(&plan);
    courses.set_plan(plan);
    answer
}

async fn read(request: HttpRequest, frontend: web::Data<Frontend>) -> HttpResponse {
    if let Err(error) = who(&request, frontend.guard()).await.check(Needs::Read, None) {
        return HttpResponse::Forbidden().body(format!("{error}\n"));
    }
    match frontend.faults() {
        Some(faults) => shown(faults.courses().plan()),
        None => HttpResponse::NotFound().finish(),
    }
}

async fn set(
    request: HttpRequest,
    body: web::Payload,
    frontend: web::Data<Frontend>,
    limit: web::Data<BodyLimit>,
) -> HttpResponse {
    let body = match read_body(body, limit.0).await {
        Ok(body) => body,
        Err((_, reason)) => return HttpResponse::BadRequest().body(format!("{reason}\n")),
    };
    change(&request, &frontend, |plan| {
        let form: RuleForm = serde_json::from_slice(&body).map_err(|e| e.to_string())?;
        let shares: FaultShares = form.faults.parse().map_err(|e| format!("faults: {e}"))?;
        let RuleForm { namespace, task_queue, workflow_type, seed, .. } = form;
        plan.seed = seed.unwrap_or(plan.seed);
        let scope = FaultScope { namespace, task_queue, workflow_type };
        let has_room = plan.set(FaultRule { scope, shares });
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
