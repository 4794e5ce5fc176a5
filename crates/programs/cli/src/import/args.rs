//! The flags of `everspan import` and `everspan export`.

use std::path::PathBuf;

use clap::{Args, ValueEnum, builder::BoolishValueParser};
use everspan_import::{DuplicateRunPolicy, Options};

use everspan_client::connect::NodeArgs;

use super::destination::DestinationFlags;
use crate::namespace::{self, NamespaceFlag};
use crate::output::OutputFlags;

/// Defines the flags for one of the two servers of an import.
macro_rules! side {
    ($(#[$doc:meta])* $name:ident, $flag:literal, $address:literal, $variable:literal) => {
        $(#[$doc])*
        #[derive(Debug, Default, Args)]
        pub(crate) struct $name {
            #[doc = $address]
            #[arg(id = concat!($flag, "-address"), long = $flag, value_name = "HOST:PORT")]
            pub(crate) address: Option<String>,
            #[arg(help = concat!("Like --api-key, for the --", $flag, " server"))]
            #[arg(
                id = concat!($flag, "-api-key"), long = concat!($flag, "-api-key"), value_name = "KEY",
                env = concat!("EVERSPAN_", $variable, "_API_KEY"), hide_env_values = true
            )]
            pub(crate) api_key: Option<String>,
            #[arg(help = concat!("Like --tls, for the --", $flag, " server"))]
            #[arg(
                id = concat!($flag, "-tls"), long = concat!($flag, "-tls"), value_name = "BOOL",
                num_args = 0..=1, require_equals = true, default_missing_value = "true",
                value_parser = BoolishValueParser::new()
            )]
            pub(crate) tls: Option<bool>,
            #[arg(help = concat!("Like --tls-ca-path, for the --", $flag, " server"))]
            #[arg(
                id = concat!($flag, "-tls-ca-path"), long = concat!($flag, "-tls-ca-path"),
                value_name = "FILE"
            )]
            pub(crate) tls_ca_path: Option<PathBuf>,
            #[arg(help = concat!("Like --tls-cert-path, for the --", $flag, " server"))]
            #[arg(
                id = concat!($flag, "-tls-cert-path"), long = concat!($flag, "-tls-cert-path"),
                value_name = "FILE", requires = concat!($flag, "-tls-key-path")
            )]
            pub(crate) tls_cert_path: Option<PathBuf>,
            /// Private key of the client certificate
            #[arg(
                id = concat!($flag, "-tls-key-path"), long = concat!($flag, "-tls-key-path"),
                value_name = "FILE", requires = concat!($flag, "-tls-cert-path")
            )]
            pub(crate) tls_key_path: Option<PathBuf>,
            #[arg(help = concat!("Like --tls-server-name, for the --", $flag, " server"))]
            #[arg(
                id = concat!($flag, "-tls-server-name"), long = concat!($flag, "-tls-server-name"),
                value_name = "NAME"
            )]
            pub(crate) tls_server_name: Option<String>,
        }

        impl $name {
            /// The flags in the form of other commands.
            fn node(&self) -> NodeArgs {
                NodeArgs {
                    address: self.address.clone().unwrap_or_default(),
                    api_key: self.api_key.clone(),
                    tls: self.tls,
                    tls_ca_path: self.tls_ca_path.clone(),
                    tls_cert_path: self.tls_cert_path.clone(),
                    tls_key_path: self.tls_key_path.clone(),
                    tls_server_name: self.tls_server_name.clone(),
                    ..NodeArgs::default()
                }
            }
        }
    };
}

side!(
    /// The old server.
    FromArgs,
    "from",
    "gRPC address of the old server, whose workflows are migrated",
    "FROM"
);
side!(
    /// This server.
    ToArgs,
    "to",
    "gRPC address of any node of the new server, like --address. With --to or --from, profiles and the TEMPORAL_* connection variables are ignored",
    "TO"
);

