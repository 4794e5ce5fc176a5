//! Confirmation pages, and the forms for starting or sending something.

use actix_web::HttpResponse;
use maud::{Html, html};

use crate::{
    answer,
    frame::{Frame, Screen, SidebarEntry},
    listing::ExecutionKind,
    paths::Address,
    pieces::form,
    run::RunName,
    visit::Visit,
};

/// The style of a form's submit button.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Weight {
    Usual,
    /// For an action that cannot be undone.
    Danger,
}

/// A page with a form that the user confirms or fills in to make a change.
pub(super) struct ConfirmationForm<'q> {
    /// The breadcrumb links above the form.
    pub(super) back: Html,
    pub(super) title: &'q str,
    /// Explains the effects: how much changes, what is kept, and what runs again.
    pub(super) text: Html,
    /// Why the previous submission was refused; empty if there was none.
    pub(super) refused: &'q str,
    /// URL that the form is sent to.
    pub(super) to: &'q str,
    pub(super) fields: Html,
    /// Label and URL of the cancel link.
    pub(super) leave: (&'q str, &'q str),
    pub(super) button: &'q str,
    pub(super) weight: Weight,
}

impl ConfirmationForm<'_> {
    pub(super) fn screen(&self, visit: &Visit, sidebar_entry: SidebarEntry) -> Screen {
        let button = match self.weight {
            Weight::Usual => "button main",
            Weight::Danger => "button danger",
        };
        let (leave, back) = self.leave;
        let main = html! {
            div.first {
                div.back { (self.back) }
                form.ask method="post" action=(self.to) {
                    (form::token(&visit.form_token))
                    h1 { (self.title) }
                    (self.text)
                    @if !self.refused.is_empty() {
                        p."strip refused" role="alert" { (self.refused) }
                    }
                    (self.fields)
                    p.acts {
                        a.button href=(back) { (leave) }
                        button class=(button) data-change { (self.button) }
                    }
                }
            }
        };
        Screen::new(self.title, sidebar_entry, main)
    }
}

impl ConfirmationForm<'_> {
    /// Responds with the form inside the layout with the sidebar.
    pub(super) async fn answer(
        &self,
        visit: &Visit,
        namespace: &str,
        sidebar_entry: SidebarEntry,
    ) -> HttpResponse {
        let frame = Frame::read(visit, Some(namespace)).await;
        answer::page(visit, &frame, &self.screen(visit, sidebar_entry))
    }
}

/// Draws the breadcrumb links back to an execution.
pub(super) fn back(kind: ExecutionKind, run: &RunName) -> Html {
    let list = Address::within(&run.namespace, &[kind.segment()]).get();
    let execution = kind.address(&run.namespace, &run.id, &run.run);
    html! {
        p { a.link href=(list) { "Executions" } " / " a.link href=(execution) { (run.id) } }
    }
}
