//! What the next run of a chain inherits, for each way in which it can start.

#![allow(clippy::unwrap_used, deprecated, missing_docs)]

use crate::common;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use common::{NOW, ctx, token};
use everspan_execution::{
    Chain, Start, State, Transaction,
    convert::proto_duration,
    reset::{ResetPrefix, ResetState},
    start,
    state::{Info, Parent, Root, versioning::InheritedVersion},
};
use everspan_proto::{
    command::{
        self as commands, Command, CompleteWorkflowExecutionCommandAttributes,
        ContinueAsNewWorkflowExecutionCommandAttributes, FailWorkflowExecutionCommandAttributes,
        command::Attributes as Commands,
    },
    common::{
        ActivityType, Callback, Header, Link, Memo, Payload, Payloads, Priority, RetryPolicy,
        SearchAttributes, WorkflowExecution, WorkflowType, callback,
        link::{Variant, WorkflowEvent},
    },
    enums::{CallbackState, CommandType, ContinueAsNewInitiator as Initiator},
    failure::{ApplicationFailureInfo, Failure, failure::FailureInfo},
    history::{HistoryEvent, WorkflowExecutionStartedEventAttributes, history_event::Attributes},
    sdk::UserMetadata,
    taskqueue::TaskQueue,
    workflow::{OnConflictOptions, WorkflowExecutionOptions},
    workflowservice as api,
};
use everspan_types::{Limits, NamespaceId, Poller, RunId, Time};
use uuid::Uuid;

const FIRST: RunId = RunId(Uuid::from_u128(1));

/// What happens to a part of a run in the next run.
#[derive(Clone, Copy, Debug)]
enum Fate {
    /// The next run has the final value of this run.
    Kept,
    /// The next run has the initial value of this run, without later changes.
    Begun,
    /// The next run does not have it.
    Gone,
    /// The next run has its own value.
    Own,
}
use Fate::{Begun, Gone, Kept, Own};

/// The fates of the parts in a row: after continue-as-new, a retry, a cron run, and a reset to the last
/// workflow task.
type Fates = [Fate; 4];

const INFO: &[(Fates, &[&str])] = &[
    (
        [Kept; 4],
        &[
            "namespace",
            "namespace_name",
            "workflow_id",
            "first_run_id",
            "parent",
            "scheduled_by",
            "root",
            "cron_schedule",
            "workflow_type",
            "task_queue",
            "execution_timeout",
            "run_timeout",
            "run_timeout_given",
            "task_timeout",
            "retry_policy",
            "user_metadata",
            "priority",
            "is_auto_upgrade",
        ],
    ),
    // Changes by the workflow continue with it, and are undone if its work is repeated.
    ([Kept, Begun, Begun, Kept], &["memo", "search_attributes"]),
    ([Kept, Kept, Kept, Own], &["execution_expiration"]),
    ([Gone, Own, Gone, Kept], &["attempt"]),
    ([Gone, Gone, Gone, Kept], &["signal_count"]),
    // No retry or cron run follows a cancel request.
    ([Gone, Own, Own, Kept], &["cancel_requested"]),
    ([Own, Own, Own, Kept], &["start_request_id", "continued_run_id", "execution_time"]),
    (
        [Own; 4],
        &[
            "run_id",
            "new_run_id",
            "start_time",
            "run_expiration",
            "first_task_at",
            "status",
            "close_time",
            "next_event_id",
            "last_task_id",
            "history_bytes",
            "previous_started_event_id",
            "workflow_task",
            "workflow_task_attempt",
            "workflow_task_stamp",
            "sticky",
            "cancel_request_id",
            "transitions",
            "buffered_bytes",
            "worker_version",
            "reset_points",
            "close_attempted",
            "wake_at",
            "paused",
            // Only stored by older protocols.
            "attached_requests",
            "reset_to",
            "original_start_time",
            "reset_request_id",
        ],
    ),
];

