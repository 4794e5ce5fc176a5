//! Values with the API's messages in them pass between nodes unchanged.

#![allow(clippy::unwrap_used)]

use everspan_proto::{
    enums::{ResourceExhaustedCause, ResourceExhaustedScope},
    failure::Failure,
    workflowservice::PollWorkflowTaskQueueResponse,
};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    Error, Poller, StartedTask,
    wire::{from_bytes, to_bytes},
};

fn again<T: Serialize + DeserializeOwned>(value: &T) -> T {
    from_bytes(&to_bytes(value)).unwrap()
}

#[test]
fn types_containing_protobuf_messages_round_trip() {
    let failure = Failure { message: "no".into(), ..Failure::default() };
    for error in [
        Error::QueryFailed { message: "no".into(), failure: Some(Box::new(failure)) },
        Error::QueryFailed { message: "no".into(), failure: None },
        Error::ResourceExhausted {
            cause: ResourceExhaustedCause::SystemOverloaded,
            scope: ResourceExhaustedScope::System,
            message: "full".into(),
        },
        Error::MultiOperation(Box::new([Some(Error::OperationAborted), None])),
    ] {
        assert_eq!(again(&error), error);
    }
    let response =
        PollWorkflowTaskQueueResponse { attempt: 3, ..PollWorkflowTaskQueueResponse::default() };
    let task = StartedTask::Workflow(Box::new(response.into()));
    assert_eq!(again(&task), task);
    let poller = Poller { identity: "w".into(), ..Poller::default() };
    assert_eq!(again(&poller), poller);
    assert!(from_bytes::<Poller>(b"xxxxxxxxx").is_err());
}
