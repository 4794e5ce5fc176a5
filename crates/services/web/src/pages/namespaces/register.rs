//! Registers a namespace, or edits its details.

use std::time::Duration;

use actix_web::{HttpResponse, web};
use everspan_proto::{
    namespace::{NamespaceConfig, UpdateNamespaceInfo},
    workflowservice as api,
};
use everspan_rpcs::counts;
use everspan_types::{
    retention::{COMPLETED_KEY, RETENTION_MIN, Retention},
    rpc::Needs,
};
use maud::{Html, html};
use tonic::Status;

use super::{LIST, SETTINGS, list::retention_text, settings_of};
use crate::{
    answer,
    extract::{Change, Segments},
    frame::SidebarEntry,
    pages::confirmation::{ConfirmationForm, Weight},
    paths::{Address, ROOT},
    pieces::{
        form::{Field, FieldErrors, FormFields},
        text, time, typed,
    },
    problem,
    visit::Visit,
};

/// The default retention period of a new namespace.
const DEFAULT_RETENTION: &str = "3 d";

pub(super) fn mount(config: &mut web::ServiceConfig) {
    config
        .service(
            web::resource(format!("{ROOT}/{{namespace}}/{LIST}/new"))
                .route(web::get().to(show_create_form))
                .route(web::post().to(register)),
        )
        .service(
            web::resource(format!("{ROOT}/{{namespace}}/{SETTINGS}/change"))
                .route(web::get().to(show_edit_form))
                .route(web::post().to(change)),
        );
}

/// The values of the namespace form.
#[derive(Debug, Default)]
struct NamespaceWords {
    name: String,
    description: String,
    owner: String,
    kept: String,
    /// The retention period for completed executions, as typed; empty if the namespace's general one applies.
    kept_completed: String,
}

impl NamespaceWords {
    fn from_form(sent: &FormFields) -> Self {
        let field = |name| sent.word(name).to_owned();
        Self {
            name: field("name"),
            description: field("description"),
            owner: field("owner"),
            kept: field("kept"),
            kept_completed: field("kept_completed"),
        }
    }

    /// Parses the form's retention periods. The result is valid only if no error was added to `wrong`.
    fn parse_retention(&self, wrong: &mut FieldErrors) -> Retention {
        let closed = wrong.read("kept", typed_retention(&self.kept));
        let completed = match self.kept_completed.as_str() {
            text if text.is_empty() || everspan_types::amount::is_unlimited(text) => None,
            text => wrong.read("kept_completed", typed_retention(text)),
        };
        if closed.is_some() && completed > closed {
            wrong.add(
                "kept_completed",
                "It cannot be longer than the retention of closed executions",
            );
        }
        Retention { closed: closed.unwrap_or_default(), completed }
    }

    fn fields(&self, wrong: &FieldErrors, has_name: bool) -> Html {
        html! {
            @if has_name {
                (Field::new("name", "Name").value(&self.name).wrong(wrong.of("name")).required())
            }
            (Field::new("description", "Description")
                .value(&self.description).wrong(wrong.of("description")))
            (Field::new("owner", "Owner's email address").value(&self.owner).wrong(wrong.of("owner")))
            (Field::new("kept", "Retention period of closed executions")
                .value(&self.kept).placeholder(DEFAULT_RETENTION).wrong(wrong.of("kept")).required())
            (Field::new("kept_completed", "Shorter retention of completed executions")
                .value(&self.kept_completed).placeholder("None").wrong(wrong.of("kept_completed")))
        }
    }
}

fn typed_retention(text: &str) -> Result<Duration, String> {
    match typed::time(text)? {
        short if short < RETENTION_MIN => Err("The minimum is one hour".to_owned()),
        kept => Ok(kept),
    }
}

fn api_period(kept: Retention) -> prost_types::Duration {
    let seconds = i64::try_from(kept.closed.as_secs()).unwrap_or(i64::MAX);
    prost_types::Duration { seconds, nanos: 0 }
}