const STATE: &[(Fates, &[&str])] = &[
    (
        [Gone, Gone, Gone, Kept],
        &[
            "timers",
            "signal_requests",
            "attached_requests",
            "children",
            "external_signals",
            "external_cancels",
        ],
    ),
    // A reset restarts their timeouts.
    ([Gone, Gone, Gone, Own], &["activities", "nexus"]),
    // See `callbacks_carry_over_on_continue_and_retry_but_fire_after_each_cron_run`.
    ([Own; 4], &["callbacks", "deliveries"]),
    // See `tests/versions` and `time_skipping.rs`.
    ([Own; 4], &["versioning", "time_skipping"]),
    // See `tests/sdk/test_newest_api.py` in the repository's root.
    ([Own; 4], &["nexus_contexts"]),
    // See `tests/sdk/test_permits.py` there.
    ([Own; 4], &["permits"]),
    // See `tests/sdk/test_limit_promises.py` there.
    ([Own; 4], &["ancestry", "debounce_gates"]),
    // Parts that workflows do not have, and counters of each run.
    (
        [Own; 4],
        &[
            "info",
            "buffered",
            "updates",
            "registry",
            "last_review",
            "schedule",
            "standalone_activity",
            "worker_sdk",
            "activity_workers",
            "standalone_operation",
            "external_payloads",
            "import",
            "foreign",
            "control_queues",
            "streaks",
        ],
    ),
];

const FIRST_EVENT: &[(Fates, &[&str])] = &[
    (
        [Kept; 4],
        &[
            "workflow_type",
            "parent_workflow_namespace",
            "parent_workflow_namespace_id",
            "parent_workflow_execution",
            "parent_initiated_event_id",
            "parent_initiated_event_version",
            "task_queue",
            "input",
            "workflow_execution_timeout",
            "workflow_run_timeout",
            "workflow_task_timeout",
            "first_execution_run_id",
            "retry_policy",
            "workflow_execution_expiration_time",
            "cron_schedule",
            "header",
            "workflow_id",
            "root_workflow_execution",
        ],
    ),
    // See `next_run_receives_last_result_and_failure`.
    ([Own; 4], &["continued_failure", "last_completion_result"]),
    // In the state.
    ([Own; 4], &["attempt", "memo", "search_attributes", "priority", "completion_callbacks"]),
    ([Own; 4], &["propagated_nexus_serialization_context"]),
    // The server has no sessions.
    ([Own; 4], &["inherited_session_info"]),
    (
        [Own; 4],
        &[
            "continued_execution_run_id",
            "initiator",
            "original_execution_run_id",
            "identity",
            "first_workflow_task_backoff",
            "prev_auto_reset_points",
            "eager_execution_accepted",
        ],
    ),
    // See `tests/versions` and `time_skipping.rs`.
    (
        [Own; 4],
        &[
            "source_version_stamp",
            "inherited_build_id",
            "versioning_override",
            "parent_pinned_worker_deployment_version",
            "inherited_pinned_version",
            "inherited_auto_upgrade_info",
            "declined_target_version_upgrade",
            "time_skipping_config",
            "time_skipping_state_propagation",
        ],
    ),
];

/// Compares one part of the next run with the run before.
struct Part {
    name: &'static str,
    /// Equal to the initial value, and to the final value.
    is_as: (bool, bool),
    /// True if the first run changed it.
    was_changed: bool,
    /// True if both runs lack it, and if the next one lacks it.
    is_none: (bool, bool),
}

/// Compares each field of two runs. A new field does not compile until it is added here, and then needs a
/// fate.
macro_rules! parts {
    ($type:ident { $($field:ident),* $(,)? }: $first:expr, $last:expr, $next:expr) => {{
        let (first, last, next, none): (&$type, &$type, &$type, _) =
            ($first, $last, $next, $type::default());
        let $type { $($field: _),* } = next;
        vec![$(Part {
            name: stringify!($field),
            is_as: (next.$field == first.$field, next.$field == last.$field),
            was_changed: first.$field != last.$field,
            is_none: (last.$field == none.$field, next.$field == none.$field),
        }),*]
    }};
}

