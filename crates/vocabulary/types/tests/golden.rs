//! Workers may hold tokens of earlier releases, which must stay valid after an upgrade.

#![allow(clippy::unwrap_used)]

use everspan_proto::enums::{ResourceExhaustedCause, ResourceExhaustedScope};
use everspan_types::{
    CallbackToken, Error, NamespaceId, NexusToken, QueryToken, RunId, ShardId, Slots, TaskRef,
    TaskToken,
    golden::{MessageSamples, RecordKind, Rows},
};
use uuid::Uuid;

fn kind<'a>(name: &'a str, rows: &Rows) -> RecordKind<'a> {
    RecordKind { manifest_dir: env!("CARGO_MANIFEST_DIR"), name, version: rows[0].1[0] }
}

/// Errors as nodes send them to each other.
#[test]
fn golden_error_encoding_is_unchanged() {
    let (what, failure) = (|| "why".to_owned(), Some(Box::default()));
    MessageSamples::default()
        .and([
            Error::InvalidArgument(what()),
            Error::NotFound(what()),
            Error::NamespaceNotFound(what()),
            Error::NamespaceInvalidState {
                namespace: what(),
                is_deleted: true,
                takes_deprecated: false,
            },
            Error::NamespaceAlreadyExists(what()),
            Error::AlreadyStarted {
                message: what(),
                start_request_id: "request".into(),
                run_id: "run".into(),
                first_run_id: "first".into(),
            },
            Error::AlreadyExists(what()),
            Error::QueryFailed { message: what(), failure },
            Error::FailedPrecondition(what()),
            Error::WorkflowNotReady(what()),
            Error::ResourceExhausted {
                cause: ResourceExhaustedCause::SystemOverloaded,
                scope: ResourceExhaustedScope::System,
                message: what(),
            },
            Error::PermissionDenied(what()),
            Error::Unavailable(what()),
            Error::Moved { shard: ShardId(7), leader: 3 },
            Error::Elsewhere { slots: Slots { start: 5, end: 90 }, shard: ShardId(7) },
            Error::Unimplemented(what()),
            Error::DeadlineExceeded(what()),
            Error::MultiOperation(Box::new([Some(Error::OperationAborted), None])),
            Error::OperationAborted,
            Error::Internal(what()),
            Error::Damaged(what()),
            Error::ActivityAlreadyStarted {
                start_request_id: "request".into(),
                run_id: "run".into(),
            },
            Error::OperationAlreadyStarted {
                start_request_id: "request".into(),
                run_id: "run".into(),
            },
            Error::PagesLost(what()),
        ])
        .and([Error::NamespaceSoftDeleted(what())])
        .check(env!("CARGO_MANIFEST_DIR"), "errors");
}

#[test]
fn golden_task_token_encoding_is_unchanged() {
    let token = |task| TaskToken {
        namespace: NamespaceId(Uuid::from_u128(1)),
        workflow_id: "order-ü".into(),
        run_id: RunId(Uuid::from_u128(2)),
        task,
        attempt: 3,
        started_event_id: 70_000,
    };
    let sample = vec![
        token(TaskRef::Workflow { scheduled_event_id: 5, stamp: 300 }),
        token(TaskRef::Activity { scheduled_event_id: 6, stamp: 1 }),
        token(TaskRef::Query { query_id: 7 }),
    ];
    let rows: Rows = sample.iter().map(|t| (Vec::new(), t.to_bytes().to_vec())).collect();
    kind("task-token", &rows).check(&sample, &rows, |rows| {
        rows.iter().map(|(_, raw)| TaskToken::from_bytes(raw)).collect::<Result<Vec<_>, Error>>()
    });
}

#[test]
fn golden_query_token_encoding_is_unchanged() {
    let sample = QueryToken {
        namespace: NamespaceId(Uuid::from_u128(1)),
        workflow_id: "order".into(),
        run_id: RunId(Uuid::from_u128(2)),
        query_id: 9,
    };
    let rows = vec![(Vec::new(), sample.to_bytes().to_vec())];
    kind("query-token", &rows).check(&sample, &rows, |rows| QueryToken::from_bytes(&rows[0].1));
}

#[test]
fn golden_nexus_token_encoding_is_unchanged() {
    let (namespace, run_id) = (NamespaceId(Uuid::from_u128(1)), RunId(Uuid::from_u128(2)));
    let sample = NexusToken {
        of_worker: NamespaceId(Uuid::from_u128(3)),
        namespace,
        workflow_id: "order".into(),
        run_id,
        scheduled_event_id: 5,
        stamp: 2,
    };
    let rows = vec![(Vec::new(), sample.to_bytes().to_vec())];
    kind("nexus-token", &rows).check(&sample, &rows, |rows| NexusToken::from_bytes(&rows[0].1));
    let sample = CallbackToken {
        namespace,
        workflow_id: "order".into(),
        run_id,
        scheduled_event_id: 5,
        request_id: "request".into(),
    };
    assert_eq!(CallbackToken::from_text(&sample.to_text()), Ok(sample.clone()));
    let rows = vec![(Vec::new(), sample.to_bytes().to_vec())];
    kind("callback-token", &rows)
        .check(&sample, &rows, |rows| CallbackToken::from_bytes(&rows[0].1));
}
