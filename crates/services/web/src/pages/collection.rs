//! Forms that create, change or delete one entry of a list, such as an API key.
//!
//! GET shows the form. POST makes the change and returns to the list, or shows the form again with what was wrong.

use actix_web::{HttpResponse, Resource, web};
use maud::{Html, html};
use tonic::Status;

use super::confirmation::{ConfirmationForm, Weight};
use crate::{
    answer,
    extract::{Change, Segments},
    frame::SidebarEntry,
    paths::Address,
    pieces::{
        form::{FieldErrors, FormFields},
        text,
    },
    problem,
    visit::Visit,
};

/// The list page, such as that of API keys, whose entries a form creates, changes or deletes.
pub(super) struct Collection {
    /// The list's path segment after the namespace.
    pub(super) segment: &'static str,
    pub(super) title: &'static str,
    pub(super) sidebar_entry: SidebarEntry,
}

/// A request for a form, or its submission.
pub(super) struct FormRequest {
    pub(super) visit: Visit,
    pub(super) namespace: String,
    /// The ID of the list entry that the URL path names; empty if it names none.
    pub(super) id: String,
    /// The submitted form fields; empty until the form is submitted.
    pub(super) sent: FormFields,
    pub(super) is_submitted: bool,
}

/// The parts of a [`ConfirmationForm`] that differ between the forms that create, change or delete a list entry.
pub(super) struct FormContent {
    pub(super) title: String,
    pub(super) text: Html,
    /// URL that the form is sent to.
    pub(super) to: String,
    pub(super) fields: Html,
    pub(super) button: &'static str,
    pub(super) weight: Weight,
}

/// The response to a submitted form.
pub(super) enum FormOutcome {
    /// Redirects to the list.
    Done,
    /// Sends a response that the form has built itself.
    Page(HttpResponse),
    /// Shows the form again, with errors beside its fields.
    Invalid(FieldErrors),
    /// Shows the form again, with the reason above its fields.
    Refused(String),
}

impl FormOutcome {
    /// Converts the result of an RPC that creates or changes an entry.
    pub(super) fn of_save<T>(result: Result<T, Status>) -> Self {
        match result {
            Ok(_) => Self::Done,
            Err(status) => Self::Refused(text::capital(problem::words(&status))),
        }
    }

    /// Converts the result of an RPC that deletes an entry.
    pub(super) fn of_delete<T>(result: Result<T, Status>) -> Self {
        match result {
            Ok(_) => Self::Done,
            Err(status) => Self::Refused(problem::words(&status).to_owned()),
        }
    }
}

/// A form that creates, changes or deletes one entry of a [`Collection`], such as an API key. If either function fails,
/// an error page replaces the form.
pub(super) trait EntryForm: 'static {
    const COLLECTION: Collection;

    /// Loads what the form shows.
    async fn content(request: &FormRequest, wrong: &FieldErrors) -> Result<FormContent, Status>;

    /// Checks the fields, and makes the change.
    async fn submit(request: &FormRequest) -> Result<FormOutcome, Status>;
}

/// Builds the GET and POST routes of a form. The variable segments of `path` are the namespace and, optionally, the ID
/// of the list entry that the form changes.
pub(super) fn resource<F: EntryForm>(path: String) -> Resource {
    web::resource(path).route(web::get().to(show::<F>)).route(web::post().to(submit::<F>))
}

async fn show<F: EntryForm>(Segments([namespace, id]): Segments<2>, visit: Visit) -> HttpResponse {
    let request =
        FormRequest { visit, namespace, id, sent: FormFields(Vec::new()), is_submitted: false };
    render::<F>(&request, &FieldErrors::default(), "").await
}

async fn submit<F: EntryForm>(
    Segments([namespace, id]): Segments<2>,
    Change { visit, sent }: Change,
) -> HttpResponse {
    let request = FormRequest { visit, namespace, id, sent, is_submitted: true };
    if let Err(repeated) = request.visit.check_first_submission() {
        return render::<F>(&request, &FieldErrors::default(), repeated.message()).await;
    }
    match F::submit(&request).await {
        Ok(FormOutcome::Done) => {
            answer::redirect(&Address::within(&request.namespace, &[F::COLLECTION.segment]).get())
        }
        Ok(FormOutcome::Page(page)) => page,
        Ok(FormOutcome::Invalid(wrong)) => render::<F>(&request, &wrong, "").await,
        Ok(FormOutcome::Refused(why)) => render::<F>(&request, &FieldErrors::default(), &why).await,
        Err(status) => answer::problem(&request.visit, &request.namespace, status).await,
    }
}

async fn render<F: EntryForm>(
    request: &FormRequest,
    wrong: &FieldErrors,
    refused: &str,
) -> HttpResponse {
    let FormRequest { visit, namespace, .. } = request;
    let content = match F::content(request, wrong).await {
        Ok(content) => content,
        Err(status) => return answer::problem(visit, namespace, status).await,
    };
    let list = Address::within(namespace, &[F::COLLECTION.segment]).get();
    let confirmation = ConfirmationForm {
        back: html! { p { a.link href=(list) { (F::COLLECTION.title) } } },
        title: &content.title,
        text: content.text,
        refused,
        to: &content.to,
        fields: content.fields,
        leave: ("Cancel", &list),
        button: content.button,
        weight: content.weight,
    };
    confirmation.answer(visit, namespace, F::COLLECTION.sidebar_entry).await
}
