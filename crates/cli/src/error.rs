//! Why a command fails.

use std::path::PathBuf;

/// The process prints it, and ends with exit code 1.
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
    #[error("{0}")]
    Message(String),
    #[error("cannot write man pages to {}: {reason}", dir.display())]
    Manuals { dir: PathBuf, reason: std::io::Error },
}
