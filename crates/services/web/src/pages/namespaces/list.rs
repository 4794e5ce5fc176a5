//! The namespaces that a user may see.

use std::collections::BTreeMap;

use actix_web::web;
use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use everspan_admin_api::NamespaceLimits;
use everspan_proto::{enums::NamespaceState, workflowservice as api};
use everspan_types::{retention::Retention, rpc::Needs};
use maud::{Html, html};

use super::{LIST, limits_of, settings_of};
use crate::{
    extract::Segments,
    frame::{Parts, Screen, SidebarEntry},
    live::{self, View},
    paths::{Address, ROOT},
    pieces::{
        mark::{Mark, Tone},
        text, time,
    },
    problem::Problem,
    visit::Visit,
};

/// Number of namespaces on one page.
const ROWS: i32 = 100;

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let page =
        |Segments([namespace]): Segments<1>, params: web::Query<ListPosition>, visit: Visit| {
            live::show(visit, NamespaceList { namespace, after: params.into_inner().after })
        };
    config.route(&format!("{ROOT}/{{namespace}}/{LIST}"), web::get().to(page));
}

#[derive(Debug, Default, serde::Deserialize)]
#[serde(default)]
struct ListPosition {
    after: String,
}

struct NamespaceList {
    namespace: String,
    /// The page token; empty for the first page.
    after: String,
}

impl View for NamespaceList {
    fn namespace(&self) -> Option<&str> {
        Some(&self.namespace)
    }

    async fn render(&mut self, visit: &Visit) -> Result<Screen, Problem> {
        let request = api::ListNamespacesRequest {
            page_size: ROWS,
            next_page_token: BASE64_URL_SAFE_NO_PAD.decode(&self.after).unwrap_or_default().into(),
            ..Default::default()
        };
        let (found, limits) = futures::join!(visit.call(&request), limits_of(visit, ""));
        let found = found?;
        let limits: BTreeMap<String, NamespaceLimits> =
            limits.into_iter().map(|limits| (limits.namespace.clone(), limits)).collect();
        let known: Vec<KnownNamespace> = found
            .namespaces
            .into_iter()
            .filter_map(|found| {
                let limits = limits.get(&found.namespace_info.as_ref()?.name).cloned();
                KnownNamespace::new(found, limits)
            })
            .collect();
        let mut parts = Parts::default();
        let new = Address::within(&self.namespace, &[LIST, "new"]).get();
        let main = html! {
            div.head {
                h1 { "Namespaces" }
                @if visit.may(Needs::Admin, None) {
                    a."button main" href=(new) { "Register a namespace" }
                }
            }
            (parts.keep("why", headline(&known)))
            (parts.keep("namespaces", table(&known)))
            @if !found.next_page_token.is_empty() || !self.after.is_empty() {
                nav.pages aria-label="Pages" {
                    span {}
                    @let first = Address::within(&self.namespace, &[LIST]);
                    @if !self.after.is_empty() { a."button less" href=(first.clone().get()) { "First" } }
                    @if !found.next_page_token.is_empty() {
                        @let after = BASE64_URL_SAFE_NO_PAD.encode(&found.next_page_token);
                        a."button less" href=(first.with("after", &after).get()) { "More" }
                    }
                }
            }
        };
        Ok(Screen::new("Namespaces", SidebarEntry::Namespaces, main).live(parts))
    }
}

/// The data of one row in the namespace list.
#[derive(Clone, Debug, Default)]
pub(super) struct KnownNamespace {
    pub(super) name: String,
    pub(super) description: String,
    pub(super) is_deprecated: bool,
    pub(super) is_soft_deleted: bool,
    pub(super) kept: Retention,
    pub(super) limits: Option<NamespaceLimits>,
}

impl KnownNamespace {
    pub(super) fn new(
        found: api::DescribeNamespaceResponse,
        limits: Option<NamespaceLimits>,
    ) -> Option<Self> {
        let kept = Retention::from_description(&found);
        let info = found.namespace_info?;
        Some(Self {
            is_deprecated: info.state() == NamespaceState::Deprecated,
            is_soft_deleted: info.state() == NamespaceState::SoftDeleted,
            name: info.name,
            description: info.description,
            kept,
            limits,
        })
    }

