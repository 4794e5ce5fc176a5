//! One namespace's settings: its details, its limits and usage, and its deletion.

use actix_web::{HttpResponse, web};
use everspan_proto::{
    enums::NamespaceRestoreState, namespace::NamespaceInfo, operatorservice as operator,
    workflowservice as api,
};
use everspan_rpcs::counts::NamespaceContents;
use everspan_types::{retention::COMPLETED_KEY, rpc::Needs};
use maud::{Html, html};
use tonic::Status;

use super::{
    LIST, SETTINGS,
    limits::table,
    limits_of,
    list::{KnownNamespace, retention_text},
    settings_of,
};
use crate::{
    answer,
    extract::{Change, Segments},
    frame::{self, Parts, Screen, SidebarEntry},
    live::{self, View},
    pages::confirmation::{ConfirmationForm, Weight},
    paths::{Address, ROOT},
    pieces::{
        form::{Field, FieldErrors},
        text, time,
    },
    problem::{self, Problem},
    visit::Visit,
};

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let page = |Segments([namespace]): Segments<1>, visit: Visit| {
        live::show(visit, NamespaceSettings { namespace })
    };
    config.route(&format!("{ROOT}/{{namespace}}/{SETTINGS}"), web::get().to(page));
    for ending in NamespaceEnd::ALL {
        let show_form = move |Segments([namespace]): Segments<1>, visit: Visit| async move {
            confirmation_page(&visit, &namespace, ending, &FieldErrors::default(), "").await
        };
        let send = move |path: Segments<1>, change: Change| end(path, change, ending);
        let path = format!("{ROOT}/{{namespace}}/{SETTINGS}/{}", ending.segment());
        config.service(
            web::resource(path).route(web::get().to(show_form)).route(web::post().to(send)),
        );
    }
}

struct NamespaceSettings {
    namespace: String,
}

async fn describe(
    visit: &Visit,
    namespace: &str,
) -> Result<api::DescribeNamespaceResponse, Status> {
    let namespace = namespace.to_owned();
    visit.call(&api::DescribeNamespaceRequest { namespace, ..Default::default() }).await
}

impl View for NamespaceSettings {
    fn namespace(&self) -> Option<&str> {
        Some(&self.namespace)
    }

    async fn render(&mut self, visit: &Visit) -> Result<Screen, Problem> {
        let name = &self.namespace;
        let request = operator::DescribeNamespaceRestoreRequest {
            namespace: name.clone(),
            ..Default::default()
        };
        let (found, mut limits, restore) =
            futures::join!(describe(visit, name), limits_of(visit, name), visit.call(&request));
        let (found, limits) = (found?, limits.pop());
        let info = found.namespace_info.clone().unwrap_or_default();
        let known = KnownNamespace::new(found, limits).unwrap_or_default();
        let archive = super::archive::status_of(visit, name).await.ok();
        let mut parts = Parts::default();
        let main = html! {
            (parts.keep("head", self.head(visit, &known)))
            (parts.keep("about", about(&info, &known, restore.ok().map(|r| restore_summary(&r, visit)))))
            @if let Some(archive) = &archive { (parts.keep("archive", super::archive::section(visit, archive))) }
            @if let Some(limits) = &known.limits {
                section {
                    header {
                        h2 { "Limits and usage" }
                        @if visit.may(Needs::Admin, None) {
                            a."button less" href=(settings_of(name, "limits")) { "Change the limits" }
                        }
                    }
                    (parts.keep("limits", table(limits)))
                }
            }
        };
        Ok(Screen::new(name, SidebarEntry::Namespaces, main).live(parts))
    }
}

