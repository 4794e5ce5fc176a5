//! Concurrency limits: how many activities or workflows may run at a time, or start per period.

mod forms;
mod limit;

use actix_web::web;
use everspan_admin_api::{ConcurrencyLimit, ConcurrencyScope, ListConcurrencyLimitsRequest};
use maud::{Html, html};
use tonic::Status;

use super::collection;
use crate::{
    extract::Segments,
    frame::{Parts, Screen, SidebarEntry},
    live::{self, View},
    paths::{Address, ROOT},
    pieces::{line::Sentence, mark::Mark, text},
    problem::Problem,
    run::permits,
    visit::Visit,
};

const LIST: &str = "concurrency";
const TITLE: &str = "Concurrency limits";

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let root = format!("{ROOT}/{{namespace}}/{LIST}");
    let list = |Segments([namespace]): Segments<1>, visit: Visit| {
        live::show(visit, LimitList { namespace })
    };
    let one = |Segments([namespace, number]): Segments<2>,
               params: web::Query<limit::LimitParameters>,
               visit: Visit| {
        live::show(visit, limit::LimitPage { namespace, number, key: params.into_inner().key })
    };
    config
        .route(&root, web::get().to(list))
        .service(collection::resource::<forms::CreateLimit>(format!("{root}/new")))
        .route(&format!("{root}/{{limit}}"), web::get().to(one))
        .service(collection::resource::<forms::ChangeLimit>(format!("{root}/{{limit}}/change")))
        .service(collection::resource::<forms::RemoveLimit>(format!("{root}/{{limit}}/remove")));
}

/// Fetches the concurrency limits of a namespace. With their usage, it includes those that exist only for a pause.
pub(super) async fn all(
    visit: &Visit,
    namespace: &str,
    include_usage: bool,
) -> Result<Vec<ConcurrencyLimit>, Status> {
    let request = ListConcurrencyLimitsRequest {
        namespace: namespace.to_owned(),
        include_usage,
        count_replaced: None,
        include_pauses: include_usage,
    };
    Ok(visit.admin().list_concurrency_limits(request).await?.into_inner().limits)
}

/// Fetches the concurrency limits on a task queue's activities, with their usage. If the queue has no limits, no shard
/// is read.
pub(super) async fn of_queue(
    visit: &Visit,
    namespace: &str,
    queue: &str,
) -> Result<Vec<ConcurrencyLimit>, Status> {
    let is_own =
        |limit: &ConcurrencyLimit| limit.scope.as_ref().is_some_and(|s| s.task_queue == queue);
    if !all(visit, namespace, false).await?.iter().any(is_own) {
        return Ok(Vec::new());
    }
    Ok(all(visit, namespace, true).await?.into_iter().filter(is_own).collect())
}

/// Parses the number that identifies a concurrency limit from a URL path segment.
fn number_in(segment: &str) -> Result<u64, Status> {
    let number = segment.parse().ok().filter(|number| *number > 0);
    number.ok_or_else(|| Status::not_found("there is no such concurrency limit"))
}

/// The tooltip of the "Admitted" column.
const ADMITTED: &str = "Running, or waiting for a worker or another limit";

fn amount(permits: Option<u32>) -> String {
    permits.map_or_else(|| "unlimited".to_owned(), text::number)
}

/// Describes a concurrency limit in a sentence, such as "At most 3 per key, with 2 overrides".
pub(super) fn rule(limit: &ConcurrencyLimit) -> Sentence {
    let is_by_key = limit.scope.as_ref().is_some_and(ConcurrencyScope::is_by_key);
    let each = if is_by_key { " for each key" } else { "" };
    let line = match (limit.places, limit.rate.map(|_| limit.start_rates().in_words())) {
        (Some(0), None) => Sentence::new("None may start"),
        (Some(0), Some(rate)) => Sentence::new(format!("None may start (rate: {rate})")),
        (Some(permits), None) => {
            let of = if is_by_key { " per key" } else { " at a time" };
            Sentence::new("At most ").strong(text::number(permits)).plain(of)
        }
        (Some(permits), Some(rate)) => {
            let line = Sentence::new("At most ").strong(text::number(permits));
            line.plain(" at a time and ").strong(rate).plain(each)
        }
        (None, Some(rate)) => Sentence::new("At most ").strong(rate).plain(each),
        (None, None) => Sentence::new("Unlimited"),
    };
    let line = match limit.overridden_keys().len() {
        0 => line,
        count => line.plain(format!(", with {}", text::many(count, "override"))),
    };
    let line = if limit.keep_newest { line.plain(". Keeps the newest run") } else { line };
    let line = match limit.pause_text() {
        Some(pause) => Sentence::new(format!("{}. Otherwise: ", text::capital(&pause))).and(line),
        None => line,
    };
    if limit.is_counting { line.plain(". Running work is still being counted") } else { line }
}

fn mark(holder_count: u64) -> Mark {
    if holder_count > 0 { Mark::Works } else { Mark::Waits }
}

/// Draws the table cells that say how much work a concurrency limit has admitted and queued. Each cell has its own
/// label, because narrow screens hide the table header.
fn counts(counts: Option<(u64, u64)>) -> Html {
    let (holders, waiters) = match counts {
        Some((holders, waiters)) => (text::number(holders), text::number(waiters)),
        None => ("?".to_owned(), "?".to_owned()),
    };
    let why = counts.is_none().then_some("A shard is not responding");
    html! {
        td."n up" title=[why] { (holders) span.unit { " admitted" } }
        td."n end" title=[why] { (waiters) span.unit { " queued" } }
    }
}

struct LimitList {
    namespace: String,
}

impl View for LimitList {
    fn namespace(&self) -> Option<&str> {
        Some(&self.namespace)
    }

    async fn render(&mut self, visit: &Visit) -> Result<Screen, Problem> {
        let limits = all(visit, &self.namespace, true).await?;
        let mut parts = Parts::default();
        let main = html! {
            div.head {
                h1 { (TITLE) }
                @if visit.may_write(&self.namespace) {
                    a."button main" href=(Address::within(&self.namespace, &[LIST, "new"]).get()) { "Create a limit" }
                }
            }
            (parts.keep("limits", self.table(&limits)))
        };
        Ok(Screen::new(TITLE, SidebarEntry::Concurrency, main).live(parts))
    }
}

impl LimitList {
    fn table(&self, limits: &[ConcurrencyLimit]) -> Html {
        html! {
            div #limits {
                @if limits.is_empty() {
                    div.note {
                        p { b { "No limit yet" } }
                        p.soft { "A limit caps how many activities or workflows run at a time, such as three per \
                            customer, or how many start per period" }
                    }
                } @else {
                    table.list {
                        thead {
                            tr {
                                th.icon { span.hide { "State" } } th { "Applies to" } th.what { "Limit" }
                                th."number n" title=(ADMITTED) { "Admitted" } th."number n" { "Queued" }
                            }
                        }
                        tbody { @for limit in limits { (self.row(limit)) } }
                    }
                }
            }
        }
    }

    fn row(&self, limit: &ConcurrencyLimit) -> Html {
        let (name, rule) = (text::capital(&limit.description), rule(limit));
        html! {
            tr {
                td.icon { (mark(limit.usage.unwrap_or_default().holder_count).silent()) }
                td.lead title=(name) { a href=(permits::address(&self.namespace, limit.number, "")) { (name) } }
                td.sub title=(rule.text()) { (rule) }
                (counts(limit.usage.map(|usage| (usage.holder_count, usage.waiter_count))))
            }
        }
    }
}
