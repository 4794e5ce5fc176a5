//! The list of a namespace's executions, and of those that match a filter.

use std::{sync::Arc, time::Duration};

use actix_web::{FromRequest, HttpRequest, HttpResponse, web};
use everspan_types::{
    Time,
    stuck::{StuckGroup, StuckListing},
};
use futures::future;
use maud::{Markup, html};
use tonic::Code;

use super::{batches, failures::FailureSummary, first};
use crate::{
    answer,
    counts::{CountQuery, StatusCounts},
    extract::Segments,
    fetch::{lists, watch},
    filter::{NAMES_MAX, STARTED, STATES, Search, StateChoice},
    frame::{Parts, Place, Screen},
    listing::{ExecutionKind, KINDS, Listed, ListedPage},
    live::{self, View},
    paths::{Address, ROOT},
    pieces::{
        mark::{Mark, Tone, icon},
        text, time,
    },
    problem::{self, Problem},
    run::state::{RunState, bare, is_open},
    stuck,
    visit::Visit,
};

/// Rows of a page.
const ROWS: i32 = 30;
/// More rows that a stream follows: some may have come since the page was made.
const ROWS_MORE: i32 = 10;
/// How long a page waits for what its executions do. The stream of changes brings what comes later.
const WAIT: Duration = Duration::from_millis(70);
/// A view that every reader has. Their own ones are in their browser.
const FAILED: &str = "Failed in the last 24 hours";
/// Latest executions in which a search looks for a part of a name.
const SEARCHED: usize = 2_000;
/// Most earlier pages that an address remembers.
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

/// The parameters of the address.
#[derive(Clone, Debug, Default, serde::Deserialize)]
#[serde(default)]
struct ListParameters {
    query: String,
    state: String,
    started: String,
    /// Another kind, chosen in the filter's form.
    kind: String,
    /// What the filter is called.
    title: String,
    /// Where the page begins, and where the earlier ones did.
    after: String,
    back: String,
    /// Number of executions before this page.
    skipped: u64,
    /// Language of the first steps.
    sdk: String,
}

async fn show(
    request: HttpRequest,
    Segments([namespace]): Segments<1>,
    kind: ExecutionKind,
    params: ListParameters,
) -> actix_web::Result<HttpResponse> {
    let other = KINDS.into_iter().find(|other| other.segment() == params.kind && *other != kind);
    if let Some(other) = other {
        let address = Address::within(&namespace, &[other.segment()]);
        let address = address.with("query", &params.query).with("started", &params.started);
        return Ok(answer::redirect(&address.get()));
    }
    // Not an argument, because the redirect above needs no credentials.
    let visit = Visit::extract(&request).await?;
    let search = Search {
        text: params.query.trim().to_owned(),
        state: StateChoice::read(&params.state),
        started: params.started.clone(),
    };
    let failures = FailureSummary::default();
    Ok(live::show(visit, Executions { namespace, kind, search, params, known: None, failures })
        .await)
}

/// An execution with its state.
#[derive(Clone, Debug)]
struct KnownRow {
    listed: Listed,
    state: RunState,
}

