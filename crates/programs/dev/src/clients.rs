//! Connections to the nodes of a local cluster.

use std::{net::SocketAddr, path::Path, time::Duration};

use clap::Parser;
use everspan_admin_api::{Cluster, GetClusterRequest};
use everspan_proto::workflowservice::workflow_service_client::WorkflowServiceClient;
use tokio::time::timeout;

use everspan_client::connect::{Client, Connection, NodeArgs};

/// Longest wait for an admin command.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// The flags and variables by which commands connect.
#[derive(Debug, Parser)]
struct ConnectionLine {
    #[command(flatten)]
    node: NodeArgs,
}

/// A client of one node.
#[derive(Clone)]
pub(crate) struct NodeClient {
    pub(crate) node: u64,
    pub(crate) admin: Client,
    pub(crate) api: WorkflowServiceClient<Connection>,
}

impl NodeClient {
    /// Connects to a node that serves. The credentials are those of `everspan cluster`, in the environment.
    ///
    /// # Errors
    /// The message for the user.
    pub(crate) async fn connect(
        node: u64,
        address: SocketAddr,
        authority: Option<&Path>,
    ) -> Result<Self, String> {
        let mut line = vec!["everspan".to_owned(), format!("--address={address}")];
        line.extend(authority.map(|path| format!("--tls-ca-path={}", path.display())));
        let line = ConnectionLine::try_parse_from(line).map_err(|e| e.to_string())?;
        Self::of(node, &line.node).await
    }

    /// Connects as these flags say.
    ///
    /// # Errors
    /// The message for the user.
    pub(crate) async fn of(node: u64, args: &NodeArgs) -> Result<Self, String> {
        let connection = args.connection(true).await.map_err(|e| e.to_string())?;
        let api = WorkflowServiceClient::new(connection.clone());
        let api = api.max_decoding_message_size(usize::MAX);
        Ok(Self { node, admin: Client::new(connection), api })
    }

    /// The cluster as the node sees it; `None` if it does not answer.
    pub(crate) async fn cluster(&self) -> Option<Cluster> {
        let mut admin = self.admin.clone();
        let answer = timeout(ANSWER_TIMEOUT, admin.get_cluster(GetClusterRequest::default())).await;
        Some(answer.ok()?.ok()?.into_inner())
    }
}
