//! The worker deployments of a namespace: which version gets the work.

use actix_web::web;
use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use everspan_proto::{
    deployment::RoutingConfig,
    workflowservice::{self as api, list_worker_deployments_response::WorkerDeploymentSummary},
};
use everspan_types::Time;
use maud::{Html, html};

use crate::{
    extract::Segments,
    frame::{Parts, Screen, SidebarEntry},
    live::{self, View},
    paths::{Address, ROOT},
    pieces::{
        mark::{Mark, Tone},
        text, time,
    },
    problem::Problem,
    rows::{self, RowOrder},
    visit::Visit,
};

/// Number of rows on one page.
const ROWS: i32 = 50;

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let list = |Segments([namespace]): Segments<1>,
                params: web::Query<DeploymentListParameters>,
                visit: Visit| {
        let (after, order) = (params.into_inner().after, RowOrder::default());
        live::show(visit, DeploymentList { namespace, after, order })
    };
    config.route(&format!("{ROOT}/{{namespace}}/deployments"), web::get().to(list));
}

#[derive(Clone, Debug, Default, serde::Deserialize)]
#[serde(default)]
struct DeploymentListParameters {
    /// The page token; empty for the first page.
    after: String,
}

struct DeploymentList {
    namespace: String,
    after: String,
    order: RowOrder,
}

/// Formats a percentage, such as "10 %".
pub(super) fn share(percentage: f32) -> String {
    let text = format!("{percentage:.1}");
    format!("{} %", text.strip_suffix(".0").unwrap_or(&text))
}

/// Describes in one sentence which versions get new work.
pub(super) fn routing(config: &RoutingConfig) -> (Mark, Tone, String) {
    let current = config.current_deployment_version.as_ref().map(|version| &version.build_id);
    let ramping = config.ramping_deployment_version.as_ref().map(|version| &version.build_id);
    let part = config.ramping_version_percentage;
    match (current, ramping) {
        (Some(current), Some(new)) => (
            Mark::Works,
            Tone::Plain,
            format!("{} goes to {new}, the rest to {current}", share(part)),
        ),
        (Some(current), None) if part > 0.0 => (
            Mark::Works,
            Tone::Plain,
            format!("{} goes to unversioned workers, the rest to {current}", share(part)),
        ),
        (Some(current), None) => {
            (Mark::Completed, Tone::Soft, format!("All new work goes to {current}"))
        }
        (None, Some(new)) => (
            Mark::Works,
            Tone::Plain,
            format!("{} goes to {new}, the rest to unversioned workers", share(part)),
        ),
        (None, None) => (
            Mark::Ended,
            Tone::Plain,
            "No version is current: unversioned workers get the work".into(),
        ),
    }
}

impl View for DeploymentList {
    fn namespace(&self) -> Option<&str> {
        Some(&self.namespace)
    }

    async fn render(&mut self, visit: &Visit) -> Result<Screen, Problem> {
        let request = api::ListWorkerDeploymentsRequest {
            namespace: self.namespace.clone(),
            page_size: ROWS,
            next_page_token: BASE64_URL_SAFE_NO_PAD.decode(&self.after).unwrap_or_default().into(),
        };
        let found = visit.call(&request).await?;
        let next = BASE64_URL_SAFE_NO_PAD.encode(&found.next_page_token);
        Ok(self.draw(found.worker_deployments, &next, visit.now))
    }

    async fn wait_for_change(&mut self, _: &Visit) {
        // A namespace may allow few lists a second.
        tokio::time::sleep(live::RENDER_INTERVAL * 2).await;
    }
}

impl DeploymentList {
    fn draw(&mut self, all: Vec<WorkerDeploymentSummary>, next: &str, now: Time) -> Screen {
        let mut parts = Parts::default();
        let is_empty = all.is_empty();
        let (all, is_other) = self.order.keep(all, |deployment| &deployment.name);
        let rows = all.iter().map(|deployment| self.row(deployment, now)).collect();
        let heads = html! {
            th.icon { span.hide { "State" } }
            th.id-2 { "Deployment" }
            th { "Where new work goes" }
            th.type { "Latest version" }
            th."when n" { "Changed" }
        };
        let table = rows::table(&mut parts, "deployments", is_other, &heads, rows);
        let page = |after: &str| {
            Address::within(&self.namespace, &["deployments"]).with("after", after).get()
        };
        let main = html! {
            div.head { h1 { "Deployments" } }
            @if is_empty {
                div.note {
                    p { b { "No deployment yet" } }
                    p.soft { "Workers that name a deployment and a version appear here. Versioning lets old and new \
                        code run side by side" }
                }
            }
            (table)
            @if !next.is_empty() || !self.after.is_empty() {
                nav.pages aria-label="Pages" {
                    span {}
                    @if !self.after.is_empty() { a."button less" href=(page("")) { "First page" } }
                    @if !next.is_empty() { a."button less" href=(page(next)) { "More" } }
                }
            }
        };
        let screen = Screen::new("Deployments", SidebarEntry::Deployments, main).live(parts);
        Screen { form: if is_empty { "empty" } else { "" }, ..screen }
    }

    fn row(&self, deployment: &WorkerDeploymentSummary, now: Time) -> (String, Html) {
        let id = rows::row_id("deployment", &deployment.name);
        let config = deployment.routing_config.clone().unwrap_or_default();
        let (mark, tone, line) = routing(&config);
        let times = [
            &config.current_version_changed_time,
            &config.ramping_version_percentage_changed_time,
            &config.ramping_version_changed_time,
            &deployment.create_time,
        ];
        let changed = times.into_iter().filter_map(|at| time::read(at.as_ref())).max();
        let latest = deployment.latest_version_summary.as_ref();
        let latest = latest.and_then(|version| version.deployment_version.as_ref());
        let to = Address::within(&self.namespace, &["deployments", &deployment.name]).get();
        let row = html! {
            tr id=(id) {
                td.icon { (mark.silent()) }
                td.lead { a href=(to) { (text::id(&deployment.name)) } }
                td class={ "sub " (tone.class()) } title=(line) { (line) }
                td.soft { (latest.map_or("", |version| version.build_id.as_str())) }
                td."n up soft" { @if let Some(changed) = changed { (time::timestamp(changed, now)) } }
            }
        };
        (id, row)
    }
}

#[cfg(test)]
mod tests {
    use everspan_proto::deployment::WorkerDeploymentVersion;

    use super::*;

    #[test]
    fn routing_summary_names_current_and_ramping_versions() {
        let version = |build_id: &str| {
            (!build_id.is_empty()).then(|| WorkerDeploymentVersion {
                build_id: build_id.into(),
                deployment_name: "shop".into(),
            })
        };
        for (current, ramping, part, line) in [
            ("1", "2", 12.5, "12.5 % goes to 2, the rest to 1"),
            ("1", "", 0.0, "All new work goes to 1"),
            ("1", "", 50.0, "50 % goes to unversioned workers, the rest to 1"),
            ("", "2", 10.0, "10 % goes to 2, the rest to unversioned workers"),
            ("", "", 0.0, "No version is current: unversioned workers get the work"),
        ] {
            let config = RoutingConfig {
                current_deployment_version: version(current),
                ramping_deployment_version: version(ramping),
                ramping_version_percentage: part,
                ..Default::default()
            };
            assert_eq!(routing(&config).2, line);
        }
    }
}
