//! Commands of `temporal` that test environments of SDKs run with the program that they also start as the
//! server. Names, flags, output and exit codes are those of `temporal`.

use std::{ffi::OsString, io::BufRead};

use clap::{ArgAction, Args, Subcommand};
use everspan_proto::workflowservice::{
    DescribeWorkerDeploymentRequest, SetWorkerDeploymentCurrentVersionRequest,
    workflow_service_client::WorkflowServiceClient,
};
use serde_json::json;
use tonic::Code;
use tonic_health::pb::{
    HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient,
};

use everspan_client::IgnoredGlobalFlags;
use everspan_client::connect::{self, Connection, NodeArgs};
use everspan_client::output::say;

use crate::namespace::NamespaceFlag;
use crate::output::OutputFlags;
use crate::search_attributes::{self, SearchAttributeCommand};

/// The service whose health is checked.
const SERVICE: &str = "temporal.api.workflowservice.v1.WorkflowService";
/// Commands that accept flags before their name, as in `temporal`.
const COMMANDS: &[&[&str]] = &[
    &["server", "start-dev"],
    &["apply"],
    &["archive"],
    &["backup"],
    &["cluster"],
    &["export"],
    &["import"],
    &["keys"],
    &["limits"],
    &["namespace"],
    &["notify"],
    &["operator"],
    &["replay"],
    &["sql"],
    &["stats"],
    &["stuck"],
    &["pause"],
    &["resume"],
    &["top"],
    &["worker"],
    &["workflow"],
    &["activity"],
    &["batch"],
    &["schedule"],
    &["task-queue"],
];
/// Flags with a value that may come before the command.
const EARLY: &[&str] = &[
    "-n",
    "-o",
    "--address",
    "--api-key",
    "--client-connect-timeout",
    "--codec-auth",
    "--codec-endpoint",
    "--codec-header",
    "--color",
    "--command-timeout",
    "--config-file",
    "--env",
    "--env-file",
    "--grpc-meta",
    "--identity",
    "--log-format",
    "--log-level",
    "--namespace",
    "--output",
    "--profile",
    "--time-format",
    "--tls-ca-path",
    "--tls-cert-path",
    "--tls-key-path",
    "--tls-server-name",
];
/// Flags without a value that may come before the command.
const EARLY_SWITCHES: &[&str] = &[
    "--disable-config-env",
    "--disable-config-file",
    "--json",
    "--no-json-shorthand-payloads",
    "--tls",
];

/// Flags of `everspan operator`.
#[derive(Debug, Args)]
#[command(after_help = "`operator namespace` is an alias of `everspan namespace`")]
pub(crate) struct OperatorArgs {
    #[command(flatten)]
    client: ClientArgs,
    #[command(subcommand)]
    command: OperatorCommand,
}

/// The subcommands of `everspan operator`.
#[derive(Debug, Subcommand)]
enum OperatorCommand {
    /// Inspect a server
    Cluster {
        #[command(subcommand)]
        command: OperatorClusterCommand,
    },
    /// Manage search attributes
    #[command(subcommand)]
    SearchAttribute(SearchAttributeCommand),
}

/// The subcommands of `everspan operator cluster`.
#[derive(Debug, Subcommand)]
enum OperatorClusterCommand {
    /// Print SERVING if the server accepts requests, and fail otherwise
    Health,
}

/// Flags of `everspan worker`.
#[derive(Debug, Args)]
pub(crate) struct WorkerArgs {
    #[command(flatten)]
    client: ClientArgs,
    #[command(subcommand)]
    command: WorkerCommand,
}

/// The subcommands of `everspan worker`.
#[derive(Debug, Subcommand)]
enum WorkerCommand {
    /// Change worker deployments
    Deployment {
        #[command(subcommand)]
        command: DeploymentCommand,
    },
}

/// The subcommands of `everspan worker deployment`.
#[derive(Debug, Subcommand)]
enum DeploymentCommand {
    /// Make a version the current one of its deployment: new workflows start on its workers
    SetCurrentVersion(CurrentVersionArgs),
}

/// Flags of `everspan worker deployment set-current-version`.
#[derive(Debug, Args)]
struct CurrentVersionArgs {
    /// Name of the deployment
    #[arg(long, value_name = "NAME")]
    deployment_name: String,
    #[command(flatten)]
    version: VersionArgs,
    /// Accept a version whose workers do not poll all task queues of the current one
    #[arg(long)]
    ignore_missing_task_queues: bool,
    /// Accept a version without workers
    #[arg(long)]
    allow_no_pollers: bool,
    /// Do not ask for confirmation
    #[arg(long, short = 'y')]
    yes: bool,
}

/// A version, or none.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct VersionArgs {
    /// Build ID of the version
    #[arg(long, value_name = "ID")]
    build_id: Option<String>,
    /// Route new workflows to unversioned workers
    #[arg(long)]
    unversioned: bool,
}

