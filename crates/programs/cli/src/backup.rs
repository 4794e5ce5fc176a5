//! `everspan backup`: continuous backups, and their restore points.

mod choice;
mod executions;
mod list;
pub(crate) mod lost_work;
pub(crate) mod progress;
mod reencrypt;
mod settled;
pub(crate) mod source;
mod status;
mod verify;
pub(crate) mod when;

use clap::{Args, Subcommand};
use everspan_client::connect;

use crate::{
    error::CommandError,
    output::OutputFlags,
    store_args::{self, NewKeyArgs},
};

/// Flags of `everspan backup`.
#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    #[command(flatten)]
    output: OutputFlags,
    /// What to do.
    #[command(subcommand)]
    command: BackupCommand,
}

/// The subcommands of `everspan backup`.
#[derive(Debug, Subcommand)]
enum BackupCommand {
    /// Show the state of a cluster's continuous backup; fails if it needs attention
    Status(status::StatusArgs),
    /// Take over the backup storage from a cluster that is gone; `everspan cluster promote` includes this step
    TakeOver(status::StatusArgs),
    /// List a backup's restore points, its gaps and the clusters that wrote it. Needs no server
    List(list::ListArgs),
    /// Test a backup by restoring it into a temporary node and reading all data. Needs no server
    Verify(verify::VerifyArgs),
    /// Generate a backup encryption key
    NewKey(NewKeyArgs),
    /// Re-encrypt the backup with the first key in the key file, so that you can remove older keys
    Reencrypt(list::ListArgs),
}

/// Runs the command.
pub(crate) fn run(args: &BackupArgs) -> Result<(), CommandError> {
    let output = args.output;
    let ended = match &args.command {
        BackupCommand::Status(args) => args.node.run(status::run(args, output)),
        BackupCommand::TakeOver(args) => args.node.run(status::take_over(args, output)),
        BackupCommand::List(args) => connect::run(list::run(args, output)),
        BackupCommand::Verify(args) => connect::run(verify::run(args, output)),
        BackupCommand::Reencrypt(args) => connect::run(reencrypt::run(args, output)),
        BackupCommand::NewKey(args) => return store_args::new_key(args, output),
    };
    ended.map_err(CommandError::Message)
}
