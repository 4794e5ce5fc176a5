//! One worker deployment: its versions, the work routed to each, and which are no longer needed.

use std::collections::{BTreeMap, BTreeSet};

use actix_web::web;
use everspan_proto::{
    deployment::{WorkerDeploymentInfo, worker_deployment_info::WorkerDeploymentVersionSummary},
    enums::WorkerDeploymentVersionStatus as Status,
    workflowservice as api,
};
use everspan_types::{Time, Version, filter::quote};
use futures::future;
use maud::{Html, html};

use super::deployments::{routing, share};
use crate::{
    extract::Segments,
    frame::{Parts, Screen, SidebarEntry},
    live::{self, View},
    paths::{Address, ROOT},
    pieces::{form, line::Sentence, mark::Mark, text, time},
    problem::Problem,
    visit::Visit,
};

/// Most versions for which the page lists task queues.
const DESCRIBED_MAX: usize = 20;
/// Most task queues that are listed for one version.
const QUEUES_MAX: usize = 5;

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let one = |Segments([namespace, name]): Segments<2>, visit: Visit| {
        live::show(visit, DeploymentPage { namespace, name })
    };
    config.route(&format!("{ROOT}/{{namespace}}/deployments/{{name}}"), web::get().to(one));
}

/// Fetches the description of a worker deployment.
pub(super) async fn describe(
    visit: &Visit,
    namespace: &str,
    name: &str,
) -> Result<api::DescribeWorkerDeploymentResponse, tonic::Status> {
    let (namespace, deployment_name) = (namespace.to_owned(), name.to_owned());
    visit.call(&api::DescribeWorkerDeploymentRequest { namespace, deployment_name }).await
}

struct DeploymentPage {
    namespace: String,
    name: String,
}

/// The queues that workers of each version polled, by build ID.
type VersionQueues = BTreeMap<String, BTreeSet<String>>;

/// The build ID of a worker deployment version, which identifies it within its deployment.
fn build_id(version: &WorkerDeploymentVersionSummary) -> &str {
    version.deployment_version.as_ref().map_or("", |version| &version.build_id)
}

/// Describes a version's status, such as current or ramping, and since when it has had it.
fn state(version: &WorkerDeploymentVersionSummary, ramp: f32, now: Time) -> (Mark, Sentence) {
    let since = |line: &str, at: Option<&prost_types::Timestamp>| match time::read(at) {
        Some(at) => Sentence::new(line).plain(", since ").timestamp(at, now),
        None => Sentence::new(line),
    };
    match version.status() {
        Status::Current => (Mark::Works, since("Current", version.current_since_time.as_ref())),
        Status::Ramping => {
            let line = format!("Ramping: receives {}", share(ramp));
            (Mark::Works, since(&line, version.ramping_since_time.as_ref()))
        }
        Status::Draining => (
            Mark::Waits,
            since("Open workflows still need it", version.last_deactivation_time.as_ref()),
        ),
        Status::Drained => {
            let drained = version.drainage_info.and_then(|info| info.last_changed_time);
            (Mark::Ended, since("No open workflow needs it", drained.as_ref()))
        }
        Status::Inactive | Status::Created | Status::Unspecified => {
            (Mark::Ended, since("Inactive", version.create_time.as_ref()))
        }
    }
}

impl View for DeploymentPage {
    fn namespace(&self) -> Option<&str> {
        Some(&self.namespace)
    }

    async fn render(&mut self, visit: &Visit) -> Result<Screen, Problem> {
        let described = describe(visit, &self.namespace, &self.name).await?;
        let info = described.worker_deployment_info.unwrap_or_default();
        let queues = self.queues(visit, &info).await;
        Ok(self.draw(visit, &info, &queues))
    }
}

impl DeploymentPage {
    async fn queues(&self, visit: &Visit, info: &WorkerDeploymentInfo) -> VersionQueues {
        let requests =
            info.version_summaries.iter().take(DESCRIBED_MAX).map(|version| async move {
                let request = api::DescribeWorkerDeploymentVersionRequest {
                    namespace: self.namespace.clone(),
                    deployment_version: version.deployment_version.clone(),
                    ..Default::default()
                };
                let found = visit.call(&request).await.ok()?;
                let names = found.version_task_queues.into_iter().map(|queue| queue.name);
                Some((build_id(version).to_owned(), names.collect()))
            });
        future::join_all(requests).await.into_iter().flatten().collect()
    }

    fn address(&self, page: &str) -> Address {
        let parts = ["deployments", &self.name, page];
        Address::within(&self.namespace, &parts[..if page.is_empty() { 2 } else { 3 }])
    }

    fn draw(&self, visit: &Visit, info: &WorkerDeploymentInfo, queues: &VersionQueues) -> Screen {
        let mut parts = Parts::default();
        let head = parts.keep("head", self.head(visit, info));
        let versions = parts.keep("versions", self.versions(visit, info, queues));
        let main = html! { (head) (versions) };
        Screen::new(&self.name, SidebarEntry::Deployments, main).live(parts)
    }

