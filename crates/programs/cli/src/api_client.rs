//! What the commands over Temporal's API share: flags, a session with retries, inputs and output.

pub(crate) mod codec;
pub(crate) mod error;
pub(crate) mod flags;
pub(crate) mod input;
pub(crate) mod json;
pub(crate) mod new_workflow;
pub(crate) mod overlap;
pub(crate) mod printer;
pub(crate) mod schedules;
pub(crate) mod session;
pub(crate) mod text;

use clap::{Args, Subcommand};

use error::{ClientError, Result};
use flags::CommonFlags;
use session::Session;

/// Flags of a group of such commands.
#[derive(Debug, Args)]
#[command(args_override_self = true)]
pub(crate) struct ApiCommandArgs<C: Subcommand> {
    #[command(subcommand)]
    pub(crate) command: C,
    #[command(flatten, next_help_heading = everspan_client::connect::HEADING)]
    pub(crate) common: CommonFlags,
}

/// Runs a command in the namespace of its flags.
pub(crate) fn run(
    flags: &CommonFlags,
    command: impl AsyncFnOnce(&Session<'_>) -> Result<()>,
) -> Result<()> {
    match run_in(flags, flags.namespace.name(), command) {
        Err(ClientError::ClosedPipe) => Ok(()),
        ended => ended,
    }
}

/// Runs a command within `--command-timeout`.
pub(crate) fn run_in<T>(
    flags: &CommonFlags,
    namespace: String,
    command: impl AsyncFnOnce(&Session<'_>) -> Result<T>,
) -> Result<T> {
    let (session, node) = (Session::new(flags, namespace)?, &flags.node);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(ClientError::Runtime)?;
    let command = session::within(node.command_timeout, "the command", Box::pin(command(&session)));
    runtime.block_on(command).map_err(|error| {
        match runtime.block_on(node.diagnose(&error.to_string())) {
            Some(message) => ClientError::Connect(message),
            None => session.explain_timeout(error),
        }
    })
}