/// The namespace data entry that stores the retention of completed executions, if that retention changes.
fn changed_entry(old: Retention, new: Retention) -> Option<(String, String)> {
    (old.completed != new.completed).then(|| (COMPLETED_KEY.to_owned(), new.completed_entry()))
}

async fn show_create_form(Segments([namespace]): Segments<1>, visit: Visit) -> HttpResponse {
    let words = NamespaceWords { kept: DEFAULT_RETENTION.into(), ..NamespaceWords::default() };
    new_page(&visit, &namespace, &words, &FieldErrors::default(), "").await
}

async fn new_page(
    visit: &Visit,
    namespace: &str,
    words: &NamespaceWords,
    wrong: &FieldErrors,
    refused: &str,
) -> HttpResponse {
    if let Err(status) = visit.check(Needs::Admin, None) {
        return answer::problem(visit, namespace, status).await;
    }
    let list = Address::within(namespace, &[LIST]).get();
    let confirmation = ConfirmationForm {
        back: html! { p { a.link href=(list) { "Namespaces" } } },
        title: "Register a namespace",
        text: html! { p { "A namespace has its own executions, queues, limits and permissions." } },
        refused,
        to: &Address::within(namespace, &[LIST, "new"]).get(),
        fields: words.fields(wrong, true),
        leave: ("Cancel", &list),
        button: "Register",
        weight: Weight::Usual,
    };
    confirmation.answer(visit, namespace, SidebarEntry::Namespaces).await
}

async fn register(
    Segments([namespace]): Segments<1>,
    Change { visit, sent }: Change,
) -> HttpResponse {
    let (words, mut wrong) = (NamespaceWords::from_form(&sent), FieldErrors::default());
    let kept = words.parse_retention(&mut wrong);
    if words.name.is_empty() {
        wrong.read::<()>("name", Err("A name is required".into()));
    }
    if !wrong.is_empty() {
        return new_page(&visit, &namespace, &words, &wrong, "").await;
    }
    let register = api::RegisterNamespaceRequest {
        namespace: words.name.clone(),
        description: words.description.clone(),
        owner_email: words.owner.clone(),
        workflow_execution_retention_period: Some(api_period(kept)),
        data: changed_entry(Retention::default(), kept).into_iter().collect(),
        ..Default::default()
    };
    match visit.call(&register).await {
        Ok(_) => answer::redirect(&settings_of(&words.name, "")),
        Err(status) => new_page(&visit, &namespace, &words, &wrong, problem::words(&status)).await,
    }
}

/// Fetches a namespace's current form values and retention.
async fn current_settings(
    visit: &Visit,
    namespace: &str,
) -> Result<(NamespaceWords, Retention), Status> {
    let namespace = namespace.to_owned();
    let found =
        visit.call(&api::DescribeNamespaceRequest { namespace, ..Default::default() }).await?;
    let kept = Retention::from_description(&found);
    let info = found.namespace_info.unwrap_or_default();
    let words = NamespaceWords {
        name: info.name,
        description: info.description,
        owner: info.owner_email,
        kept: time::exactly(kept.closed),
        kept_completed: kept.completed.map(time::exactly).unwrap_or_default(),
    };
    Ok((words, kept))
}

async fn show_edit_form(Segments([namespace]): Segments<1>, visit: Visit) -> HttpResponse {
    match current_settings(&visit, &namespace).await {
        Ok((words, _)) => change_page(&visit, &words, &FieldErrors::default(), "").await,
        Err(status) => answer::problem(&visit, &namespace, status).await,
    }
}

