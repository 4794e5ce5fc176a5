//! Nexus endpoints: the names by which workflows call operations elsewhere.

use actix_web::web;
use everspan_proto::{
    nexus_api::{
        Endpoint, EndpointSpec, EndpointTarget,
        endpoint_target::{External, Variant, Worker},
    },
    operatorservice as operator,
};
use everspan_types::{Time, rpc::Needs};
use maud::{Html, html};
use tonic::Status;

use super::{
    collection::{self, Collection, EntryForm, FormContent, FormOutcome, FormRequest},
    confirmation::Weight,
};
use crate::{
    extract::Segments,
    frame::{Parts, Screen, SidebarEntry, namespaces},
    live::{self, View},
    paths::{Address, ROOT},
    pieces::{
        form::{self, Field, FieldErrors, FormFields},
        line::Sentence,
        mark::icon,
        payload, text, time,
    },
    problem::Problem,
    visit::Visit,
};

const LIST: &str = "endpoints";
const COLLECTION: Collection =
    Collection { segment: LIST, title: "Nexus endpoints", sidebar_entry: SidebarEntry::Endpoints };
/// Most Nexus endpoints that the list page shows.
const ROWS: i32 = 1_000;
/// The path segment that stands in for the ID when an endpoint is created.
const NEW: &str = "new";

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let root = format!("{ROOT}/{{namespace}}/{LIST}");
    let list = |Segments([namespace]): Segments<1>, visit: Visit| {
        live::show(visit, EndpointList { namespace })
    };
    config
        .route(&root, web::get().to(list))
        .service(collection::resource::<SaveEndpoint>(format!("{root}/{{id}}")))
        .service(collection::resource::<DeleteEndpoint>(format!("{root}/{{id}}/delete")));
}

struct EndpointList {
    namespace: String,
}

fn target(endpoint: &Endpoint) -> Option<&Variant> {
    endpoint.spec.as_ref()?.target.as_ref()?.variant.as_ref()
}

/// Describes an endpoint's target: a task queue or an external URL.
fn line(endpoint: &Endpoint) -> Sentence {
    match target(endpoint) {
        Some(Variant::Worker(worker)) => Sentence::new("Workers of queue ")
            .strong(&worker.task_queue)
            .plain(" in namespace ")
            .strong(&worker.namespace),
        Some(Variant::External(external)) => Sentence::default().strong(&external.url),
        None => Sentence::default(),
    }
}

impl View for EndpointList {
    fn namespace(&self) -> Option<&str> {
        Some(&self.namespace)
    }

    async fn render(&mut self, visit: &Visit) -> Result<Screen, Problem> {
        let request = operator::ListNexusEndpointsRequest { page_size: ROWS, ..Default::default() };
        let mut endpoints = visit.call(&request).await?.endpoints;
        let name = |endpoint: &Endpoint| endpoint.spec.as_ref().map(|spec| spec.name.clone());
        endpoints.sort_by_key(name);
        let may_change = visit.may(Needs::Admin, None);
        let mut parts = Parts::default();
        let main = html! {
            div.head {
                h1 { "Nexus endpoints" }
                @if may_change {
                    a."button main" href=(Address::within(&self.namespace, &[LIST, NEW]).get()) { "Add an endpoint" }
                }
            }
            (parts.keep("endpoints", self.table(&endpoints, visit.now, may_change)))
        };
        Ok(Screen::new("Nexus endpoints", SidebarEntry::Endpoints, main).live(parts))
    }
}

