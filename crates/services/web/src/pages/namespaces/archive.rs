//! The archive of a namespace: its state, and the form to change it.

use actix_web::{HttpResponse, web};
use everspan_admin_api::{ArchiveStatus, GetArchiveRequest, SetArchiveRetentionRequest};
use everspan_proto::{enums::ArchivalState, namespace::NamespaceConfig, workflowservice as api};
use everspan_types::rpc::Needs;
use maud::{Html, html};
use tonic::Status;

use super::{SETTINGS, settings_of};
use crate::{
    answer,
    extract::{Change, Segments},
    frame::SidebarEntry,
    pages::confirmation::{ConfirmationForm, Weight},
    paths::ROOT,
    pieces::{
        form::{self, Field, FieldErrors, FormFields},
        text, typed,
    },
    problem,
    visit::Visit,
};

const PAGE: &str = "archive";

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let path = format!("{ROOT}/{{namespace}}/{SETTINGS}/{PAGE}");
    config.service(web::resource(path).route(web::get().to(show_form)).route(web::post().to(set)));
}

pub(super) async fn status_of(visit: &Visit, namespace: &str) -> Result<ArchiveStatus, Status> {
    let request = GetArchiveRequest { namespace: namespace.to_owned(), ..Default::default() };
    visit.admin().get_archive(request).await.map(tonic::Response::into_inner)
}

/// Draws the archive section of a namespace's settings.
pub(super) fn section(visit: &Visit, status: &ArchiveStatus) -> Html {
    let name = &status.namespace;
    let can_change = status.exists || !status.stores.is_empty();
    html! {
        section #archive {
            header {
                h2 { "Archive" }
                @if can_change && visit.may(Needs::Admin, Some(name)) {
                    a."button less" href=(settings_of(name, PAGE)) {
                        @if status.exists { "Change the archive" } @else { "Enable archival" }
                    }
                }
            }
            dl {
                dt { "Archival" }
                dd {
                    (text::capital(status.state()))
                    @if !can_change { ". The setting " code { "archive.stores" } " specifies no storage location" }
                }
                @if !status.problem.is_empty() {
                    dt { "Problem" } dd.fail { (text::with_commands(&text::capital(&status.problem))) }
                }
                @if status.exists {
                    dt { "Contents" }
                    dd {
                        @match &status.contents {
                            None => "Unknown: the storage does not respond, or shows no archive",
                            Some(has) if has.runs == 0 => "No runs",
                            Some(has) => {
                                (text::many(has.runs, "run"))
                                " in " (text::size(has.bytes)) ", closed from " (has.first_day) " to " (has.last_day)
                            }
                        }
                    }
                    dt { "Pending" } dd { (text::capital(&status.describe_pending())) }
                    dt { "Retention" } dd { (text::capital(&status.retention())) }
                    dt { "Tables" } dd.id { (status.tables_url) (text::copy(&status.tables_url, "URL")) }
                    @if status.histories_url != status.tables_url {
                        dt { "Histories" } dd.id { (status.histories_url) }
                    }
                }
            }
        }
    }
}

/// The values of the archive form.
struct ArchiveWords {
    is_on: bool,
    keeps_histories: bool,
    uri: String,
    days: String,
}

impl ArchiveWords {
    fn of(status: &ArchiveStatus) -> Self {
        let days = Some(status.retention_days).filter(|days| *days > 0);
        Self {
            is_on: !status.exists || status.keeps_histories || status.keeps_lists,
            keeps_histories: status.keeps_histories || !status.keeps_lists,
            uri: String::new(),
            days: days.map(|days| days.to_string()).unwrap_or_default(),
        }
    }

    fn from_form(sent: &FormFields) -> Self {
        Self {
            is_on: sent.is_on("on"),
            keeps_histories: sent.is_on("histories"),
            uri: sent.word("uri").to_owned(),
            days: sent.word("days").to_owned(),
        }
    }

    /// Parses the retention in days. An empty field gives 0, which means no expiry.
    fn days(&self) -> Result<u32, String> {
        if self.days.is_empty() {
            return Ok(0);
        }
        typed::number(&self.days).map(|days| u32::try_from(days).unwrap_or(u32::MAX))
    }
}

async fn show_form(Segments([namespace]): Segments<1>, visit: Visit) -> HttpResponse {
    page(&visit, &namespace, None, &FieldErrors::default(), "").await
}

