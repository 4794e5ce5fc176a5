//! Changes to a worker deployment: sets the current or ramping version, and deletes versions.

use actix_web::{HttpResponse, web};
use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use bytes::Bytes;
use everspan_proto::{
    deployment::{RoutingConfig, WorkerDeploymentVersion},
    workflowservice as api,
};
use maud::{Html, html};
use tonic::Status;

use super::{
    confirmation::{ConfirmationForm, Weight},
    deployment::describe,
};
use crate::{
    answer,
    extract::{Change, Segments},
    frame::{Frame, SidebarEntry},
    paths::{Address, ROOT},
    pieces::form::{self, Field, FieldErrors, FormFields},
    problem::{self, Problem},
    visit::Visit,
};

/// Name of the hidden field with the deployment's conflict token, as of when the form was shown.
const SEEN: &str = "seen";

/// An operation on a deployment that needs confirmation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RoutingOrder {
    SetCurrent,
    Ramp,
    DeleteVersion,
    Delete,
}

impl RoutingOrder {
    const ALL: [Self; 4] = [Self::SetCurrent, Self::Ramp, Self::DeleteVersion, Self::Delete];

    fn segment(self) -> &'static str {
        match self {
            Self::SetCurrent => "current",
            Self::Ramp => "ramp",
            Self::DeleteVersion => "delete-version",
            Self::Delete => "delete",
        }
    }
}

#[derive(Debug, Default, serde::Deserialize)]
#[serde(default)]
struct RoutingParameters {
    version: String,
}

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let root = format!("{ROOT}/{{namespace}}/deployments/{{name}}");
    for order in RoutingOrder::ALL {
        let show_form = move |Segments([namespace, name]): Segments<2>,
                              params: web::Query<RoutingParameters>,
                              visit: Visit| async move {
            let version = params.into_inner().version;
            let form = RoutingConfirmation {
                order,
                namespace,
                name,
                version,
                sent: FormFields(Vec::new()),
            };
            form.confirmation_page(&visit, &FieldErrors::default(), "").await
        };
        let change = move |Segments([namespace, name]): Segments<2>,
                           Change { visit, sent }: Change| async move {
            let version = sent.get("version").to_owned();
            RoutingConfirmation { order, namespace, name, version, sent }.follow(&visit).await
        };
        let path = format!("{root}/{}", order.segment());
        config.service(
            web::resource(path).route(web::get().to(show_form)).route(web::post().to(change)),
        );
    }
    config.route(&format!("{root}/stop-ramp"), web::post().to(stop_ramp));
}

/// The confirmation form of a deployment operation, with its submitted fields.
struct RoutingConfirmation {
    order: RoutingOrder,
    namespace: String,
    name: String,
    /// Build ID of the version. Empty means unversioned workers.
    version: String,
    sent: FormFields,
}

async fn stop_ramp(
    Segments([namespace, name]): Segments<2>,
    Change { visit, .. }: Change,
) -> HttpResponse {
    // No version with no share ends the ramp.
    let stop = api::SetWorkerDeploymentRampingVersionRequest {
        namespace: namespace.clone(),
        deployment_name: name.clone(),
        identity: visit.identity(),
        ..Default::default()
    };
    match visit.call(&stop).await {
        Ok(_) => answer::redirect(&Address::within(&namespace, &["deployments", &name]).get()),
        Err(status) => {
            let frame = Frame::read(&visit, Some(&namespace)).await;
            answer::page(&visit, &frame, &Problem::from(status).screen())
        }
    }
}

/// Parses a ramp percentage between 0 and 100.
fn percentage(text: &str) -> Result<f32, String> {
    let text = text.trim().trim_end_matches('%').trim_end();
    let number = text.parse::<f32>().ok().filter(|part| (0.0..=100.0).contains(part));
    number.ok_or_else(|| "Enter a percentage between 0 and 100".into())
}

impl RoutingConfirmation {
    fn address(&self) -> Address {
        Address::within(&self.namespace, &["deployments", &self.name])
    }