/// Flags of `everspan import`.
#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// History files or directories to import, as written by `everspan export` or
    /// `temporal workflow show --output json`. Closed runs stay closed. Open runs are imported read-only, without
    /// timers or tasks
    #[arg(
        value_name = "FILE",
        conflicts_with = "from-address",
        required_unless_present = "from-address"
    )]
    pub(crate) files: Vec<PathBuf>,
    /// Resume the open runs from the files. They must not be running on any other server
    #[arg(long, requires = "files")]
    pub(crate) begin: bool,
    #[command(flatten)]
    pub(crate) from: FromArgs,
    #[command(flatten)]
    pub(crate) to: ToArgs,
    #[command(flatten)]
    connection: DestinationFlags,
    /// Namespace; repeatable [default: all on the source server; for files, the variable TEMPORAL_NAMESPACE, or else
    /// "default"]
    #[arg(long, short = 'n', value_name = "NAME", value_parser = namespace::not_blank)]
    pub(crate) namespace: Vec<String>,
    /// Only workflows that match this filter, with their parents and children
    #[arg(long, short = 'q', value_name = "FILTER", requires = "from-address")]
    pub(crate) query: Option<String>,
    /// Activity type that another service completes by token or ID; repeatable. Workflows that wait for it are
    /// migrated at once, and that service must then use the new address
    #[arg(long, value_name = "TYPE", requires = "from-address")]
    pub(crate) async_activity: Vec<String>,
    /// Dry run: report what can and cannot be migrated
    #[arg(long, requires = "from-address")]
    pub(crate) plan: bool,
    /// With --plan: exit with 1 if a workflow or a schedule cannot be migrated
    #[arg(long, requires = "plan", conflicts_with_all = ["undo", "verify"])]
    pub(crate) strict: bool,
    /// Return workflows to the source server, unless they have made progress here
    #[arg(long, requires = "from-address", conflicts_with = "plan")]
    pub(crate) undo: bool,
    /// Only compare the two servers, as every migration does at its end
    #[arg(long, requires = "from-address", conflicts_with_all = ["plan", "undo"])]
    pub(crate) verify: bool,
    /// What to do if a client starts an already migrated workflow again on the source server: terminate the duplicate
    /// (end), migrate it if the first run has closed (run), or terminate the first run and migrate the duplicate
    /// (replace) [default: end retries of the same start, and report ambiguous cases]
    #[arg(long, value_name = "WHAT", requires = "from-address", conflicts_with = "undo")]
    pub(crate) twins: Option<DuplicateRunFlag>,
    /// Migrate workflows even if they have fields that this release does not know, and drop those fields
    #[arg(long, requires = "from-address")]
    pub(crate) drop_unknown_fields: bool,
    /// Maximum requests per second to the source server; 0 is unlimited
    #[arg(long, value_name = "N", default_value_t = 200)]
    pub(crate) rate: u32,
    #[command(flatten)]
    pub(crate) output: OutputFlags,
}

/// Values of `--twins`.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum DuplicateRunFlag {
    /// Terminate the duplicate, and forward its signals to the migrated workflow if that is open
    End,
    /// Migrate the duplicate as a new run, if the migrated workflow has closed
    Run,
    /// Migrate the duplicate as a new run, and terminate the migrated workflow if that is open
    Replace,
}

impl ImportArgs {
    /// The server to migrate from.
    pub(super) fn source(&self) -> Result<NodeArgs, String> {
        let client_connect_timeout = self.connection.with_variables.client_connect_timeout;
        let node = NodeArgs { client_connect_timeout, ..self.from.node() };
        if node.address.is_empty() { Err("--from needs an address".into()) } else { Ok(node) }
    }

    /// The server to import into.
    pub(super) fn destination(&self) -> Result<NodeArgs, String> {
        let reads_variables = self.from.address.is_none() && self.to.address.is_none();
        self.connection.merge(self.to.node(), reads_variables)
    }

    pub(super) fn options(&self) -> Options {
        let duplicate_runs = match self.twins {
            None => DuplicateRunPolicy::Unspecified,
            Some(DuplicateRunFlag::End) => DuplicateRunPolicy::End,
            Some(DuplicateRunFlag::Run) => DuplicateRunPolicy::Run,
            Some(DuplicateRunFlag::Replace) => DuplicateRunPolicy::Replace,
        };
        Options {
            duplicate_runs,
            drops_unknown_fields: self.drop_unknown_fields,
            async_activities: self.async_activity.clone(),
        }
    }

    pub(super) fn mode(&self) -> Mode {
        match (self.plan, self.verify, self.undo) {
            (true, ..) => Mode::Plan,
            (_, true, _) => Mode::Verify,
            (.., true) => Mode::Undo,
            _ => Mode::Move,
        }
    }
}

/// What an import from a server does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    Plan,
    Move,
    Verify,
    Undo,
}

/// Flags of `everspan export`.
#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    /// File for the history of one workflow, or directory for several
    #[arg(value_name = "PATH", value_parser = crate::local_path::parser())]
    pub(crate) to: PathBuf,
    /// Which server to ask.
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    #[command(flatten)]
    pub(crate) namespace: NamespaceFlag,
    /// Write the history of this workflow
    #[arg(long, short = 'w', value_name = "ID", conflicts_with = "query")]
    pub(crate) workflow_id: Option<String>,
    /// Write the history of this run [default: the latest]
    #[arg(long, short = 'r', value_name = "ID", requires = "workflow_id")]
    pub(crate) run_id: Option<String>,
    /// Write the histories of all workflows that match this filter [default: all]
    #[arg(long, short = 'q', value_name = "FILTER")]
    pub(crate) query: Option<String>,
    /// Find the workflows in the namespace's archive
    #[arg(long, conflicts_with = "workflow_id")]
    pub(crate) archived: bool,
    /// Maximum requests per second; 0 is unlimited
    #[arg(long, value_name = "N", default_value_t = 200)]
    pub(crate) rate: u32,
    #[command(flatten)]
    pub(crate) output: OutputFlags,
}
