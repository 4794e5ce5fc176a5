//! The workers of one task queue, on its page.

use everspan_proto::{
    deployment::RoutingConfig,
    taskqueue::{PollerInfo, TaskQueueVersioningInfo},
    worker::{WorkerHeartbeat, WorkerSlotsInfo},
};
use everspan_types::Time;
use maud::{Html, html};

use super::deployments;
use crate::{
    paths::Address,
    pieces::{mark::Mark, text, time},
};

/// Number of workers shown at first, and the most that are fetched.
pub(super) const WORKERS: (usize, i32) = (10, 1_000);

/// A worker of the queue.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct WorkerRow {
    identity: String,
    version: String,
    sdk: String,
    /// The worker's number of task slots in use, and its total number of task slots.
    slots: Option<(i32, i32)>,
    seen: Time,
}

/// The section of a queue's page that lists its workers.
pub(super) struct WorkerSection<'a> {
    pub(super) namespace: &'a str,
    pub(super) queue: &'a str,
    /// False if only the first few workers are shown.
    pub(super) shows_all: bool,
}

/// Formats an SDK's name and version, such as "TypeScript 1.14.0".
fn sdk(name: &str, version: &str) -> String {
    let name = match name.strip_prefix("temporal-").unwrap_or(name) {
        "go" => "Go",
        "java" => "Java",
        "python" => "Python",
        "typescript" => "TypeScript",
        "dotnet" => ".NET",
        "ruby" => "Ruby",
        "php" => "PHP",
        other => other,
    };
    format!("{name} {version}").trim().to_owned()
}

/// The workers of a queue: those that send heartbeats, and pollers that send none.
pub(super) fn workers_of<'p>(
    heartbeats: &[WorkerHeartbeat],
    polls: impl Iterator<Item = &'p PollerInfo>,
) -> Vec<WorkerRow> {
    let mut all: Vec<WorkerRow> = heartbeats
        .iter()
        .map(|beat| {
            let slots = [
                &beat.workflow_task_slots_info,
                &beat.activity_task_slots_info,
                &beat.nexus_task_slots_info,
                &beat.local_activity_slots_info,
            ];
            let add = |(used, fit): (i32, i32), slots: &WorkerSlotsInfo| {
                let (here, free) = (slots.current_used_slots, slots.current_available_slots);
                (used.saturating_add(here), fit.saturating_add(here).saturating_add(free.max(0)))
            };
            // SDKs name a build also for workers without versions.
            let version = beat.deployment_version.as_ref();
            let version = version.filter(|version| !version.deployment_name.is_empty());
            let version = version.map(|version| version.build_id.clone());
            WorkerRow {
                identity: beat.worker_identity.clone(),
                version: version.unwrap_or_default(),
                sdk: sdk(&beat.sdk_name, &beat.sdk_version),
                slots: Some(slots.into_iter().flatten().fold((0, 0), add)),
                seen: time::read(beat.heartbeat_time.as_ref()).unwrap_or_default(),
            }
        })
        .collect();
    for poll in polls {
        let last = time::read(poll.last_access_time.as_ref()).unwrap_or_default();
        let mut known = all.iter_mut().filter(|row| row.identity == poll.identity).peekable();
        if known.peek().is_some() {
            known.for_each(|row| row.seen = row.seen.max(last));
            continue;
        }
        let options = poll.deployment_options.clone();
        let options = options.filter(|options| !options.deployment_name.is_empty());
        let options = options.unwrap_or_default();
        let (identity, version) = (poll.identity.clone(), options.build_id);
        all.push(WorkerRow { identity, version, seen: last, ..WorkerRow::default() });
    }
    all.sort_by(|a, b| a.identity.cmp(&b.identity));
    all
}

