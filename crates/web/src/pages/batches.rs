//! The latest batch jobs of a namespace, and the progress of each.

use actix_web::{HttpResponse, web};
use everspan_proto::{
    enums::{BatchOperationState as State, BatchOperationType as Kind, ExecutionType},
    workflowservice as api,
};
use everspan_types::Time;
use maud::{Markup, html};

use crate::{
    answer,
    extract::{Change, Segments},
    frame::{Frame, Parts, Place, Screen},
    live::{self, View},
    paths::{self, Address, ROOT},
    pieces::{
        form,
        mark::{Mark, Tone},
        text, time,
    },
    problem::Problem,
    visit::Visit,
};

/// Batch jobs of the list. The server keeps the last 100 of a namespace.
const ROWS: i32 = 100;

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let root = format!("{ROOT}/{{namespace}}/batches");
    let list = |Segments([namespace]): Segments<1>, visit: Visit| {
        live::show(visit, BatchList { namespace })
    };
    let one = |Segments([namespace, job]): Segments<2>, visit: Visit| {
        live::show(visit, BatchJob { namespace, job, is_over: false })
    };
    config
        .route(&root, web::get().to(list))
        .route(&format!("{root}/{{job}}"), web::get().to(one))
        .route(&format!("{root}/{{job}}/stop"), web::post().to(stop));
}

async fn stop(
    Segments([namespace, job_id]): Segments<2>,
    Change { visit, .. }: Change,
) -> HttpResponse {
    let to = Address::within(&namespace, &["batches", &job_id]).get();
    let stop = api::StopBatchOperationRequest {
        namespace: namespace.clone(),
        job_id,
        reason: "stopped on the page".into(),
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

/// What a batch job does, in words.
fn done(kind: Kind) -> &'static str {
    #[allow(deprecated, reason = "jobs of earlier releases")]
    match kind {
        Kind::Terminate | Kind::TerminateWorkflow => "Terminates workflows",
        Kind::Cancel | Kind::CancelWorkflow => "Cancels workflows",
        Kind::Signal | Kind::SignalWorkflow => "Signals workflows",
        Kind::Delete | Kind::DeleteWorkflow => "Deletes workflows",
        Kind::Reset | Kind::ResetWorkflow => "Resets workflows",
        Kind::CancelActivity => "Cancels activities",
        Kind::TerminateActivity => "Terminates activities",
        Kind::DeleteActivity => "Deletes activities",
        Kind::CancelNexusOperation => "Cancels Nexus operations",
        Kind::TerminateNexusOperation => "Terminates Nexus operations",
        Kind::DeleteNexusOperation => "Deletes Nexus operations",
        _ => "Changes options",
    }
}

fn mark(state: State) -> Mark {
    match state {
        State::Running | State::Unspecified => Mark::Works,
        State::Completed => Mark::Completed,
        State::Failed => Mark::Failed,
    }
}

struct BatchList {
    namespace: String,
}

impl View for BatchList {
    fn namespace(&self) -> Option<&str> {
        Some(&self.namespace)
    }

    async fn render(&mut self, visit: &Visit) -> Result<Screen, Problem> {
        let request = api::ListBatchOperationsRequest {
            namespace: self.namespace.clone(),
            page_size: ROWS,
            ..Default::default()
        };
        let jobs = visit.call(&request).await?.operation_info;
        let mut parts = Parts::default();
        let table = parts.keep("jobs", self.table(&jobs, visit.now));
        let list = Address::within(&self.namespace, &["workflows"]).get();
        let main = html! {
            div.head { h1 { "Batch jobs" } }
            @if jobs.is_empty() {
                div.note {
                    p { b { "No batch job yet" } }
                    p.soft { "Filter executions, and change all that match at once" }
                    a."button less" href=(list) { "See the executions" }
                }
            }
            (table)
        };
        Ok(Screen::new("Batch jobs", Place::Batches, main).live(parts))
    }
}

impl BatchList {
    fn table(&self, jobs: &[everspan_proto::batch::BatchOperationInfo], now: Time) -> Markup {
        html! {
            table.list #jobs hidden[jobs.is_empty()] {
                thead {
                    tr {
                        th.icon { span.hide { "State" } }
                        th { "What it does" }
                        th.id-2 { "Job" }
                        th."when n" { "Started" }
                        th."took n" { "Duration" }
                    }
                }
                tbody {
                    @for job in jobs {
                        @let start = time::read(job.start_time.as_ref()).unwrap_or(now);
                        @let end = time::read(job.close_time.as_ref());
                        tr {
                            td.icon { (mark(job.state())) }
                            td.lead {
                                a href=(Address::within(&self.namespace, &["batches", &job.job_id]).get()) {
                                    (done(job.operation_type()))
                                }
                            }
                            td."sub soft" { (text::id(&job.job_id)) }
                            td."n up soft" { (time::moment(start, now)) }
                            td."n end soft" { (time::took(end.unwrap_or(now).since(start))) }
                        }
                    }
                }
            }
        }
    }
}

struct BatchJob {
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
        let title = done(job.operation_type());
        let mut parts = Parts::default();
        let state = parts.keep("job", self.draw(visit, &job, title));
        Ok(Screen::new(title, Place::Batches, state).live(parts))
    }

    async fn changed(&mut self, _: &Visit) {
        let seconds = if self.is_over { 60 } else { 1 };
        tokio::time::sleep(std::time::Duration::from_secs(seconds)).await;
    }
}

impl BatchJob {
    fn draw(
        &self,
        visit: &Visit,
        job: &api::DescribeBatchOperationResponse,
        title: &str,
    ) -> Markup {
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
                        dt { "Started" } dd { (time::moment(start, visit.now)) " " span.soft { "by " (job.identity) } }
                        @if let Some(end) = time::read(job.close_time.as_ref()) {
                            dt { "Ended" } dd { (time::moment(end, visit.now)) }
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
                            @if failed.unsigned_abs() > failures.len() as u64 { "The first failures" }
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
