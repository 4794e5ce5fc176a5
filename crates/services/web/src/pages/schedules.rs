//! The schedules of a namespace: what starts next, and whether it went well.

use std::{collections::HashMap, time::Duration};

use actix_web::web;
use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use everspan_calendar::words;
use everspan_proto::{
    enums::WorkflowExecutionStatus as Status,
    schedule::{ScheduleActionResult, ScheduleListEntry, ScheduleListInfo},
    workflowservice as api,
};
use everspan_types::{Time, filter::quote, stuck::BlockedSchedule};
use futures::future;
use maud::{Html, html};

use crate::{
    counts::{self, CountQuery},
    extract::Segments,
    fetch::lists,
    frame::{Parts, Screen, SidebarEntry},
    listing::ExecutionKind,
    live::{self, View},
    paths::{Address, ROOT},
    pieces::{
        mark::{Mark, icon},
        text, time,
    },
    problem::Problem,
    rows::{self, RowOrder},
    run::state::bare,
    schedule::day::{self, DAY},
    stuck,
    visit::Visit,
};

/// Number of rows on one page.
const ROWS: i32 = 30;
/// Interval between two renders. Each makes a list request, and a namespace allows few of those per second.
const RENDER_INTERVAL: Duration = Duration::from_secs(5);
/// How long a render waits for the schedules' times in the next 24 hours. Later results arrive as live updates.
const RENDER_WAIT_MAX: Duration = Duration::from_millis(60);
/// Number of future times in a schedule's list entry. A schedule with this many may have more on the same day.
const LISTED: usize = 5;
/// Most start times of a schedule that the server returns for one day.
const TIMES_MAX: usize = 1_000;

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let list = |Segments([namespace]): Segments<1>,
                params: web::Query<ScheduleListParameters>,
                visit: Visit| {
        let params = params.into_inner();
        let (order, days) = (RowOrder::default(), HashMap::new());
        live::show(visit, ScheduleList { namespace, params, order, days, blocked: Vec::new() })
    };
    config.route(&format!("{ROOT}/{{namespace}}/schedules"), web::get().to(list));
}

/// The query parameters of the schedule list.
#[derive(Clone, Debug, Default, serde::Deserialize)]
#[serde(default)]
struct ScheduleListParameters {
    /// A schedule ID, or a prefix of one.
    query: String,
    /// "active", "paused", or empty for all.
    state: String,
    /// The page token; empty for the first page.
    after: String,
}

/// Each tab with its name in URLs, its label, and its filter.
const STATES: [(&str, &str, &str); 3] = [
    ("", "All", ""),
    ("active", "Active", "TemporalSchedulePaused = false"),
    ("paused", "Paused", "TemporalSchedulePaused = true"),
];

/// A schedule's start times in the next 24 hours, and when they were fetched.
#[derive(Clone, Debug)]
struct KnownDay {
    times: Vec<Time>,
    fetched: Time,
}

struct ScheduleList {
    namespace: String,
    params: ScheduleListParameters,
    order: RowOrder,
    days: HashMap<String, KnownDay>,
    /// The schedules that skip starts because a workflow of theirs is still running.
    blocked: Vec<BlockedSchedule>,
}

/// The status icon of a run that a schedule started.
pub(super) fn mark(action: &ScheduleActionResult) -> Mark {
    bare(action.start_workflow_status()).mark
}

/// True if the run that a schedule started failed or timed out.
pub(super) fn has_failed(action: &ScheduleActionResult) -> bool {
    matches!(action.start_workflow_status(), Status::Failed | Status::TimedOut)
}

/// Converts a schedule's start times, and drops those that have passed.
pub(super) fn ahead(times: &[prost_types::Timestamp], now: Time) -> Vec<Time> {
    times.iter().map(Time::from_proto).filter(|at| *at > now).collect()
}

/// Fetches a schedule's start times in the next 24 hours. Empty if the request fails.
pub(super) async fn next_day(visit: &Visit, namespace: &str, id: &str) -> Vec<Time> {
    let request = api::ListScheduleMatchingTimesRequest {
        namespace: namespace.to_owned(),
        schedule_id: id.to_owned(),
        start_time: Some(visit.now.to_proto()),
        end_time: Some((visit.now + DAY).to_proto()),
    };
    let found = visit.call(&request).await.unwrap_or_default();
    ahead(&found.start_time, visit.now)
}

