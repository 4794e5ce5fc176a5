//! The list of a namespace's executions, and of those that match a filter.

mod columns;
mod draw;
mod sort;

use std::time::Duration;

use actix_web::{FromRequest, HttpRequest, HttpResponse, web};
use everspan_types::{filter::ListOrder, stuck::StuckListing};
use futures::future;
use tonic::Code;

use super::{archived, attribute_fields, failures::FailureSummary, first};
use crate::{
    answer,
    counts::{CountQuery, StatusCounts},
    extract::Segments,
    fetch::{lists, watch},
    filter::{NAMES_MAX, Search, StateChoice},
    frame::Screen,
    listing::{ExecutionKind, KINDS, Listed, ListedPage},
    live::{self, View},
    paths::{Address, ROOT},
    pieces::text,
    problem::{self, Problem},
    run::state::{RunState, bare, is_open},
    visit::Visit,
};

/// Number of rows on one page.
const ROWS: i32 = 30;
/// Number of extra list rows that live updates fetch, because new executions may have appeared since the page was
/// loaded.
const ROWS_MORE: i32 = 10;
/// How long a render waits for the states of the listed executions. Later results arrive as live updates.
const RENDER_WAIT_MAX: Duration = Duration::from_millis(70);
/// The name of the built-in saved view. Users' own views are stored in their browsers.
const FAILED: &str = "Failed in the last 24 hours";
/// Number of latest executions that are scanned to find a partial name.
const SEARCHED: usize = 2_000;
/// Most tokens of earlier pages that a URL keeps for paging back.
const BACK_MAX: usize = 20;

pub(super) fn mount(config: &mut web::ServiceConfig) {
    for kind in KINDS {
        let page =
            move |request: HttpRequest, path: Segments<1>, params: web::Query<ListParameters>| {
                show(request, path, kind, params.into_inner())
            };
        config.route(&format!("{ROOT}/{{namespace}}/{}", kind.segment()), web::get().to(page));
    }
}

/// The query parameters of the execution list.
#[derive(Clone, Debug, Default, serde::Deserialize)]
#[serde(default)]
struct ListParameters {
    query: String,
    state: String,
    started: String,
    /// The value "hidden" leaves child workflows out of the list.
    children: String,
    /// The name of the list's sort order, as defined in [`sort`].
    sort: String,
    /// The comma-separated search attributes to show as columns: see [`columns`].
    columns: String,
    /// The kind of execution chosen in the search form. If it differs from the path's, the request is redirected.
    kind: String,
    /// A heading for the filtered list.
    title: String,
    /// The token of this page. `back` holds the tokens of the earlier pages.
    after: String,
    back: String,
    /// Number of executions on the earlier pages of the list.
    skipped: u32,
    /// The SDK language of the quickstart that an empty namespace shows.
    sdk: String,
}

async fn show(
    request: HttpRequest,
    Segments([namespace]): Segments<1>,
    kind: ExecutionKind,
    mut params: ListParameters,
) -> actix_web::Result<HttpResponse> {
    // Counts, tabs and batch operations need the filter without its order.
    if let Some((filter, order)) = ListOrder::split(&params.query) {
        (params.query, params.sort) = (filter.to_owned(), sort::name(order).to_owned());
    }
    let other = KINDS.into_iter().find(|other| other.segment() == params.kind && *other != kind);
    if let Some(other) = other {
        let address = Address::within(&namespace, &[other.segment()]);
        let address = address.with("query", &params.query).with("started", &params.started);
        return Ok(answer::redirect(&address.with("sort", &params.sort).get()));
    }
    // Not an argument, because the redirect above needs no credentials.
    let visit = Visit::extract(&request).await?;
    let search = Search {
        text: params.query.trim().to_owned(),
        state: StateChoice::read(&params.state),
        started: params.started.clone(),
        hides_children: kind == ExecutionKind::Workflow && params.children == "hidden",
    };
    let failures = FailureSummary::default();
    Ok(live::show(visit, Executions { namespace, kind, search, params, known: None, failures })
        .await)
}

/// A row of the execution list: an execution with its current state.
#[derive(Clone, Debug)]
struct KnownRow {
    listed: Listed,
    state: RunState,
}

/// The search results, fetched at the first render and kept for live updates.
#[derive(Debug)]
struct Found {
    rows: Vec<KnownRow>,
    next: String,
    /// The filter that was built from the search text.
    typed: String,
    /// A note on what a partial name search left out; may be empty.
    cut: String,
    /// Number of matching executions when the page last checked for newly started ones.
    total: u64,
    newer: usize,
    /// True if the list is of workflows, and older ones may be in an archive.
    has_archive: bool,
    /// The search attributes that can be columns.
    attributes: Vec<String>,
}

