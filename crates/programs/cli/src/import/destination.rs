//! The server that an import writes to: the shared connection flags, or their `--to` forms.

use clap::{ArgMatches, Args, Command, FromArgMatches, parser::ValueSource};
use everspan_client::connect::NodeArgs;

/// The shared connection flags, with and without the values of `TEMPORAL_*` variables.
#[derive(Debug)]
pub(crate) struct DestinationFlags {
    pub(super) with_variables: NodeArgs,
    typed: NodeArgs,
}

impl DestinationFlags {
    /// Merges these flags with `to`, the `--to` flags.
    ///
    /// Without `reads_variables`, only the command line counts. During a migration the variables usually describe the
    /// old server, whose credentials must not reach another one.
    pub(super) fn merge(&self, to: NodeArgs, reads_variables: bool) -> Result<NodeArgs, String> {
        let base = if reads_variables { &self.with_variables } else { &self.typed }.clone();
        let address = match (to.address.is_empty(), base.address.is_empty()) {
            (false, false) => return Err("--to and --address mean the same: give only one".into()),
            (true, true) if !reads_variables => {
                return Err("--to needs an address: that of the server to import into".into());
            }
            (false, true) => to.address,
            (true, _) => base.address,
        };
        Ok(NodeArgs {
            address,
            api_key: self.typed.api_key.clone().or(to.api_key).or(base.api_key),
            tls: to.tls.or(base.tls),
            tls_ca_path: to.tls_ca_path.or(base.tls_ca_path),
            tls_cert_path: to.tls_cert_path.or(base.tls_cert_path),
            tls_key_path: to.tls_key_path.or(base.tls_key_path),
            tls_server_name: to.tls_server_name.or(base.tls_server_name),
            ..base
        })
    }
}

impl FromArgMatches for DestinationFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let with_variables = NodeArgs::from_arg_matches(matches)?;
        let is_typed = |id: &str| matches.value_source(id) == Some(ValueSource::CommandLine);
        let all = with_variables.clone();
        let typed = NodeArgs {
            address: if is_typed("address") { all.address } else { String::new() },
            api_key: all.api_key.filter(|_| is_typed("api_key")),
            tls: all.tls.filter(|_| is_typed("tls")),
            tls_ca_path: all.tls_ca_path.filter(|_| is_typed("tls_ca_path")),
            tls_cert_path: all.tls_cert_path.filter(|_| is_typed("tls_cert_path")),
            tls_key_path: all.tls_key_path.filter(|_| is_typed("tls_key_path")),
            tls_server_name: all.tls_server_name.filter(|_| is_typed("tls_server_name")),
            grpc_meta: if is_typed("grpc_meta") { all.grpc_meta } else { Vec::new() },
            variable_headers: Vec::new(),
            ..all
        };
        Ok(Self { with_variables, typed })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for DestinationFlags {
    fn augment_args(command: Command) -> Command {
        NodeArgs::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        NodeArgs::augment_args_for_update(command)
    }
}