async fn page(
    visit: &Visit,
    namespace: &str,
    sent: Option<ArchiveWords>,
    wrong: &FieldErrors,
    refused: &str,
) -> HttpResponse {
    let load = async {
        visit.check(Needs::Admin, Some(namespace))?;
        status_of(visit, namespace).await
    };
    let status = match load.await {
        Ok(status) => status,
        Err(status) => return answer::problem(visit, namespace, status).await,
    };
    let words = sent.unwrap_or_else(|| ArchiveWords::of(&status));
    let settings = settings_of(namespace, "");
    let default_uri = status.stores.first().map_or("", String::as_str);
    let confirmation = ConfirmationForm {
        back: html! { p { a.link href=(settings) { (namespace) } } },
        title: &format!("Archive of {namespace}"),
        text: html! {
            p {
                "Closed workflows go to the archive, and stay there after their retention here."
            }
        },
        refused,
        to: &settings_of(namespace, PAGE),
        fields: html! {
            (form::tick("on", "Archive closed workflows", words.is_on))
            (form::tick("histories", "With their histories", words.keeps_histories))
            @if !status.exists {
                (Field::new("uri", "Archive location").value(&words.uri).placeholder(default_uri))
            }
            (Field::new("days", "Archive retention in days")
                .value(&words.days).placeholder("No expiry").wrong(wrong.of("days")))
        },
        leave: ("Cancel", &settings),
        button: "Save",
        weight: Weight::Usual,
    };
    confirmation.answer(visit, namespace, SidebarEntry::Namespaces).await
}

/// Asks before a shorter retention lets runs expire. None if there is nothing to ask.
async fn shortening_page(
    visit: &Visit,
    namespace: &str,
    sent: &FormFields,
    days: u32,
) -> Result<Option<HttpResponse>, Status> {
    let request =
        GetArchiveRequest { namespace: namespace.to_owned(), proposed_retention_days: days };
    let status = visit.admin().get_archive(request).await?.into_inner();
    let Some(action) = status.shortening(days).filter(|_| !status.is_empty()) else {
        return Ok(None);
    };
    let settings = settings_of(namespace, "");
    let confirmation = ConfirmationForm {
        back: html! { p { a.link href=(settings) { (namespace) } } },
        title: &format!("{action}?"),
        text: html! {
            p {
                "They disappear from the archive now. Within " code { "archive.grace_period" }
                ", a week by default, a longer retention brings them back."
            }
        },
        refused: "",
        to: &settings_of(namespace, PAGE),
        fields: html! {
            @for name in ["on", "histories", "days"] { input type="hidden" name=(name) value=(sent.get(name)); }
            input type="hidden" name="sure" value="on";
        },
        leave: ("Cancel", &settings),
        button: "Shorten",
        weight: Weight::Danger,
    };
    Ok(Some(confirmation.answer(visit, namespace, SidebarEntry::Namespaces).await))
}

async fn save(
    visit: &Visit,
    namespace: &str,
    words: &ArchiveWords,
    days: u32,
) -> Result<(), Status> {
    let state = |is_on| if is_on { ArchivalState::Enabled } else { ArchivalState::Disabled } as i32;
    let config = NamespaceConfig {
        history_archival_state: state(words.is_on && words.keeps_histories),
        visibility_archival_state: state(words.is_on),
        visibility_archival_uri: words.uri.clone(),
        ..NamespaceConfig::default()
    };
    let update = api::UpdateNamespaceRequest {
        namespace: namespace.to_owned(),
        config: Some(config),
        ..Default::default()
    };
    visit.call(&update).await?;
    if status_of(visit, namespace).await?.retention_days != days {
        let request = SetArchiveRetentionRequest { namespace: namespace.to_owned(), days };
        visit.admin().set_archive_retention(request).await?;
    }
    Ok(())
}

async fn set(Segments([namespace]): Segments<1>, Change { visit, sent }: Change) -> HttpResponse {
    let (words, mut wrong) = (ArchiveWords::from_form(&sent), FieldErrors::default());
    let Some(days) = wrong.read("days", words.days()) else {
        return page(&visit, &namespace, Some(words), &wrong, "").await;
    };
    let change = async {
        visit.check(Needs::Admin, Some(&namespace))?;
        if !sent.is_on("sure")
            && let Some(question) = shortening_page(&visit, &namespace, &sent, days).await?
        {
            return Ok(question);
        }
        save(&visit, &namespace, &words, days).await?;
        Ok::<_, Status>(answer::redirect(&settings_of(&namespace, "")))
    };
    match change.await {
        Ok(response) => response,
        Err(status) => {
            let refused = text::capital(problem::words(&status));
            page(&visit, &namespace, Some(words), &wrong, &refused).await
        }
    }
}