impl WorkerSection<'_> {
    /// Draws the section that lists the workers.
    pub(super) fn draw(
        &self,
        workers: &[WorkerRow],
        versions: Option<&TaskQueueVersioningInfo>,
        now: Time,
    ) -> Html {
        let shows_all = self.shows_all || workers.len() <= WORKERS.0;
        let shown = if shows_all { workers } else { &workers[..WORKERS.0] };
        let all =
            Address::within(self.namespace, &["queues", self.queue]).with("workers", "all").get();
        html! {
            section #workers {
                header {
                    h2 { "Workers" }
                    @if !shows_all { a."link small" href=(all) { "All " (text::number(workers.len() as u64)) } }
                }
                @if let Some(versions) = versions { (self.routing(versions)) }
                @if workers.len() >= WORKERS.1.unsigned_abs() as usize {
                    p.soft { "This list of workers may be incomplete" }
                }
                @if workers.is_empty() {
                    p.soft { "None has polled it in the last five minutes" }
                } @else {
                    table.list {
                        thead {
                            tr {
                                th.icon { span.hide { "State" } }
                                th.id-2 { "Worker" }
                                th { "Version" }
                                th { "SDK" }
                                th."took n" { "Busy with" }
                                th."took n" { "Last seen" }
                            }
                        }
                        tbody {
                            @for worker in shown {
                                tr {
                                    td.icon { (Mark::Completed.silent()) }
                                    td.lead { (text::id(&worker.identity)) }
                                    td.sub { (version(&worker.version, versions)) }
                                    td.soft { (worker.sdk) }
                                    td."n end" {
                                        @match worker.slots {
                                            Some((used, fit)) => { (used) " of " (text::number(i64::from(fit))) }
                                            None => "–",
                                        }
                                    }
                                    td."n up soft" { (time::timestamp(worker.seen, now)) }
                                }
                            }
                        }
                    }
                }
            }
        }
    }

    /// Describes which deployment versions get the queue's new work.
    fn routing(&self, versions: &TaskQueueVersioningInfo) -> Html {
        let config = RoutingConfig {
            current_deployment_version: versions.current_deployment_version.clone(),
            ramping_deployment_version: versions.ramping_deployment_version.clone(),
            ramping_version_percentage: versions.ramping_version_percentage,
            ..RoutingConfig::default()
        };
        let known = [&config.current_deployment_version, &config.ramping_deployment_version];
        let name =
            known.into_iter().flatten().next().map_or("", |version| &version.deployment_name);
        let to = Address::within(self.namespace, &["deployments", name]).get();
        html! {
            p."small soft" {
                (deployments::routing(&config).2) ", as deployment " a href=(to) { (name) } " says"
            }
        }
    }
}

/// Draws a worker's build ID, with a note if its version is ramping or not current.
fn version(build_id: &str, known: Option<&TaskQueueVersioningInfo>) -> Html {
    let ramps = known.and_then(|known| known.ramping_deployment_version.as_ref());
    let current = known.and_then(|known| known.current_deployment_version.as_ref());
    let is = |version: Option<&everspan_proto::deployment::WorkerDeploymentVersion>| {
        version.is_some_and(|version| version.build_id == build_id)
    };
    html! {
        @if build_id.is_empty() { span.soft { "None" } } @else {
            (build_id)
            @if is(ramps) { ", ramping" } @else if current.is_some() && !is(current) { span.soft { ", not current" } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: i64) -> Option<prost_types::Timestamp> {
        Some(prost_types::Timestamp { seconds, nanos: 0 })
    }

    #[test]
    fn worker_seen_in_heartbeats_and_polls_is_listed_once() {
        let slots = |used, free| {
            Some(WorkerSlotsInfo {
                current_used_slots: used,
                current_available_slots: free,
                ..Default::default()
            })
        };
        let beat = WorkerHeartbeat {
            worker_identity: "worker-1".into(),
            sdk_name: "temporal-typescript".into(),
            sdk_version: "1.14.0".into(),
            workflow_task_slots_info: slots(1, 39),
            activity_task_slots_info: slots(30, 30),
            heartbeat_time: at(5),
            ..Default::default()
        };
        let poll = |identity: &str, seconds| PollerInfo {
            identity: identity.into(),
            last_access_time: at(seconds),
            ..Default::default()
        };
        let polls = [poll("worker-1", 9), poll("worker-0", 7), poll("worker-0", 8)];
        let all = workers_of(&[beat], polls.iter());
        let [old, new] = &all[..] else { panic!("{all:?}") };
        assert_eq!((old.identity.as_str(), old.slots), ("worker-0", None));
        assert_eq!(old.seen, Time::from_millis(8_000));
        assert_eq!((new.sdk.as_str(), new.slots), ("TypeScript 1.14.0", Some((31, 100))));
        assert_eq!(new.seen, Time::from_millis(9_000));
    }
}
