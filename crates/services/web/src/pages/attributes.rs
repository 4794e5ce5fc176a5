//! The search attributes of a namespace, by which lists of executions filter.

use std::collections::HashMap;

use actix_web::web;
use everspan_proto::{enums::IndexedValueType as Kind, operatorservice as operator};
use everspan_types::rpc::Needs;
use maud::{Html, html};
use tonic::Status;

use super::{
    collection::{self, Collection, EntryForm, FormContent, FormOutcome, FormRequest},
    confirmation::Weight,
};
use crate::{
    extract::Segments,
    frame::{Parts, Screen, SidebarEntry},
    live::{self, View},
    paths::{Address, ROOT},
    pieces::{
        form::{self, Field, FieldErrors},
        mark::icon,
        text,
    },
    problem::{self, Problem},
    visit::Visit,
};

const LIST: &str = "attributes";
const COLLECTION: Collection = Collection {
    segment: LIST,
    title: "Search attributes",
    sidebar_entry: SidebarEntry::Attributes,
};
/// Each search attribute type with its name, as in CLI commands, and its label in the form.
const KINDS: [(Kind, &str, &str); 7] = [
    (Kind::Keyword, "Keyword", "Keyword: an ID or a name, matched exactly"),
    (Kind::KeywordList, "KeywordList", "KeywordList: a list of keywords"),
    (Kind::Text, "Text", "Text: full-text search"),
    (Kind::Int, "Int", "Int: a whole number"),
    (Kind::Double, "Double", "Double: any number"),
    (Kind::Bool, "Bool", "Bool: true or false"),
    (Kind::Datetime, "Datetime", "Datetime: a date and time"),
];

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let root = format!("{ROOT}/{{namespace}}/{LIST}");
    let list = |Segments([namespace]): Segments<1>, visit: Visit| {
        live::show(visit, AttributeList { namespace })
    };
    config
        .route(&root, web::get().to(list))
        .service(collection::resource::<AddAttribute>(format!("{root}/new")))
        .service(collection::resource::<RemoveAttribute>(format!("{root}/{{name}}/remove")));
}

struct AttributeList {
    namespace: String,
}

/// Attributes in order of their names.
fn sort_by_name(attributes: HashMap<String, i32>) -> Vec<(String, &'static str)> {
    let name =
        |kind: i32| KINDS.iter().find(|(known, ..)| *known as i32 == kind).map_or("", |k| k.1);
    let mut all: Vec<_> = attributes.into_iter().map(|(key, kind)| (key, name(kind))).collect();
    all.sort_unstable();
    all
}

impl View for AttributeList {
    fn namespace(&self) -> Option<&str> {
        Some(&self.namespace)
    }

    async fn render(&mut self, visit: &Visit) -> Result<Screen, Problem> {
        let request = operator::ListSearchAttributesRequest { namespace: self.namespace.clone() };
        let found = visit.call(&request).await?;
        let (own, system) =
            (sort_by_name(found.custom_attributes), sort_by_name(found.system_attributes));
        let may_change = visit.may(Needs::Admin, Some(&self.namespace));
        let new = Address::within(&self.namespace, &[LIST, "new"]).get();
        let mut parts = Parts::default();
        let main = html! {
            div.head {
                h1 { "Search attributes" }
                @if may_change { a."button main" href=(new) { "Add an attribute" } }
            }
            (parts.keep("own", self.own(&own, may_change)))
            details.all {
                summary { "The " (system.len()) " that every namespace has" }
                (self.table(&system, false))
            }
        };
        Ok(Screen::new("Search attributes", SidebarEntry::Attributes, main).live(parts))
    }
}