impl NamespaceSettings {
    fn head(&self, visit: &Visit, known: &KnownNamespace) -> Html {
        let name = &self.namespace;
        let (mark, tone, state) = known.state();
        html! {
            div.head #head {
                div {
                    p { a.link href=(Address::within(name, &[LIST]).get()) { "Namespaces" } }
                    h1.title { (mark.silent()) span { (name) } }
                    p class=(tone.class()) { (state) }
                }
                @if visit.may(Needs::Admin, Some(name)) {
                    @if known.is_soft_deleted {
                        a."button main" href=(settings_of(name, "restore")) { "Restore…" }
                    }
                    a.button href=(settings_of(name, "change")) { "Change" }
                    details.menu {
                        summary { "More" }
                        ul {
                            @if !known.is_deprecated && !known.is_soft_deleted {
                                li { a href=(settings_of(name, "deprecate")) { "Deprecate…" } }
                            }
                            @if !known.is_soft_deleted {
                                li { a href=(settings_of(name, "soft-delete")) { "Soft-delete…" } }
                            }
                            li { a.fail href=(settings_of(name, "delete")) { "Delete…" } }
                        }
                    }
                }
            }
        }
    }
}

/// Describes the most recent restore of a soft-deleted namespace.
fn restore_summary(restore: &operator::DescribeNamespaceRestoreResponse, visit: &Visit) -> Html {
    let executions = usize::try_from(restore.total_execution_count).unwrap_or(0);
    html! {
        @if let Some(at) = time::read(restore.start_time.as_ref()) { (time::timestamp(at, visit.now)) " " }
        span.soft {
            @match restore.state() {
                NamespaceRestoreState::Completed => { "with " (text::many(executions, "execution")) }
                NamespaceRestoreState::Failed => { "but soft-deleted again before all shards resumed" }
                _ => { "and is waiting for all shards to resume" }
            }
        }
    }
}

fn about(info: &NamespaceInfo, known: &KnownNamespace, restored: Option<Html>) -> Html {
    let mut data: Vec<_> = info.data.iter().filter(|(key, _)| *key != COMPLETED_KEY).collect();
    data.sort_unstable();
    html! {
        dl #about {
            dt { "Closed" } dd { (retention_text(known.kept)) }
            @if !info.description.is_empty() { dt { "For" } dd { (info.description) } }
            @if !info.owner_email.is_empty() { dt { "Owner" } dd { (info.owner_email) } }
            @if let Some(restored) = restored { dt { "Restored" } dd { (restored) } }
            dt { "ID" } dd.id { (text::id(&info.id)) (text::copy(&info.id, "ID")) }
            @for (name, value) in data { dt title=(name) { (name) } dd { (value) } }
        }
    }
}

/// An operation that deprecates, soft-deletes, restores or permanently deletes a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NamespaceEnd {
    Deprecate,
    SoftDelete,
    Restore,
    Delete,
}

impl NamespaceEnd {
    const ALL: [Self; 4] = [Self::Deprecate, Self::SoftDelete, Self::Restore, Self::Delete];

    fn verb(self) -> &'static str {
        match self {
            Self::Deprecate => "Deprecate",
            Self::SoftDelete => "Soft-delete",
            Self::Restore => "Restore",
            Self::Delete => "Delete",
        }
    }

    fn segment(self) -> &'static str {
        match self {
            Self::Deprecate => "deprecate",
            Self::SoftDelete => "soft-delete",
            Self::Restore => "restore",
            Self::Delete => "delete",
        }
    }
}