/// What the first render found.
#[derive(Debug)]
struct Found {
    rows: Vec<KnownRow>,
    next: String,
    /// The filter for what was typed, which may have been a name.
    typed: String,
    /// What the search for a part of a name left out; may be empty.
    cut: String,
    /// Number of executions at the latest check for newer ones.
    total: u64,
    newer: usize,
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
                // A filter that the server does not understand is the reader's to mend.
                Err(status)
                    if status.code() == Code::InvalidArgument && !self.search.text.is_empty() =>
                {
                    return Ok(self.refused(problem::words(&status)));
                }
                Err(status) => return Err(status.into()),
            },
        };
        let is_first = self.search.is_all() && self.params.after.is_empty();
        if found.rows.is_empty() && is_first && self.kind == ExecutionKind::Workflow {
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
        let filter = self.search.whole(typed, visit.now);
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
                    "More match: this list has {NAMES_MAX} beginnings of IDs at most. Type more of the ID"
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
        Ok(Found { rows, next: page.next, typed, cut, total: 0, newer: 0 })
    }

    /// The rows with what their executions do now.
    async fn refresh_rows(&self, visit: &Visit, rows: &[KnownRow]) -> Vec<KnownRow> {
        let until = visit.details_until(WAIT);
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

    /// Counts executions that came since the page was made. They do not push others away.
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

    /// The address with what the reader looks for, but another state.
    fn with_state(&self, state: &str) -> String {
        let address = self.address().with("query", &self.search.text);
        let address = address.with("started", &self.search.started).with("state", state);
        address.with("title", &self.params.title).get()
    }

    fn draw(
        &self,
        visit: &Visit,
        found: &Found,
        counts: Option<Arc<StatusCounts>>,
        stuck: &StuckListing,
    ) -> Screen {
        let mut parts = Parts::default();
        let title = match (self.params.title.as_str(), self.search.text.is_empty()) {
            ("", true) => "Executions",
            ("", false) => "Matches",
            (title, _) => title,
        };
        let counts = counts.as_deref();
        let reasons = parts.keep("why", stuck::reasons(&self.namespace, stuck, visit.now));
        let newer = parts.keep("newer", self.newer(found));
        let tabs = parts.keep("states", self.tabs(counts, &stuck.groups));
        let rows: Vec<Markup> =
            found.rows.iter().map(|row| self.row(row, visit.now, &mut parts)).collect();
        let pages = self.pages(found, counts, visit.now);
        let main = html! {
            (self.head(visit, title, found, counts))
            (reasons)
            (self.bar(""))
            div.bar { (tabs) label."tick push" { input type="checkbox" id="exact"; "Exact times" } }
            (parts.keep("failures", self.failures.draw(visit)))
            @if !found.cut.is_empty() { p."soft small searched" { (found.cut) } }
            (newer)
            @if rows.is_empty() {
                (self.nothing(counts))
            } @else {
                table."list runs" {
                    thead {
                        tr {
                            th.icon { span.hide { "State" } }
                            th { "ID" }
                            th.type { "Type" }
                            th.what { "What it does, or why it waits" }
                            th."when n" { "Started" }
                            th."took n" { "Duration" }
                        }
                    }
                    tbody { @for row in rows { (row) } }
                }
                (pages)
            }
        };
        Screen::new(title, Place::Executions, main).live(parts)
    }

    fn head(
        &self,
        visit: &Visit,
        title: &str,
        found: &Found,
        counts: Option<&StatusCounts>,
    ) -> Markup {
        let may_write = visit.may_write(&self.namespace);
        let is_filtered = !self.search.is_all();
        let count = counts.map(|counts| self.count(self.search.state, counts));
        html! {
            div.head {
                @if self.search.text.is_empty() {
                    h1 { (title) }
                } @else {
                    div {
                        p { a.link href=(self.address().get()) { "Executions" } }
                        h1 { (title) }
                    }
                }
                @if may_write && is_filtered && !found.rows.is_empty() {
                    (batches::menu(&self.namespace, self.kind, &self.search.whole(&found.typed, visit.now), count))
                } @else if may_write && self.kind == ExecutionKind::Workflow {
                    a."button main" href=(Address::within(&self.namespace, &["start"]).get()) {
                        "Start a workflow"
                    }
                }
            }
        }
    }

    /// The form with the filter. `wrong` says what the server does not understand.
    fn bar(&self, wrong: &str) -> Markup {
        let started = STARTED.iter().any(|(name, ..)| *name == self.search.started);
        let describes = (!wrong.is_empty()).then_some("wrong");
        let failed = self
            .address()
            .with("state", "failed")
            .with("started", "day")
            .with("title", FAILED)
            .get();
        html! {
            div.bar {
                form role="search" action=(self.address().get()) data-auto {
                    label.kind {
                        span.hide { "Kind" }
                        select.field name="kind" {
                            @for kind in KINDS {
                                option value=(kind.segment()) selected[kind == self.kind] { (kind.name()) }
                            }
                        }
                    }
                    label.find {
                        (icon("find"))
                        span.hide { "Find" }
                        input.field type="search" name="query" value=(self.search.text) data-find
                            placeholder="ID, type, or a filter such as Amount > 100" autocomplete="off"
                            spellcheck="false" aria-invalid=[describes.map(|_| "true")]
                            aria-describedby=[describes];
                        kbd { "/" }
                    }
                    label {
                        span.hide { "Started" }
                        select.field name="started" {
                            @for (name, label, _) in STARTED {
                                option value=(name) selected[name == self.search.started] { (label) }
                            }
                            @if !started {
                                option value=(self.search.started) selected {
                                    "Since " (text::short(&self.search.started, 16).replace('T', " "))
                                }
                            }
                        }
                    }
                    @if !self.params.state.is_empty() {
                        input type="hidden" name="state" value=(self.params.state);
                    }
                    noscript { button.button { "Show" } }
                }
                details."menu views" data-views {
                    summary { "Views" }
                    ul { li { a href=(failed) { (FAILED) } } }
                }
            }
        }
    }

    fn count(&self, state: StateChoice, counts: &StatusCounts) -> u64 {
        state.count(counts)
    }

    fn tabs(&self, counts: Option<&StatusCounts>, stuck: &[StuckGroup]) -> Markup {
        html! {
            nav.tabs #states aria-label="State" {
                @for (state, name, label, _) in STATES {
                    @let count = counts.map(|counts| self.count(state, counts));
                    @let tone = match (state, count) {
                        (StateChoice::Failed, Some(1..)) => Tone::Fail,
                        _ => Tone::Plain,
                    };
                    a href=(self.with_state(name)) aria-current=[(state == self.search.state).then_some("page")] {
                        (label)
                        @if let Some(count) = count { span class=(tone.class()) { (text::number(count)) } }
                    }
                    @if state == StateChoice::Running { (stuck::tab(&self.namespace, stuck)) }
                }
            }
        }
    }

    fn newer(&self, found: &Found) -> Markup {
        html! {
            div #newer {
                @if found.newer > 0 {
                    p."strip calm" {
                        (Mark::Waits.silent())
                        span {
                            (found.newer) @if found.newer >= 30 { " or more" } " newer"
                        }
                        a."push link" href=(self.with_state(&self.params.state)) { "Show them" }
                    }
                }
            }
        }
    }

    fn row(&self, row: &KnownRow, now: Time, parts: &mut Parts) -> Markup {
        let KnownRow { listed, state } = row;
        let over = if is_open(listed.status) { "" } else { " soft" };
        let took = listed.took.unwrap_or_else(|| now.since(listed.started));
        let id = format!("r-{}", listed.run);
        let html = html! {
            tr id=(id) {
                td.icon { (state.mark) }
                td.lead {
                    a href=(self.kind.address(&self.namespace, &listed.id, &listed.run)) {
                        (text::id(&listed.id))
                    }
                }
                td."kind soft" title=(listed.name) { (listed.name) }
                td class={ "sub " (state.tone.class()) } title=(state.line.text()) { (state.line) }
                td."n up soft" { (time::moment(listed.started, now)) }
                td class={ "n end" (over) } { (time::took(took)) }
            }
        };
        parts.keep(id, html)
    }

    fn pages(&self, found: &Found, counts: Option<&StatusCounts>, now: Time) -> Markup {
        let rows = found.rows.len().min(ROWS as usize) as u64;
        let (first, last) = (self.params.skipped + 1, self.params.skipped + rows);
        let all = counts.map(|counts| self.count(self.search.state, counts).max(last));
        // A page token belongs to one filter. So these addresses have the time, not "the last hour".
        let started = match STARTED.iter().find(|(name, ..)| *name == self.search.started) {
            Some((_, _, Some(ago))) => {
                let minute = (now - *ago).as_nanos() / 60_000_000_000 * 60_000;
                time::iso(Time::from_millis(minute))
            }
            _ => self.search.started.clone(),
        };
        let page = |after: &str, back: &str, skipped: u64| {
            let address =
                self.address().with("query", &found.typed).with("state", &self.params.state);
            let address = address.with("started", &started).with("title", &self.params.title);
            let skipped = if skipped == 0 { String::new() } else { skipped.to_string() };
            address.with("after", after).with("back", back).with("skipped", &skipped).get()
        };
        let back: Vec<&str> = self.params.back.split(',').collect();
        let newer = (!self.params.after.is_empty()).then(|| {
            let (last, rest) = back.split_last().unwrap_or((&"", &[]));
            let skipped =
                if last.is_empty() { 0 } else { self.params.skipped.saturating_sub(ROWS as u64) };
            page(last, &rest.join(","), skipped)
        });
        let older = (!found.next.is_empty()).then(|| {
            let mut back = if self.params.after.is_empty() { Vec::new() } else { back.clone() };
            back.push(&self.params.after);
            let forgotten = back.len().saturating_sub(BACK_MAX);
            page(&found.next, &back[forgotten..].join(","), last)
        });
        let button = |label: &str, to: Option<String>| match to {
            Some(to) => html! { a."button less" href=(to) { (label) } },
            None => html! { a."button less" aria-disabled="true" { (label) } },
        };
        html! {
            nav.pages aria-label="Pages" {
                span {
                    @if rows > 0 {
                        (text::number(first)) "–" (text::number(last))
                        @if let Some(all) = all { " of " (text::number(all)) }
                    }
                }
                (button("Newer", newer)) (button("Older", older))
            }
        }
    }

    /// What a filter says that nothing matches.
    fn nothing(&self, counts: Option<&StatusCounts>) -> Markup {
        let state = STATES.iter().find(|state| state.0 == self.search.state).map_or("", |s| s.2);
        let all = counts.map_or(0, |counts| counts.values().sum::<u64>());
        let here = self.search.state != StateChoice::All && all > 0;
        html! {
            section {
                div.note {
                    p {
                        b { "No " (self.kind.one()) " matches" } " " (self.search.text)
                        @if self.search.state != StateChoice::All { " " span.soft { (state) } }
                    }
                    @if self.kind == ExecutionKind::Workflow { (stuck::other_kinds(&self.namespace, &self.search.text)) }
                    @if here { p.soft { (text::number(all)) " are here in other states" } }
                    @if !self.search.is_all() {
                        a."button less" href=(self.address().get()) { "Clear the filter" }
                    }
                }
            }
        }
    }

    /// The page for a filter that the server does not understand.
    fn refused(&self, why: &str) -> Screen {
        let main = html! {
            div.head {
                div { p { a.link href=(self.address().get()) { "Executions" } } h1 { "Matches" } }
            }
            (self.bar(why))
            section {
                div.note {
                    p { b { "This filter is not understood" } }
                    p.soft #wrong { (why) }
                    a."button less" href=(self.address().get()) { "Clear the filter" }
                }
            }
        };
        Screen::new("Matches", Place::Executions, main)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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

    fn found(next: &str) -> Found {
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
        }
    }

    #[test]
    fn pages_lead_back_and_on() {
        let params = ListParameters {
            after: "t2".into(),
            back: ",t1".into(),
            skipped: 60,
            ..ListParameters::default()
        };
        let html = page("", params).pages(&found("t3"), None, Time::ZERO).into_string();
        assert!(html.contains("?after=t1&amp;skipped=30\""), "{html}");
        assert!(html.contains("?after=t3&amp;back=%2Ct1%2Ct2&amp;skipped=61\""), "{html}");
        let first =
            page("", ListParameters::default()).pages(&found(""), None, Time::ZERO).into_string();
        assert!(first.contains("1–1") && first.matches("aria-disabled").count() == 2, "{first}");
        let unfinished = Found { rows: Vec::new(), ..found("t3") };
        let html = page("", ListParameters::default()).pages(&unfinished, None, Time::ZERO);
        assert!(html.0.contains("after=t3") && !html.0.contains('–'), "{}", html.0);
    }

    #[test]
    fn a_row_leads_to_its_execution() {
        let mut parts = Parts::default();
        let html =
            page("", ListParameters::default()).row(&found("").rows[0], Time::ZERO, &mut parts);
        assert!(html.0.contains("href=\"/ui/shop/workflows/a%2Fb/r1\""), "{}", html.0);
        assert!(html.0.contains("&lt;b&gt;") && !html.0.contains("<b>&lt;"));
        assert_eq!(parts.0[0].0, "r-r1");
    }
}
