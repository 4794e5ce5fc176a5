//! The errors of the log.

/// Errors of the log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The disk or the file system returned an error. The log keeps the write and retries it.
    #[error("log: {0}")]
    Io(String),
    /// A sync failed, so the state of the disk is unknown. The log writes nothing more until a restart
    /// reopens it.
    #[error("log: {0}; the state of the disk is unknown: check the disk and restart the server")]
    Unsynced(String),
    /// The log's files differ from what was written, or do not match the data in the database.
    #[error("the log is damaged: {0}")]
    Corrupt(String),
    /// The log refused a proposal. See [`crate::LogEvent::Refused`].
    #[error("{0}")]
    Refused(String),
    /// The proposal belongs to a term that has ended. [`crate::LogEvent::Lost`] has already reported the end.
    #[error("Raft term {0} has ended")]
    Stale(u64),
    /// A call or a message is invalid for the Raft group that it addresses.
    #[error("raft: {0}")]
    Raft(String),
}

/// The outcome of a log operation.
pub type Result<T, E = Error> = std::result::Result<T, E>;

impl From<raft::Error> for Error {
    fn from(e: raft::Error) -> Self {
        Error::Raft(e.to_string())
    }
}

impl From<raft_engine::Error> for Error {
    fn from(e: raft_engine::Error) -> Self {
        use raft_engine::Error as E;
        match e {
            E::Io(e) => Error::Io(e.to_string()),
            // Bytes with a valid checksum that do not decode, and missing entries.
            E::Corruption(what) => Error::Corrupt(what),
            E::Codec(e) => Error::Corrupt(e.to_string()),
            E::Protobuf(e) => Error::Corrupt(e.to_string()),
            E::EntryCompacted | E::EntryNotFound => Error::Corrupt("an entry is missing".into()),
            E::InvalidArgument(what) | E::TryAgain(what) => Error::Io(what),
            E::Full => Error::Io("the write is too large for one batch".into()),
            E::Other(e) => Error::Io(e.to_string()),
        }
    }
}
