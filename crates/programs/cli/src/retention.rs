//! Shows a retention, and counts the runs that a change would delete.

use std::time::Duration;

use everspan_client::connect::Connection;
use everspan_proto::{
    raw::RawCodec, workflowservice::workflow_service_client::WorkflowServiceClient,
};
use everspan_rpcs::counts::{self, ApiCaller};
use everspan_types::{
    retention::{Retention, period},
    rpc::Request,
};
use prost::Message;
use tonic::{Status, client::Grpc, codegen::http::uri::PathAndQuery};

use crate::plural::pluralize;

/// The retention of a new namespace, as in Temporal's CLI.
pub(crate) const RETENTION_DEFAULT: Duration = Duration::from_secs(3 * 86_400);

pub(crate) type ApiClient = WorkflowServiceClient<Connection>;

/// Makes each call once, since a count that fails must not delay a question.
pub(crate) struct Counter(pub(crate) Connection);

impl ApiCaller for Counter {
    async fn call<R: Request>(&self, request: &R) -> Result<R::Response, Status> {
        let (mut grpc, path) = (Grpc::new(self.0.clone()), PathAndQuery::from_static(R::RPC.path));
        grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
        let reply =
            grpc.unary(tonic::Request::new(request.encode_to_vec()), path, RawCodec).await?;
        R::Response::decode(reply.into_inner()).map_err(|error| Status::internal(error.to_string()))
    }
}

/// The runs that this retention would delete now, in words.
pub(crate) async fn expired_runs(counter: &Counter, name: &str, new: Retention) -> String {
    // A shorter retention frees a full disk, so it must also work while a shard cannot count.
    match counts::runs(counter, name, &new.expired_filter(everspan_clock::now())).await {
        Some(count) => pluralize(count, "closed run"),
        None => "an unknown number of closed runs".to_owned(),
    }
}

/// For example `30d`, or `30d (completed: 1d)`.
pub(crate) fn periods(retention: Retention) -> String {
    let completed = retention.completed.map(|kept| format!(" (completed: {})", period(kept)));
    period(retention.closed) + &completed.unwrap_or_default()
}