fn info(first: &Info, last: &Info, next: &Info) -> Vec<Part> {
    // The attribute with the priority key has the fate of the priority.
    let [first, last, next] = &[first, last, next].map(|info| {
        let mut info = info.clone();
        let shown = info.search_attributes.indexed_fields.remove("TemporalPriorityKey");
        let key = info.priority.as_ref().map(|priority| priority.priority_key.to_string());
        assert_eq!(shown.map(|payload| payload.data.to_vec()), key.map(String::into_bytes));
        info
    });
    parts!(Info {
        namespace, namespace_name, workflow_id, run_id, first_run_id, continued_run_id, new_run_id,
        parent, scheduled_by, root, cron_schedule, workflow_type, task_queue, execution_timeout,
        run_timeout, run_timeout_given, task_timeout, start_time, execution_time,
        execution_expiration, run_expiration, first_task_at, attempt, retry_policy, status,
        close_time, start_request_id, memo, search_attributes, user_metadata, priority,
        is_auto_upgrade, next_event_id, last_task_id, history_bytes, previous_started_event_id,
        workflow_task, workflow_task_attempt, workflow_task_stamp, sticky, cancel_requested,
        cancel_request_id, signal_count, transitions, buffered_bytes, worker_version, reset_points,
        close_attempted, wake_at, paused, attached_requests, reset_to, original_start_time,
        reset_request_id,
    }: first, last, next)
}

fn state(first: &State, last: &State, next: &State) -> Vec<Part> {
    parts!(State {
        info, activities, timers, signal_requests, attached_requests, buffered, children, external_signals,
        external_cancels, nexus, callbacks, deliveries, updates, schedule, standalone_activity,
        worker_sdk, activity_workers, nexus_contexts, standalone_operation, versioning, external_payloads, time_skipping, import,
        registry, last_review, foreign, control_queues, streaks, permits, ancestry, debounce_gates,
    }: first, last, next)
}

fn first_event(before: &HistoryEvent, next: &HistoryEvent) -> Vec<Part> {
    type Started = WorkflowExecutionStartedEventAttributes;
    let (before, next) = (started_attributes(before), started_attributes(next));
    parts!(Started {
        workflow_type, parent_workflow_namespace, parent_workflow_namespace_id,
        parent_workflow_execution, parent_initiated_event_id, task_queue, input,
        workflow_execution_timeout, workflow_run_timeout, workflow_task_timeout,
        continued_execution_run_id, initiator, continued_failure, last_completion_result,
        original_execution_run_id, identity, first_execution_run_id, retry_policy, attempt,
        workflow_execution_expiration_time, cron_schedule, first_workflow_task_backoff, memo,
        search_attributes, prev_auto_reset_points, header, parent_initiated_event_version,
        workflow_id, source_version_stamp, completion_callbacks, root_workflow_execution,
        inherited_build_id, versioning_override, parent_pinned_worker_deployment_version, priority,
        inherited_pinned_version, inherited_auto_upgrade_info, declined_target_version_upgrade,
        eager_execution_accepted, time_skipping_config, time_skipping_state_propagation,
        propagated_nexus_serialization_context, inherited_session_info,
    }: before, before, next)
}

fn started_attributes(event: &HistoryEvent) -> &WorkflowExecutionStartedEventAttributes {
    match &event.attributes {
        Some(Attributes::WorkflowExecutionStartedEventAttributes(a)) => a,
        other => panic!("no first event: {other:?}"),
    }
}

