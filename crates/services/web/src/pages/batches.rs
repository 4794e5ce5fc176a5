//! The routes of the batch job pages.

mod job;
mod labels;
mod list;

use actix_web::web;

pub(super) use self::labels::RETRY_JOB_PREFIX;
use self::{
    job::{BatchJob, stop},
    list::BatchList,
};
use crate::{extract::Segments, live, paths::ROOT, visit::Visit};

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let root = format!("{ROOT}/{{namespace}}/batches");
    let list = |Segments([namespace]): Segments<1>, visit: Visit| {
        live::show(visit, BatchList { namespace })
    };
    let one = |Segments([namespace, job]): Segments<2>, visit: Visit| {
        live::show(visit, BatchJob::new(namespace, job))
    };
    config
        .route(&root, web::get().to(list))
        .route(&format!("{root}/{{job}}"), web::get().to(one))
        .route(&format!("{root}/{{job}}/stop"), web::post().to(stop));
}
