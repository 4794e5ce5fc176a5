//! `everspan PORT`: a test server with time skipping. SDKs start it in the same way as Temporal's own test
//! server. `everspan dev --time-skipping` does the same.

use std::ffi::OsString;

use clap::Args;

use crate::{args::DevArgs, fault_args::FaultArgs};
use everspan_config::{LogFormat, LogLevel, NamespaceName, SearchAttribute};

/// The subcommand that a bare port number selects.
const COMMAND: &str = "test-server";

/// Flags of `everspan PORT`.
#[derive(Debug, Args)]
pub struct TestServerArgs {
    /// Port of the gRPC API
    port: u16,
    /// Skip time from the start, without waiting for a client to unlock time skipping
    #[arg(long)]
    enable_time_skipping: bool,
    /// Port of the HTTP API; 0 selects a free one
    #[arg(long, value_name = "PORT", default_value_t = 0)]
    http_port: u16,
    /// Register this namespace in addition to `default`; repeatable
    #[arg(long, short = 'n', value_name = "NAME", value_parser = NamespaceName::parse)]
    namespace: Vec<NamespaceName>,
    /// Register this search attribute; repeatable
    #[arg(long, value_name = "NAME=TYPE", value_parser = SearchAttribute::parse)]
    search_attribute: Vec<SearchAttribute>,
    /// Log level or filter
    #[arg(long, value_name = "FILTER", default_value = "warn", value_parser = LogLevel::parse)]
    log_level: LogLevel,
    /// Faults for clients and workers
    #[command(flatten)]
    faults: FaultArgs,
}

impl TestServerArgs {
    /// Converts the flags to those of `everspan dev`.
    pub fn translate(&self) -> DevArgs {
        DevArgs {
            time_skipping: true,
            time_locks: u32::from(!self.enable_time_skipping),
            nodes: 1,
            port: Some(self.port),
            http_port: Some(self.http_port),
            namespace: self.namespace.clone(),
            search_attribute: self.search_attribute.clone(),
            log_format: Some(LogFormat::Pretty),
            log_level: Some(self.log_level.clone()),
            faults: self.faults.clone(),
            ..DevArgs::default()
        }
    }
}

/// Inserts the subcommand if the command line begins with a port.
pub fn with_subcommand(line: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut line: Vec<OsString> = line.into_iter().collect();
    let first = line.get(1).and_then(|word| word.to_str());
    if first.is_some_and(|word| !word.is_empty() && word.bytes().all(|b| b.is_ascii_digit())) {
        line.insert(1, COMMAND.into());
    }
    line
}
