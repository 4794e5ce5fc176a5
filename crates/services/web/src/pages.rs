//! The pages, one per file. Each file's `mount` registers its routes.

mod activity;
mod archived;
mod attribute_fields;
mod attributes;
mod batch_form;
mod batch_reset;
mod batches;
mod change;
mod cluster;
mod codec;
mod collection;
mod concurrency;
mod confirmation;
mod cookies;
mod deployment;
mod deployment_orders;
mod deployments;
mod end_activity;
mod ended;
mod endpoints;
mod execution;
mod executions;
mod failures;
mod first;
mod history;
mod history_file;
mod home;
mod keys;
mod namespaces;
mod notifications;
mod openid;
mod operation;
mod overview;
mod pause;
mod progress;
mod query;
mod queue;
mod queue_limits;
mod queue_workers;
mod queues;
mod remedy;
mod reset;
mod retry;
mod rules;
mod schedule;
mod schedule_form;
mod schedule_orders;
mod schedules;
mod sign_in;
mod sign_in_page;
mod signal;
mod start;
mod stream;
mod top;
mod workflow_type;

use actix_web::web;

use crate::{answer, assets, extract::Public, paths::ROOT, problem, visit::Visit};

/// Registers the routes of all pages. Where two match, the earlier one wins.
pub(crate) fn mount(config: &mut web::ServiceConfig) {
    assets::mount(config);
    home::mount(config);
    sign_in::mount(config);
    openid::mount(config);
    cookies::mount(config);
    codec::mount(config);
    start::mount(config);
    workflow_type::mount(config);
    overview::mount(config);
    top::mount(config);
    // Before the jobs, whose route would take "new" for an ID.
    batch_form::mount(config);
    batches::mount(config);
    cluster::mount(config);
    namespaces::mount(config);
    attributes::mount(config);
    endpoints::mount(config);
    rules::mount(config);
    notifications::mount(config);
    concurrency::mount(config);
    pause::mount(config);
    keys::mount(config);
    schedules::mount(config);
    schedule_form::mount(config);
    schedule_orders::mount(config);
    schedule::mount(config);
    queues::mount(config);
    queue::mount(config);
    queue_limits::mount(config);
    deployments::mount(config);
    deployment::mount(config);
    deployment_orders::mount(config);
    signal::mount(config);
    query::mount(config);
    stream::mount(config);
    reset::mount(config);
    retry::mount(config);
    end_activity::mount(config);
    ended::mount(config);
    change::mount(config);
    history::mount(config);
    execution::mount(config);
    activity::mount(config);
    operation::mount(config);
    executions::mount(config);
    archived::mount(config);
    // The JSON API has no paths here.
    let nothing =
        |Public(visit): Public<Visit>| async move { answer::plain(&visit, &problem::no_page()) };
    config.route(&format!("{ROOT}/{{rest:.*}}"), web::to(nothing));
}
