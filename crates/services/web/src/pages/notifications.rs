//! Subscriptions to the events of a namespace, with their last deliveries.

use actix_web::{
    http::header::{CACHE_CONTROL, HeaderValue},
    web,
};
use everspan_admin_api::{
    AddSubscriptionRequest, ListSubscriptionsRequest, NotificationDelivery, SubscriptionInfo,
    SubscriptionRequest,
};
use everspan_types::{Time, notification::NotifyOn, rpc::Needs};
use maud::{Html, html};
use tonic::Status;

use super::{
    collection::{self, Collection, EntryForm, FormContent, FormOutcome, FormRequest},
    confirmation::Weight,
    keys::read_time,
};
use crate::{
    answer,
    extract::Segments,
    frame::{Frame, Parts, Screen, SidebarEntry},
    live::{self, View},
    paths::{Address, ROOT},
    pieces::{
        form::{self, Field, FieldErrors},
        mark::Mark,
        text, time,
    },
    problem::Problem,
    visit::Visit,
};

const LIST: &str = "notifications";
const TITLE: &str = "Notifications";
const COLLECTION: Collection =
    Collection { segment: LIST, title: TITLE, sidebar_entry: SidebarEntry::Notifications };
const FORMATS: [(&str, &str); 3] = [
    ("", "Detect from the URL"),
    ("webhook", "Webhook: a signed request for each event"),
    ("slack", "Slack: one message for many runs"),
];

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let root = format!("{ROOT}/{{namespace}}/{LIST}");
    let list = |Segments([namespace]): Segments<1>, visit: Visit| {
        live::show(visit, SubscriptionsView { namespace })
    };
    config
        .route(&root, web::get().to(list))
        .service(collection::resource::<AddSubscription>(format!("{root}/new")))
        .service(collection::resource::<TestSubscription>(format!("{root}/{{subscription}}/test")))
        .service(collection::resource::<RemoveSubscription>(format!(
            "{root}/{{subscription}}/remove"
        )));
}

async fn subscriptions(visit: &Visit, namespace: &str) -> Result<Vec<SubscriptionInfo>, Status> {
    let request = ListSubscriptionsRequest { namespace: namespace.to_owned(), urls: Vec::new() };
    Ok(visit.admin().list_subscriptions(request).await?.into_inner().subscriptions)
}

struct SubscriptionsView {
    namespace: String,
}

impl View for SubscriptionsView {
    fn namespace(&self) -> Option<&str> {
        Some(&self.namespace)
    }

    async fn render(&mut self, visit: &Visit) -> Result<Screen, Problem> {
        let all = subscriptions(visit, &self.namespace).await?;
        let may_change = visit.may(Needs::Admin, Some(&self.namespace));
        let to = |parts: &[&str]| Address::within(&self.namespace, parts).get();
        let sections = html! {
            div #subscriptions {
                @if all.is_empty() {
                    div.note {
                        p { b { "No subscription yet" } }
                        p.soft { "A subscription notifies Slack or your own service when workflows fail or get stuck" }
                    }
                }
                @for one in &all {
                    section {
                        h2 { (one.name) }
                        p {
                            (summary(one))
                            @if may_change {
                                " · " a.link href=(to(&[LIST, &one.name, "test"])) { "Test…" }
                                " · " a.link href=(to(&[LIST, &one.name, "remove"])) { "Remove…" }
                            }
                        }
                        (backlog(one))
                        (deliveries(&one.deliveries, visit.now))
                    }
                }
            }
        };
        let mut parts = Parts::default();
        let main = html! {
            div.head {
                h1 { (TITLE) }
                @if may_change { a."button main" href=(to(&[LIST, "new"])) { "Add a subscription" } }
            }
            (parts.keep("subscriptions", sections))
        };
        Ok(Screen::new(TITLE, SidebarEntry::Notifications, main).live(parts))
    }
}

fn summary(one: &SubscriptionInfo) -> Html {
    html! {
        "Notifies " b { (one.origin) } " of " (one.events.join(", ")) " workflows"
        @if !one.filter.is_empty() { " with " code { (one.filter) } }
    }
}

fn backlog(one: &SubscriptionInfo) -> Html {
    html! {
        @if !one.pause_reason.is_empty() { p.wait { "Paused: " (text::with_commands(&one.pause_reason)) } }
        @if one.waiting > 0 { p.wait { "Waiting events: " (text::number(one.waiting)) } }
        @if one.dropped > 0 { p.fail { "Dropped events: " (text::number(one.dropped)) } }
        @if one.is_incomplete { p.wait { "Some shards did not respond, so events and deliveries may be missing here" } }
    }
}

fn deliveries(all: &[NotificationDelivery], now: Time) -> Html {
    html! {
        @if all.is_empty() {
            p.soft { "No delivery yet" }
        } @else {
            table.list {
                thead {
                    tr {
                        th.icon { span.hide { "State" } } th.id-2 { "Last deliveries" } th { "Outcome" }
                        th."when n" { "Sent" } th."number n" { "Took" }
                    }
                }
                tbody {
                    @for one in all {
                        @let mark = if one.is_accepted { Mark::Completed } else { Mark::Failed };
                        tr {
                            td.icon { (mark.silent()) }
                            td.lead title=(one.id) {
                                (one.event_type)
                                @if one.events > 1 { " and " (text::number(one.events - 1)) " more" }
                            }
                            td.sub title=(one.outcome) { (one.outcome) }
                            td."n up soft" { (time::timestamp(read_time(&one.time).unwrap_or(now), now)) }
                            td."n end" { (one.duration_ms) " ms" }
                        }
                    }
                }
            }
        }
    }
}