/// Draws a schedule's next 24 hours. If the server cut the list of times short, the rest of the day is filled in.
pub(super) fn draw_day(times: &[Time], now: Time) -> Html {
    day::draw(times, times.len() >= TIMES_MAX, now)
}

impl View for ScheduleList {
    fn namespace(&self) -> Option<&str> {
        Some(&self.namespace)
    }

    async fn render(&mut self, visit: &Visit) -> Result<Screen, Problem> {
        let count = |filter: &'static str| {
            let all =
                "TemporalNamespaceDivision = 'TemporalScheduler' AND ExecutionStatus = 'Running'";
            let filter = if filter.is_empty() { all.into() } else { format!("{all} AND {filter}") };
            let (namespace, kind) = (self.namespace.clone(), ExecutionKind::Workflow);
            lists::cached_counts(visit, CountQuery { namespace, kind, filter })
        };
        let (found, all, paused, stuck) = futures::join!(
            self.list(visit),
            count(STATES[0].2),
            count(STATES[2].2),
            visit.stuck(&self.namespace)
        );
        self.blocked = stuck.schedules;
        let (entries, next) = found?;
        self.find_days(visit, &entries).await;
        let sum = |counts: Option<std::sync::Arc<counts::StatusCounts>>| {
            counts.map(|counts| counts.values().sum::<u64>())
        };
        Ok(self.draw(visit, entries, &next, (sum(all), sum(paused))))
    }

    async fn wait_for_change(&mut self, _: &Visit) {
        tokio::time::sleep(RENDER_INTERVAL).await;
    }
}

impl ScheduleList {
    /// Builds the filters for the user's search: exact ID, then ID prefix. The second is for when the first finds
    /// nothing.
    fn filters(&self) -> Vec<String> {
        let state = STATES.iter().find(|state| state.0 == self.params.state).map_or("", |s| s.2);
        let text = self.params.query.trim();
        if text.is_empty() {
            return vec![state.to_owned()];
        }
        let end = if state.is_empty() { String::new() } else { format!(" AND {state}") };
        let id = quote(text);
        vec![format!("ScheduleId = {id}{end}"), format!("ScheduleId STARTS_WITH {id}{end}")]
    }

    async fn list(&self, visit: &Visit) -> Result<(Vec<ScheduleListEntry>, String), tonic::Status> {
        let token = BASE64_URL_SAFE_NO_PAD.decode(&self.params.after).unwrap_or_default();
        let mut found = api::ListSchedulesResponse::default();
        for query in self.filters() {
            let request = api::ListSchedulesRequest {
                namespace: self.namespace.clone(),
                maximum_page_size: ROWS,
                next_page_token: token.clone().into(),
                query,
            };
            found = visit.call(&request).await?;
            if !found.schedules.is_empty() {
                break;
            }
        }
        Ok((found.schedules, BASE64_URL_SAFE_NO_PAD.encode(&found.next_page_token)))
    }

    /// Fetches the start times in the next 24 hours for schedules whose list entry may not have them all.
    async fn find_days(&mut self, visit: &Visit, entries: &[ScheduleListEntry]) {
        let (now, until) = (visit.now, visit.details_until(RENDER_WAIT_MAX));
        let (namespace, days) = (&self.namespace, &self.days);
        let requests = entries.iter().filter_map(|entry| {
            let listed = ahead(&entry.info.as_ref()?.future_action_times, now);
            let last = listed.last().filter(|last| listed.len() >= LISTED && **last < now + DAY)?;
            let is_fresh = |known: &&KnownDay| {
                // A change of the schedule shows in its next times.
                now.since(known.fetched) < DAY / 24 && known.times.contains(last)
            };
            if days.get(&entry.schedule_id).filter(is_fresh).is_some() {
                return None;
            }
            Some(async move {
                let times = next_day(visit, namespace, &entry.schedule_id);
                let times = tokio::time::timeout_at(until, times).await.ok()?;
                let known = KnownDay { times, fetched: now };
                (!known.times.is_empty()).then(|| (entry.schedule_id.clone(), known))
            })
        });
        let found = future::join_all(requests).await;
        self.days.retain(|id, _| entries.iter().any(|entry| entry.schedule_id == *id));
        self.days.extend(found.into_iter().flatten());
    }

