//! A node in this process.

use std::{net::SocketAddr, sync::mpsc, thread};

use everspan_config::Config;
use everspan_node::{DataDir, Node};

/// Why a node does not start.
pub type StartFailure = Box<dyn std::error::Error + Send + Sync>;

/// Starts a node that runs until the process ends. Returns its gRPC and HTTP addresses.
///
/// # Errors
/// The node's own.
pub fn start_node(config: Config, data: DataDir) -> Result<(SocketAddr, SocketAddr), StartFailure> {
    let (tell, told) = mpsc::channel();
    thread::Builder::new().name("node".into()).spawn(move || {
        actix_rt::System::new().block_on(async move {
            let node = Node::start(&config, &data).await;
            let addresses = node.as_ref().map(|node| (node.grpc_address(), node.http_address()));
            let _ = tell.send(addresses.map_err(ToString::to_string));
            std::future::pending::<()>().await;
        });
    })?;
    Ok(told.recv()??)
}
