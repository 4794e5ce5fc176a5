//! Prints what a destructive command is about to do, and where, and asks for confirmation.

use std::{
    io::{IsTerminal, Write},
    time::Duration,
};

use everspan_admin_api::GetClusterRequest;
use everspan_client::{
    connect::{Client, NodeArgs},
    terminal::escape,
};

/// Longest wait for the name of a cluster.
const NAME_WAIT_MAX: Duration = Duration::from_secs(5);

/// The cluster and the namespace that a command changes.
///
/// An `action` is an imperative with the count, such as "Terminate 2 open workflows".
#[derive(Debug)]
pub(crate) struct CommandTarget(String);

impl CommandTarget {
    /// Names the cluster only by its address, without a call.
    pub(crate) fn address(node: &NodeArgs) -> Self {
        Self(format!("the cluster at {}", node.address()))
    }

    /// Adds the cluster's name, if the node tells it to the caller.
    pub(crate) async fn cluster(client: &mut Client, node: &NodeArgs) -> Self {
        let reply = client.get_cluster(GetClusterRequest { allow_single_node: true });
        match tokio::time::timeout(NAME_WAIT_MAX, reply).await {
            Ok(Ok(reply)) if !reply.get_ref().name.is_empty() => {
                Self(format!("the cluster {} at {}", reply.get_ref().name, node.address()))
            }
            _ => Self::address(node),
        }
    }

    /// Narrows the target to one namespace.
    pub(crate) fn namespace(self, name: &str) -> Self {
        Self(format!("the namespace {name} of {}", self.0))
    }

    /// Prints the action to standard error, for a command that does not ask.
    pub(crate) fn announce(&self, action: &str) {
        let _ = writeln!(std::io::stderr(), "{}", escape(&format!("{action} in {}", self.0)));
    }

    /// Asks for consent to the action. With `--yes`, it only announces the action.
    pub(crate) fn confirm(&self, action: &str, yes: bool) -> Result<(), String> {
        if yes {
            self.announce(action);
        } else if !confirm(&format!("{action} in {}?", self.0)) {
            return Err("not confirmed, so nothing was changed; --yes skips the question".into());
        }
        Ok(())
    }
}

/// Prints a question to standard error. True if the user agrees.
pub(crate) fn confirm(question: &str) -> bool {
    let _ = write!(std::io::stderr(), "{} y/N ", escape(question));
    let mut answer = String::new();
    let _ = std::io::stdin().read_line(&mut answer);
    // Only a terminal echoes the end of the line.
    if !std::io::stdin().is_terminal() || !answer.ends_with('\n') {
        let _ = writeln!(std::io::stderr());
    }
    ["y", "yes"].contains(&answer.trim().to_ascii_lowercase().as_str())
}