    fn head(&self, visit: &Visit, info: &WorkerDeploymentInfo) -> Html {
        let list = Address::within(&self.namespace, &["deployments"]).get();
        let config = info.routing_config.clone().unwrap_or_default();
        let (mark, _, line) = routing(&config);
        let is_ramping =
            config.ramping_deployment_version.is_some() || config.ramping_version_percentage > 0.0;
        let is_empty = info.version_summaries.is_empty();
        let has_current = config.current_deployment_version.is_some();
        html! {
            div.head #head {
                div {
                    p { a.link href=(list) { "Deployments" } }
                    h1.title { (mark.silent()) span { (self.name) } (text::copy(&self.name, "name")) }
                    p { (line) }
                }
                @if visit.may_write(&self.namespace) {
                    @if is_ramping {
                        (form::button("Stop the ramp", &self.address("stop-ramp").get(), &visit.form_token, &[]))
                    }
                    @if has_current || is_empty {
                        details.menu {
                            summary { "More" }
                            ul {
                                @if has_current {
                                    li { a href=(self.address("current").get()) { "Use unversioned workers" } }
                                }
                                @if is_empty {
                                    li { a.fail href=(self.address("delete").get()) { "Delete…" } }
                                }
                            }
                        }
                    }
                }
            }
        }
    }

    fn versions(&self, visit: &Visit, info: &WorkerDeploymentInfo, queues: &VersionQueues) -> Html {
        let ramp =
            info.routing_config.as_ref().map_or(0.0, |config| config.ramping_version_percentage);
        let may_write = visit.may_write(&self.namespace);
        html! {
            section #versions {
                header { h2 { "Versions" } }
                @if info.version_summaries.is_empty() {
                    p.soft { "None: no worker of this deployment has polled yet" }
                } @else {
                    ul.reasons {
                        @for version in &info.version_summaries {
                            @let (mark, line) = state(version, ramp, visit.now);
                            li {
                                (mark.silent())
                                div {
                                    p { b { (build_id(version)) } }
                                    p."soft small" { (line) }
                                    p."soft small" {
                                        a href=(self.workflows(version)) { "View open workflows" }
                                        @if let Some(queues) = queues.get(build_id(version)) { (self.queue_links(queues)) }
                                    }
                                }
                                span.acts { @if may_write { (self.acts(version)) } }
                            }
                        }
                    }
                }
            }
        }
    }

    fn workflows(&self, version: &WorkerDeploymentVersionSummary) -> String {
        let name = version.deployment_version.as_ref().map(Version::from_proto).unwrap_or_default();
        let name = name.to_string();
        let filter = format!(
            "TemporalWorkerDeploymentVersion = {} AND ExecutionStatus = 'Running'",
            quote(&name)
        );
        let list = Address::within(&self.namespace, &["workflows"]);
        list.with("query", &filter).with("title", &format!("Open workflows of {name}")).get()
    }

    fn queue_links(&self, queues: &BTreeSet<String>) -> Html {
        let more = queues.len().saturating_sub(QUEUES_MAX);
        html! {
            @if !queues.is_empty() { " · " @if queues.len() == 1 { "Queue " } @else { "Queues " } }
            @for (n, name) in queues.iter().take(QUEUES_MAX).enumerate() {
                @if n > 0 { ", " }
                a href=(Address::within(&self.namespace, &["queues", name]).get()) { (name) }
            }
            @if more > 0 { " and " (more) " more" }
        }
    }

    fn acts(&self, version: &WorkerDeploymentVersionSummary) -> Html {
        let (id, status) = (build_id(version), version.status());
        let to = |order: &str| self.address(order).with("version", id).get();
        html! {
            @if status != Status::Current {
                a."button less" href=(to("current")) { "Make it current" }
                a."button less" href=(to("ramp")) {
                    @if status == Status::Ramping { "Change ramp percentage" } @else { "Ramp it up" }
                }
            }
            @if !matches!(status, Status::Current | Status::Ramping) {
                a."button less" href=(to("delete-version")) { "Delete" }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deployment_version_status_describes_its_traffic() {
        let now = Time::from_millis(600_000);
        let at = Some(prost_types::Timestamp { seconds: 300, nanos: 0 });
        let status_text = |status: Status| {
            let version = WorkerDeploymentVersionSummary {
                status: status as i32,
                current_since_time: at,
                ramping_since_time: at,
                ..Default::default()
            };
            state(&version, 10.0, now).1.text()
        };
        assert_eq!(status_text(Status::Current), "Current, since 5 min ago");
        assert_eq!(status_text(Status::Ramping), "Ramping: receives 10 %, since 5 min ago");
        assert_eq!(status_text(Status::Drained), "No open workflow needs it");
    }
}
