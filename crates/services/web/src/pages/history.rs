//! The history of a run: a page of its events, and one event in full.

use actix_web::{HttpResponse, web};
use everspan_history::RunSteps;
use everspan_proto::history::HistoryEvent;
use everspan_types::Time;
use maud::{Html, html};
use tonic::Status;

use crate::{
    answer,
    extract::Segments,
    fetch::reader,
    paths::{self, Address, ROOT},
    pieces::{text, time},
    problem::Problem,
    run::{
        RunName,
        event::{after_start, event_text, is_minor},
        stream,
    },
    visit::Visit,
};

/// Number of events on one page of the history.
const ROWS: i64 = 100;
/// Number of events on one page if workflow stream events are collapsed.
const FOLDED_ROWS: i64 = 500;
/// Number of newer events shown above the event that a link points to.
const ABOVE: i64 = 20;
/// Most bytes of a history event's data that the page shows.
const DATA_MAX: usize = 16 << 10;

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let run = format!("{ROOT}/{{namespace}}/workflows/{{id}}/{{run}}");
    config
        .route(&format!("{run}/history.json"), web::get().to(super::history_file::download))
        .route(&format!("{run}/data/{{event}}"), web::get().to(data));
}

/// The query parameters of a workflow's page.
#[derive(Clone, Debug, Default, serde::Deserialize)]
#[serde(default)]
pub(super) struct HistoryParameters {
    /// The ID of the newest event on the history page.
    latest: String,
    /// The ID of the event that is expanded.
    event: String,
    /// The value "shown" keeps the timeline from collapsing idle time.
    idle: String,
    /// The ID of the first event of the step (such as an activity) that is selected in the timeline.
    step: String,
}

impl HistoryParameters {
    pub(super) fn folds(&self) -> bool {
        self.idle != "shown"
    }

    pub(super) fn step(&self) -> Option<i64> {
        self.step.trim().parse().ok()
    }

    /// URL of this workflow page with the timeline step that begins at event `step` selected, or with none.
    pub(super) fn step_address(&self, run: &RunName, step: Option<i64>) -> String {
        let address = Address::within(&run.namespace, &["workflows", &run.id, &run.run]);
        let address = address.with("idle", &self.idle).with("latest", &self.latest);
        match step {
            Some(step) => format!("{}#step", address.with("step", &step.to_string()).get()),
            None => address.get(),
        }
    }

    fn event(&self) -> Option<i64> {
        self.event.trim().parse().ok().filter(|event| *event > 0)
    }

    /// The ID of the newest event to show, in a history of `length` events.
    fn top(&self, length: i64) -> i64 {
        let latest = self.latest.trim().parse().ok();
        let around = self.event().map(|event| {
            // The first page has the event if it is one of the latest.
            if event > length - ROWS { length } else { event + ABOVE }
        });
        latest.or(around).unwrap_or(length).clamp(1.min(length), length)
    }
}

/// URL of an execution's page that shows an event in full.
pub(super) fn event_address(run: &RunName, event: i64) -> String {
    let address = Address::within(&run.namespace, &["workflows", &run.id, &run.run]);
    format!("{}#e{event}", address.with("event", &event.to_string()).get())
}

/// URL of an event's data as text.
pub(super) fn data_address(run: &RunName, event: i64) -> String {
    format!("{}/data/{event}", paths::run(&run.namespace, &run.id, &run.run, ""))
}

/// One page of a run's history events, the latest first.
#[derive(Debug, Default)]
pub(super) struct EventTable {
    events: Vec<HistoryEvent>,
    /// Total number of events in the history.
    length: i64,
    /// The latest events of the run, the latest first.
    pub(super) latest: Vec<HistoryEvent>,
}

impl EventTable {
    /// Fetches the page of history events that the query parameters select.
    pub(super) async fn read(
        visit: &Visit,
        run: &RunName,
        params: &HistoryParameters,
        length: i64,
    ) -> Result<Self, Status> {
        let top = params.top(length);
        let latest = reader::latest(visit, run, i32::try_from(ROWS).unwrap_or(i32::MAX)).await?;
        let mut events = if top >= length {
            latest.clone()
        } else {
            let mut events = reader::range(visit, run, (top - ROWS + 1).max(1), top).await?;
            events.reverse();
            events
        };
        let has_stream = {
            let shared = visit.history(run);
            folds_stream(&events, params, &shared.get().steps)
        };
        if let Some(first) =
            events.last().map(|event| event.event_id).filter(|first| has_stream && *first > 1)
        {
            let earlier =
                reader::range(visit, run, (top - FOLDED_ROWS + 1).max(1), first - 1).await?;
            events.extend(earlier.into_iter().rev());
        }
        Ok(Self { events, length, latest })
    }

