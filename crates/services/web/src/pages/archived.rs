//! The list of a namespace's archived workflows.

use std::time::Duration;

use actix_web::{HttpResponse, web};
use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use everspan_proto::workflowservice as api;
use everspan_types::filter::quote;
use maud::{Html, html};
use tonic::{Code, Status};

use crate::{
    extract::Segments,
    filter::{PLACEHOLDER, STATES, Search, StateChoice},
    frame::{Screen, SidebarEntry},
    listing::{ExecutionKind, Listed, ListedPage},
    live::{self, View},
    paths::{self, Address, ROOT},
    pieces::{mark::icon, text, time},
    problem::{self, Problem},
    run::state::bare,
    visit::Visit,
};

/// Number of rows on one page.
const ROWS: i32 = 30;
const DAY: Duration = Duration::from_secs(86_400);

pub(super) fn mount(config: &mut web::ServiceConfig) {
    config.route(&format!("{ROOT}/{{namespace}}/archived"), web::get().to(show));
}

/// The URL of the archived workflow list, with a search text.
pub(super) fn address(namespace: &str, query: &str) -> Address {
    Address::within(namespace, &["archived"]).with("query", query)
}

/// True if archival is on for a namespace, or once was.
pub(super) async fn has_archive(visit: &Visit, namespace: &str) -> bool {
    let request =
        api::DescribeNamespaceRequest { namespace: namespace.to_owned(), ..Default::default() };
    let config = visit.call(&request).await.ok().and_then(|described| described.config);
    config.is_some_and(|config| !config.visibility_archival_uri.is_empty())
}

/// The query parameters of the archived workflow list.
#[derive(Clone, Debug, Default, serde::Deserialize)]
#[serde(default)]
struct ArchiveParameters {
    query: String,
    state: String,
    /// The day (in UTC) on which the listed runs closed.
    day: String,
    /// The page token; empty for the first page.
    after: String,
}

async fn show(
    Segments([namespace]): Segments<1>,
    params: web::Query<ArchiveParameters>,
    visit: Visit,
) -> HttpResponse {
    live::show(visit, ArchivedList { namespace, params: params.into_inner() }).await
}

struct ArchivedList {
    namespace: String,
    params: ArchiveParameters,
}

impl View for ArchivedList {
    fn namespace(&self) -> Option<&str> {
        Some(&self.namespace)
    }

    async fn render(&mut self, visit: &Visit) -> Result<Screen, Problem> {
        let (found, has_archive) =
            futures::join!(self.find(visit), has_archive(visit, &self.namespace));
        let content = match found {
            Ok((page, typed)) => self.table(visit, &page, &typed),
            Err(status) if status.code() != Code::InvalidArgument => return Err(status.into()),
            Err(status) if has_archive => self.message("Invalid filter", problem::words(&status)),
            Err(_) => html! {
                section {
                    div.note {
                        p { b { "This namespace has no archive" } }
                        p.soft { "Its closed workflows are deleted when their retention ends." }
                    }
                }
            },
        };
        let main = html! {
            div.head {
                div {
                    p { a.link href=(Address::within(&self.namespace, &["workflows"]).get()) { "Executions" } }
                    h1 { "Archive" }
                }
            }
            @if has_archive { (self.bar()) }
            (content)
        };
        Ok(Screen::new("Archive", SidebarEntry::Executions, main))
    }

    async fn wait_for_change(&mut self, _: &Visit) {
        // The page is not live: each render costs requests to the store.
        std::future::pending().await
    }
}

impl ArchivedList {
    /// Fetches a page of results, and returns it with the filter used. A name is first tried as a workflow ID, which is
    /// indexed.
    async fn find(&self, visit: &Visit) -> Result<(ListedPage, String), Status> {
        let search = Search {
            text: self.params.query.trim().to_owned(),
            state: StateChoice::read(&self.params.state),
            ..Search::default()
        };
        if search.is_name() {
            let name = quote(&search.text);
            let by_id = format!("WorkflowId = {name}");
            let page = self.list(visit, &search, &by_id).await?;
            if !page.rows.is_empty() {
                return Ok((page, by_id));
            }
        }
        let typed = search.exact(ExecutionKind::Workflow);
        Ok((self.list(visit, &search, &typed).await?, typed))
    }

