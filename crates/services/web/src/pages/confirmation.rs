//! Confirmation pages, and the forms for starting or sending something.

use actix_web::HttpResponse;
use maud::{Markup, html};

use crate::{
    answer,
    frame::{Frame, Screen, SidebarEntry},
    listing::ExecutionKind,
    paths::Address,
    pieces::form,
    run::RunName,
    visit::Visit,
};

/// What the main button does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Weight {
    Usual,
    /// It cannot be undone.
    Danger,
}

/// A confirmation.
pub(super) struct ConfirmationForm<'q> {
    /// Where the reader comes from.
    pub(super) back: Markup,
    pub(super) title: &'q str,
    /// How much changes, what is kept, and what happens again.
    pub(super) text: Markup,
    /// Why the last try was refused.
    pub(super) refused: &'q str,
    /// Address that the form is sent to.
    pub(super) to: &'q str,
    pub(super) fields: Markup,
    /// Label and address of the way out.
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
    /// Asks the confirmation within the frame.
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

/// The way back to an execution.
pub(super) fn back(kind: ExecutionKind, run: &RunName) -> Markup {
    let list = Address::within(&run.namespace, &[kind.segment()]).get();
    let execution = kind.address(&run.namespace, &run.id, &run.run);
    html! {
        p { a.link href=(list) { "Executions" } " / " a.link href=(execution) { (run.id) } }
    }
}