    /// Draws the table of events.
    pub(super) fn draw(&self, params: &HistoryParameters, run: &RunName, steps: &RunSteps) -> Html {
        let start = steps.times.map(|(first, _)| first);
        let folds = folds_stream(&self.events, params, steps);
        let stretches = self.events.chunk_by(|a, b| is_foldable(a, steps) && is_foldable(b, steps));
        html! {
            table."list events" #events {
                thead {
                    tr {
                        th."no n" { "No." }
                        th."clock n" { "Time" }
                        th."plus n" { "Elapsed" }
                        th.event { "Event" }
                        th.of { "Name" }
                        th { "Data" }
                    }
                }
                tbody {
                    @for events in stretches {
                        @match events.iter().find(|event| folds && stream::has_event(event, steps)) {
                            Some(latest) => (folded_row(events.len(), latest, run, start)),
                            None => { @for event in events { (row(event, params, run, steps, start)) } },
                        }
                    }
                }
            }
        }
    }
}

fn is_foldable(event: &HistoryEvent, steps: &RunSteps) -> bool {
    is_minor(event) || stream::has_event(event, steps)
}

/// True if workflow stream events should be collapsed: there are some, and that would not hide the expanded event.
fn folds_stream(events: &[HistoryEvent], params: &HistoryParameters, steps: &RunSteps) -> bool {
    let opened = events.iter().find(|event| Some(event.event_id) == params.event());
    events.iter().any(|event| stream::has_event(event, steps))
        && !opened.is_some_and(|event| is_foldable(event, steps))
}

fn number_and_time(event: &HistoryEvent, start: Option<Time>) -> Html {
    let (id, at) = (event.event_id, time::read(event.event_time.as_ref()).unwrap_or_default());
    html! {
        td."n soft" { (id) }
        td."n up soft" { (time::clock_ms(at)) }
        td."n soft" { @if let Some(start) = start.filter(|_| id > 1) { (after_start(at.since(start))) } }
    }
}

/// Draws one row for consecutive stream events and their workflow tasks. It links to the latest stream event.
fn folded_row(count: usize, latest: &HistoryEvent, run: &RunName, start: Option<Time>) -> Html {
    html! {
        tr {
            (number_and_time(latest, start))
            td.sub { "Stream" }
            td.lead { a href=(event_address(run, latest.event_id)) data-swap { (text::many(count, "event")) } }
            td {}
        }
    }
}

fn row(
    event: &HistoryEvent,
    params: &HistoryParameters,
    run: &RunName,
    steps: &RunSteps,
    start: Option<Time>,
) -> Html {
    let (id, described) = (event.event_id, event_text(event, steps));
    let is_open = params.event() == Some(id);
    let name = if described.name.is_empty() { described.what } else { described.name.as_str() };
    let to = if is_open {
        let address = Address::within(&run.namespace, &["workflows", &run.id, &run.run]);
        format!("{}#e{id}", address.with("latest", &params.latest).get())
    } else {
        event_address(run, id)
    };
    let tone = if described.failure.is_some() { "fail" } else { "soft" };
    html! {
        tr id={ "e" (id) } class=[is_minor(event).then_some("minor")] {
            (number_and_time(event, start))
            td.sub { (described.what) }
            td.lead title=(name) {
                a href=(to) data-swap aria-expanded=(is_open) { (name) }
                @if !described.extra.is_empty() { " " span.soft { (described.extra) } }
            }
            td class=(tone) { code { (described.brief()) } }
        }
        @if is_open {
            @let whole = described.whole();
            @let head = text::head(&whole, DATA_MAX);
            tr.open {
                td colspan="6" {
                    @if !whole.is_empty() {
                        pre { (head) @if head.len() < whole.len() { "…" } }
                        @if head.len() < whole.len() {
                            p { a.link href=(data_address(run, id)) { "All " (text::size(whole.len())) } }
                        }
                    }
                    @if !described.facts.is_empty() { p."soft small" { (described.facts.join(" · ")) } }
                    @if whole.is_empty() && described.facts.is_empty() { p."soft small" { "This event has no data" } }
                }
            }
        }
    }
}

