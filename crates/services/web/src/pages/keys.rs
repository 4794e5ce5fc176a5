//! API keys. The page shows the secret of a new one once, and keeps it nowhere.

use std::time::Duration;

use actix_web::{
    http::header::{CACHE_CONTROL, HeaderValue},
    web,
};
use everspan_admin_api::{
    ApiKey, CreateApiKeyRequest, CreatedApiKey, ListApiKeysRequest, RevokeApiKeyRequest,
};
use everspan_types::{Time, rpc::Needs};
use jiff::Timestamp;
use maud::{Html, html};
use tonic::Status;

use super::{
    collection::{self, Collection, EntryForm, FormContent, FormOutcome, FormRequest},
    confirmation::Weight,
};
use crate::{
    answer,
    extract::Segments,
    frame::{Frame, Parts, Screen, SidebarEntry, namespaces},
    live::{self, View},
    paths::{Address, ROOT},
    pieces::{
        form::{self, Field, FieldErrors, FormFields},
        mark::{Mark, Tone},
        text, time, typed,
    },
    problem::Problem,
    visit::Visit,
};

const LIST: &str = "keys";
const COLLECTION: Collection =
    Collection { segment: LIST, title: "API keys", sidebar_entry: SidebarEntry::Keys };
/// How long before its expiry a key is flagged for replacement.
const EXPIRY_WARNING_PERIOD: Duration = Duration::from_secs(7 * 24 * 3600);
/// The default validity of a new key.
const VALID: &str = "90 d";
const ROLES: [(&str, &str); 4] = [
    ("worker", "worker: polls for tasks and completes them"),
    ("read", "read: views executions and settings"),
    ("write", "write: also starts and changes executions"),
    ("admin", "admin: everything"),
];

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let root = format!("{ROOT}/{{namespace}}/{LIST}");
    let list =
        |Segments([namespace]): Segments<1>, visit: Visit| live::show(visit, KeyList { namespace });
    config
        .route(&root, web::get().to(list))
        .service(collection::resource::<CreateKey>(format!("{root}/new")))
        .service(collection::resource::<RevokeKey>(format!("{root}/{{id}}/revoke")));
}

/// Parses an RFC 3339 timestamp; `None` if the text is not one.
pub(super) fn read_time(text: &str) -> Option<Time> {
    let at = text.parse::<Timestamp>().ok()?;
    Some(Time::from_millis(u64::try_from(at.as_millisecond()).ok()?))
}

/// Describes a key's role and namespace, such as "worker in all namespaces".
fn allows(key: &ApiKey) -> String {
    match key.namespace.as_str() {
        "" => format!("{} in all namespaces", key.role),
        namespace => format!("{} in {namespace}", key.role),
    }
}

/// True if a key is still valid, but expires within [`EXPIRY_WARNING_PERIOD`].
fn ends_soon(key: &ApiKey, now: Time) -> bool {
    !key.is_expired
        && read_time(&key.expires).is_some_and(|ends| ends.since(now) < EXPIRY_WARNING_PERIOD)
}

struct KeyList {
    namespace: String,
}

impl View for KeyList {
    fn namespace(&self) -> Option<&str> {
        Some(&self.namespace)
    }

    async fn render(&mut self, visit: &Visit) -> Result<Screen, Problem> {
        let keys = visit.admin().list_api_keys(ListApiKeysRequest {}).await?.into_inner().keys;
        let soon = keys.iter().filter(|key| ends_soon(key, visit.now)).count();
        let mut parts = Parts::default();
        let why = html! {
            div #why {
                @if soon > 0 {
                    h2.why {
                        span.wait { (text::many(soon, "key")) } @if soon == 1 { " expires" } @else { " expire" }
                        " within a week"
                    }
                }
            }
        };
        let main = html! {
            div.head {
                h1 { "API keys" }
                a."button main" href=(Address::within(&self.namespace, &[LIST, "new"]).get()) { "Create a key" }
            }
            (parts.keep("why", why))
            (parts.keep("keys", self.table(&keys, visit.now)))
        };
        Ok(Screen::new("API keys", SidebarEntry::Keys, main).live(parts))
    }
}