/// Lists all parts that differ from the table.
fn wrong(column: usize, table: &[(Fates, &[&str])], parts: &[Part]) -> Vec<String> {
    let fates = table.iter().flat_map(|(fates, names)| names.iter().map(|n| (*n, fates[column])));
    let fates: Vec<(&str, Fate)> = fates.collect();
    let known: BTreeSet<&str> = fates.iter().map(|(name, _)| *name).collect();
    assert_eq!(known, parts.iter().map(|part| part.name).collect());
    assert_eq!(known.len(), fates.len(), "a part has two fates");
    let is_right = |part: &&Part| match fates.iter().find(|(name, _)| *name == part.name).unwrap().1
    {
        Kept => part.is_as.1,
        // Otherwise the test could not detect it.
        Begun => part.is_as.0 && part.was_changed,
        Gone => part.is_none == (false, true),
        Own => true,
    };
    parts.iter().filter(|part| !is_right(part)).map(|part| part.name.to_owned()).collect()
}

fn payload(text: &str) -> Payload {
    Payload { data: text.to_owned().into(), ..Default::default() }
}

fn attribute(text: &str) -> Payload {
    let metadata = [("type".to_owned(), "Keyword".into())].into();
    Payload { metadata, ..payload(&format!("{text:?}")) }
}

fn payloads(text: &str) -> Option<Payloads> {
    Some(Payloads { payloads: vec![payload(text)] })
}

fn failure(message: &str) -> Failure {
    Failure { message: message.into(), ..Default::default() }
}

fn seconds(n: u64) -> Option<prost_types::Duration> {
    Some(proto_duration(Duration::from_secs(n)))
}

fn callback(url: &str) -> Callback {
    let nexus = callback::Nexus { url: url.into(), ..Default::default() };
    Callback { variant: Some(callback::Variant::Nexus(nexus)), links: Vec::new() }
}

/// A start request with a value in every field that a client may set.
fn full() -> api::StartWorkflowExecutionRequest {
    let event = WorkflowEvent { workflow_id: "other".into(), ..Default::default() };
    api::StartWorkflowExecutionRequest {
        namespace: "n".into(),
        workflow_id: "w".into(),
        workflow_type: Some(WorkflowType { name: "W".into() }),
        task_queue: Some(TaskQueue { name: "q".into(), ..Default::default() }),
        input: payloads("input"),
        request_id: "start".into(),
        workflow_execution_timeout: seconds(50_000),
        workflow_run_timeout: seconds(5_000),
        workflow_task_timeout: seconds(7),
        retry_policy: Some(RetryPolicy { maximum_attempts: 3, ..Default::default() }),
        cron_schedule: "@every 60s".into(),
        memo: Some(Memo { fields: [("m".into(), payload("memo"))].into() }),
        search_attributes: Some(SearchAttributes {
            indexed_fields: [("s".into(), attribute("first"))].into(),
        }),
        header: Some(Header { fields: [("h".into(), payload("header"))].into() }),
        user_metadata: Some(UserMetadata { summary: Some(payload("summary")), details: None }),
        links: vec![Link { variant: Some(Variant::WorkflowEvent(event)) }],
        priority: Some(Priority { priority_key: 2, ..Default::default() }),
        completion_callbacks: vec![callback("https://first")],
        ..Default::default()
    }
}

/// A run that is about to close.
struct Before {
    limits: Limits,
    now: Time,
    first: State,
    state: State,
    events: Vec<HistoryEvent>,
}

impl Before {
    /// The second attempt of a scheduled child, with a value in everything that a run can have.
    fn new() -> Self {
        let limits = Limits::default();
        let namespace = NamespaceId(Uuid::nil());
        let parent = |workflow_id: &str| Parent {
            namespace,
            namespace_name: "n".into(),
            workflow_id: workflow_id.into(),
            run_id: RunId(Uuid::from_u128(7)),
            initiated_event_id: 5,
        };
        let root = Root { workflow_id: "root".into(), run_id: "r".into() };
        let chain = Chain {
            continued_run_id: FIRST,
            first_run_id: FIRST,
            attempt: 2,
            initiator: Initiator::Retry,
            expiration: Some((NOW + Duration::from_secs(50_000)).to_proto()),
            backoff: Duration::ZERO,
            last_completion_result: payloads("earlier"),
            continued_failure: Some(failure("earlier")),
            reset_points: None,
            last_task_id: 0,
        };
        let request = full();
        let begin = Start {
            namespace,
            run_id: RunId(Uuid::from_u128(2)),
            request: &request,
            signal: None,
            parent: Some((parent("parent"), root)),
            chain: Some(chain),
            inherited: InheritedVersion::default(),
            time_skipping: None,
        };
        let (mut state, transition) = start(ctx(NOW, &limits), begin).unwrap();
        state.info.scheduled_by = Some(parent("schedule"));
        let first = state.clone();
        let mut before = Self { limits, now: NOW, first, state, events: transition.events };
        before.take_task();
        before.complete(commands_of_every_kind());
        before.change();
        before.now = NOW + Duration::from_secs(70);
        before.take_task();
        before
    }