    /// A message about the limit that makes the namespace reject new executions, if it has reached one.
    fn reached_limit(&self) -> Option<&'static str> {
        let limits = self.limits.as_ref()?;
        let in_force = limits.in_force?;
        let is_over = |limit: Option<u64>, used: u64| limit.is_some_and(|n| n > 0 && used >= n);
        if is_over(in_force.open, limits.open) {
            Some("Rejects new executions: too many are open")
        } else if is_over(in_force.stored_bytes, limits.stored_bytes) {
            Some("Rejects new executions: it stores too much history")
        } else {
            None
        }
    }

    /// The namespace's status icon, colour and text. Without a problem, the text is its description.
    pub(super) fn state(&self) -> (Mark, Tone, &str) {
        match self.reached_limit() {
            _ if self.is_soft_deleted => {
                (Mark::Paused, Tone::Wait, "Soft-deleted: nothing runs until it is restored")
            }
            Some(reached) => (Mark::Stuck, Tone::Wait, reached),
            None if self.is_deprecated => {
                (Mark::Ended, Tone::Soft, "Deprecated: rejects new executions")
            }
            None => (Mark::Completed, Tone::Soft, &self.description),
        }
    }
}

/// How long closed executions are kept, as a sentence without a period.
pub(super) fn retention_text(kept: Retention) -> String {
    let closed = time::exactly(kept.closed);
    match kept.completed.map(time::exactly) {
        Some(completed) => {
            format!("Completed executions are kept for {completed}, and others for {closed}")
        }
        None => format!("Executions are kept for {closed}"),
    }
}

fn headline(known: &[KnownNamespace]) -> Html {
    let full = known.iter().filter(|namespace| namespace.reached_limit().is_some()).count();
    html! {
        div #why {
            @if full > 0 {
                h2.why {
                    span.wait { (text::many(full, "namespace")) }
                    @if full == 1 { " has" } @else { " have" } " reached a limit"
                }
            }
        }
    }
}

fn table(known: &[KnownNamespace]) -> Html {
    html! {
        table.list #namespaces {
            thead {
                tr {
                    th.icon { span.hide { "State" } }
                    th.id-2 { "Name" } th { "State or description" }
                    th."id-2 n" { "Retention" } th."number n" { "Open" } th."number n" { "History" }
                }
            }
            tbody {
                @for namespace in known {
                    @let (mark, tone, state) = namespace.state();
                    tr {
                        td.icon { (mark.silent()) }
                        td.lead { a href=(settings_of(&namespace.name, "")) { (text::id(&namespace.name)) } }
                        td class={ "sub " (tone.class()) } title=(state) { (state) }
                        td."n soft" title=(retention_text(namespace.kept)) {
                            @if let Some(completed) = namespace.kept.completed { (time::took(completed)) " – " }
                            (time::took(namespace.kept.closed))
                        }
                        @if let Some(limits) = &namespace.limits {
                            td."n up" { (text::number(limits.open)) span.unit { " open" } }
                            td."n end" { (text::size(limits.stored_bytes)) }
                        } @else {
                            td."n up soft" { "–" } td."n end soft" { "–" }
                        }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use everspan_admin_api::Limits;

    use super::*;

    #[test]
    fn namespace_list_shows_reached_limit_instead_of_description() {
        let of = |open: u64, limit: u64| {
            let in_force = Limits { open: Some(limit), ..Limits::default() };
            let limits =
                NamespaceLimits { in_force: Some(in_force), open, ..NamespaceLimits::default() };
            let description = "<b>orders</b>".to_owned();
            KnownNamespace { description, limits: Some(limits), ..KnownNamespace::default() }
        };
        assert_eq!(of(5, 0).state().2, "<b>orders</b>");
        assert_eq!(of(4, 5).state().0, Mark::Completed);
        assert_eq!(of(5, 5).state().0, Mark::Stuck);
        assert!(headline(&[of(5, 5), of(4, 5)]).into_string().contains("1 namespace</span> has"));
        assert!(table(&[of(4, 5)]).into_string().contains("&lt;b&gt;orders"));
    }
}