/// Flags that all these commands have.
#[derive(Debug, Args)]
struct ClientArgs {
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    namespace: NamespaceFlag,
    /// Identity that the server records for changes [default: everspan:USER]
    #[arg(long, value_name = "TEXT", global = true)]
    identity: Option<String>,
    #[command(flatten)]
    output: OutputFlags,
    #[command(flatten)]
    without_effect: IgnoredGlobalFlags,
    #[arg(long, hide = true, global = true)]
    log_level: Option<String>,
    #[arg(long, hide = true, global = true)]
    log_format: Option<String>,
}

/// Converts a command line of `temporal` to the form of this program, if the command is one of [`COMMANDS`].
/// Moves early flags behind the command, and removes the values of switches. `operator namespace` becomes
/// `namespace`.
pub(crate) fn normalize_command_line(
    line: Vec<OsString>,
    grammar: fn() -> clap::Command,
) -> Vec<OsString> {
    let (mut words, mut early, mut at) = (Vec::new(), Vec::new(), 1);
    while let Some(word) = line.get(at).and_then(|word| word.to_str()) {
        let name = word.split_once('=').map_or(word, |(name, _)| name);
        let is_word = !word.starts_with('-');
        let has_value = EARLY.contains(&name);
        if !is_word && !has_value && !EARLY_SWITCHES.contains(&name) {
            break;
        }
        let len = if has_value && name == word { 2 } else { 1 };
        let Some(taken) = line.get(at..at + len) else { break };
        (if is_word { &mut words } else { &mut early }).extend_from_slice(taken);
        at += len;
    }
    if words.starts_with(&["operator".into(), "namespace".into()]) {
        words.remove(0);
    }
    let is_shared = |command: &&[&str]| {
        words.len() >= command.len()
            && command.iter().zip(&words).all(|(word, given)| given == word)
    };
    if !COMMANDS.iter().any(is_shared) {
        return line;
    }
    // What follows `--` belongs to another program.
    let rest = &line[at..];
    let (own, foreign) =
        rest.split_at(rest.iter().position(|word| word == "--").unwrap_or(rest.len()));
    let flags = without_values(grammar(), &words, early.iter().chain(own));
    line.iter().take(1).chain(&words).chain(&flags).chain(foreign).cloned().collect()
}

/// Rewrites a command's flags: `--switch=true` becomes `--switch`, and `--switch=false` is removed.
fn without_values<'a>(
    mut all: clap::Command,
    words: &[OsString],
    flags: impl Iterator<Item = &'a OsString>,
) -> Vec<OsString> {
    // After this, subcommands know the global flags of their parents.
    all.build();
    let command = words.iter().try_fold(&all, |command, word| command.find_subcommand(word));
    let is_switch = |name: &str| {
        let mut known = command.unwrap_or(&all).get_arguments();
        known.any(|arg| {
            arg.get_long() == Some(name) && matches!(arg.get_action(), ArgAction::SetTrue)
        })
    };
    let plain = |flag: &OsString| {
        let given = flag.to_str().and_then(|flag| flag.strip_prefix("--")?.split_once('='));
        match given.filter(|(name, _)| is_switch(name)) {
            Some((name, "true" | "True" | "TRUE" | "t" | "T" | "1")) => {
                Some(format!("--{name}").into())
            }
            Some((_, "false" | "False" | "FALSE" | "f" | "F" | "0")) => None,
            _ => Some(flag.clone()),
        }
    };
    flags.filter_map(plain).collect()
}

/// Runs `everspan operator`.
///
/// # Errors
/// The message for the user.
pub(crate) fn operator(args: &OperatorArgs) -> Result<(), String> {
    let client = &args.client;
    match &args.command {
        OperatorCommand::Cluster { command: OperatorClusterCommand::Health } => {
            client.node.run(health(client))
        }
        OperatorCommand::SearchAttribute(command) => client.node.run(async {
            let (connection, namespace) = (client.connect().await?, client.namespace.name());
            search_attributes::run(connection, namespace, command, client.output).await
        }),
    }
}

/// Runs `everspan worker`.
///
/// # Errors
/// The message for the user.
pub(crate) fn worker(args: &WorkerArgs) -> Result<(), String> {
    let WorkerCommand::Deployment { command: DeploymentCommand::SetCurrentVersion(version) } =
        &args.command;
    args.client.node.run(set_current_version(&args.client, version))
}

impl ClientArgs {
    async fn connect(&self) -> Result<Connection, String> {
        self.node.connection(false).await.map_err(|e| e.to_string())
    }

    /// The identity that the server records for changes.
    fn identity(&self) -> String {
        self.identity.clone().unwrap_or_else(|| {
            let user = std::env::var("USER").unwrap_or_else(|_| "unknown".into());
            format!("everspan:{user}")
        })
    }
}

async fn health(args: &ClientArgs) -> Result<(), String> {
    let mut client = HealthClient::new(args.connect().await?);
    let request = HealthCheckRequest { service: SERVICE.into() };
    let address = args.node.address();
    let answer = client.check(request).await;
    let answer = answer.map_err(|status| {
        format!("no health check at {address}: {}", connect::message_of(&status))
    })?;
    let status = answer.into_inner().status();
    if status != ServingStatus::Serving {
        return Err(format!(
            "the server at {address} is not accepting requests: {}",
            status.as_str_name()
        ));
    }
    let status = status.as_str_name();
    args.output.show(&json!({ "status": status }), || format!("{status}\n"))
}