impl EndpointList {
    fn table(&self, endpoints: &[Endpoint], now: Time, may_change: bool) -> Html {
        html! {
            div #endpoints {
                @if endpoints.is_empty() {
                    div.note {
                        p { b { "No endpoint yet" } }
                        p.soft { "An endpoint lets workflows call operations in other namespaces and services" }
                    }
                } @else {
                    table.list {
                        thead {
                            tr { th.icon {} th.id-2 { "Name" } th { "Target" } th."when n" { "Changed" } }
                        }
                        tbody {
                            @for endpoint in endpoints {
                                @let name = endpoint.spec.as_ref().map_or("", |spec| &spec.name);
                                @let line = line(endpoint);
                                @let changed = endpoint.last_modified_time.as_ref().or(endpoint.created_time.as_ref());
                                tr {
                                    td."icon soft" { (icon("go")) }
                                    td.lead {
                                        @if may_change {
                                            a href=(Address::within(&self.namespace, &[LIST, &endpoint.id]).get()) {
                                                (text::id(name))
                                            }
                                        } @else { b { (text::id(name)) } }
                                    }
                                    td.sub title=(line.text()) { (line) }
                                    td."n up soft" {
                                        @if let Some(at) = time::read(changed) { (time::timestamp(at, now)) }
                                    }
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// The values of the endpoint form.
#[derive(Debug, Default)]
struct EndpointWords {
    /// The version of the Nexus endpoint when the form was shown; 0 for a new endpoint.
    version: i64,
    name: String,
    is_external: bool,
    namespace: String,
    queue: String,
    url: String,
    description: String,
}

impl From<Endpoint> for EndpointWords {
    fn from(endpoint: Endpoint) -> Self {
        let spec = endpoint.spec.unwrap_or_default();
        let mut words = Self {
            version: endpoint.version,
            name: spec.name,
            description: spec.description.as_ref().map(payload::plain).unwrap_or_default(),
            ..Self::default()
        };
        match spec.target.and_then(|target| target.variant) {
            Some(Variant::Worker(worker)) => {
                (words.namespace, words.queue) = (worker.namespace, worker.task_queue);
            }
            Some(Variant::External(external)) => {
                (words.is_external, words.url) = (true, external.url);
            }
            None => {}
        }
        words
    }
}

impl EndpointWords {
    fn from_form(sent: &FormFields) -> Self {
        let field = |name| sent.word(name).to_owned();
        Self {
            version: sent.word("version").parse().unwrap_or(0),
            name: field("name"),
            is_external: sent.get("target") == "external",
            namespace: field("namespace"),
            queue: field("queue"),
            url: field("url"),
            description: field("description"),
        }
    }

    fn check(&self) -> FieldErrors {
        let mut wrong = FieldErrors::default();
        let needed: &[(&'static str, &str, &str)] = if self.is_external {
            &[("name", &self.name, "A name is required"), ("url", &self.url, "Enter the target")]
        } else {
            &[
                ("name", &self.name, "A name is required"),
                ("queue", &self.queue, "A task queue is required"),
            ]
        };
        for (field, value, what) in needed {
            if value.is_empty() {
                wrong.read::<()>(field, Err((*what).to_owned()));
            }
        }
        wrong
    }

    fn spec(&self) -> EndpointSpec {
        let variant = if self.is_external {
            Variant::External(External { url: self.url.clone() })
        } else {
            Variant::Worker(Worker {
                namespace: self.namespace.clone(),
                task_queue: self.queue.clone(),
            })
        };
        EndpointSpec {
            name: self.name.clone(),
            description: (!self.description.is_empty())
                .then(|| payload::of_text(&self.description)),
            target: Some(EndpointTarget { variant: Some(variant) }),
        }
    }
}

async fn endpoint(visit: &Visit, id: &str) -> Result<Endpoint, Status> {
    let found = visit.call(&operator::GetNexusEndpointRequest { id: id.to_owned() }).await?;
    Ok(found.endpoint.unwrap_or_default())
}

struct SaveEndpoint;

impl EntryForm for SaveEndpoint {
    const COLLECTION: Collection = COLLECTION;

    async fn content(request: &FormRequest, wrong: &FieldErrors) -> Result<FormContent, Status> {
        let FormRequest { visit, namespace, id, sent, .. } = request;
        let words = if request.is_submitted {
            EndpointWords::from_form(sent)
        } else if id == NEW {
            EndpointWords { namespace: namespace.clone(), ..EndpointWords::default() }
        } else {
            endpoint(visit, id).await?.into()
        };
        visit.check(Needs::Admin, None)?;
        let names = namespaces(visit).await;
        let is_new = id == NEW;
        let targets =
            [("worker", "Workers of this cluster"), ("external", "An external Nexus service")];
        let chosen = if words.is_external { targets[1].0 } else { targets[0].0 };
        let delete = Address::within(namespace, &[LIST, id, "delete"]).get();
        let title =
            if is_new { "Add a Nexus endpoint".into() } else { format!("Change {}", words.name) };
        Ok(FormContent {
            title,
            text: html! {
                p {
                    "Workflows of all namespaces can call it by its name."
                    @if !is_new { " " a href=(delete) { "Delete it…" } }
                }
            },
            to: Address::within(namespace, &[LIST, id]).get(),
            fields: html! {
                input type="hidden" name="version" value=(words.version);
                (Field::new("name", "Name").value(&words.name).wrong(wrong.of("name")).required())
                (form::choice("target", "Handled by", &targets, chosen))
                (Field::new("queue", "Task queue of the workers").value(&words.queue).wrong(wrong.of("queue")))
                (form::choice(
                    "namespace",
                    "Namespace of the workers",
                    &names.iter().map(|name| (name, name)).collect::<Vec<_>>(),
                    &words.namespace,
                ))
                (Field::new("url", "URL of the external service")
                    .value(&words.url).placeholder("https://…").wrong(wrong.of("url")))
                (Field::new("description", "Description").value(&words.description))
            },
            button: if is_new { "Add" } else { "Change" },
            weight: Weight::Usual,
        })
    }

    async fn submit(request: &FormRequest) -> Result<FormOutcome, Status> {
        let FormRequest { visit, id, sent, .. } = request;
        let words = EndpointWords::from_form(sent);
        let wrong = words.check();
        if !wrong.is_empty() {
            return Ok(FormOutcome::Invalid(wrong));
        }
        let mut spec = words.spec();
        if id != NEW {
            // A description that the server cannot read stays as it was, unless the user writes another one.
            let described = endpoint(visit, id).await?.spec.and_then(|spec| spec.description);
            if described.as_ref().map(payload::plain).unwrap_or_default() == words.description {
                spec.description = described;
            }
        }
        let spec = Some(spec);
        let saved = if id == NEW {
            visit.call(&operator::CreateNexusEndpointRequest { spec }).await.map(drop)
        } else {
            let update = operator::UpdateNexusEndpointRequest {
                id: id.clone(),
                version: words.version,
                spec,
            };
            visit.call(&update).await.map(drop)
        };
        Ok(FormOutcome::of_save(saved))
    }
}

struct DeleteEndpoint;

impl EntryForm for DeleteEndpoint {
    const COLLECTION: Collection = COLLECTION;

    async fn content(request: &FormRequest, _: &FieldErrors) -> Result<FormContent, Status> {
        let FormRequest { visit, namespace, id, .. } = request;
        let endpoint = endpoint(visit, id).await?;
        let name = endpoint.spec.as_ref().map_or("", |spec| &spec.name);
        Ok(FormContent {
            title: format!("Delete {name}?"),
            text: html! {
                p { (line(&endpoint)) }
                p {
                    "Operations that have already started continue. New ones fail until there is an endpoint of this \
                     name."
                }
            },
            to: Address::within(namespace, &[LIST, id, "delete"]).get(),
            fields: html! { input type="hidden" name="version" value=(endpoint.version); },
            button: "Delete",
            weight: Weight::Danger,
        })
    }

    async fn submit(request: &FormRequest) -> Result<FormOutcome, Status> {
        let FormRequest { visit, id, sent, .. } = request;
        let version = sent.word("version").parse().unwrap_or(0);
        let delete = operator::DeleteNexusEndpointRequest { id: id.clone(), version };
        Ok(FormOutcome::of_delete(visit.call(&delete).await))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_form_values_round_trip_through_spec() {
        let worker = EndpointWords {
            name: "pay".into(),
            namespace: "billing".into(),
            queue: "cards".into(),
            description: "a \"test\"".into(),
            ..EndpointWords::default()
        };
        let endpoint = Endpoint { spec: Some(worker.spec()), ..Endpoint::default() };
        assert_eq!(line(&endpoint).text(), "Workers of queue cards in namespace billing");
        let again = EndpointWords::from(endpoint);
        assert_eq!((&again.queue, &again.description), (&worker.queue, &worker.description));
        let external = EndpointWords { is_external: true, url: "https://a".into(), ..worker };
        let again =
            EndpointWords::from(Endpoint { spec: Some(external.spec()), ..Endpoint::default() });
        assert!(again.is_external && again.url == "https://a");
    }

    #[test]
    fn endpoint_form_requires_only_fields_of_chosen_target() {
        let wrong =
            EndpointWords { is_external: true, queue: "q".into(), ..Default::default() }.check();
        assert!(!wrong.of("name").is_empty() && !wrong.of("url").is_empty());
        assert!(wrong.of("queue").is_empty());
    }
}
