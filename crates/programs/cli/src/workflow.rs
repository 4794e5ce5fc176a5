//! `everspan workflow`: daily work on workflows. Flags and JSON are those of `temporal workflow`.

pub(crate) mod batch;
mod changes;
mod delete;
mod describe;
mod erase;
mod history;
mod list;
mod outcome;
mod pause;
mod query;
mod reset;
mod reset_warnings;
mod retry;
mod show;
mod signal_with_start;
mod start;
mod update;

use clap::Subcommand;

use crate::api_client::{self, ApiCommandArgs, error, flags, input, json, printer, session, text};
use error::Result;
use flags::RunFlags;
use session::Session;

/// Flags of `everspan workflow`.
pub(crate) type WorkflowArgs = ApiCommandArgs<WorkflowCommand>;

#[derive(Debug, Subcommand)]
pub(crate) enum WorkflowCommand {
    /// List workflows
    List(list::ListFlags),
    /// Count workflows
    Count(list::CountFlags),
    /// Show the state of a workflow: what it waits for, why it is stuck, or how it ended
    Describe(describe::DescribeFlags),
    /// Show the history of a workflow
    Show(show::ShowFlags),
    /// Start a workflow
    Start(start::StartFlags),
    /// Start a workflow and wait for its result. Exits with 1 unless it completes successfully
    Execute(start::ExecuteFlags),
    /// Wait for the result of a workflow. Exits with 1 unless it completes successfully
    Result(RunFlags),
    /// Send a signal to a workflow, or to all that match a filter
    Signal(changes::SignalFlags),
    /// Send a signal to a workflow, and start it first if it is not running
    SignalWithStart(signal_with_start::SignalWithStartFlags),
    /// Send an update to a workflow
    #[command(subcommand)]
    Update(update::UpdateCommand),
    /// Query a workflow
    Query(query::QueryFlags),
    /// Show a workflow's stack trace
    Stack(query::QueryTarget),
    /// Pause a workflow: workers get none of its tasks. Its run and execution timeouts keep running
    Pause(pause::PauseFlags),
    /// Let a paused workflow continue
    Unpause(pause::PauseFlags),
    /// Request the cancellation of a workflow, or of all that match a filter
    Cancel(changes::CancelFlags),
    /// Terminate a workflow, or all that match a filter
    Terminate(flags::TargetFlags),
    /// Run a workflow again from an earlier point, or all that match a filter
    Reset(reset::ResetFlags),
    /// Retry a workflow from its point of failure, or all that match a filter. Exits with 1 if any
    /// was not retried
    Retry(retry::RetryFlags),
    /// Delete a run, or all that match a filter. The archive keeps its copy hidden for a grace period
    Delete(delete::DeleteFlags),
    /// Erase runs immediately and permanently, including deleted runs that are still in the archive
    Erase(erase::EraseFlags),
}

/// Runs the command.
pub(crate) fn run(args: &WorkflowArgs) -> Result<()> {
    api_client::run(&args.common, async |session| dispatch(session, &args.command).await)
}

async fn dispatch(session: &Session<'_>, command: &WorkflowCommand) -> Result<()> {
    match command {
        WorkflowCommand::List(flags) => list::list(session, flags).await,
        WorkflowCommand::Count(flags) => list::count(session, flags).await,
        WorkflowCommand::Describe(flags) => describe::describe(session, flags).await,
        WorkflowCommand::Show(flags) => show::show(session, flags).await,
        WorkflowCommand::Start(flags) => start::start(session, flags).await,
        WorkflowCommand::Execute(flags) => start::execute(session, flags).await,
        WorkflowCommand::Result(flags) => outcome::result(session, flags).await,
        WorkflowCommand::Signal(flags) => changes::signal(session, flags).await,
        WorkflowCommand::SignalWithStart(flags) => signal_with_start::send(session, flags).await,
        WorkflowCommand::Update(update::UpdateCommand::Execute(flags)) => {
            update::execute(session, flags).await
        }
        WorkflowCommand::Query(flags) => query::query(session, flags).await,
        WorkflowCommand::Stack(flags) => query::stack(session, flags).await,
        WorkflowCommand::Pause(flags) => pause::pause(session, flags).await,
        WorkflowCommand::Unpause(flags) => pause::unpause(session, flags).await,
        WorkflowCommand::Cancel(flags) => changes::cancel(session, flags).await,
        WorkflowCommand::Terminate(flags) => changes::terminate(session, flags).await,
        WorkflowCommand::Reset(flags) => reset::reset(session, flags).await,
        WorkflowCommand::Retry(flags) => retry::retry(session, flags).await,
        WorkflowCommand::Delete(flags) => delete::delete(session, flags).await,
        WorkflowCommand::Erase(flags) => erase::erase(session, flags).await,
    }
}