    fn address(&self) -> Address {
        Address::within(&self.namespace, &["schedules"])
    }

    fn draw(
        &mut self,
        visit: &Visit,
        entries: Vec<ScheduleListEntry>,
        next: &str,
        (all, paused): (Option<u64>, Option<u64>),
    ) -> Screen {
        let mut parts = Parts::default();
        let is_all = self.params.query.is_empty()
            && self.params.state.is_empty()
            && self.params.after.is_empty();
        let is_empty = entries.is_empty();
        let warn = |blocked| stuck::schedule_item(&self.namespace, blocked, visit.now);
        let warnings: Vec<Html> = self.blocked.iter().map(warn).collect();
        let why = parts.keep("why", html! { div #why { (stuck::collapsible_list(&warnings)) } });
        let tabs = parts.keep("states", self.tabs(all, paused));
        let (entries, is_other) = self.order.keep(entries, |entry| &entry.schedule_id);
        let rows = entries.iter().map(|entry| self.row(entry, visit.now)).collect();
        let heads = html! {
            th.icon { span.hide { "State" } }
            th.id-2 { "Schedule" }
            th.type { "Starts" }
            th { "When" }
            th."when n" { "Next" }
            th.ahead { span { "Now" } span { "In 24 h" } }
            th.last { "Recent runs" }
        };
        let table = rows::table(&mut parts, "schedules", is_other, &heads, rows);
        let add = Address::within(&self.namespace, &["add-schedule"]).get();
        let may_write = visit.may_write(&self.namespace);
        let main = html! {
            div.head {
                h1 { "Schedules" }
                @if may_write { a."button main" href=(add) { "Add a schedule" } }
            }
            (why)
            @if is_empty && is_all {
                div.note {
                    p { b { "No schedule yet" } }
                    p.soft { "A schedule starts a workflow repeatedly: daily at 8, or every 15 minutes" }
                    @if may_write { a."button less" href=(add) { "Add a schedule" } }
                }
            } @else {
                (self.bar())
                div.bar { (tabs) label."tick push" { input type="checkbox" id="exact"; "Exact times" } }
            }
            @if is_empty && !is_all {
                div.note {
                    p { b { "No schedule matches" } " " (self.params.query) }
                    a."button less" href=(self.address().get()) { "See all" }
                }
            }
            (table)
            @if !next.is_empty() || !self.params.after.is_empty() { (self.pages(next)) }
        };
        let screen = Screen::new("Schedules", SidebarEntry::Schedules, main).live(parts);
        Screen { form: if is_empty { "empty" } else { "" }, ..screen }
    }

    fn bar(&self) -> Html {
        html! {
            div.bar {
                form role="search" action=(self.address().get()) {
                    label.find {
                        (icon("find"))
                        span.hide { "Find" }
                        input.field type="search" name="query" value=(self.params.query) data-find
                            placeholder="ID or ID prefix" autocomplete="off" spellcheck="false";
                        kbd { "/" }
                    }
                    @if !self.params.state.is_empty() {
                        input type="hidden" name="state" value=(self.params.state);
                    }
                }
            }
        }
    }

    fn tabs(&self, all: Option<u64>, paused: Option<u64>) -> Html {
        let active = all.zip(paused).map(|(all, paused)| all.saturating_sub(paused));
        html! {
            nav.tabs #states aria-label="State" {
                @for ((name, label, _), count) in STATES.iter().zip([all, active, paused]) {
                    a href=(self.address().with("query", &self.params.query).with("state", name).get())
                        aria-current=[(*name == self.params.state).then_some("page")] {
                        (label) @if let Some(count) = count { span { (text::number(count)) } }
                    }
                }
            }
        }
    }

    fn row(&self, entry: &ScheduleListEntry, now: Time) -> (String, Html) {
        let none = ScheduleListInfo::default();
        let (id, info) =
            (rows::row_id("schedule", &entry.schedule_id), entry.info.as_ref().unwrap_or(&none));
        let listed = ahead(&info.future_action_times, now);
        let next = listed.first().filter(|_| !info.paused);
        let times = self.days.get(&entry.schedule_id).map_or(&listed, |known| &known.times);
        let kind = info.workflow_type.as_ref().map_or("", |kind| &kind.name);
        let when = match (info.paused, info.notes.as_str()) {
            (true, "") => "Paused".to_owned(),
            (true, notes) => format!("Paused: {notes}"),
            (false, _) => info.spec.as_ref().map(words::line_with_zone).unwrap_or_default(),
        };
        let to = Address::within(&self.namespace, &["schedules", &entry.schedule_id]).get();
        let is_blocked =
            self.blocked.iter().any(|one| one.is_stuck && one.schedule_id == entry.schedule_id);
        let row = html! {
            tr id=(id) {
                td.icon { @if is_blocked { (Mark::Stuck) } @else { (state_icon(info.paused)) } }
                td.lead { a href=(to) { (text::id(&entry.schedule_id)) } }
                td.soft title=(kind) { (kind) }
                td.sub title=(when) { (when) }
                td."n up" { @match next { Some(next) => (time::timestamp(*next, now)), None => span.soft { "–" } } }
                td.ahead { (draw_day(if info.paused { &[] } else { times }, now)) }
                td."end last" { span { @for action in &info.recent_actions { (mark(action)) } } }
            }
        };
        (id, row)
    }

    fn pages(&self, next: &str) -> Html {
        let page = |after: &str| {
            let address = self.address().with("query", &self.params.query);
            address.with("state", &self.params.state).with("after", after).get()
        };
        html! {
            nav.pages aria-label="Pages" {
                span {}
                @if !self.params.after.is_empty() { a."button less" href=(page("")) { "First page" } }
                @if !next.is_empty() { a."button less" href=(page(next)) { "More" } }
            }
        }
    }
}

/// Draws the icon that shows whether a schedule is active or paused.
pub(super) fn state_icon(is_paused: bool) -> Html {
    let (name, label) = if is_paused { ("pause", "Paused") } else { ("clock", "Active") };
    html! { svg."i soft" role="img" aria-label=(label) { use href={ "#" (name) } {} } }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Time = Time::from_millis(1_797_938_009_377);

    fn list(query: &str, state: &str) -> ScheduleList {
        ScheduleList {
            namespace: "shop".into(),
            params: ScheduleListParameters {
                query: query.into(),
                state: state.into(),
                ..ScheduleListParameters::default()
            },
            order: RowOrder::default(),
            days: HashMap::new(),
            blocked: Vec::new(),
        }
    }

    #[test]
    fn schedule_search_tries_exact_id_then_prefix() {
        assert_eq!(list("", "").filters(), [""]);
        assert_eq!(list("", "paused").filters(), ["TemporalSchedulePaused = true"]);
        assert_eq!(
            list("it's", "active").filters(),
            [
                r"ScheduleId = 'it\'s' AND TemporalSchedulePaused = false",
                r"ScheduleId STARTS_WITH 'it\'s' AND TemporalSchedulePaused = false"
            ]
        );
    }

    #[test]
    fn paused_schedule_row_shows_notes_and_no_upcoming_times() {
        let info = ScheduleListInfo {
            paused: true,
            notes: "waits for <b>prices".into(),
            future_action_times: vec![(NOW + DAY / 2).to_proto()],
            ..Default::default()
        };
        let entry =
            ScheduleListEntry { schedule_id: "a/b".into(), info: Some(info), ..Default::default() };
        let (id, row) = list("", "").row(&entry, NOW);
        assert_eq!(id, "schedule-a%2Fb");
        let html = row.into_string();
        assert!(html.contains("Paused: waits for &lt;b&gt;prices"), "{html}");
        assert!(html.contains("/ui/shop/schedules/a%2Fb") && !html.contains("<line"));
    }
}
