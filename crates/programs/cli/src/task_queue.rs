//! `everspan task-queue`. The flags of `describe` are those of `temporal task-queue`.

mod settings;

use clap::{Args, Subcommand, ValueEnum};
use everspan_client::terminal::Overflow;
use everspan_proto::{
    enums::TaskQueueType,
    taskqueue::{PollerInfo, TaskQueueStats},
    workflowservice as api,
};
use everspan_types::{backlog::time_to_drain, duration};

use crate::api_client::{
    self, ApiCommandArgs, error::Result, flags::not_blank, json::JsonObject,
    new_workflow::normal_queue, printer::Printer, session::Session, text,
};

/// Flags of `everspan task-queue`.
pub(crate) type TaskQueueArgs = ApiCommandArgs<TaskQueueCommand>;

#[derive(Debug, Subcommand)]
pub(crate) enum TaskQueueCommand {
    /// Show a task queue's backlog and workers
    Describe(DescribeFlags),
    /// Change a task queue's settings
    Update(settings::QueueSettingFlags),
}

#[derive(Debug, Args)]
pub(crate) struct DescribeFlags {
    /// Task queue
    #[arg(long, short = 't', value_name = "NAME", value_parser = not_blank)]
    task_queue: String,
    /// Only this type. Repeatable
    #[arg(long, value_name = "TYPE", value_enum, ignore_case = true)]
    task_queue_type: Vec<TaskType>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum TaskType {
    Workflow = TaskQueueType::Workflow as isize,
    Activity = TaskQueueType::Activity as isize,
    Nexus = TaskQueueType::Nexus as isize,
}

/// The description of each type, with the type's name.
type Descriptions = Vec<(String, api::DescribeTaskQueueResponse)>;

/// Runs the command.
pub(crate) fn run(args: &TaskQueueArgs) -> Result<()> {
    api_client::run(&args.common, async |session| {
        let flags = match &args.command {
            TaskQueueCommand::Describe(flags) => flags,
            TaskQueueCommand::Update(flags) => return settings::update(session, flags).await,
        };
        let (out, found) = (&session.out, describe(session, flags).await?);
        if out.is_json() {
            return print_json(out, &found);
        }
        print_tables(out, &found)?;
        settings::print_pause(session, &flags.task_queue).await?;
        settings::print(session, &flags.task_queue).await
    })
}

async fn describe(session: &Session<'_>, flags: &DescribeFlags) -> Result<Descriptions> {
    let given = &flags.task_queue_type[..];
    let mut found = Vec::new();
    for &kind in if given.is_empty() { TaskType::value_variants() } else { given } {
        let request = api::DescribeTaskQueueRequest {
            namespace: session.namespace(),
            task_queue: Some(normal_queue(&flags.task_queue)),
            task_queue_type: kind as i32,
            report_stats: true,
            ..Default::default()
        };
        found.push((format!("{kind:?}").to_lowercase(), session.call(&request).await?));
    }
    Ok(found)
}

/// As Temporal's CLI prints them: numbers are never strings, and zeros are present.
fn stats_object(stats: &TaskQueueStats) -> JsonObject {
    let rate = |rate: f32| if rate.is_finite() { rate.to_string() } else { "0".into() };
    let object = JsonObject::default()
        .json("approximateBacklogCount", &stats.approximate_backlog_count.to_string())
        .text(
            "approximateBacklogAge",
            &stats.approximate_backlog_age.unwrap_or_default().to_string(),
        )
        .json("backlogIncreaseRate", &rate(stats.tasks_add_rate - stats.tasks_dispatch_rate))
        .json("tasksAddRate", &rate(stats.tasks_add_rate))
        .json("tasksDispatchRate", &rate(stats.tasks_dispatch_rate));
    if stats.rate_limiting_active { object.json("rateLimitingActive", "true") } else { object }
}

fn print_json(out: &Printer, found: &Descriptions) -> Result<()> {
    let (mut pollers, mut stats) = (Vec::new(), Vec::new());
    for (kind, queue) in found {
        let build =
            |poller: &PollerInfo| poller.deployment_options.clone().unwrap_or_default().build_id;
        let labeled = |object: JsonObject, is_unversioned: bool| {
            let object = object.text("taskQueueType", kind);
            if is_unversioned { object.text("buildId", "UNVERSIONED") } else { object }.finish()
        };
        // The figures are those of all versions together.
        let is_unversioned = queue.pollers.iter().all(|poller| build(poller).is_empty());
        stats.push(labeled(stats_object(&queue.stats.unwrap_or_default()), is_unversioned));
        for poller in &queue.pollers {
            let object = JsonObject::from_object(&out.to_json(poller)?);
            pollers.push(labeled(object, build(poller).is_empty()));
        }
    }
    let list = |items: Vec<String>| format!("[{}]", items.join(","));
    out.json(
        &JsonObject::default().json("pollers", &list(pollers)).json("stats", &list(stats)).finish(),
    )
}

/// When the backlog ends at the current rates. Empty if there is none.
fn drain_estimate(stats: &TaskQueueStats) -> String {
    let tasks = u64::try_from(stats.approximate_backlog_count).unwrap_or_default();
    match time_to_drain(tasks, stats.tasks_add_rate.into(), stats.tasks_dispatch_rate.into()) {
        _ if tasks == 0 => String::new(),
        Some(left) => format!("in about {}", text::span(left.as_secs().max(1))),
        None => "not at these rates".into(),
    }
}

fn print_tables(out: &Printer, found: &Descriptions) -> Result<()> {
    let (mut backlogs, mut workers) = (Vec::new(), Vec::new());
    for (kind, queue) in found {
        let stats = queue.stats.unwrap_or_default();
        let oldest = duration::positive(stats.approximate_backlog_age);
        backlogs.push(vec![
            kind.clone(),
            stats.approximate_backlog_count.to_string(),
            oldest.map(|age| text::span(age.as_secs())).unwrap_or_default(),
            format!("{:.1}", stats.tasks_add_rate),
            format!("{:.1}", stats.tasks_dispatch_rate),
            drain_estimate(&stats),
        ]);
        for poller in &queue.pollers {
            let build = poller.deployment_options.clone().unwrap_or_default().build_id;
            workers.push(vec![
                kind.clone(),
                poller.identity.clone(),
                out.time(poller.last_access_time),
                build,
            ]);
        }
    }
    let heads = ["TYPE", "BACKLOG", "OLDEST", "ADDED/S", "DISPATCHED/S", "CATCHES UP"];
    out.table(&heads, &[]).print(backlogs)?;
    out.line("")?;
    if workers.is_empty() {
        return out.line("No worker polls this task queue");
    }
    let columns = [Overflow::Keep, Overflow::CutMiddle, Overflow::Keep, Overflow::CutEnd];
    out.table(&["TYPE", "WORKER", "LAST POLL", "BUILD ID"], &columns).print(workers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drain_estimate_is_shown_only_for_a_backlog() {
        let estimate = |approximate_backlog_count, tasks_dispatch_rate| {
            drain_estimate(&TaskQueueStats {
                approximate_backlog_count,
                tasks_add_rate: 2.0,
                tasks_dispatch_rate,
                ..TaskQueueStats::default()
            })
        };
        assert_eq!(estimate(600, 7.0), "in about 2 min");
        assert_eq!(estimate(600, 1.0), "not at these rates");
        assert_eq!(estimate(0, 7.0), "");
    }
}