struct Executions {
    namespace: String,
    kind: ExecutionKind,
    search: Search,
    params: ListParameters,
    known: Option<Found>,
    failures: FailureSummary,
}

impl View for Executions {
    fn namespace(&self) -> Option<&str> {
        Some(&self.namespace)
    }

    async fn render(&mut self, visit: &Visit) -> Result<Screen, Problem> {
        let mut found = match self.known.take() {
            Some(found) => found,
            None => match self.find(visit).await {
                Ok(found) => found,
                // The user must fix a filter that the server does not understand.
                Err(status)
                    if status.code() == Code::InvalidArgument && !self.search.text.is_empty() =>
                {
                    return Ok(self.invalid_filter_screen(problem::words(&status)));
                }
                Err(status) => return Err(status.into()),
            },
        };
        let is_first = self.search.is_all() && self.params.after.is_empty();
        let is_unused = found.rows.is_empty() && !found.has_archive;
        if is_unused && is_first && self.kind == ExecutionKind::Workflow {
            return Ok(first::screen(visit, &self.namespace, &self.params.sdk));
        }
        let is_failed = self.search.state == StateChoice::Failed && self.params.after.is_empty();
        if is_failed && self.kind == ExecutionKind::Workflow {
            let filter = self.search.of_all_states(&found.typed, visit.now);
            self.failures.refresh(visit, &self.namespace, &filter).await;
        }
        let query = CountQuery {
            namespace: self.namespace.clone(),
            kind: self.kind,
            filter: self.search.of_all_states(&found.typed, visit.now),
        };
        let (rows, counts) = futures::join!(
            self.refresh_rows(visit, &found.rows),
            lists::cached_counts(visit, query)
        );
        found.rows = rows;
        self.find_newer(visit, &mut found, counts.as_deref()).await;
        let stuck = match self.kind {
            ExecutionKind::Workflow if self.search.text.is_empty() => {
                visit.stuck(&self.namespace).await
            }
            _ => StuckListing::default(),
        };
        let screen = self.draw(visit, &found, counts, &stuck);
        self.known = Some(found);
        Ok(screen)
    }
}

impl Executions {
    async fn list(&self, visit: &Visit, typed: &str) -> Result<ListedPage, tonic::Status> {
        let filter = self.order().append_to(&self.search.whole(typed, visit.now));
        let size = if visit.live.is_some() { ROWS + ROWS_MORE } else { ROWS };
        lists::page(visit, self.kind, (&self.namespace, &filter), size, &self.params.after).await
    }

    async fn find(&self, visit: &Visit) -> Result<Found, tonic::Status> {
        let mut typed = self.search.exact(self.kind);
        let mut page = self.list(visit, &typed).await?;
        let mut cut = String::new();
        if page.rows.is_empty() && self.search.is_name() {
            let filter = self.search.of_all_states("", visit.now);
            let recent =
                lists::recent(visit, self.kind, (&self.namespace, &filter), SEARCHED).await?;
            let (filters, has_more_names) = self.search.partial(self.kind, &recent.rows);
            if has_more_names {
                cut = format!(
                    "More match: this list has {NAMES_MAX} ID prefixes at most. Type more of the ID"
                );
            } else if !recent.next.is_empty() {
                cut = format!(
                    "Older ones may be missing: only the latest {} were searched for a part of their ID",
                    text::number(recent.rows.len())
                );
            }
            for filter in filters {
                (page, typed) = (self.list(visit, &filter).await?, filter);
                if !page.rows.is_empty() {
                    break;
                }
            }
        }
        let row = |listed: Listed| KnownRow { state: bare(listed.status), listed };
        let rows = page.rows.into_iter().map(row).collect();
        let has_archive = self.kind == ExecutionKind::Workflow
            && archived::has_archive(visit, &self.namespace).await;
        let attributes = match self.kind {
            ExecutionKind::Workflow => {
                attribute_fields::custom(visit, &self.namespace).await.into_keys().collect()
            }
            _ => Vec::new(),
        };
        Ok(Found { rows, next: page.next, typed, cut, total: 0, newer: 0, has_archive, attributes })
    }

