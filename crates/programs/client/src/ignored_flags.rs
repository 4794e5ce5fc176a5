//! Global flags of the `temporal` command.

use clap::Args;

/// Flags without effect, accepted so that existing command lines work. They concern the configuration files of
/// `temporal`, and output that these commands do not have.
#[derive(Debug, Args)]
pub struct IgnoredGlobalFlags {
    #[arg(long, hide = true, global = true)]
    color: Option<String>,
    #[arg(long, hide = true, global = true)]
    env: Option<String>,
    #[arg(long, hide = true, global = true)]
    env_file: Option<String>,
    #[arg(long, hide = true, global = true)]
    time_format: Option<String>,
    #[arg(long, hide = true, global = true)]
    no_json_shorthand_payloads: bool,
    #[arg(long, hide = true, global = true)]
    disable_config_env: bool,
}
