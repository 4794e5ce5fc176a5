//! Parses the paths that commands write to.

use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser};

/// Refuses a URL, which would become a local folder such as `./s3:/`.
pub(crate) fn parser() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| {
        let is_url = path.to_string_lossy().contains("://");
        if is_url { Err("it takes a local path, not a URL") } else { Ok(path) }
    })
}