struct AddSubscription;

impl EntryForm for AddSubscription {
    const COLLECTION: Collection = COLLECTION;

    async fn content(request: &FormRequest, _: &FieldErrors) -> Result<FormContent, Status> {
        let FormRequest { visit, namespace, sent, is_submitted, .. } = request;
        visit.check(Needs::Admin, Some(namespace))?;
        let tick = |on: NotifyOn| {
            let is_on =
                if *is_submitted { sent.is_on(on.name()) } else { on != NotifyOn::Completed };
            form::tick(on.name(), &text::capital(&on.name().replace('-', " ")), is_on)
        };
        Ok(FormContent {
            title: "Add a subscription".into(),
            text: html! {
                p { "Events have IDs, types and error messages, but no payloads. Nobody can see the URL's path later." }
            },
            to: Address::within(namespace, &[LIST, "new"]).get(),
            fields: html! {
                (Field::new("name", "Name").value(sent.word("name")).required())
                (Field::new("url", "URL").value(sent.word("url")).required())
                (form::choice("format", "Format", &FORMATS, sent.get("format")))
                (Field::new("filter", "Workflow filter")
                    .value(sent.word("filter")).placeholder("WorkflowType = 'Order'"))
                @for on in NotifyOn::ALL { (tick(on)) }
            },
            button: "Add",
            weight: Weight::Usual,
        })
    }

    async fn submit(request: &FormRequest) -> Result<FormOutcome, Status> {
        let FormRequest { visit, namespace, sent, .. } = request;
        let events = NotifyOn::ALL.map(NotifyOn::name).into_iter().filter(|on| sent.is_on(on));
        let add = AddSubscriptionRequest {
            replace: false,
            namespace: namespace.clone(),
            name: sent.word("name").to_owned(),
            url: sent.word("url").to_owned(),
            format: sent.get("format").to_owned(),
            events: events.map(str::to_owned).collect(),
            filter: sent.word("filter").to_owned(),
        };
        let secret = match visit.admin().add_subscription(add).await {
            Ok(added) if !added.get_ref().secret.is_empty() => added.into_inner().secret,
            other => return Ok(FormOutcome::of_save(other)),
        };
        let main = html! {
            div.first {
                h1 { "Copy this secret now" }
                p.soft { "Only this page shows it." }
                div."cmd whole" #secret { pre { (secret) } (text::copy(&secret, "secret")) }
                p { "The receiver checks signatures with it, using any library for Standard Webhooks." }
                p { a.button href=(Address::within(namespace, &[LIST]).get()) { "Done" } }
            }
        };
        let frame = Frame::read(visit, Some(namespace)).await;
        let mut answer =
            answer::page(visit, &frame, &Screen::new(TITLE, SidebarEntry::Notifications, main));
        answer.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        Ok(FormOutcome::Page(answer))
    }
}

/// Builds the form that confirms `action` on the notification subscription that the URL names.
async fn confirmation(
    request: &FormRequest,
    action: &'static str,
    effect: &str,
) -> Result<FormContent, Status> {
    let FormRequest { visit, namespace, id, .. } = request;
    visit.check(Needs::Admin, Some(namespace))?;
    let found = subscriptions(visit, namespace).await?.into_iter().find(|one| one.name == *id);
    let found = found.ok_or_else(|| Status::not_found(format!("there is no subscription {id}")))?;
    Ok(FormContent {
        title: format!("{action} {id}?"),
        text: html! { p { (summary(&found)) } p { (effect) } },
        to: Address::within(namespace, &[LIST, id, &action.to_lowercase()]).get(),
        fields: html! {},
        button: action,
        weight: Weight::Usual,
    })
}

fn subscription_request(request: &FormRequest) -> SubscriptionRequest {
    SubscriptionRequest { namespace: request.namespace.clone(), name: request.id.clone() }
}

struct TestSubscription;

impl EntryForm for TestSubscription {
    const COLLECTION: Collection = COLLECTION;

    async fn content(request: &FormRequest, _: &FieldErrors) -> Result<FormContent, Status> {
        confirmation(
            request,
            "Test",
            "The receiver gets one test event. The list then shows its response.",
        )
        .await
    }

    async fn submit(request: &FormRequest) -> Result<FormOutcome, Status> {
        Ok(FormOutcome::of_save(
            request.visit.admin().test_subscription(subscription_request(request)).await,
        ))
    }
}

struct RemoveSubscription;

impl EntryForm for RemoveSubscription {
    const COLLECTION: Collection = COLLECTION;

    async fn content(request: &FormRequest, _: &FieldErrors) -> Result<FormContent, Status> {
        let form = confirmation(request, "Remove", "Pending events will not be delivered.").await?;
        Ok(FormContent { weight: Weight::Danger, ..form })
    }

    async fn submit(request: &FormRequest) -> Result<FormOutcome, Status> {
        Ok(FormOutcome::of_delete(
            request.visit.admin().remove_subscription(subscription_request(request)).await,
        ))
    }
}
