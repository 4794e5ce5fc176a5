//! The progress of one batch job, and the form that stops it.

use actix_web::HttpResponse;
use everspan_proto::{
    enums::{BatchOperationState as State, ExecutionType},
    workflowservice as api,
};
use maud::{Html, html};

use super::labels::{mark, operation_label};
use crate::{
    answer,
    extract::{Change, Segments},
    frame::{Frame, Parts, Screen, SidebarEntry},
    live::View,
    paths::{self, Address},
    pieces::{form, mark::Tone, text, time},
    problem::Problem,
    visit::Visit,
};

pub(super) struct BatchJob {
    namespace: String,
    job: String,
    is_over: bool,
}

impl View for BatchJob {
    fn namespace(&self) -> Option<&str> {
        Some(&self.namespace)
    }

    async fn render(&mut self, visit: &Visit) -> Result<Screen, Problem> {
        let request = api::DescribeBatchOperationRequest {
            namespace: self.namespace.clone(),
            job_id: self.job.clone(),
        };
        let job = visit.call(&request).await?;
        self.is_over = job.state() != State::Running;
        let title = operation_label(job.operation_type(), &self.job);
        let mut parts = Parts::default();
        let state = parts.keep("job", self.draw(visit, &job, title));
        Ok(Screen::new(title, SidebarEntry::Batches, state).live(parts))
    }

    async fn wait_for_change(&mut self, _: &Visit) {
        let seconds = if self.is_over { 60 } else { 1 };
        tokio::time::sleep(std::time::Duration::from_secs(seconds)).await;
    }
}

impl BatchJob {
    pub(super) fn new(namespace: String, job: String) -> Self {
        Self { namespace, job, is_over: false }
    }

    fn draw(&self, visit: &Visit, job: &api::DescribeBatchOperationResponse, title: &str) -> Html {
        let list = Address::within(&self.namespace, &["batches"]).get();
        let stop = Address::within(&self.namespace, &["batches", &self.job, "stop"]).get();
        let (all, done) = (job.total_operation_count, job.complete_operation_count);
        let failed = job.failure_operation_count;
        let part = if all > 0 { (done + failed) as f64 * 100.0 / all as f64 } else { 0.0 };
        let start = time::read(job.start_time.as_ref()).unwrap_or(visit.now);
        let tone = if failed > 0 { Tone::Fail } else { Tone::Soft };
        let matches = Address::within(&self.namespace, &["workflows"]).with("query", &job.query);
        let failures = visit.batch_failures(&self.namespace, &self.job);
        html! {
            div #job {
                div.head {
                    div { p { a.link href=(list) { "Batch jobs" } } h1.title { (mark(job.state())) span { (title) } } }
                    @if !self.is_over && visit.may_write(&self.namespace) {
                        (form::button("Stop", &stop, &visit.form_token, &[]))
                    }
                }
                div.meter.wide {
                    svg aria-hidden="true" {
                        rect width="100%" height="4" rx="2" {}
                        rect.part width={ (format!("{part:.2}")) "%" } height="4" rx="2" {}
                    }
                    p {
                        (text::number(done)) " of " (text::number(all)) " are done"
                        @if failed > 0 { ", " span class=(tone.class()) { (text::number(failed)) " failed" } }
                    }
                }
                section {
                    dl {
                        dt { "Started" } dd { (time::timestamp(start, visit.now)) " " span.soft { "by " (job.identity) } }
                        @if let Some(end) = time::read(job.close_time.as_ref()) {
                            dt { "Ended" } dd { (time::timestamp(end, visit.now)) }
                        }
                        dt { "Reason" } dd { (job.reason) }
                        @if !job.query.is_empty() {
                            dt { "Filter" } dd { a.link href=(matches.get()) { code { (job.query) } } }
                        }
                    }
                }
                @if !failures.is_empty() {
                    section #failures {
                        h2 {
                            @if failed.unsigned_abs() > failures.len() as u64 { "First failures" }
                            @else { "Failures" }
                        }
                        @for (run, reason) in &failures {
                            @let id = &run.business_id;
                            p {
                                @if run.r#type() == ExecutionType::Workflow {
                                    a.link href=(paths::run(&self.namespace, id, &run.run_id, "")) { (text::id(id)) }
                                } @else { (text::id(id)) }
                                ": " (reason)
                            }
                        }
                    }
                }
            }
        }
    }
}

pub(super) async fn stop(
    Segments([namespace, job_id]): Segments<2>,
    Change { visit, .. }: Change,
) -> HttpResponse {
    let to = Address::within(&namespace, &["batches", &job_id]).get();
    let stop = api::StopBatchOperationRequest {
        namespace: namespace.clone(),
        job_id,
        reason: "stopped in the web UI".into(),
        identity: visit.identity(),
    };
    match visit.call(&stop).await {
        Ok(_) => answer::redirect(&to),
        Err(status) => {
            let frame = Frame::read(&visit, Some(&namespace)).await;
            answer::page(&visit, &frame, &Problem::from(status).screen())
        }
    }
}