async fn set_current_version(
    args: &ClientArgs,
    version: &CurrentVersionArgs,
) -> Result<(), String> {
    let mut client = WorkflowServiceClient::new(args.connect().await?);
    let (namespace, deployment_name) = (args.namespace.name(), version.deployment_name.clone());
    let described = client.describe_worker_deployment(DescribeWorkerDeploymentRequest {
        namespace: namespace.clone(),
        deployment_name: deployment_name.clone(),
    });
    // The update must not overwrite a concurrent change.
    let found = match described.await {
        Ok(found) => found.into_inner(),
        Err(status) if status.code() == Code::NotFound && version.allow_no_pollers => {
            Default::default()
        }
        Err(status) => return Err(connect::message_of(&status)),
    };
    if !version.yes {
        if !args.output.is_text() {
            return Err("with JSON output, this command needs --yes".into());
        }
        let routing = found.worker_deployment_info.unwrap_or_default().routing_config;
        let current = routing.unwrap_or_default().current_deployment_version;
        let current = current.map_or("none".into(), |version| version.build_id);
        say(&format!("The current version of {deployment_name} is {current}. Change it? y/N "));
        let mut answer = String::new();
        std::io::stdin().lock().read_line(&mut answer).map_err(|e| e.to_string())?;
        if !["y", "yes"].contains(&answer.trim().to_ascii_lowercase().as_str()) {
            return Err("the current version stays as it is".into());
        }
    }
    let request = SetWorkerDeploymentCurrentVersionRequest {
        namespace,
        deployment_name,
        build_id: version.version.build_id.clone().unwrap_or_default(),
        conflict_token: found.conflict_token,
        identity: args.identity(),
        ignore_missing_task_queues: version.ignore_missing_task_queues,
        allow_no_pollers: version.allow_no_pollers,
        ..Default::default()
    };
    client
        .set_worker_deployment_current_version(request)
        .await
        .map_err(|status| connect::message_of(&status))?;
    if args.output.is_text() {
        say("Successfully set the current worker deployment version\n");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use clap::{CommandFactory, Parser};

    use super::*;
    use crate::{
        command_line::{Cli, Command},
        output::OutputFormat,
    };

    fn ordered_text(line: &str) -> String {
        let line =
            normalize_command_line(line.split(' ').map(OsString::from).collect(), Cli::command);
        line.join(" ".as_ref()).into_string().unwrap()
    }

    #[test]
    fn temporal_cli_global_flags_are_moved_behind_subcommand() {
        for (given, expected) in [
            (
                "everspan --log-level error server start-dev --port 1",
                "everspan server start-dev --log-level error --port 1",
            ),
            (
                "everspan server --log-format=json start-dev --headless",
                "everspan server start-dev --log-format=json --headless",
            ),
            (
                "everspan -o json operator cluster health",
                "everspan operator cluster health -o json",
            ),
            (
                "everspan server start-dev --headless=true --log-config=false --port=1 --headless=x",
                "everspan server start-dev --headless --port=1 --headless=x",
            ),
            ("everspan -n a replay -- w --json=false", "everspan replay -n a -- w --json=false"),
            // Other commands do not have these flags.
            ("everspan --log-level error dev", "everspan --log-level error dev"),
            ("everspan server --config server", "everspan server --config server"),
            ("everspan --log-level", "everspan --log-level"),
            ("everspan", "everspan"),
        ] {
            assert_eq!(ordered_text(given), expected);
        }
    }

    fn parse_command(line: &str) -> Result<Command, clap::Error> {
        let line =
            normalize_command_line(line.split(' ').map(OsString::from).collect(), Cli::command);
        Cli::try_parse_from(line).map(|cli| cli.command)
    }

    #[test]
    fn cluster_health_accepts_temporal_cli_flags() {
        let line = "everspan operator --address 127.0.0.1:1 cluster health --tls=false --color never \
                    --command-timeout 1m30s -o jsonl";
        let Command::Operator(args) = parse_command(line).unwrap() else { panic!("{line}") };
        assert_eq!(args.client.node.address(), "127.0.0.1:1");
        assert_eq!(args.client.node.command_timeout.as_secs(), 90);
        assert_eq!(
            (args.client.output.format(), args.client.node.tls),
            (OutputFormat::Jsonl, Some(false))
        );
    }

    #[test]
    fn set_current_version_requires_either_build_id_or_unversioned() {
        let set = |flags: &str| {
            parse_command(&format!(
                "everspan worker deployment set-current-version --deployment-name d {flags}"
            ))
        };
        assert!(set("--build-id 1 --yes").is_ok() && set("--unversioned -y").is_ok());
        for flags in ["--yes", "--build-id 1 --unversioned"] {
            assert!(set(flags).unwrap_err().to_string().contains("--unversioned"), "{flags}");
        }
    }
}