impl KeyList {
    fn table(&self, keys: &[ApiKey], now: Time) -> Html {
        html! {
            div #keys {
                @if keys.is_empty() {
                    div.note {
                        p { b { "No API key yet" } }
                        p.soft { "API keys identify programs and people when the server requires authentication" }
                    }
                } @else {
                    table.list {
                        thead {
                            tr {
                                th.icon { span.hide { "State" } } th.id-2 { "For" } th { "Permissions" }
                                th."when n" { "Created" } th."when n" { "Expires" }
                                th."number n" { span.hide { "Change" } }
                            }
                        }
                        tbody { @for key in keys { (self.row(key, now)) } }
                    }
                }
            }
        }
    }

    fn row(&self, key: &ApiKey, now: Time) -> Html {
        let is_soon = ends_soon(key, now);
        let (mark, tone) = match (key.is_expired, is_soon) {
            (true, _) => (Mark::Ended, Tone::Soft),
            (_, true) => (Mark::Stuck, Tone::Plain),
            _ => (Mark::Completed, Tone::Plain),
        };
        let name = if key.description.is_empty() { &key.id } else { &key.description };
        let created = read_time(&key.created).unwrap_or(now);
        let title = format!("{}, issued by {}", key.id, key.issuer);
        html! {
            tr {
                td.icon { (mark.silent()) }
                td.lead title=(title) { b { (text::id(name)) } }
                td class={ "sub " (tone.class()) } title=(allows(key)) { (allows(key)) }
                td."n soft" { (time::timestamp(created, now)) }
                td class={ "n up " (if is_soon { "wait" } else { "soft" }) } {
                    @match read_time(&key.expires) {
                        Some(ends) => (time::timestamp(ends, now)),
                        None => "never",
                    }
                }
                td."n end" {
                    a.link href=(Address::within(&self.namespace, &[LIST, &key.id, "revoke"]).get()) { "Revoke…" }
                }
            }
        }
    }
}

struct CreateKey;

impl EntryForm for CreateKey {
    const COLLECTION: Collection = COLLECTION;

    async fn content(request: &FormRequest, wrong: &FieldErrors) -> Result<FormContent, Status> {
        let FormRequest { visit, namespace, sent, .. } = request;
        visit.check(Needs::Admin, None)?;
        let defaults = FormFields(vec![
            ("valid".into(), VALID.into()),
            ("namespace".into(), namespace.clone()),
        ]);
        let sent = if request.is_submitted { sent } else { &defaults };
        let names = namespaces(visit).await;
        let mut scopes = vec![("", "All namespaces")];
        scopes.extend(names.iter().map(|name| (name.as_str(), name.as_str())));
        Ok(FormContent {
            title: "Create an API key".into(),
            text: html! { p { "The next page shows the key. Nobody can see it again later." } },
            to: Address::within(namespace, &[LIST, "new"]).get(),
            fields: html! {
                (Field::new("description", "Description")
                    .value(sent.word("description")).wrong(wrong.of("description")).required())
                (form::choice("role", "Role", &ROLES, sent.get("role")))
                (form::choice("namespace", "Where", &scopes, sent.get("namespace")))
                (Field::new("valid", "Valid for")
                    .value(sent.word("valid")).placeholder("No expiry").wrong(wrong.of("valid")))
            },
            button: "Create",
            weight: Weight::Usual,
        })
    }

