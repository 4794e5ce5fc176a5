//! Draws a list of executions: its heading, filter, tabs, rows and pages.

use std::sync::Arc;

use everspan_types::{Time, filter::ListOrder, stuck::StuckListing};
use maud::{Html, html};

use super::{BACK_MAX, Executions, FAILED, Found, KnownRow, ROWS, sort};
use crate::{
    counts::StatusCounts,
    filter::{PLACEHOLDER, STARTED, STATES, StateChoice},
    frame::{Parts, Screen, SidebarEntry},
    listing::{ExecutionKind, KINDS},
    pages::{archived, batch_form, remedy},
    paths::{self, Address},
    pieces::{
        mark::{Mark, Tone, icon},
        text, time,
    },
    run::state::is_open,
    stuck,
    visit::Visit,
};

impl Executions {
    pub(super) fn draw(
        &self,
        visit: &Visit,
        found: &Found,
        counts: Option<Arc<StatusCounts>>,
        stuck: &StuckListing,
    ) -> Screen {
        let mut parts = Parts::default();
        let title = match (self.params.title.as_str(), self.search.text.is_empty()) {
            ("", true) => "Executions",
            ("", false) => "Search results",
            (title, _) => title,
        };
        let counts = counts.as_deref();
        let may_write = visit.may_write(&self.namespace);
        let reasons =
            parts.keep("why", stuck::reasons(&self.namespace, stuck, may_write, visit.now));
        let newer = parts.keep("newer", self.newer(found));
        let tabs = parts.keep("states", self.tabs(counts, stuck));
        let rows: Vec<Html> =
            found.rows.iter().map(|row| self.row(row, visit.now, &mut parts)).collect();
        let pages = self.pages(found, counts, visit.now);
        let main = html! {
            (self.head(visit, title, found, counts))
            (reasons)
            @if self.kind == ExecutionKind::Workflow && !rows.is_empty() {
                (remedy::for_filter(visit, &self.namespace, &self.search.whole(&found.typed, visit.now)))
            }
            (self.bar("", &found.attributes))
            div.bar {
                (tabs)
                div."ticks push" {
                    @if self.kind == ExecutionKind::Workflow {
                        label.tick {
                            input type="checkbox" form="search" name="children" value="hidden"
                                checked[self.search.hides_children];
                            "Hide child workflows"
                        }
                    }
                    label.tick { input type="checkbox" id="exact"; "Exact times" }
                }
            }
            (parts.keep("failures", self.failures.draw(visit)))
            @if !found.cut.is_empty() { p."soft small searched" { (found.cut) } }
            (newer)
            @if rows.is_empty() {
                (self.nothing(counts, found.has_archive))
            } @else {
                div.scrolls {
                    table."list runs sortable" {
                        thead {
                            tr {
                                th.icon { span.hide { "State" } }
                                th { "ID" }
                                th.type { "Type" }
                                @for name in self.columns() { th.attribute title=(name) { (name) } }
                                th.what { "Current state" }
                                (sort::headers(self.order(), |order| self.first_page(&self.params.state, order)))
                                th."took n" { "Duration" }
                            }
                        }
                        tbody { @for row in rows { (row) } }
                    }
                }
                (pages)
            }
        };
        Screen::new(title, SidebarEntry::Executions, main).live(parts)
    }

