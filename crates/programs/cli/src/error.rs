//! Why a command fails.

use std::path::PathBuf;

/// The process prints it, and ends with exit code 1, or 2 for wrong flags.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CommandError {
    #[error(transparent)]
    Config(#[from] everspan_config::Error),
    #[error(transparent)]
    DataDir(#[from] everspan_node::data_dir::Error),
    #[error(transparent)]
    Serve(#[from] everspan_node::ServeError),
    #[error(transparent)]
    Dev(#[from] everspan_dev::DevError),
    #[error(transparent)]
    Recover(#[from] everspan_node::RecoverError),
    #[error(transparent)]
    Scratch(#[from] crate::scratch::ScratchError),
    /// The message may quote users' texts.
    #[error("{}", everspan_client::terminal::escape_lines(&.0.to_string(), 2))]
    Client(crate::api_client::error::ClientError),
    #[error("{}", everspan_client::terminal::escape_lines(&.0.to_string(), 2))]
    Sql(crate::sql::SqlCommandError),
    #[error("{0}")]
    Message(String),
    #[error("cannot write man pages to {}: {reason}", dir.display())]
    Manuals { dir: PathBuf, reason: std::io::Error },
}
