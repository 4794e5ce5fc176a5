//! The search attributes of a namespace, by which lists of executions filter.

use std::collections::HashMap;

use actix_web::{HttpResponse, web};
use everspan_proto::{enums::IndexedValueType as Kind, operatorservice as operator};
use everspan_types::rpc::Needs;
use maud::{Markup, html};

use super::ask::{ChangeQuestion, Weight};
use crate::{
    answer,
    extract::{Change, Segments},
    frame::{Parts, Place, Screen},
    live::{self, View},
    paths::{Address, ROOT},
    pieces::{
        form::{self, Field, FieldErrors, Sent},
        mark::icon,
        text,
    },
    problem::{self, Problem},
    visit::Visit,
};

const LIST: &str = "attributes";
/// The types with the words that commands know, and what each is for.
const KINDS: [(Kind, &str, &str); 7] = [
    (Kind::Keyword, "Keyword", "Keyword: an ID or a name, as a whole"),
    (Kind::KeywordList, "KeywordList", "KeywordList: several of them"),
    (Kind::Text, "Text", "Text: words of a sentence"),
    (Kind::Int, "Int", "Int: a whole number"),
    (Kind::Double, "Double", "Double: any number"),
    (Kind::Bool, "Bool", "Bool: true or false"),
    (Kind::Datetime, "Datetime", "Datetime: a moment"),
];

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let root = format!("{ROOT}/{{namespace}}/{LIST}");
    let list = |Segments([namespace]): Segments<1>, visit: Visit| {
        live::show(visit, AttributeList { namespace })
    };
    config
        .route(&root, web::get().to(list))
        .service(
            web::resource(format!("{root}/new"))
                .route(web::get().to(ask))
                .route(web::post().to(add)),
        )
        .service(
            web::resource(format!("{root}/{{name}}/remove"))
                .route(web::get().to(ask_remove))
                .route(web::post().to(remove)),
        );
}

struct AttributeList {
    namespace: String,
}

/// Attributes in order of their names.
fn sorted(attributes: HashMap<String, i32>) -> Vec<(String, &'static str)> {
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

    async fn look(&mut self, visit: &Visit) -> Result<Screen, Problem> {
        let request = operator::ListSearchAttributesRequest { namespace: self.namespace.clone() };
        let found = visit.call(&request).await?;
        let (own, system) = (sorted(found.custom_attributes), sorted(found.system_attributes));
        let may_change = visit.may(Needs::Admin, Some(&self.namespace));
        let new = Address::within(&self.namespace, &[LIST, "new"]).get();
        let mut parts = Parts::default();
        let main = html! {
            div.head {
                h1 { "Search attributes" }
                @if may_change { a."button main" href=(new) { "Add one" } }
            }
            (parts.keep("own", self.own(&own, may_change)))
            details.all {
                summary { "The " (system.len()) " that every namespace has" }
                (self.table(&system, false))
            }
        };
        Ok(Screen::new("Search attributes", Place::Attributes, main).live(parts))
    }
}

