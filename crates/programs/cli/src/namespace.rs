//! The namespace of a command: `--namespace`, or else `TEMPORAL_NAMESPACE`, or else the profile's.
//!
//! The variable never narrows a command that covers all namespaces, so this module reads it, and not `clap`.

use std::{io::Write, sync::OnceLock};

use clap::{Arg, Args, Subcommand, error::ErrorKind};
use everspan_client::connect::NodeArgs;

use crate::output::OutputFlags;

pub(crate) const VARIABLE: &str = "TEMPORAL_NAMESPACE";
const DEFAULT: &str = "default";
static PROFILE_DEFAULT: OnceLock<String> = OnceLock::new();

pub(crate) fn set_profile_default(name: String) {
    let _ = PROFILE_DEFAULT.set(name);
}

/// The variable, or else the profile's namespace.
pub(crate) fn from_environment() -> Option<String> {
    variable().or_else(|| PROFILE_DEFAULT.get().cloned())
}

/// Flags of a group of commands about one namespace.
#[derive(Debug, Args)]
pub(crate) struct NamespaceCommandArgs<C: Subcommand> {
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    #[command(flatten)]
    pub(crate) namespace: NamespaceFlag,
    #[command(flatten)]
    pub(crate) output: OutputFlags,
    #[command(subcommand)]
    pub(crate) command: C,
}

#[derive(Debug, Default, Args)]
pub(crate) struct NamespaceFlag {
    /// Namespace [default: the variable TEMPORAL_NAMESPACE, or else "default"]
    #[arg(long, short = 'n', value_name = "NAME", value_parser = not_blank, global = true)]
    namespace: Option<String>,
}

impl NamespaceFlag {
    /// The flag, or else the variable, or else `default`.
    pub(crate) fn name(&self) -> String {
        self.namespace.clone().or_else(from_environment).unwrap_or_else(|| DEFAULT.to_owned())
    }

    /// The flag, or else the variable. Without both, the process ends as after other missing flags.
    pub(crate) fn name_or_exit(&self) -> String {
        self.namespace.clone().or_else(from_environment).unwrap_or_else(|| {
            let message = format!("--namespace <NAME> is required, unless {VARIABLE} is set\n");
            clap::Error::raw(ErrorKind::MissingRequiredArgument, message).exit()
        })
    }

    /// The flag alone.
    pub(crate) fn flag_value(&self) -> Option<String> {
        self.namespace.clone()
    }

    /// The flag of a command that covers all namespaces without it.
    pub(crate) fn name_or_all(&self) -> Option<String> {
        if self.namespace.is_none() {
            warn_of_all();
        }
        self.namespace.clone()
    }
}

/// The help of a command that uses [`NamespaceFlag::name_or_exit`].
pub(crate) fn without_default(flag: Arg) -> Arg {
    flag.help("Namespace [default: the variable TEMPORAL_NAMESPACE]")
}

/// Refuses what an unset variable of a script leaves behind.
pub(crate) fn not_blank(text: &str) -> Result<String, &'static str> {
    if text.trim().is_empty() { Err("it is empty") } else { Ok(text.to_owned()) }
}

/// An empty variable counts as unset. One that is not Unicode does not, or it would stand for `default`.
pub(crate) fn variable() -> Option<String> {
    let value = std::env::var_os(VARIABLE).filter(|value| !value.is_empty())?;
    Some(value.to_string_lossy().into_owned())
}

/// Warns that the command covers all namespaces, if the variable names one.
pub(crate) fn warn_of_all() {
    if let Some(name) = from_environment() {
        let source = if variable().is_some() { VARIABLE } else { "the profile's namespace" };
        let _ = writeln!(
            std::io::stderr(),
            "warning: {source} is {name:?}, but without --namespace this command covers all namespaces"
        );
    }
}
