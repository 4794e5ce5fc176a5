//! The filters of `ListWorkers` and `CountWorkers`. They have the syntax of list filters, and test the fields
//! of workers' heartbeats.
//!
//! Like the Temporal server, parsing checks only the syntax. An invalid condition, such as one on an unknown
//! name, matches no worker.

use everspan_proto::worker::WorkerHeartbeat;
use everspan_types::{Result, Time};

use crate::{
    ast::Ast,
    conditions::{self, ConditionValue},
};

/// A parsed filter of workers.
#[derive(Clone, Debug)]
pub struct WorkerQuery {
    filter: Option<Ast>,
}

impl WorkerQuery {
    /// Parses a filter. An empty filter matches every worker.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if it is malformed.
    pub fn parse(text: &str) -> Result<WorkerQuery> {
        if text.is_empty() {
            return Ok(WorkerQuery { filter: None });
        }
        Ok(WorkerQuery { filter: Some(conditions::parse(text)?) })
    }

    /// True if the worker matches.
    #[must_use]
    pub fn matches(&self, worker: &WorkerHeartbeat) -> bool {
        let holds =
            |filter| conditions::holds(filter, &|name| field(name, worker)).unwrap_or(false);
        self.filter.as_ref().is_none_or(holds)
    }
}

fn field<'a>(name: &str, worker: &'a WorkerHeartbeat) -> Option<ConditionValue<'a>> {
    let time = |t: &Option<prost_types::Timestamp>| {
        ConditionValue::Time(t.as_ref().map(|t| i128::from(Time::from_proto(t).as_nanos())))
    };
    let deployment = worker.deployment_version.as_ref();
    let text = match name {
        "WorkerInstanceKey" => &worker.worker_instance_key,
        "WorkerIdentity" => &worker.worker_identity,
        "HostName" => worker.host_info.as_ref().map_or("", |h| h.host_name.as_str()),
        "TaskQueue" => &worker.task_queue,
        "DeploymentName" => deployment.map_or("", |d| d.deployment_name.as_str()),
        "BuildId" => deployment.map_or("", |d| d.build_id.as_str()),
        "SdkName" => &worker.sdk_name,
        "SdkVersion" => &worker.sdk_version,
        "WorkerStatus" | "status" => return Some(ConditionValue::Text(status(worker).into())),
        "StartTime" => return Some(time(&worker.start_time)),
        "HeartbeatTime" => return Some(time(&worker.heartbeat_time)),
        _ => return None,
    };
    Some(ConditionValue::Text(text.into()))
}

/// The worker's status by its name in filters, such as `Running`.
fn status(worker: &WorkerHeartbeat) -> String {
    let name = worker.status().as_str_name();
    let name = name.strip_prefix("WORKER_STATUS_").unwrap_or(name);
    let mut words = String::new();
    for word in name.split('_') {
        words.extend(word.chars().next());
        words.push_str(&word.get(1..).unwrap_or_default().to_ascii_lowercase());
    }
    words
}

#[cfg(test)]
mod tests {
    use everspan_proto::{enums::WorkerStatus, worker::WorkerHostInfo};
    use everspan_types::Error;

    use super::*;

    fn worker() -> WorkerHeartbeat {
        WorkerHeartbeat {
            worker_instance_key: "key".into(),
            worker_identity: "1@host".into(),
            host_info: Some(WorkerHostInfo { host_name: "host".into(), ..Default::default() }),
            task_queue: "queue".into(),
            sdk_name: "temporal-python".into(),
            status: WorkerStatus::ShuttingDown as i32,
            start_time: Some(prost_types::Timestamp { seconds: 1_700_000_000, nanos: 0 }),
            ..Default::default()
        }
    }

    #[test]
    fn worker_filter_conditions_match_heartbeat_fields() {
        for (text, expected) in [
            ("", true),
            ("TaskQueue = 'queue'", true),
            ("TaskQueue = 'other' OR HostName = 'host'", true),
            ("TaskQueue = 'queue' AND (SdkName starts_with 'temporal-go')", false),
            ("SdkName not starts_with 'temporal-go'", true),
            ("Status = 'ShuttingDown'", true),
            ("WorkerStatus != 'Running'", true),
            ("StartTime > '2023-01-01T00:00:00Z'", true),
            ("StartTime BETWEEN '2023-01-01T00:00:00Z' AND '2023-02-01T00:00:00Z'", false),
            ("BuildId IS NULL", true),
            ("TaskQueue IS NOT NULL", true),
            ("HeartbeatTime IS NULL", true),
            // Invalid conditions match nothing.
            ("Nonsense = 'x'", false),
            ("taskqueue = 'queue'", false),
            ("TaskQueue > 'a'", false),
            ("NOT TaskQueue = 'other'", false),
        ] {
            let query = WorkerQuery::parse(text).expect(text);
            assert_eq!(query.matches(&worker()), expected, "{text}");
        }
    }

    #[test]
    fn malformed_worker_filters_are_rejected() {
        for text in ["TaskQueue =", "where TaskQueue = 'q'", "TaskQueue = 'q' LIMIT 1", "  "] {
            let refused = WorkerQuery::parse(text);
            assert!(matches!(refused, Err(Error::InvalidArgument(_))), "{text}");
        }
    }
}