    async fn confirmation_page(
        &self,
        visit: &Visit,
        errors: &FieldErrors,
        refused: &str,
    ) -> HttpResponse {
        let frame = Frame::read(visit, Some(&self.namespace)).await;
        let described = match describe(visit, &self.namespace, &self.name).await {
            Ok(described) => described,
            Err(status) => return answer::page(visit, &frame, &Problem::from(status).screen()),
        };
        // A second try counts for the state that the user sees now.
        let seen = BASE64_URL_SAFE_NO_PAD.encode(&described.conflict_token);
        let version = self.version.as_str();
        let routing = described.worker_deployment_info.and_then(|info| info.routing_config);
        let (title, words, button) = match self.order {
            RoutingOrder::SetCurrent if version.is_empty() => (
                format!("Use unversioned workers for {}?", self.name),
                "They get all new workflows, and those that follow the current version. Pinned workflows stay \
                 with their versions.",
                "Use unversioned workers",
            ),
            RoutingOrder::SetCurrent => (
                format!("Make {version} current?"),
                "It gets all new workflows, and those that follow the current version. Pinned workflows stay with \
                 their versions.",
                "Make it current",
            ),
            RoutingOrder::Ramp => (
                format!("Ramp up {version}"),
                "It gets this percentage of new workflows, and of those that follow the current version. Pinned \
                 workflows stay with their versions.",
                "Set ramp percentage",
            ),
            RoutingOrder::DeleteVersion => (
                format!("Delete {version}?"),
                "Its workers must have stopped. This cannot be undone.",
                "Delete",
            ),
            RoutingOrder::Delete => (
                format!("Delete {}?", self.name),
                "It has no versions left. This cannot be undone.",
                "Delete",
            ),
        };
        let (list, one) =
            (Address::within(&self.namespace, &["deployments"]).get(), self.address().get());
        let is_danger = matches!(self.order, RoutingOrder::DeleteVersion | RoutingOrder::Delete);
        let confirmation = ConfirmationForm {
            back: html! { p { a.link href=(list) { "Deployments" } " / " a.link href=(one) { (self.name) } } },
            title: &title,
            text: html! { p { (words) } },
            refused,
            to: &format!("{one}/{}", self.order.segment()),
            fields: html! {
                input type="hidden" name=(SEEN) value=(seen);
                input type="hidden" name="version" value=(version);
                (self.fields(errors, &routing.unwrap_or_default()))
            },
            leave: ("Cancel", &one),
            button,
            weight: if is_danger { Weight::Danger } else { Weight::Usual },
        };
        answer::page(visit, &frame, &confirmation.screen(visit, SidebarEntry::Deployments))
    }

    fn fields(&self, errors: &FieldErrors, routing: &RoutingConfig) -> Html {
        let is_on = self.sent.is_on("anyway");
        let anyway = |label| form::tick("anyway", label, is_on);
        let ramping = routing.ramping_deployment_version.as_ref();
        let share = match self.sent.get("share") {
            "" if ramping.is_some_and(|known| known.build_id == self.version) => {
                routing.ramping_version_percentage.to_string()
            }
            typed => typed.to_owned(),
        };
        match self.order {
            RoutingOrder::SetCurrent if self.version.is_empty() => html! {},
            RoutingOrder::SetCurrent => anyway("Even if it lacks workers for some queues"),
            RoutingOrder::Ramp => html! {
                (Field::new("share", "Ramp percentage").value(&share).wrong(errors.of("share")).required())
                (anyway("Even if it lacks workers for some queues"))
            },
            RoutingOrder::DeleteVersion => {
                anyway("Even if open workflows need it: they wait until somebody moves them")
            }
            RoutingOrder::Delete => html! {},
        }
    }

    async fn follow(&self, visit: &Visit) -> HttpResponse {
        let mut errors = FieldErrors::default();
        let share = match self.order {
            RoutingOrder::Ramp => {
                errors.read_or_default("share", percentage(self.sent.get("share")))
            }
            _ => 0.0,
        };
        if !errors.is_empty() {
            return self.confirmation_page(visit, &errors, "").await;
        }
        match self.call(visit, share).await {
            Ok(()) if self.order == RoutingOrder::Delete => {
                answer::redirect(&Address::within(&self.namespace, &["deployments"]).get())
            }
            Ok(()) => answer::redirect(&self.address().get()),
            Err(status) => self.confirmation_page(visit, &errors, problem::words(&status)).await,
        }
    }

    async fn call(&self, visit: &Visit, percentage: f32) -> Result<(), Status> {
        let (namespace, identity) = (self.namespace.clone(), visit.identity());
        let (deployment_name, build_id) = (self.name.clone(), self.version.clone());
        let seen = BASE64_URL_SAFE_NO_PAD.decode(self.sent.get(SEEN)).unwrap_or_default();
        let (conflict_token, anyway) = (Bytes::from(seen), self.sent.is_on("anyway"));
        match self.order {
            RoutingOrder::SetCurrent => {
                let request = api::SetWorkerDeploymentCurrentVersionRequest {
                    namespace,
                    deployment_name,
                    build_id,
                    conflict_token,
                    identity,
                    ignore_missing_task_queues: anyway,
                    allow_no_pollers: anyway,
                    ..Default::default()
                };
                visit.call(&request).await.map(drop)
            }
            RoutingOrder::Ramp => {
                let request = api::SetWorkerDeploymentRampingVersionRequest {
                    namespace,
                    deployment_name,
                    build_id,
                    percentage,
                    conflict_token,
                    identity,
                    ignore_missing_task_queues: anyway,
                    allow_no_pollers: anyway,
                    ..Default::default()
                };
                visit.call(&request).await.map(drop)
            }
            RoutingOrder::DeleteVersion => {
                let request = api::DeleteWorkerDeploymentVersionRequest {
                    namespace,
                    deployment_version: Some(WorkerDeploymentVersion { build_id, deployment_name }),
                    skip_drainage: anyway,
                    identity,
                    ..Default::default()
                };
                visit.call(&request).await.map(drop)
            }
            RoutingOrder::Delete => {
                let request =
                    api::DeleteWorkerDeploymentRequest { namespace, deployment_name, identity };
                visit.call(&request).await.map(drop)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ramp_percentage_must_be_between_0_and_100() {
        assert_eq!((percentage("10"), percentage(" 12.5 % ")), (Ok(10.0), Ok(12.5)));
        for bad in ["", "101", "-1", "half", "NaN"] {
            assert!(percentage(bad).is_err(), "{bad}");
        }
    }
}