/// Draws the history section of a workflow's page.
pub(super) fn section(
    params: &HistoryParameters,
    table: &EventTable,
    run: &RunName,
    steps: &RunSteps,
    rows: Html,
) -> Html {
    let (first, last) = (
        table.events.last().map_or(0, |event| event.event_id),
        table.events.first().map_or(0, |event| event.event_id),
    );
    let page = |latest: i64| {
        let address = Address::within(&run.namespace, &["workflows", &run.id, &run.run]);
        format!("{}#history", address.with("latest", &latest.to_string()).get())
    };
    let button = |label: &str, to: Option<String>| match to {
        Some(to) => html! { a."button less" href=(to) data-swap { (label) } },
        None => html! { a."button less" aria-disabled="true" { (label) } },
    };
    let opens_minor = params
        .event()
        .is_some_and(|id| table.events.iter().any(|event| event.event_id == id && is_minor(event)));
    html! {
        section #history {
            header {
                h2 { "History" }
                label.tick {
                    input type="checkbox" id="tasks" checked[opens_minor];
                    "Show " (text::number(steps.task_events))
                    @if steps.task_events == 1 { " workflow task event" } @else { " workflow task events" }
                }
            }
            (rows)
            @if table.length > ROWS {
                nav.pages aria-label="Pages" {
                    span {
                        "Events " (text::number(first)) "–" (text::number(last)) " of " (text::number(table.length))
                    }
                    form data-swap {
                        label {
                            "Go to "
                            input.field name="event" inputmode="numeric" aria-label="Event number"
                                value=(params.event);
                        }
                    }
                    (button("Newer", (last < table.length).then(|| page((last + ROWS).min(table.length)))))
                    (button("Older", (first > 1).then(|| page(first - 1))))
                }
            }
        }
    }
}

/// Responds with an event's complete data as plain text.
async fn data(Segments([namespace, id, run, event]): Segments<4>, visit: Visit) -> HttpResponse {
    let run = RunName { namespace, id, run };
    let event: i64 = event.parse().unwrap_or(0);
    match reader::range(&visit, &run, event, event).await {
        Ok(found) => {
            let text = found.first().map(|event| event_text(event, &RunSteps::default()).whole());
            answer::file(&visit, "text/plain; charset=utf-8", None, text.unwrap_or_default())
        }
        Err(status) => answer::plain(&visit, &Problem::from(status).screen()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::run::step_labels::tests::{scheduled, steps_from_events, task_done};

    fn parameters(latest: &str, event: &str) -> HistoryParameters {
        HistoryParameters {
            latest: latest.into(),
            event: event.into(),
            ..HistoryParameters::default()
        }
    }

    #[test]
    fn history_page_is_positioned_at_requested_event() {
        assert_eq!(parameters("", "").top(50_000), 50_000);
        assert_eq!(parameters("", "31207").top(50_000), 31_227);
        assert_eq!(parameters("", "49950").top(50_000), 50_000);
        assert_eq!(parameters("300", "250").top(50_000), 300);
        assert_eq!(
            (
                parameters("99999", "").top(7),
                parameters("-1", "").top(7),
                parameters("x", "y").top(0)
            ),
            (7, 1, 0)
        );
    }

    #[test]
    fn expanded_history_event_shows_data_row_and_escapes_names() {
        let events = vec![scheduled(5, 0, "<i>Pay"), task_done(4, 0)];
        let (steps, run) = (
            steps_from_events(&events),
            RunName { namespace: "n".into(), id: "w".into(), run: "r".into() },
        );
        let table = EventTable { events, length: 5, latest: vec![] };
        let html = table.draw(&parameters("", "5"), &run, &steps).into_string();
        assert!(
            html.contains("class=\"open\"") && html.contains("This event has no data"),
            "{html}"
        );
        assert!(html.contains("&lt;i&gt;Pay") && !html.contains("<i>Pay"));
        assert!(html.contains("id=\"e4\" class=\"minor\""));
    }
}