async fn confirmation_page(
    visit: &Visit,
    namespace: &str,
    ending: NamespaceEnd,
    wrong: &FieldErrors,
    refused: &str,
) -> HttpResponse {
    let load = async {
        visit.check(Needs::Admin, Some(namespace))?;
        let known =
            KnownNamespace::new(describe(visit, namespace).await?, None).unwrap_or_default();
        if known.is_soft_deleted {
            return Ok((known, None));
        }
        // The confirmation names numbers, so they must be right: executions are counted now.
        Ok::<_, Status>((known, NamespaceContents::count(visit, namespace).await))
    };
    let (known, contents) = match load.await {
        Ok(loaded) => loaded,
        Err(status) => return answer::problem(visit, namespace, status).await,
    };
    let open = contents.map(|contents| text::many(contents.open_runs, "execution"));
    let open = open.as_deref().unwrap_or("executions");
    let settings = settings_of(namespace, "");
    let is_delete = ending == NamespaceEnd::Delete;
    let title = format!("{} {namespace}?", ending.verb());
    let confirmation = ConfirmationForm {
        back: html! { p { a.link href=(settings) { (namespace) } } },
        title: &title,
        text: html! {
            @if is_delete {
                p {
                    "This deletes "
                    @if let Some(NamespaceContents { runs, open_runs, schedules }) = contents {
                        b { (text::many(runs, "execution")) } " (" (text::number(open_runs)) " open) and "
                        (text::many(schedules, "schedule"))
                    } @else { "all its executions and schedules" }
                    " at once. Its batch jobs, API keys and archive are deleted too. This cannot be undone."
                }
            } @else if ending == NamespaceEnd::SoftDelete {
                p {
                    "It rejects clients and workers. Its workflows, schedules and batch jobs are suspended"
                    @if contents.is_some_and(|contents| contents.open_runs > 0) { ", including the " b { (open) } " in progress" }
                    ". Nothing is deleted, and you can restore it at any time."
                }
            } @else if ending == NamespaceEnd::Restore {
                p {
                    "It accepts requests again, and its executions resume. Timers and timeouts that became due \
                     meanwhile fire immediately. Executions that closed more \
                     than " (time::exactly(known.kept.closed)) " ago"
                    @if let Some(completed) = known.kept.completed {
                        ", or completed more than " (time::exactly(completed)) " ago,"
                    }
                    " are deleted: "
                    a href=(settings_of(namespace, "change")) { "keep them longer" } " first, if you need them."
                }
            } @else {
                p {
                    "It rejects new executions. The " (open)
                    " in progress can continue. This cannot be undone."
                }
            }
        },
        refused,
        to: &settings_of(namespace, ending.segment()),
        fields: html! {
            @if is_delete {
                (Field::new("sure", &format!("Type {namespace} to confirm")).wrong(wrong.of("sure")).required())
            }
        },
        leave: ("Cancel", &settings),
        button: ending.verb(),
        weight: if is_delete { Weight::Danger } else { Weight::Usual },
    };
    confirmation.answer(visit, namespace, SidebarEntry::Namespaces).await
}

async fn end(
    Segments([namespace]): Segments<1>,
    Change { visit, sent }: Change,
    ending: NamespaceEnd,
) -> HttpResponse {
    let mut wrong = FieldErrors::default();
    if ending == NamespaceEnd::Delete && sent.word("sure") != namespace {
        wrong.read::<()>("sure", Err("The name does not match. Nothing has changed".into()));
        return confirmation_page(&visit, &namespace, ending, &wrong, "").await;
    }
    #[allow(deprecated, reason = "the API has no other way")]
    let ended = match ending {
        NamespaceEnd::Deprecate => {
            let request = api::DeprecateNamespaceRequest {
                namespace: namespace.clone(),
                ..Default::default()
            };
            visit.call(&request).await.map(drop)
        }
        NamespaceEnd::SoftDelete => {
            let namespace = namespace.clone();
            let request = operator::SoftDeleteNamespaceRequest { namespace, ..Default::default() };
            visit.call(&request).await.map(drop)
        }
        NamespaceEnd::Restore => {
            let namespace = namespace.clone();
            let request = operator::RestoreNamespaceRequest { namespace, ..Default::default() };
            visit.call(&request).await.map(drop)
        }
        NamespaceEnd::Delete => {
            let request = operator::DeleteNamespaceRequest {
                namespace: namespace.clone(),
                ..Default::default()
            };
            visit.call(&request).await.map(drop)
        }
    };
    match ended {
        Ok(()) if ending == NamespaceEnd::Delete => {
            let left = frame::first(&frame::namespaces(&visit).await);
            answer::redirect(&Address::within(&left, &[LIST]).get())
        }
        Ok(()) => answer::redirect(&settings_of(&namespace, "")),
        Err(status) => {
            let refused = text::capital(problem::words(&status));
            confirmation_page(&visit, &namespace, ending, &wrong, &refused).await
        }
    }
}
