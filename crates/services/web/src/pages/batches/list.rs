//! The latest batch jobs of a namespace.

use everspan_proto::workflowservice as api;
use everspan_types::Time;
use maud::{Html, html};

use super::labels::{mark, operation_label};
use crate::{
    frame::{Parts, Screen, SidebarEntry},
    live::View,
    paths::Address,
    pieces::{text, time},
    problem::Problem,
    visit::Visit,
};

/// Page size of the batch job list. The server keeps the last 100 jobs of a namespace.
const ROWS: i32 = 100;

pub(super) struct BatchList {
    pub(super) namespace: String,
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
                    a."button less" href=(list) { "View executions" }
                }
            }
            (table)
        };
        Ok(Screen::new("Batch jobs", SidebarEntry::Batches, main).live(parts))
    }
}

impl BatchList {
    fn table(&self, jobs: &[everspan_proto::batch::BatchOperationInfo], now: Time) -> Html {
        html! {
            table.list #jobs hidden[jobs.is_empty()] {
                thead {
                    tr {
                        th.icon { span.hide { "State" } }
                        th { "Operation" }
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
                                    (operation_label(job.operation_type(), &job.job_id))
                                }
                            }
                            td."sub soft" { (text::id(&job.job_id)) }
                            td."n up soft" { (time::timestamp(start, now)) }
                            td."n end soft" { (time::took(end.unwrap_or(now).since(start))) }
                        }
                    }
                }
            }
        }
    }
}