    fn head(
        &self,
        visit: &Visit,
        title: &str,
        found: &Found,
        counts: Option<&StatusCounts>,
    ) -> Html {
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
                @if found.has_archive { a.button href=(self.in_archive()) { "Archive" } }
                @if may_write && is_filtered && !found.rows.is_empty() {
                    (batch_form::menu(&self.namespace, self.kind, &self.search.whole(&found.typed, visit.now), count))
                } @else if may_write && self.kind == ExecutionKind::Workflow {
                    a."button main" href=(Address::within(&self.namespace, &["start"]).get()) {
                        "Start a workflow"
                    }
                }
            }
        }
    }

    /// The URL of the same search in the archive.
    fn in_archive(&self) -> String {
        let state = if self.search.state == StateChoice::Running { "" } else { &self.params.state };
        archived::address(&self.namespace, &self.search.text).with("state", state).get()
    }

    /// Draws the search form. `wrong` is the server's error message for an invalid filter, or empty.
    fn bar(&self, wrong: &str, attributes: &[String]) -> Html {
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
                form #search role="search" action=(self.address().get()) data-auto {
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
                            placeholder=(PLACEHOLDER) autocomplete="off"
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
                    @if self.order() != ListOrder::Default {
                        input type="hidden" name="sort" value=(self.params.sort);
                    }
                    @if !self.params.columns.is_empty() {
                        input type="hidden" name="columns" value=(self.params.columns);
                    }
                    noscript { button.button { "Show" } }
                }
                (self.column_menu(attributes))
                details."menu views" data-views {
                    summary { "Views" }
                    ul { li { a href=(failed) { (FAILED) } } }
                }
            }
        }
    }

    pub(super) fn count(&self, state: StateChoice, counts: &StatusCounts) -> u64 {
        state.count(counts)
    }

    fn tabs(&self, counts: Option<&StatusCounts>, stuck: &StuckListing) -> Html {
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

    fn newer(&self, found: &Found) -> Html {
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

    pub(super) fn row(&self, row: &KnownRow, now: Time, parts: &mut Parts) -> Html {
        let KnownRow { listed, state } = row;
        let over = if is_open(listed.status) { "" } else { " soft" };
        let took = listed.took.unwrap_or_else(|| now.since(listed.started));
        let closed = listed.took.map(|took| time::timestamp(listed.started + took, now));
        // A narrow screen shows only the time that the list is sorted by.
        let (start_class, close_class) = match self.order().is_by_close() {
            true => ("n soft", "n up soft"),
            false => ("n up soft", "n soft"),
        };
        let id = format!("r-{}", listed.run);
        let html = html! {
            tr id=(id) {
                td.icon { (state.mark) }
                td.lead {
                    a href=(self.kind.address(&self.namespace, &listed.id, &listed.run)) {
                        (text::id(&listed.id))
                    }
                }
                td."kind soft" title=(listed.name) {
                    @if self.kind == ExecutionKind::Workflow {
                        a.aside href=(paths::workflow_type(&self.namespace, &listed.name).get()) { (listed.name) }
                    } @else { (listed.name) }
                }
                (self.cells(listed))
                td class={ "sub " (state.tone.class()) } title=(state.line.text()) { (state.line) }
                td class=(start_class) { (time::timestamp(listed.started, now)) }
                td class=(close_class) { @if let Some(closed) = closed { (closed) } }
                td class={ "n end" (over) } { (time::took(took)) }
            }
        };
        parts.keep(id, html)
    }

    pub(super) fn pages(&self, found: &Found, counts: Option<&StatusCounts>, now: Time) -> Html {
        let rows = found.rows.len().min(ROWS as usize) as u64;
        let skipped = u64::from(self.params.skipped);
        let (first, last) = (skipped + 1, skipped + rows);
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
            let address = address.with("children", &self.params.children);
            let address =
                address.with("sort", &self.params.sort).with("columns", &self.params.columns);
            let skipped = if skipped == 0 { String::new() } else { skipped.to_string() };
            address.with("after", after).with("back", back).with("skipped", &skipped).get()
        };
        let back: Vec<&str> = self.params.back.split(',').collect();
        let previous = (!self.params.after.is_empty()).then(|| {
            let (last, rest) = back.split_last().unwrap_or((&"", &[]));
            let skipped = if last.is_empty() { 0 } else { skipped.saturating_sub(ROWS as u64) };
            page(last, &rest.join(","), skipped)
        });
        let next = (!found.next.is_empty()).then(|| {
            let mut back = if self.params.after.is_empty() { Vec::new() } else { back.clone() };
            back.push(&self.params.after);
            let forgotten = back.len().saturating_sub(BACK_MAX);
            page(&found.next, &back[forgotten..].join(","), last)
        });
        let labels =
            if self.order().is_ascending() { ["Older", "Newer"] } else { ["Newer", "Older"] };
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
                (button(labels[0], previous)) (button(labels[1], next))
            }
        }
    }

    /// Draws the message for a search without results.
    fn nothing(&self, counts: Option<&StatusCounts>, has_archive: bool) -> Html {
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
                    @if self.search.hides_children { p.soft { "Child workflows are hidden" } }
                    @if here { p.soft { (text::number(all)) " with another status" } }
                    @if has_archive {
                        p.soft {
                            "Workflows whose retention has ended are in "
                            a.link href=(self.in_archive()) { "the archive" }
                        }
                    }
                    @if !self.search.is_all() {
                        a."button less" href=(self.address().get()) { "Clear the filter" }
                    }
                }
            }
        }
    }

    /// The page that reports an invalid filter.
    pub(super) fn invalid_filter_screen(&self, why: &str) -> Screen {
        let main = html! {
            div.head {
                div { p { a.link href=(self.address().get()) { "Executions" } } h1 { "Search results" } }
            }
            (self.bar(why, &[]))
            section {
                div.note {
                    p { b { "Invalid filter" } }
                    p.soft #wrong { (why) }
                    a."button less" href=(self.address().get()) { "Clear the filter" }
                }
            }
        };
        Screen::new("Search results", SidebarEntry::Executions, main)
    }
}