impl AttributeList {
    fn own(&self, own: &[(String, &str)], may_change: bool) -> Html {
        html! {
            div #own {
                @if own.is_empty() {
                    div.note {
                        p { b { "No custom search attributes yet" } }
                        p.soft { "Workflows set attributes, such as CustomerId, and lists filter by them" }
                    }
                } @else {
                    (self.table(own, may_change))
                }
            }
        }
    }

    fn table(&self, attributes: &[(String, &str)], may_change: bool) -> Html {
        let with = |name: &str| {
            let filter = format!("`{name}` IS NOT NULL");
            Address::within(&self.namespace, &["workflows"]).with("query", &filter).get()
        };
        html! {
            table.list {
                thead {
                    tr {
                        th.icon {} th { "Name" } th.id-2 { "Type" }
                        th."number n" { span.hide { "Change" } }
                    }
                }
                tbody {
                    @for (name, kind) in attributes {
                        tr {
                            td."icon soft" { (icon("find")) }
                            td.lead { a href=(with(name)) { (text::id(name)) } }
                            td."sub soft" { (kind) }
                            td."n end" {
                                @if may_change {
                                    a.link href=(Address::within(&self.namespace, &[LIST, name, "remove"]).get()) {
                                        "Remove…"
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

struct AddAttribute;

impl EntryForm for AddAttribute {
    const COLLECTION: Collection = COLLECTION;

    async fn content(request: &FormRequest, wrong: &FieldErrors) -> Result<FormContent, Status> {
        let FormRequest { visit, namespace, sent, .. } = request;
        visit.check(Needs::Admin, Some(namespace))?;
        Ok(FormContent {
            title: "Add a search attribute".into(),
            text: html! { p { "Its type cannot be changed later. Executions that are already running do not have \
            it." } },
            to: Address::within(namespace, &[LIST, "new"]).get(),
            fields: html! {
                (Field::new("name", "Name").value(sent.word("name")).wrong(wrong.of("name")).required())
                (form::choice("kind", "Type", &KINDS.map(|(_, name, label)| (name, label)), sent.get("kind")))
            },
            button: "Add",
            weight: Weight::Usual,
        })
    }

    async fn submit(request: &FormRequest) -> Result<FormOutcome, Status> {
        let FormRequest { visit, namespace, sent, .. } = request;
        let mut wrong = FieldErrors::default();
        let name = sent.word("name").to_owned();
        let kind =
            KINDS.iter().find(|(_, name, _)| *name == sent.get("kind")).unwrap_or(&KINDS[0]).0;
        if name.is_empty() {
            wrong.read::<()>("name", Err("A name is required".into()));
            return Ok(FormOutcome::Invalid(wrong));
        }
        let add = operator::AddSearchAttributesRequest {
            namespace: namespace.clone(),
            search_attributes: [(name, kind as i32)].into(),
        };
        match visit.call(&add).await {
            Ok(_) => Ok(FormOutcome::Done),
            // Only the name can be wrong.
            Err(status) => {
                wrong.read::<()>("name", Err(text::capital(problem::words(&status))));
                Ok(FormOutcome::Invalid(wrong))
            }
        }
    }
}

struct RemoveAttribute;

impl EntryForm for RemoveAttribute {
    const COLLECTION: Collection = COLLECTION;

    async fn content(request: &FormRequest, _: &FieldErrors) -> Result<FormContent, Status> {
        let FormRequest { visit, namespace, id, .. } = request;
        visit.check(Needs::Admin, Some(namespace))?;
        Ok(FormContent {
            title: format!("Remove {id}?"),
            text: html! {
                p { "Filters with it no longer work, and workflows that set it fail until their code changes." }
            },
            to: Address::within(namespace, &[LIST, id, "remove"]).get(),
            fields: html! {},
            button: "Remove",
            weight: Weight::Danger,
        })
    }

    async fn submit(request: &FormRequest) -> Result<FormOutcome, Status> {
        let FormRequest { visit, namespace, id, .. } = request;
        let remove = operator::RemoveSearchAttributesRequest {
            namespace: namespace.clone(),
            search_attributes: vec![id.clone()],
        };
        Ok(FormOutcome::of_delete(visit.call(&remove).await))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_attributes_are_listed_by_name_with_their_types() {
        let list = AttributeList { namespace: "shop".into() };
        let own =
            [("Price".to_owned(), Kind::Double as i32), ("Color".to_owned(), Kind::Keyword as i32)];
        let own = sort_by_name(own.into());
        assert_eq!(own, [("Color".to_owned(), "Keyword"), ("Price".to_owned(), "Double")]);
        let html = list.own(&own, true).into_string();
        assert!(html.contains("/ui/shop/attributes/Color/remove"), "{html}");
        assert!(html.contains("query=%60Color%60%20IS%20NOT%20NULL"));
        assert!(!list.own(&own, false).into_string().contains("remove"));
    }
}
