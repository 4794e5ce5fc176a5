//! The commands of the program. Each has its flags in its own module.

#[cfg(test)]
mod tests;

use std::path::PathBuf;

use clap::{Parser, Subcommand};
use everspan_dev::{DevArgs, chaos::CheckArgs, test_server::TestServerArgs, web_ui};

use crate::{
    backup::BackupArgs,
    cluster::ClusterArgs,
    import::{ExportArgs, ImportArgs},
    keys::KeysArgs,
    limits::LimitsArgs,
    server::{RecoverArgs, ServerArgs},
    sql::SqlArgs,
    stuck::StuckArgs,
    temporal::{OperatorArgs, WorkerArgs},
    temporal_only,
    workflow::WorkflowArgs,
};

/// The sections of the top-level help. Rarely used commands are in none, and appear there by name only.
const HELP_SECTIONS: [(&str, &[&str]); 3] = [
    ("Server commands", &["dev", "server", "config"]),
    (
        "Workflow commands",
        &[
            "workflow",
            "schedule",
            "activity",
            "batch",
            "task-queue",
            "stats",
            "stuck",
            "pause",
            "resume",
            "sql",
            "replay",
            "import",
            "export",
        ],
    ),
    (
        "Administration commands",
        &[
            "namespace",
            "apply",
            "cluster",
            "top",
            "backup",
            "archive",
            "keys",
            "limits",
            "notify",
            "operator",
        ],
    ),
];

/// Lays out the top-level help, because clap cannot group subcommands.
fn help_template() -> String {
    let all = Command::augment_subcommands(clap::Command::new("everspan"));
    let (header, literal) = (all.get_styles().get_header(), all.get_styles().get_literal());
    let visible = all.get_subcommands().filter(|command| !command.is_hide_set());
    let mut others: Vec<&str> = visible.map(clap::Command::get_name).collect();
    let mut lines = vec!["{about}\n\n{usage-heading} {usage}".to_owned()];
    for (title, names) in HELP_SECTIONS {
        lines.push(format!("\n{header}{title}:{header:#}"));
        for &name in names {
            let about = all.find_subcommand(name).and_then(clap::Command::get_about);
            lines.extend(about.map(|about| format!("  {literal}{name:12}{literal:#}{about}")));
            others.retain(|other| *other != name);
        }
    }
    lines.push(format!("\n{header}Other commands:{header:#} {}, help", others.join(", ")));
    lines.push(format!("\n{header}Options:{header:#}"));
    lines.push("{options}{after-help}".to_owned());
    lines.join("\n")
}

/// A Temporal-compatible workflow server.
#[derive(Debug, Parser)]
#[command(name = "everspan", version, arg_required_else_help = true, after_help = temporal_only::HELP)]
#[command(help_template = help_template())]
pub(crate) struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start a local development server: one node or a small cluster
    Dev(Box<DevArgs>),
    /// Start a node from a configuration file
    Server(ServerArgs),
    /// Start, inspect and manage workflows
    #[command(after_help = temporal_only::WORKFLOW_HELP)]
    Workflow(Box<WorkflowArgs>),
    /// Start workflows at set times
    Schedule(Box<crate::schedule::ScheduleArgs>),
    /// Complete, fail, pause or unpause a pending activity
    Activity(Box<crate::activity::ActivityArgs>),
    /// Inspect, speed up and stop batch jobs
    Batch(Box<crate::batch::BatchArgs>),
    /// Inspect and configure a task queue
    TaskQueue(Box<crate::task_queue::TaskQueueArgs>),
    /// Manage namespaces
    Namespace(Box<crate::namespace_command::ManageNamespacesArgs>),
    /// Make a namespace match a file
    Apply(Box<crate::namespace_file::ApplyArgs>),
    /// Inspect and manage a running cluster
    Cluster(ClusterArgs),
    /// Show the heaviest namespaces, workflows and clients, or what fills the disk
    Top(crate::top::TopArgs),
    /// Inspect and verify backups
    Backup(Box<BackupArgs>),
    /// Manage a namespace's archive of closed workflows
    Archive(crate::archive::ArchiveArgs),
    /// Issue, list and revoke API keys for clients
    Keys(KeysArgs),
    /// Manage the quotas and concurrency limits of namespaces
    Limits(LimitsArgs),
    /// Migrate workflows from a Temporal server, or import history files
    Import(Box<ImportArgs>),
    /// Export workflow histories to JSON files
    Export(Box<ExportArgs>),
    /// Check which workflows your new worker code would break. Exits with 3 if there are any
    Replay(Box<crate::replay::ReplayArgs>),
    /// Run an SQL statement over live and archived runs
    Sql(Box<SqlArgs>),
    /// Show starts, failures and durations by workflow and activity type
    Stats(crate::stats::StatsArgs),
    /// Show stuck executions and their causes. Exits with 3 if there are any
    Stuck(StuckArgs),
    /// Hold all activities of a type or task queue, or all new workflows of a type
    Pause(Box<crate::pause::PauseArgs>),
    /// Release paused work, at once or at a rate
    Resume(Box<crate::pause::ResumeArgs>),
    /// Send webhooks or Slack messages when workflows fail, time out, get stuck or complete
    Notify(Box<crate::notify::NotifyArgs>),
    /// Manage search attributes, and check a server's health
    Operator(Box<OperatorArgs>),
    /// Choose the worker version on which new workflows start
    Worker(Box<WorkerArgs>),
    /// Last resort after losing a majority of replicas: make a stopped node's shards continue without them
    Recover(RecoverArgs),
    /// Print a commented configuration file with every setting and its default
    Config,
    /// Start a time-skipping test server. SDKs start it with the short form `everspan PORT`
    TestServer(TestServerArgs),
    /// Print a shell completion script
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Generate man pages
    Man {
        /// Output directory
        dir: PathBuf,
    },
    /// Run the Web UI until standard input ends
    #[command(name = web_ui::COMMAND, hide = true)]
    AttendWebUi {
        /// Its program
        program: PathBuf,
    },
    /// Pause a process until the time is over, or standard input ends
    #[command(name = everspan_dev::PAUSE_COMMAND, hide = true)]
    PauseProcess {
        /// ID of the process
        pid: i32,
        /// For how long, in milliseconds
        millis: u64,
        /// Let it run briefly at intervals
        #[arg(long)]
        stutter: bool,
    },
    /// Run a temporary node until standard input ends
    #[command(name = crate::scratch::COMMAND, hide = true)]
    ScratchNode,
    /// Check that no acknowledged write is lost
    #[command(hide = true)]
    CheckAcknowledged(CheckArgs),
}
