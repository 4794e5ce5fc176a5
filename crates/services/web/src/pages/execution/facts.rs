//! The details table on a workflow's page.

use std::collections::HashMap;

use everspan_history::{RunSteps, next_run_id};
use everspan_proto::{common::Payload, history::history_event::Attributes};
use maud::{Html, html};

use super::{Seen, Shown};
use crate::{
    fetch::reader::HistorySource,
    pages::history,
    paths,
    pieces::{pane, payload, text, time},
    run::{event::event_text, permits},
    visit::Visit,
};

impl Shown<'_> {
    pub(super) fn facts(&self, visit: &Visit, seen: &Seen, steps: &RunSteps) -> Html {
        let input = seen.first.as_ref().map(|event| event_text(event, &RunSteps::default()).data);
        let last = seen.table.latest.first().filter(|_| !self.is_open);
        let none = RunSteps::default();
        let end = last.map(|event| event_text(event, &none));
        let whole = |event: i64| history::data_address(self.run, event);
        let last_id = last.map_or(0, |event| event.event_id);
        html! {
            section.facts #facts {
                @if seen.source != HistorySource::Missing {
                    (pane::data("Input", input.unwrap_or_default(), Some(&whole(1)), "None"))
                    @match &end {
                        None => (pane::data("Result", &[], None, "None yet")),
                        Some(end) if end.failure.is_some() => (pane::failure("Failure", &end.whole())),
                        Some(end) => (pane::data("Result", end.data, Some(&whole(last_id)), "None")),
                    }
                }
                div {
                    header { h2 { "Details" } }
                    dl {
                        @for (name, value) in self.fact_rows(visit, seen, steps) { dt title=(name) { (name) } (value) }
                    }
                }
            }
        }
    }

    fn fact_rows(&self, visit: &Visit, seen: &Seen, steps: &RunSteps) -> Vec<(String, Html)> {
        let (info, now) = (self.info, visit.now);
        let namespace = &self.run.namespace;
        let mut rows: Vec<(String, Html)> = Vec::new();
        let mut add =
            |name: &str, value: Html| rows.push((name.to_owned(), html! { dd { (value) } }));
        let link = |text: &str, to: String| html! { a.link href=(to) { (text) } };
        let started = match seen.first.as_ref().and_then(|event| event.attributes.as_ref()) {
            Some(Attributes::WorkflowExecutionStartedEventAttributes(a)) => Some(a),
            _ => None,
        };
        if let Some(start) = time::read(info.start_time.as_ref()) {
            let by = started.map(|a| a.identity.as_str()).filter(|by| !by.is_empty());
            let caller = seen.first.as_ref().and_then(crate::run::event::principal_of);
            let by = caller.as_deref().or(by);
            add(
                "Started",
                html! {
                    (time::timestamp(start, now)) @if let Some(by) = by { " " span.soft { "by " (by) } }
                },
            );
        }
        if let Some(close) = time::read(info.close_time.as_ref()) {
            add("Closed", time::timestamp(close, now));
        }
        if let Some(links) = self.run_links(now) {
            add("Links", links);
        }
        let run =
            html! { dd.id { (text::id(&self.run.run)) (text::copy(&self.run.run, "run ID")) } };
        rows.push(("Run".to_owned(), run));
        let mut add =
            |name: &str, value: Html| rows.push((name.to_owned(), html! { dd { (value) } }));
        let other = |run: &str| paths::run(namespace, &self.run.id, run, "");
        if let Some(before) =
            started.map(|a| a.continued_execution_run_id.as_str()).filter(|r| !r.is_empty())
        {
            add("Previous run", link("View run", other(before)));
        }
        if let Some(origin) = &steps.origin {
            add("Reset of", link("An earlier run", other(&origin.base_run)));
        }
        if let Some(next) = seen.table.latest.first().and_then(next_run_id) {
            add("Next run", link("View run", other(next)));
        }
        if let Some(parent) = info.parent_execution.as_ref().filter(|p| !p.workflow_id.is_empty()) {
            let namespace = steps.parent_namespace.as_ref().unwrap_or(namespace);
            let to = paths::run(namespace, &parent.workflow_id, &parent.run_id, "");
            add("Parent", link(&parent.workflow_id, to));
        }
        add("Queue", html! { (info.task_queue) });
        let version = info.versioning_info.as_ref().and_then(|v| v.deployment_version.as_ref());
        if let Some(version) = version {
            add(
                "Version",
                html! { (version.build_id) " " span.soft { (version.deployment_name) } },
            );
        }
        if let Some(expires) = self
            .described
            .workflow_extended_info
            .as_ref()
            .and_then(|extended| time::read(extended.run_expiration_time.as_ref()))
            .filter(|_| self.is_open)
        {
            add("Times out", time::timestamp(expires, now));
        }
        let size = usize::try_from(info.history_size_bytes).unwrap_or(0);
        add(
            "History",
            html! { (text::many(info.history_length, "event")) ", " (text::size(size)) },
        );
        let mut named = |all: Option<&HashMap<String, Payload>>| {
            let all = all.into_iter().flatten().filter(|(name, _)| !is_own(name));
            for (name, value) in payload::fields(all) {
                let value = html! { dd { (payload::value(value)) } };
                rows.push((name.to_owned(), value));
            }
        };
        named(info.search_attributes.as_ref().map(|all| &all.indexed_fields));
        named(info.memo.as_ref().map(|memo| &memo.fields));
        rows
    }
}

/// True for search attributes that the server and SDKs set for their own use.
pub(in crate::pages) fn is_own(name: &str) -> bool {
    name.starts_with("Temporal")
        || permits::is_attribute(name)
        || name == everspan_history::Standstill::ATTRIBUTE
        || matches!(name, "BuildIds" | "BinaryChecksums")
}