async fn change_page(
    visit: &Visit,
    words: &NamespaceWords,
    wrong: &FieldErrors,
    refused: &str,
) -> HttpResponse {
    let namespace = words.name.as_str();
    if let Err(status) = visit.check(Needs::Admin, Some(namespace)) {
        return answer::problem(visit, namespace, status).await;
    }
    let settings = settings_of(namespace, "");
    let confirmation = ConfirmationForm {
        back: html! { p { a.link href=(settings) { (namespace) } } },
        title: &format!("Change {namespace}"),
        text: html! {
            p { "A retention period also applies to executions that have already closed." }
        },
        refused,
        to: &settings_of(namespace, "change"),
        fields: words.fields(wrong, false),
        leave: ("Cancel", &settings),
        button: "Change",
        weight: Weight::Usual,
    };
    confirmation.answer(visit, namespace, SidebarEntry::Namespaces).await
}

/// Says how many executions a shorter retention deletes, and asks for confirmation.
async fn shortening_page(visit: &Visit, words: &NamespaceWords, kept: Retention) -> HttpResponse {
    let namespace = words.name.as_str();
    if let Err(status) = visit.check(Needs::Admin, Some(namespace)) {
        return answer::problem(visit, namespace, status).await;
    }
    // A shorter retention frees a full disk, so it must also work while a shard cannot count.
    let expired = match counts::runs(visit, namespace, &kept.expired_filter(visit.now)).await {
        Some(count) => text::many(count, "closed execution"),
        None => "an unknown number of closed executions".to_owned(),
    };
    let settings = settings_of(namespace, "");
    let confirmation = ConfirmationForm {
        back: html! { p { a.link href=(settings) { (namespace) } } },
        title: &format!("Shorten the retention of {namespace}?"),
        text: html! {
            p { (retention_text(kept)) " after this change." }
            p { "It deletes " b { (expired) } " now. This cannot be undone." }
        },
        refused: "",
        to: &settings_of(namespace, "change"),
        fields: html! {
            input type="hidden" name="description" value=(words.description);
            input type="hidden" name="owner" value=(words.owner);
            input type="hidden" name="kept" value=(words.kept);
            input type="hidden" name="kept_completed" value=(words.kept_completed);
            input type="hidden" name="sure" value="on";
        },
        leave: ("Cancel", &settings),
        button: "Shorten",
        weight: Weight::Danger,
    };
    confirmation.answer(visit, namespace, SidebarEntry::Namespaces).await
}

async fn change(
    Segments([namespace]): Segments<1>,
    Change { visit, sent }: Change,
) -> HttpResponse {
    let (before, kept_before) = match current_settings(&visit, &namespace).await {
        Ok(before) => before,
        Err(status) => return answer::problem(&visit, &namespace, status).await,
    };
    let words = NamespaceWords { name: namespace.clone(), ..NamespaceWords::from_form(&sent) };
    let mut wrong = FieldErrors::default();
    let kept = words.parse_retention(&mut wrong);
    // The API takes an empty text as "leave it as it is".
    let cannot_clear = || Err("It can be changed, but not cleared".to_owned());
    for (field, old, new) in [
        ("description", &before.description, &words.description),
        ("owner", &before.owner, &words.owner),
    ] {
        if !old.is_empty() && new.is_empty() {
            wrong.read::<()>(field, cannot_clear());
        }
    }
    if !wrong.is_empty() {
        return change_page(&visit, &words, &wrong, "").await;
    }
    if kept.is_shorter_than(kept_before) && !sent.is_on("sure") {
        return shortening_page(&visit, &words, kept).await;
    }
    let update = api::UpdateNamespaceRequest {
        namespace: namespace.clone(),
        update_info: Some(UpdateNamespaceInfo {
            description: words.description.clone(),
            owner_email: words.owner.clone(),
            data: changed_entry(kept_before, kept).into_iter().collect(),
            ..Default::default()
        }),
        config: Some(NamespaceConfig {
            workflow_execution_retention_ttl: Some(api_period(kept)),
            ..Default::default()
        }),
        ..Default::default()
    };
    let visit = if sent.is_on("sure") { visit.with_confirmed_retention() } else { visit };
    match visit.call(&update).await {
        Ok(_) => answer::redirect(&settings_of(&namespace, "")),
        Err(status) => change_page(&visit, &words, &wrong, problem::words(&status)).await,
    }
}
