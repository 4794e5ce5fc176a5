//! `everspan server start-dev`: the flags of the `temporal` command of that name, which SDKs use to
//! start a server for tests, and people type by hand.
//!
//! Each flag keeps its meaning. [`TranslatedSettings`] translates Temporal's dynamic settings.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use everspan_listen::Address;
use serde_json::Value;

use crate::{
    addresses::host,
    args::{CONFIG_VARIABLE, DevArgs},
    fault_args::FaultArgs,
    web_ui::WebUiArgs,
};
use everspan_client::IgnoredGlobalFlags;
use everspan_config::{LogFormat, LogLevel, NamespaceName, SearchAttribute, TranslatedSettings};

/// Flags of `everspan server start-dev`.
#[derive(Debug, Args)]
pub struct StartDevArgs {
    /// Data directory; without it, the server keeps no data
    #[arg(long, short = 'f', value_name = "PATH")]
    db_filename: Option<PathBuf>,
    /// Register this namespace in addition to `default`; repeatable
    #[arg(long, short = 'n', value_name = "NAME", value_parser = NamespaceName::parse)]
    namespace: Vec<NamespaceName>,
    /// Port of the gRPC API
    #[arg(long, short = 'p', default_value_t = 7233)]
    port: u16,
    /// Port of the HTTP API; 0 selects a free one
    #[arg(long, value_name = "PORT", default_value_t = 0)]
    http_port: u16,
    /// Port of `/metrics`, which is always the port of the HTTP API
    #[arg(long, value_name = "PORT", default_value_t = 0)]
    metrics_port: u16,
    /// IP address or host name to listen on
    #[arg(long, value_name = "ADDRESS", default_value = "localhost", value_parser = host)]
    ip: Address,
    /// Register this search attribute; repeatable
    #[arg(long, value_name = "NAME=TYPE", value_parser = SearchAttribute::parse)]
    search_attribute: Vec<SearchAttribute>,
    /// Temporal dynamic configuration value, in JSON; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = dynamic)]
    dynamic_config_value: Vec<(String, Value)>,
    /// Log level
    #[arg(long, value_name = "LEVEL", value_enum, default_value = "warn")]
    log_level: Level,
    /// Log format
    #[arg(long, value_name = "FORMAT", value_enum, default_value = "text")]
    log_format: Format,
    /// Print the configuration to standard error
    #[arg(long)]
    log_config: bool,
    /// Skip time, as with `everspan dev --time-skipping` (Everspan only)
    #[arg(long, conflicts_with = "db_filename")]
    time_skipping: bool,
    /// Configuration file, which also sets the HTTP port unless a flag does (Everspan only)
    #[arg(long, value_name = "FILE", env = CONFIG_VARIABLE)]
    config: Option<PathBuf>,
    #[command(flatten)]
    faults: FaultArgs,
    #[command(flatten)]
    web_ui: WebUiArgs,
    #[command(flatten)]
    unneeded: IgnoredFlags,
}

/// Flags without effect, accepted so that existing command lines work. They concern the real server's
/// database, or other commands.
#[derive(Debug, Args)]
struct IgnoredFlags {
    #[arg(long, hide = true)]
    sqlite_pragma: Vec<String>,
    #[arg(long, short = 'o', hide = true)]
    output: Option<String>,
    #[arg(long, hide = true)]
    command_timeout: Option<String>,
    #[arg(long, hide = true)]
    client_connect_timeout: Option<String>,
    #[arg(long = "config-file", hide = true)]
    ignored_config_file: Option<String>,
    #[arg(long = "profile", hide = true)]
    ignored_profile: Option<String>,
    #[arg(long = "disable-config-file", hide = true)]
    ignored_disable_config_file: bool,
    #[command(flatten)]
    without_effect: IgnoredGlobalFlags,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Level {
    Debug,
    Info,
    Warn,
    Error,
    Never,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Format {
    #[value(alias = "pretty")]
    Text,
    Json,
}

/// Parses a key and a JSON value. Any other value is taken as text.
fn dynamic(text: &str) -> Result<(String, Value), String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    if key.is_empty() {
        return Err("expected KEY=VALUE".into());
    }
    let value = serde_json::from_str(value).unwrap_or_else(|_| Value::String(value.into()));
    Ok((key.into(), value))
}

/// The flags of `start-dev`, translated to those of this server.
pub struct StartDev {
    /// The equivalent flags of `everspan dev`.
    pub dev: DevArgs,
    /// Settings, as environment variables.
    pub(crate) settings: Vec<(String, String)>,
    /// Warnings about flags that have no effect here, but would matter on the real server.
    pub(crate) warnings: Vec<String>,
    /// True if the configuration should be printed.
    pub(crate) log_config: bool,
    /// The dynamic key from which each setting comes.
    pub(crate) origins: std::collections::BTreeMap<String, String>,
    /// Flags of the Web UI.
    pub(crate) web_ui: WebUiArgs,
}

impl StartDevArgs {
    /// Converts the flags to those of `everspan dev`, and to settings.
    pub fn translate(&self) -> StartDev {
        let TranslatedSettings { settings, unused, origins, .. } =
            TranslatedSettings::new(&self.dynamic_config_value);
        let mut warnings: Vec<_> =
            unused.iter().map(|key| format!("--dynamic-config-value {key}")).collect();
        let http_port = match (self.http_port, self.metrics_port) {
            (0, metrics) => metrics,
            (http, metrics) => {
                if metrics != 0 && metrics != http {
                    warnings.push(format!(
                        "--metrics-port {metrics} has no effect: /metrics is on the HTTP port, {http}"
                    ));
                }
                http
            }
        };
        let (codec, unknown) = self.web_ui.for_builtin_ui();
        warnings.extend(unknown);
        let level = match self.log_level {
            Level::Debug => "debug",
            Level::Info => "info",
            Level::Warn => "warn",
            Level::Error => "error",
            Level::Never => "off",
        };
        let dev = DevArgs {
            data_dir: self.db_filename.clone(),
            ephemeral: self.db_filename.is_none(),
            time_skipping: self.time_skipping,
            ip: Some(self.ip.clone()),
            nodes: 1,
            port: Some(self.port),
            // A health check finds the port in the file.
            http_port: (http_port != 0 || self.config.is_none()).then_some(http_port),
            config: self.config.clone(),
            namespace: self.namespace.clone(),
            search_attribute: self.search_attribute.clone(),
            log_format: Some(match self.log_format {
                Format::Text => LogFormat::Pretty,
                Format::Json => LogFormat::Json,
            }),
            log_level: LogLevel::parse(level).ok(),
            faults: self.faults.clone(),
            ..DevArgs::default()
        };
        let web_ui = self.web_ui.clone();
        let settings = settings.into_iter().chain(codec).collect();
        StartDev { dev, settings, origins, warnings, log_config: self.log_config, web_ui }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: StartDevArgs,
    }

