//! Links from a run and its activities to other sites, by the namespace's link templates.

use std::time::Duration;

use everspan_history::{RunStep, StepKind};
use everspan_proto::workflowservice::DescribeNamespaceRequest;
use everspan_types::{
    Time,
    link_template::{LinkTemplates, LinkValues},
};
use maud::{Html, html};

use super::Shown;
use crate::{
    pieces::{markdown, time},
    visit::Visit,
};

/// Reads a namespace's templates. None if that fails.
pub(super) async fn read(visit: &Visit, namespace: &str) -> Option<LinkTemplates> {
    let request = DescribeNamespaceRequest { namespace: namespace.into(), ..Default::default() };
    let info = visit.call(&request).await.ok()?.namespace_info?;
    Some(LinkTemplates::from_data(&info.data))
}

/// The end of the time range of open work. It changes only once an hour, so a live page need not redraw its links.
fn end_of_hour(now: Time) -> Time {
    let hours = now.since(Time::ZERO).as_secs() / 3_600;
    Time::ZERO + Duration::from_secs((hours + 1) * 3_600)
}

impl Shown<'_> {
    fn link_values(&self, now: Time) -> LinkValues<'_> {
        LinkValues {
            namespace: &self.run.namespace,
            workflow_id: &self.run.id,
            run_id: &self.run.run,
            workflow_type: self.info.r#type.as_ref().map_or("", |kind| kind.name.as_str()),
            task_queue: &self.info.task_queue,
            start_time: time::read(self.info.start_time.as_ref()).unwrap_or_default(),
            end_time: time::read(self.info.close_time.as_ref()).unwrap_or(end_of_hour(now)),
            ..LinkValues::default()
        }
    }

    /// Draws the run's links, if it has any.
    pub(super) fn run_links(&self, now: Time) -> Option<Html> {
        self.draw_links(&self.link_values(now))
    }

    /// Draws the links of a step, with that step's time range, if it has any.
    pub(super) fn step_links(&self, step: &RunStep, worker: &str, now: Time) -> Option<Html> {
        let run = self.link_values(now);
        let mut values = LinkValues {
            task_queue: step.task_queue.as_deref().unwrap_or(run.task_queue),
            start_time: step.begun,
            end_time: step.closed.unwrap_or(run.end_time),
            worker,
            ..run
        };
        if matches!(step.kind, StepKind::Activity | StepKind::LocalActivity) {
            values.activity_id = &step.id;
            values.activity_type = step.type_name.as_deref().unwrap_or_default();
        }
        self.draw_links(&values)
    }

    fn draw_links(&self, values: &LinkValues<'_>) -> Option<Html> {
        let links = self.links?.fill(values);
        (!links.is_empty()).then(|| {
            html! {
                @for (n, (name, address)) in links.iter().enumerate() {
                    @if n > 0 { " · " }
                    (markdown::external_link(name, address))
                }
            }
        })
    }
}