    /// Returns the execution list's rows, updated with the current state of each execution.
    async fn refresh_rows(&self, visit: &Visit, rows: &[KnownRow]) -> Vec<KnownRow> {
        let until = visit.details_until(RENDER_WAIT_MAX);
        let refresh = |row: &KnownRow| {
            let row = row.clone();
            async move {
                // What closed stays as it was at the latest render. The first render knows only the status.
                let is_known = !is_open(row.listed.status) && row.state != bare(row.listed.status);
                if is_known {
                    return row;
                }
                let load = watch::row(visit, self.kind, &self.namespace, &row.listed);
                match tokio::time::timeout_at(until, load).await {
                    Ok(Ok((listed, state))) => KnownRow { listed, state },
                    _ => row,
                }
            }
        };
        future::join_all(rows.iter().map(refresh)).await
    }

    /// Counts the executions that started after the page was loaded. The page announces their number, and keeps its
    /// rows.
    async fn find_newer(&self, visit: &Visit, found: &mut Found, counts: Option<&StatusCounts>) {
        let Some(since) = visit.live.filter(|_| self.params.after.is_empty()) else { return };
        let total = counts.map_or(0, |counts| counts.values().sum());
        if std::mem::replace(&mut found.total, total) == total {
            return;
        }
        if let Ok(page) = self.list(visit, &found.typed).await {
            found.newer = page.rows.iter().filter(|row| row.started > since).count();
        }
    }

    fn address(&self) -> Address {
        Address::within(&self.namespace, &[self.kind.segment()])
    }

    /// The URL of the same search on another status tab.
    fn with_state(&self, state: &str) -> String {
        self.first_page(state, self.order())
    }

    fn order(&self) -> ListOrder {
        sort::read(&self.params.sort)
    }

    /// The URL of the first page of the same search, with this status tab and sort order.
    fn first_page(&self, state: &str, order: ListOrder) -> String {
        self.search_address(state, order).with("columns", &self.params.columns).get()
    }

    /// The URL of the same search with this status tab and sort order. Unlike [`Self::first_page`], it omits the chosen
    /// search attribute columns.
    fn search_address(&self, state: &str, order: ListOrder) -> Address {
        let address =
            self.address().with("query", &self.search.text).with("sort", sort::name(order));
        let address = address.with("started", &self.search.started).with("state", state);
        address.with("children", &self.params.children).with("title", &self.params.title)
    }
}

#[cfg(test)]
mod tests {
    use everspan_types::Time;

    use super::*;
    use crate::frame::Parts;

    fn page(query: &str, params: ListParameters) -> Executions {
        let search = Search { text: query.into(), ..Search::default() };
        let (namespace, kind) = ("shop".into(), ExecutionKind::Workflow);
        Executions {
            namespace,
            kind,
            search,
            params,
            known: None,
            failures: FailureSummary::default(),
        }
    }

    fn one_row_result(next: &str) -> Found {
        let listed = Listed {
            id: "a/b".into(),
            run: "r1".into(),
            name: "<b>".into(),
            status: everspan_proto::enums::WorkflowExecutionStatus::Completed,
            started: Time::from_millis(1),
            took: Some(Duration::from_millis(310)),
            info: None,
        };
        let row = KnownRow { state: bare(listed.status), listed };
        Found {
            rows: vec![row],
            next: next.into(),
            typed: String::new(),
            cut: String::new(),
            total: 0,
            newer: 0,
            has_archive: false,
            attributes: Vec::new(),
        }
    }

    #[test]
    fn execution_list_links_to_previous_and_next_pages() {
        let params = ListParameters {
            after: "t2".into(),
            back: ",t1".into(),
            skipped: 60,
            ..ListParameters::default()
        };
        let html = page("", params).pages(&one_row_result("t3"), None, Time::ZERO).into_string();
        assert!(html.contains("?after=t1&amp;skipped=30\""), "{html}");
        assert!(html.contains("?after=t3&amp;back=%2Ct1%2Ct2&amp;skipped=61\""), "{html}");
        let first = page("", ListParameters::default())
            .pages(&one_row_result(""), None, Time::ZERO)
            .into_string();
        assert!(first.contains("1–1") && first.matches("aria-disabled").count() == 2, "{first}");
        let unfinished = Found { rows: Vec::new(), ..one_row_result("t3") };
        let html =
            page("", ListParameters::default()).pages(&unfinished, None, Time::ZERO).into_string();
        assert!(html.contains("after=t3") && !html.contains('–'), "{html}");
    }

    #[test]
    fn execution_row_links_to_run_and_escapes_names() {
        let mut parts = Parts::default();
        let html = page("", ListParameters::default())
            .row(&one_row_result("").rows[0], Time::ZERO, &mut parts)
            .into_string();
        assert!(html.contains("href=\"/ui/shop/workflows/a%2Fb/r1\""), "{html}");
        assert!(html.contains("&lt;b&gt;") && !html.contains("<b>&lt;"));
        assert_eq!(parts.0[0].0, "r-r1");
    }
}
