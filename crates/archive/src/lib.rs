//! The format of the archive of closed runs.
