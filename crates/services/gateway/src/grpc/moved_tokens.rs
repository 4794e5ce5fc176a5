//! Task tokens of activities that began on another server, before their workflow moved here.
//!
//! A client may hold such a token for weeks before it completes the activity. The token names the run, the activity and
//! the attempt, which a migration preserves. Its namespace ID means nothing here, so the request has to name the
//! namespace.
//!
//! If the old server reset an activity during a retry, that attempt must be completed by ID, because no description
//! contains the attempt number in its token.

use bytes::Bytes;
use everspan_shard::call::ShardCall;
use everspan_types::{Error, NamespaceId, Result, RunId, TaskRef, TaskToken};
use prost::Message;

use super::{CallContext, Frontend};

/// The fields of a Temporal server's task token that name an attempt of an activity.
#[derive(Clone, PartialEq, Message)]
struct TemporalToken {
    #[prost(string, tag = "2")]
    workflow_id: String,
    #[prost(string, tag = "3")]
    run_id: String,
    #[prost(int64, tag = "4")]
    scheduled_event_id: i64,
    #[prost(int32, tag = "5")]
    attempt: i32,
    /// Empty in the token of a workflow task.
    #[prost(string, tag = "6")]
    activity_id: String,
}

impl TemporalToken {
    fn from_bytes(raw: &[u8]) -> Option<Self> {
        Self::decode(raw).ok().filter(|token| !token.activity_id.is_empty() && token.attempt > 0)
    }

    fn for_namespace(self, namespace: NamespaceId) -> Option<TaskToken> {
        Some(TaskToken {
            namespace,
            workflow_id: Some(self.workflow_id).filter(|id| !id.is_empty())?,
            run_id: RunId(self.run_id.parse().ok()?),
            task: moved_activity(self.scheduled_event_id),
            attempt: self.attempt,
            started_event_id: 0,
        })
    }
}

fn moved_activity(scheduled_event_id: i64) -> TaskRef {
    TaskRef::Activity { scheduled_event_id, stamp: TaskToken::MOVED_STAMP }
}

impl Frontend {
    /// Sends a report on an activity to its run. `call` makes the request from a token that the run reads.
    pub(super) async fn send_by_activity_token<C: ShardCall>(
        &self,
        cx: &CallContext,
        name: &str,
        raw: Bytes,
        call: impl FnOnce(Bytes) -> C,
    ) -> Result<C::Response> {
        let error = match self.task_owner(name, &raw) {
            Ok((namespace, id)) => return self.send_request(cx, &namespace, id, call(raw)).await,
            Err(error @ Error::InvalidArgument(_)) => error,
            Err(error) => return Err(error),
        };
        let Ok(token) = TaskToken::from_bytes(&raw) else {
            let Some(token) = TemporalToken::from_bytes(&raw) else { return Err(error) };
            if name.is_empty() {
                return Err(Error::invalid(
                    "the task token was issued by a Temporal server, so the request has to name the namespace",
                ));
            }
            let namespace = self.namespace(name)?;
            let token = token.for_namespace(namespace.id).ok_or(error)?;
            return self
                .send_request(cx, &namespace, &token.workflow_id, call(token.to_bytes()))
                .await;
        };
        // The token is of another namespace: in this cluster, or in the one that the workflow came from.
        let TaskRef::Activity { scheduled_event_id, .. } = token.task else { return Err(error) };
        let namespace = self.namespace(name)?;
        let token = TaskToken {
            namespace: namespace.id,
            task: moved_activity(scheduled_event_id),
            ..token
        };
        match self.send_request(cx, &namespace, &token.workflow_id, call(token.to_bytes())).await {
            Err(Error::NotFound(_)) => Err(error),
            answer => answer,
        }
    }
}