    async fn submit(request: &FormRequest) -> Result<FormOutcome, Status> {
        let FormRequest { visit, namespace, sent, .. } = request;
        let mut wrong = FieldErrors::default();
        let valid = match sent.word("valid") {
            "" => None,
            text => wrong.read("valid", typed::time(text)),
        };
        if !wrong.is_empty() {
            return Ok(FormOutcome::Invalid(wrong));
        }
        let create = CreateApiKeyRequest {
            namespace: sent.get("namespace").to_owned(),
            role: sent.get("role").to_owned(),
            expires_in: valid.map_or(0, |valid| valid.as_secs()),
            description: sent.word("description").to_owned(),
        };
        let created = match visit.admin().create_api_key(create).await {
            Ok(created) => created.into_inner(),
            refused @ Err(_) => return Ok(FormOutcome::of_save(refused)),
        };
        let frame = Frame::read(visit, Some(namespace)).await;
        let main = secret(&created, &Address::within(namespace, &[LIST]).get());
        let mut answer =
            answer::page(visit, &frame, &Screen::new("API key", SidebarEntry::Keys, main));
        // The secret must not stay in the browser's files.
        answer.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        Ok(FormOutcome::Page(answer))
    }
}

/// Draws the page with a new key's secret, which is shown only this once.
fn secret(created: &CreatedApiKey, list: &str) -> Html {
    let info = created.info.clone().unwrap_or_default();
    html! {
        div.first {
            h1 { "Copy this key now" }
            p.soft { "Only this page shows it. It allows " (allows(&info)) "." }
            div."cmd whole" #secret { pre { (created.key) } (text::copy(&created.key, "key")) }
            p { "Clients send it as their API key: " code { "--api-key" } ", " code { "api_key" } " or "
                code { "TEMPORAL_API_KEY" } "." }
            p { a.button href=(list) { "Done" } }
        }
    }
}

struct RevokeKey;

impl EntryForm for RevokeKey {
    const COLLECTION: Collection = COLLECTION;

    async fn content(request: &FormRequest, _: &FieldErrors) -> Result<FormContent, Status> {
        let FormRequest { visit, namespace, id, .. } = request;
        let keys = visit.admin().list_api_keys(ListApiKeysRequest {}).await?.into_inner().keys;
        let key = keys.into_iter().find(|key| key.id == *id);
        let key = key.ok_or_else(|| Status::not_found(format!("there is no API key {id}")))?;
        let name = if key.description.is_empty() { &key.id } else { &key.description };
        Ok(FormContent {
            title: format!("Revoke the key for {name}?"),
            text: html! {
                p {
                    "All nodes reject it almost immediately, so programs that still use it stop working. This cannot \
                     be undone."
                }
                dl {
                    dt { "ID" } dd { (key.id) }
                    dt { "Allows" } dd { (allows(&key)) }
                    dt { "Issued by" } dd { (key.issuer) }
                }
            },
            to: Address::within(namespace, &[LIST, id, "revoke"]).get(),
            fields: html! {},
            button: "Revoke",
            weight: Weight::Danger,
        })
    }

    async fn submit(request: &FormRequest) -> Result<FormOutcome, Status> {
        let FormRequest { visit, id, .. } = request;
        let revoke = RevokeApiKeyRequest { id: id.clone() };
        Ok(FormOutcome::of_delete(visit.admin().revoke_api_key(revoke).await))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Time = Time::from_millis(1_797_938_009_377);

    #[test]
    fn api_key_is_flagged_only_shortly_before_expiry() {
        let key = |expires: &str| ApiKey { expires: expires.into(), ..ApiKey::default() };
        assert!(ends_soon(&key("2026-12-25T00:00:00Z"), NOW));
        assert!(!ends_soon(&key("2027-03-25T00:00:00Z"), NOW) && !ends_soon(&key(""), NOW));
        assert!(!ends_soon(&ApiKey { is_expired: true, ..key("2026-12-21T00:00:00Z") }, NOW));
    }

    #[test]
    fn api_key_list_escapes_description_and_links_to_revoke() {
        let list = KeyList { namespace: "shop".into() };
        let key = ApiKey {
            id: "5a0c".into(),
            description: "<b>".into(),
            role: "worker".into(),
            ..ApiKey::default()
        };
        let html = list.table(&[key], NOW).into_string();
        assert!(html.contains("&lt;b&gt;") && html.contains("worker in all namespaces"), "{html}");
        assert!(html.contains("/ui/shop/keys/5a0c/revoke"));
    }
}