impl AttributeList {
    fn own(&self, own: &[(String, &str)], may_change: bool) -> Markup {
        html! {
            div #own {
                @if own.is_empty() {
                    div.note {
                        p { b { "No attribute of its own yet" } }
                        p.soft { "Workflows set attributes, such as CustomerId, and lists filter by them" }
                    }
                } @else {
                    (self.table(own, may_change))
                }
            }
        }
    }

    fn table(&self, attributes: &[(String, &str)], may_change: bool) -> Markup {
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

async fn ask(Segments([namespace]): Segments<1>, visit: Visit) -> HttpResponse {
    page(&visit, &namespace, &Sent(Vec::new()), &FieldErrors::default()).await
}

async fn page(visit: &Visit, namespace: &str, sent: &Sent, wrong: &FieldErrors) -> HttpResponse {
    if let Err(status) = visit.check(Needs::Admin, Some(namespace)) {
        return answer::problem(visit, namespace, status).await;
    }
    let list = Address::within(namespace, &[LIST]).get();
    let question = ChangeQuestion {
        back: html! { p { a.link href=(list) { "Search attributes" } } },
        title: "Add a search attribute",
        text: html! { p { "Its type stays as it is. Executions that run already do not have it." } },
        refused: "",
        to: &Address::within(namespace, &[LIST, "new"]).get(),
        fields: html! {
            (Field::new("name", "Name").value(sent.word("name")).wrong(wrong.of("name")).required())
            (form::choice("kind", "Type", &KINDS.map(|(_, name, label)| (name, label)), sent.get("kind")))
        },
        leave: ("Leave it", &list),
        button: "Add",
        weight: Weight::Usual,
    };
    question.answer(visit, namespace, Place::Attributes).await
}

async fn add(Segments([namespace]): Segments<1>, Change { visit, sent }: Change) -> HttpResponse {
    let mut wrong = FieldErrors::default();
    let name = sent.word("name").to_owned();
    let kind = KINDS.iter().find(|(_, name, _)| *name == sent.get("kind")).unwrap_or(&KINDS[0]).0;
    if name.is_empty() {
        wrong.read::<()>("name", Err("It needs a name".into()));
        return page(&visit, &namespace, &sent, &wrong).await;
    }
    let add = operator::AddSearchAttributesRequest {
        namespace: namespace.clone(),
        search_attributes: [(name, kind as i32)].into(),
    };
    match visit.call(&add).await {
        Ok(_) => answer::redirect(&Address::within(&namespace, &[LIST]).get()),
        // Only the name can be wrong.
        Err(status) => {
            wrong.read::<()>("name", Err(text::capital(problem::words(&status))));
            page(&visit, &namespace, &sent, &wrong).await
        }
    }
}

async fn ask_remove(Segments([namespace, name]): Segments<2>, visit: Visit) -> HttpResponse {
    removal(&visit, &namespace, &name, "").await
}

async fn removal(visit: &Visit, namespace: &str, name: &str, refused: &str) -> HttpResponse {
    if let Err(status) = visit.check(Needs::Admin, Some(namespace)) {
        return answer::problem(visit, namespace, status).await;
    }
    let list = Address::within(namespace, &[LIST]).get();
    let question = ChangeQuestion {
        back: html! { p { a.link href=(list) { "Search attributes" } } },
        title: &format!("Remove {name}?"),
        text: html! {
            p { "Filters with it no longer work, and workflows that set it fail until their code changes." }
        },
        refused,
        to: &Address::within(namespace, &[LIST, name, "remove"]).get(),
        fields: html! {},
        leave: ("Leave it", &list),
        button: "Remove",
        weight: Weight::Danger,
    };
    question.answer(visit, namespace, Place::Attributes).await
}

async fn remove(
    Segments([namespace, name]): Segments<2>,
    Change { visit, .. }: Change,
) -> HttpResponse {
    let remove = operator::RemoveSearchAttributesRequest {
        namespace: namespace.clone(),
        search_attributes: vec![name.clone()],
    };
    match visit.call(&remove).await {
        Ok(_) => answer::redirect(&Address::within(&namespace, &[LIST]).get()),
        Err(status) => removal(&visit, &namespace, &name, problem::words(&status)).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_come_in_order_with_their_types() {
        let list = AttributeList { namespace: "shop".into() };
        let own =
            [("Price".to_owned(), Kind::Double as i32), ("Color".to_owned(), Kind::Keyword as i32)];
        let own = sorted(own.into());
        assert_eq!(own, [("Color".to_owned(), "Keyword"), ("Price".to_owned(), "Double")]);
        let html = list.own(&own, true).into_string();
        assert!(html.contains("/ui/shop/attributes/Color/remove"), "{html}");
        assert!(html.contains("query=%60Color%60%20IS%20NOT%20NULL"));
        assert!(!list.own(&own, false).into_string().contains("remove"));
    }
}