    async fn list(
        &self,
        visit: &Visit,
        search: &Search,
        typed: &str,
    ) -> Result<ListedPage, Status> {
        let mut query = search.whole(typed, visit.now);
        if let Some(day) = time::from_field(&self.params.day).map_err(Status::invalid_argument)? {
            let (from, to) = (quote(&time::iso(day)), quote(&time::iso(day + DAY)));
            let typed = if query.is_empty() { query } else { format!("({query}) AND ") };
            query = format!("{typed}CloseTime >= {from} AND CloseTime < {to}");
        }
        let request = api::ListArchivedWorkflowExecutionsRequest {
            namespace: self.namespace.clone(),
            page_size: ROWS,
            next_page_token: BASE64_URL_SAFE_NO_PAD
                .decode(&self.params.after)
                .unwrap_or_default()
                .into(),
            query,
        };
        let found = visit.call(&request).await?;
        let rows = found.executions.into_iter().map(Listed::from).collect();
        Ok(ListedPage { rows, next: BASE64_URL_SAFE_NO_PAD.encode(found.next_page_token) })
    }

    fn address(&self, query: &str, state: &str) -> Address {
        address(&self.namespace, query).with("day", &self.params.day).with("state", state)
    }

    fn bar(&self) -> Html {
        let chosen = StateChoice::read(&self.params.state);
        html! {
            div.bar {
                form role="search" action=(address(&self.namespace, "").get()) {
                    label.find {
                        (icon("find"))
                        span.hide { "Find" }
                        input.field type="search" name="query" value=(self.params.query) data-find
                            placeholder=(PLACEHOLDER) autocomplete="off"
                            spellcheck="false";
                        kbd { "/" }
                    }
                    label.tick for="day" { "Closed on" }
                    label {
                        input.field #day type="date" name="day" value=(self.params.day) title="A day in UTC";
                    }
                    @if chosen != StateChoice::All { input type="hidden" name="state" value=(self.params.state); }
                    button.button { "Find" }
                }
            }
            div.bar {
                nav.tabs aria-label="State" {
                    @for (state, name, label, _) in STATES {
                        @if state != StateChoice::Running {
                            a href=(self.address(&self.params.query, name).get())
                                aria-current=[(state == chosen).then_some("page")] { (label) }
                        }
                    }
                }
                label."tick push" { input type="checkbox" id="exact"; "Exact times" }
            }
        }
    }

    fn message(&self, title: &str, why: &str) -> Html {
        let ArchiveParameters { query, state, day, after } = &self.params;
        let is_filtered = [query, state, day, after].iter().any(|part| !part.is_empty());
        html! {
            section {
                div.note {
                    p { b { (title) } }
                    p.soft { (why) }
                    @if is_filtered {
                        a."button less" href=(address(&self.namespace, "").get()) { "Clear the filter" }
                    }
                }
            }
        }
    }

    fn table(&self, visit: &Visit, page: &ListedPage, typed: &str) -> Html {
        let first = self.address(typed, &self.params.state);
        let older = (!page.next.is_empty()).then(|| first.clone().with("after", &page.next).get());
        let newest = (!self.params.after.is_empty()).then(|| first.get());
        if page.rows.is_empty() {
            return match (older, newest) {
                (Some(older), _) => html! {
                    section {
                        div.note {
                            p { b { "No match yet" } }
                            p.soft { "The search has not reached the end of the archive. Choose a day to narrow it." }
                            a.button href=(older) { "Continue searching" }
                        }
                    }
                },
                (None, Some(_)) => self.message(
                    "No older workflow matches",
                    "The search has reached the end of the archive.",
                ),
                (None, None) => self.message(
                    "No archived workflow matches",
                    "A workflow arrives here within minutes after it has closed.",
                ),
            };
        }
        let button = |label: &str, to: Option<String>| match to {
            Some(to) => html! { a."button less" href=(to) { (label) } },
            None => html! { a."button less" aria-disabled="true" { (label) } },
        };
        html! {
            table."list runs" {
                thead {
                    tr {
                        th.icon { span.hide { "State" } }
                        th { "ID" }
                        th.type { "Type" }
                        th.what { "Outcome" }
                        th."when n" { "Closed" }
                        th."took n" { "Duration" }
                    }
                }
                tbody { @for listed in &page.rows { (self.row(visit, listed)) } }
            }
            nav.pages aria-label="Pages" { span {} (button("Newest", newest)) (button("Older", older)) }
        }
    }

    fn row(&self, visit: &Visit, listed: &Listed) -> Html {
        let (state, took) = (bare(listed.status), listed.took.unwrap_or_default());
        let to = ExecutionKind::Workflow.address(&self.namespace, &listed.id, &listed.run);
        html! {
            tr {
                td.icon { (state.mark) }
                td.lead { a href=(to) { (text::id(&listed.id)) } }
                td."kind soft" title=(listed.name) {
                    a.aside href=(paths::workflow_type(&self.namespace, &listed.name).get()) { (listed.name) }
                }
                td class={ "sub " (state.tone.class()) } { (state.line) }
                td."n up soft" { (time::timestamp(listed.started + took, visit.now)) }
                td."n end soft" { (time::took(took)) }
            }
        }
    }
}
