//! Commands, flags and variables that only `temporal` has. Users who type them learn where to find them.

use std::{ffi::OsString, path::PathBuf};

use clap::error::{ContextKind, ContextValue, ErrorKind};

/// Ends the help of the program.
pub(crate) const HELP: &str = "\
Nexus endpoints, standalone activities and most work on worker deployments need the `temporal` command
(https://docs.temporal.io/cli). It works with this server.";

/// Ends the help of `everspan workflow`.
pub(crate) const WORKFLOW_HELP: &str = "\
Flags have the same names as in `temporal workflow`, and the few that are missing are refused by name. Trace
and update-with-start need the `temporal` command (https://docs.temporal.io/cli). It works with this server.";

/// A command of both programs, and the subcommands that only `temporal` has.
const COMMANDS: &[(&str, &str)] = &[
    ("", "env nexus"),
    ("activity", "cancel count describe execute list reset result start terminate update-options"),
    ("config", "delete delete-profile get list set"),
    ("operator", "nexus"),
    ("operator cluster", "describe list remove system upsert"),
    ("operator search-attribute", "remove"),
    ("schedule", "list-matching-times"),
    (
        "task-queue",
        "config get-build-id-reachability get-build-ids list-partition update-build-ids versioning",
    ),
    ("worker", "describe list"),
    (
        "worker deployment",
        "create create-version delete delete-version describe describe-version list manager-identity \
         set-ramping-version update-version-metadata",
    ),
    (
        "workflow",
        "execute-update-with-start fix-history-json metadata start-update-with-start trace update-options",
    ),
    ("workflow update", "describe result start"),
    ("workflow reset", "with-workflow-update-options"),
];

/// Commands whose flags are those of `temporal`.
const SHARED: [&str; 8] =
    ["activity", "batch", "namespace", "operator", "schedule", "task-queue", "worker", "workflow"];

/// Flags of `temporal` that some of [`SHARED`] lack.
const FLAGS: &str = "--client-authority --codec-auth --codec-endpoint --codec-header \
    --disable-config-env --env --env-file --headers --log-format --log-level --tls-ca-data \
    --tls-cert-data --tls-disable-host-verification --tls-key-data --active-cluster --cluster --global \
    --namespace-id --promote-global --replication-state --really-long --disable-stats --legacy-mode \
    --partitions-legacy --report-config --report-reachability --select-all-active --select-build-id \
    --select-unversioned --task-queue-type-legacy";

/// Variables that choose a server or change what is sent. To ignore one would be a risk.
const VARIABLES: [&str; 6] = [
    "TEMPORAL_CLIENT_AUTHORITY",
    "TEMPORAL_ENV",
    "TEMPORAL_TLS_CLIENT_CERT_DATA",
    "TEMPORAL_TLS_CLIENT_KEY_DATA",
    "TEMPORAL_TLS_DISABLE_HOST_VERIFICATION",
    "TEMPORAL_TLS_SERVER_CA_CERT_DATA",
];

/// The error for something that only `temporal` has.
pub(crate) fn message(what: &str) -> String {
    format!(
        "everspan does not have {what}. Use the `temporal` command for that: it works with this server \
         (https://docs.temporal.io/cli)"
    )
}

/// Replaces the error about an unknown word of `line`, if `temporal` knows that word.
pub(crate) fn explain(error: clap::Error, line: &[OsString]) -> clap::Error {
    let unknown = match error.kind() {
        ErrorKind::InvalidSubcommand => error.get(ContextKind::InvalidSubcommand),
        ErrorKind::UnknownArgument => error.get(ContextKind::InvalidArg),
        _ => None,
    };
    let Some(ContextValue::String(unknown)) = unknown else { return error };
    let words = line.iter().skip(1).filter_map(|word| word.to_str());
    let words: Vec<&str> = words.filter(|word| *word != "help").collect();
    match unsupported_feature(&words, unknown) {
        Some(what) => clap::Error::raw(error.kind(), message(&what) + "\n"),
        None => error,
    }
}

fn unsupported_feature(words: &[&str], unknown: &str) -> Option<String> {
    let has = |list: &str| list.split(' ').any(|word| word == unknown);
    if has(FLAGS) && SHARED.contains(words.first()?) {
        return Some(format!("the flag {unknown} here"));
    }
    let before = &words[..words.iter().position(|word| *word == unknown)?];
    let is_below = |parent: &str| match parent {
        "" => before.is_empty(),
        _ => before.starts_with(&parent.split(' ').collect::<Vec<_>>()),
    };
    let (parent, _) = COMMANDS.iter().rfind(|(parent, own)| is_below(parent) && has(own))?;
    Some(format!("`temporal {}`", format!("{parent} {unknown}").trim_start()))
}

/// Fails if a variable or a flag chooses the connection in a way that only `temporal` has. `is_given` takes a flag's ID.
pub(crate) fn check_connection(is_given: impl Fn(&str) -> bool) -> Result<(), String> {
    let is_set = |name: &&str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    if let Some(name) = VARIABLES.into_iter().find(is_set) {
        return Err(message(&format!("the variable {name}, which is set")));
    }
    if is_given("env") || is_given("env_file") {
        return Err(message("the flags --env and --env-file"));
    }
    let mut variables = ["TEMPORAL_ADDRESS", "TEMPORAL_NAMESPACE", "TEMPORAL_PROFILE"].into_iter();
    match variables.find(is_set).filter(|_| is_given("disable_config_env")) {
        Some(name) => Err(message(&format!("the flag --disable-config-env, and {name} is set"))),
        None => Ok(()),
    }
}

fn directory(variable: &str) -> Option<PathBuf> {
    std::env::var_os(variable).filter(|dir| !dir.is_empty()).map(PathBuf::from)
}

/// Where `temporal` keeps its profiles.
pub(crate) fn profiles_file() -> Option<PathBuf> {
    let below_home = |path| directory("HOME").map(|home| home.join(path));
    let base = match cfg!(target_os = "macos") {
        true => below_home("Library/Application Support"),
        false => directory("XDG_CONFIG_HOME").or_else(|| below_home(".config")),
    };
    Some(base?.join("temporalio/temporal.toml"))
}

/// The file of `temporal env`, if it has a default environment with this key.
pub(crate) fn file_with_default_environment(key: &str) -> Option<PathBuf> {
    let file = directory("HOME")?.join(".config/temporalio/temporal.yaml");
    let text = std::fs::read_to_string(&file).ok()?;
    let indent = |line: &str| line.len() - line.trim_start().len();
    let mut lines = text.lines();
    let head = lines.find(|line| line.trim() == "default:")?;
    let mut own = lines.take_while(|line| indent(line) > indent(head));
    own.any(|line| line.trim_start().split_once(':').is_some_and(|(name, _)| name == key))
        .then_some(file)
}