    fn transact<T>(&mut self, decide: impl FnOnce(&mut Transaction<'_>) -> T) -> T {
        let mut tx = Transaction::new(&mut self.state, ctx(self.now, &self.limits));
        let value = decide(&mut tx);
        self.events.extend(tx.finish().events);
        value
    }

    fn take_task(&mut self) {
        let stamp = self.state.info.workflow_task_stamp;
        self.transact(|t| t.start_workflow_task(stamp, &Poller::default()).unwrap());
    }

    /// Calls of clients to an open run.
    fn change(&mut self) {
        let signal = api::SignalWorkflowExecutionRequest {
            signal_name: "s".into(),
            request_id: "signal".into(),
            ..Default::default()
        };
        self.transact(|t| t.signal((&signal).into()).unwrap());
        self.transact(|t| t.request_cancel(&Default::default()).unwrap());
        let attach = api::StartWorkflowExecutionRequest {
            request_id: "attached".into(),
            completion_callbacks: vec![callback("https://second")],
            on_conflict_options: Some(OnConflictOptions {
                attach_request_id: true,
                attach_completion_callbacks: true,
                attach_links: false,
            }),
            ..Default::default()
        };
        self.transact(|t| t.attach_start(&attach).unwrap());
        let options = api::UpdateWorkflowExecutionOptionsRequest {
            workflow_execution_options: Some(WorkflowExecutionOptions {
                priority: Some(Priority { priority_key: 4, ..Default::default() }),
                ..Default::default()
            }),
            update_mask: Some(prost_types::FieldMask { paths: vec!["priority".into()] }),
            ..Default::default()
        };
        self.transact(|t| t.update_options(&options).unwrap());
    }

    /// Completes the workflow task. Returns the next run and its first event.
    fn complete(&mut self, all: Vec<(CommandType, Commands)>) -> Option<(State, HistoryEvent)> {
        let commands = all.into_iter().map(|(kind, attributes)| Command {
            command_type: kind as i32,
            attributes: Some(attributes),
            ..Default::default()
        });
        let request = api::RespondWorkflowTaskCompletedRequest {
            commands: commands.collect(),
            ..Default::default()
        };
        let (token, first) = (token(&self.state), Arc::new(self.events[0].clone()));
        let tx = Transaction::new(&mut self.state, ctx(self.now, &self.limits));
        let mut tx = tx.with_first_event(Some(first));
        tx.complete_workflow_task(&token, &request).unwrap().reply.unwrap();
        let transition = tx.finish();
        self.events.extend(transition.events);
        let next = *transition.next?;
        Some((next.state, next.transition.events[0].clone()))
    }

    /// Resets the run to the last workflow task. Returns the new run and its first event.
    fn reset(&self) -> (State, HistoryEvent) {
        let (ctx, new_run) = (ctx(self.now, &self.limits), RunId(Uuid::from_u128(3)));
        let begun =
            ResetState::new(ctx, &self.state, new_run, &ResetPrefix::of(&self.events), 0, true)
                .unwrap();
        let (state, _) = begun.begin(ctx, &Default::default(), [], &[]);
        (state, self.events[0].clone())
    }
}

/// One pending item of each type, and changes to the values from the start.
fn commands_of_every_kind() -> Vec<(CommandType, Commands)> {
    let execution = Some(WorkflowExecution { workflow_id: "other".into(), run_id: String::new() });
    vec![
        (
            CommandType::StartTimer,
            Commands::StartTimerCommandAttributes(commands::StartTimerCommandAttributes {
                timer_id: "t".into(),
                start_to_fire_timeout: seconds(1_000),
            }),
        ),
        (
            CommandType::ScheduleActivityTask,
            Commands::ScheduleActivityTaskCommandAttributes(
                commands::ScheduleActivityTaskCommandAttributes {
                    activity_id: "a".into(),
                    activity_type: Some(ActivityType { name: "A".into() }),
                    task_queue: Some(TaskQueue { name: "q".into(), ..Default::default() }),
                    start_to_close_timeout: seconds(1_000),
                    ..Default::default()
                },
            ),
        ),
        (
            CommandType::StartChildWorkflowExecution,
            Commands::StartChildWorkflowExecutionCommandAttributes(
                commands::StartChildWorkflowExecutionCommandAttributes {
                    workflow_id: "child".into(),
                    workflow_type: Some(WorkflowType { name: "W".into() }),
                    ..Default::default()
                },
            ),
        ),
        (
            CommandType::SignalExternalWorkflowExecution,
            Commands::SignalExternalWorkflowExecutionCommandAttributes(
                commands::SignalExternalWorkflowExecutionCommandAttributes {
                    execution,
                    signal_name: "s".into(),
                    ..Default::default()
                },
            ),
        ),
        (
            CommandType::RequestCancelExternalWorkflowExecution,
            Commands::RequestCancelExternalWorkflowExecutionCommandAttributes(
                commands::RequestCancelExternalWorkflowExecutionCommandAttributes {
                    workflow_id: "other".into(),
                    ..Default::default()
                },
            ),
        ),
        (
            CommandType::ScheduleNexusOperation,
            Commands::ScheduleNexusOperationCommandAttributes(
                commands::ScheduleNexusOperationCommandAttributes {
                    endpoint: "shop".into(),
                    service: "s".into(),
                    operation: "o".into(),
                    ..Default::default()
                },
            ),
        ),
        (
            CommandType::ModifyWorkflowProperties,
            Commands::ModifyWorkflowPropertiesCommandAttributes(
                commands::ModifyWorkflowPropertiesCommandAttributes {
                    upserted_memo: Some(Memo { fields: [("m".into(), payload("new"))].into() }),
                },
            ),
        ),
        (
            CommandType::UpsertWorkflowSearchAttributes,
            Commands::UpsertWorkflowSearchAttributesCommandAttributes(
                commands::UpsertWorkflowSearchAttributesCommandAttributes {
                    search_attributes: Some(SearchAttributes {
                        indexed_fields: [("s".into(), attribute("new"))].into(),
                    }),
                },
            ),
        ),
    ]
}

/// The command as SDKs build it: with the workflow's own choices, and otherwise the values of this run.
fn continues(before: &Before) -> (CommandType, Commands) {
    let (a, info) = (started_attributes(&before.events[0]), &before.state.info);
    let attributes = ContinueAsNewWorkflowExecutionCommandAttributes {
        workflow_type: a.workflow_type.clone(),
        input: a.input.clone(),
        workflow_run_timeout: a.workflow_run_timeout,
        workflow_task_timeout: a.workflow_task_timeout,
        retry_policy: a.retry_policy.clone(),
        header: a.header.clone(),
        memo: Some(info.memo.clone()),
        search_attributes: Some(info.search_attributes.clone()),
        ..Default::default()
    };
    let attributes = Commands::ContinueAsNewWorkflowExecutionCommandAttributes(attributes);
    (CommandType::ContinueAsNewWorkflowExecution, attributes)
}

fn fails(failure: Failure) -> (CommandType, Commands) {
    let fail = FailWorkflowExecutionCommandAttributes { failure: Some(failure) };
    let fail = Commands::FailWorkflowExecutionCommandAttributes(fail);
    (CommandType::FailWorkflowExecution, fail)
}

fn fails_for_good() -> (CommandType, Commands) {
    let info = ApplicationFailureInfo { non_retryable: true, ..Default::default() };
    let info = Some(FailureInfo::ApplicationFailureInfo(info));
    fails(Failure { failure_info: info, ..failure("for good") })
}

fn completes() -> (CommandType, Commands) {
    let done = CompleteWorkflowExecutionCommandAttributes { result: payloads("result") };
    let done = Commands::CompleteWorkflowExecutionCommandAttributes(done);
    (CommandType::CompleteWorkflowExecution, done)
}

#[test]
fn next_run_inherits_expected_fields_after_continue_retry_cron_and_reset() {
    for (column, kind) in ["continue-as-new", "retry", "cron", "reset"].into_iter().enumerate() {
        let mut before = Before::new();
        before.state.info.cancel_requested &= !matches!(kind, "retry" | "cron");
        let last = before.state.clone();
        let close = match column {
            0 => Some(continues(&before)),
            1 => Some(fails(failure("again"))),
            2 => Some(completes()),
            _ => None,
        };
        let (next, event) = match close {
            Some(close) => before.complete(vec![close]).expect("another run follows"),
            None => before.reset(),
        };
        let all = [
            wrong(column, INFO, &info(&before.first.info, &last.info, &next.info)),
            wrong(column, STATE, &state(&before.first, &last, &next)),
            wrong(column, FIRST_EVENT, &first_event(&before.events[0], &event)),
        ];
        assert_eq!(all.concat(), [""; 0], "after {kind}");
        assert_eq!(event.links, before.events[0].links, "after {kind}");
    }
}

/// The first event after a close, and the closed run.
fn after(close: impl FnOnce(&Before) -> (CommandType, Commands)) -> (HistoryEvent, State) {
    let mut before = Before::new();
    before.state.info.cancel_requested = false;
    let close = close(&before);
    let (_, event) = before.complete(vec![close]).expect("another run follows");
    (event, before.state)
}

#[test]
fn no_retry_or_cron_run_follows_a_cancel_request() {
    for close in [fails(failure("again")), completes()] {
        assert!(Before::new().complete(vec![close]).is_none());
    }
}

#[test]
fn next_run_receives_last_result_and_failure() {
    let reported = |close: fn(&Before) -> (CommandType, Commands)| {
        let event = after(close).0;
        let a = started_attributes(&event).clone();
        let text = |result: Payloads| String::from_utf8(result.payloads[0].data.to_vec()).unwrap();
        let result = a.last_completion_result.map(text).unwrap_or_default();
        (result, a.continued_failure.map(|f| f.message).unwrap_or_default())
    };
    let outcome = |result: &str, failure: &str| (result.to_owned(), failure.to_owned());
    assert_eq!(reported(continues), outcome("earlier", "earlier"));
    assert_eq!(reported(|_| fails(failure("again"))), outcome("earlier", "again"));
    assert_eq!(reported(|_| fails_for_good()), outcome("earlier", "for good"), "by cron");
    assert_eq!(reported(|_| completes()), outcome("result", ""));
}

#[test]
fn callbacks_carry_over_on_continue_and_retry_but_fire_after_each_cron_run() {
    let all = [callback("https://first"), callback("https://second")];
    let waiting = |close: fn(&Before) -> (CommandType, Commands)| {
        let (event, closed) = after(close);
        let is_scheduled =
            closed.callbacks.values().all(|c| c.state == CallbackState::Scheduled as i32);
        (started_attributes(&event).completion_callbacks.clone(), is_scheduled)
    };
    // Callers that wait for the end of the workflow now wait for the next run.
    assert_eq!(waiting(continues), (all.to_vec(), false));
    assert_eq!(waiting(|_| fails(failure("again"))), (all.to_vec(), false));
    // A cron schedule never ends, so each run answers its callers.
    assert_eq!(waiting(|_| completes()), (Vec::new(), true));
    assert_eq!(waiting(|_| fails_for_good()), (Vec::new(), true));
}