    fn translate_flags(flags: &[&str]) -> StartDev {
        let line = ["start-dev"].iter().chain(flags);
        Line::try_parse_from(line).unwrap_or_else(|e| panic!("{e}")).args.translate()
    }

    #[test]
    fn start_dev_accepts_flags_passed_by_sdks_without_warnings() {
        let given = translate_flags(&[
            "--port",
            "1",
            "--namespace",
            "default",
            "--ip",
            "127.0.0.1",
            "--log-format",
            "pretty",
            "--log-level",
            "warn",
            "--dynamic-config-value",
            "frontend.enableServerVersionCheck=false",
            "--headless",
        ]);
        assert!(given.warnings.is_empty() && given.settings.is_empty());
        assert!(given.dev.ephemeral);
        let config = given.dev.config([]).unwrap();
        assert_eq!((config.grpc.address.port(), config.http.address.port()), (1, 0));
    }

    #[test]
    fn dynamic_config_values_are_applied_or_warned_about() {
        let given = translate_flags(&[
            "--dynamic-config-value",
            "limit.blobSize.error=1000000",
            "--dynamic-config-value",
            "LIMIT.maxIDLength=70",
            "--dynamic-config-value",
            "history.somethingElse=\"x\"",
        ]);
        let config = given.dev.config(given.settings).unwrap();
        assert_eq!((config.limits.blob_bytes_max, config.limits.id_bytes_max), (1_000_000, 70));
        assert_eq!(
            given.warnings,
            ["--dynamic-config-value history.somethingElse=x has no effect"]
        );
    }

    #[test]
    fn temporal_callback_settings_map_to_nexus_config() {
        let given = translate_flags(&[
            "--dynamic-config-value",
            r#"component.callbacks.allowedAddresses=[{"Pattern":"localhost:*","AllowInsecure":true},{"Pattern":"*.example.com"},{}]"#,
            "--dynamic-config-value",
            "component.nexusoperations.callback.endpoint.template=http://localhost:7243/namespaces/{{.NamespaceName}}/nexus/callback",
        ]);
        assert!(matches!(&given.warnings[..], [one] if one.contains("there is no host")));
        let nexus = given.dev.config(given.settings).unwrap().nexus;
        let rules: Vec<String> = nexus.allowed_addresses.iter().map(ToString::to_string).collect();
        assert_eq!(rules, ["http://localhost:*", "*.example.com"]);
        assert_eq!(nexus.public_url.get().unwrap().as_str(), "http://localhost:7243/");
    }

    #[test]
    fn temporal_ui_flags_configure_builtin_web_ui_or_warn() {
        let codec = "http://127.0.0.1:8081/";
        let given = translate_flags(&["--ui-port", "8000", "--ui-codec-endpoint", codec]);
        assert!(given.warnings.is_empty(), "{:?}", given.warnings);
        let config = given.dev.config(given.settings).unwrap();
        assert_eq!(config.http.codec_url.get().unwrap().as_str(), codec);
        let given = translate_flags(&["--ui-public-path", "/ui"]);
        assert!(given.warnings[0].starts_with("--ui-public-path /ui has no effect"));
    }

    #[test]
    fn metrics_port_sets_http_port_unless_http_port_is_given() {
        let port = |flags: &[&str]| translate_flags(flags).dev.http_port;
        assert_eq!(port(&["--metrics-port", "5"]), Some(5));
        assert_eq!(port(&["--http-port", "6"]), Some(6));
        let both = translate_flags(&["--http-port", "6", "--metrics-port", "5"]);
        assert_eq!((both.dev.http_port, both.warnings.len()), (Some(6), 1));
    }
}
