//! Decides where every command goes, in the order of Temporal's CLI: flags, then variables, then the profile in
//! `temporal.toml`, the file that Temporal's CLI and SDKs share.
//!
//! A profile's values become the defaults of flags, so flags and variables override them.

use std::path::{Path, PathBuf};

use clap::{ArgMatches, Command, parser::ValueSource};
use everspan_config::nearest;
use toml_edit::{DocumentMut, TableLike};

use crate::{local_path, namespace, temporal_only};

/// Keys of a profile, and the flags that they set.
const FLAGS: [(&str, &str); 8] = [
    ("address", "address"),
    ("api_key", "api_key"),
    ("tls.client_cert_path", "tls_cert_path"),
    ("tls.client_key_path", "tls_key_path"),
    ("tls.server_ca_cert_path", "tls_ca_path"),
    ("tls.server_name", "tls_server_name"),
    ("codec.endpoint", "codec_endpoint"),
    ("codec.auth", "codec_auth"),
];

/// Commands that work without a namespace.
const CLUSTER_COMMANDS: [&str; 6] = ["backup", "cluster", "keys", "limits", "namespace", "top"];

#[derive(Debug, Default, PartialEq)]
pub(crate) struct Profile {
    namespace: Option<String>,
    headers: Vec<(String, String)>,
    /// Values by the IDs of their flags.
    defaults: Vec<(&'static str, String)>,
}

impl Profile {
    /// The profile of a command line: the one that it or a variable names, or else the default one. Fails if
    /// `temporal` would choose the server by something that this program does not read.
    pub(crate) fn of(mut matches: &ArgMatches) -> Result<Self, String> {
        let command = matches.subcommand_name().unwrap_or_default();
        while let Some((_, inner)) = matches.subcommand() {
            matches = inner;
        }
        let is_given = |id: &str| {
            matches.try_contains_id(id).unwrap_or(false)
                && matches.value_source(id) != Some(ValueSource::DefaultValue)
        };
        // These name their servers or files in flags of their own.
        let is_local = match command {
            "import" => is_given("from-address") || is_given("to-address"),
            "replay" => is_given("from"),
            _ => false,
        };
        if is_local || !matches.try_contains_id("address").unwrap_or(false) {
            return Ok(Self::default());
        }
        temporal_only::check_connection(is_given)?;
        let profile =
            if is_given("disable_config_file") { Self::default() } else { Self::find(matches)? };
        let has_address =
            is_given("address") || profile.defaults.iter().any(|(id, _)| *id == "address");
        let has_namespace = CLUSTER_COMMANDS.contains(&command)
            || is_given("namespace")
            || profile.namespace.is_some()
            || namespace::variable().is_some();
        for (key, is_chosen) in [("address", has_address), ("namespace", has_namespace)] {
            if let Some(file) =
                temporal_only::file_with_default_environment(key).filter(|_| !is_chosen)
            {
                return Err(format!(
                    "`temporal` takes its {key} from {}, which everspan does not read. Pass --{key}, or set a \
                     profile with `temporal config set`",
                    file.display()
                ));
            }
        }
        Ok(profile)
    }

    fn find(matches: &ArgMatches) -> Result<Self, String> {
        let name = matches.get_one::<String>("profile").filter(|name| !name.is_empty());
        let file = match matches.get_one::<PathBuf>("config_file") {
            Some(file) => file.clone(),
            None => match temporal_only::profiles_file() {
                Some(file) if name.is_some() || file.exists() => file,
                None if name.is_some() => {
                    return Err(
                        "HOME is not set: name the profile's file with --config-file".into()
                    );
                }
                _ => return Ok(Self::default()),
            },
        };
        Self::read(&file, name.map(String::as_str)).map_err(|why| {
            let way_out =
                if name.is_some() { "" } else { ". --disable-config-file skips this file" };
            format!("cannot use the profile in {}: {why}{way_out}", file.display())
        })
    }

    fn read(file: &Path, name: Option<&str>) -> Result<Self, String> {
        let text = std::fs::File::open(file).and_then(local_path::read_toml);
        Self::parse(&text.map_err(|error| error.to_string())?, name)
    }

    /// Without a name, it reads the default profile, which need not exist.
    fn parse(text: &str, name: Option<&str>) -> Result<Self, String> {
        // The error's own text would quote the line, which may have a key.
        let document: DocumentMut =
            text.parse().map_err(|e: toml_edit::TomlError| e.message().to_owned())?;
        let all = document.get("profile").and_then(|all| all.as_table_like());
        let Some(table) = all.and_then(|all| all.get(name.unwrap_or("default"))?.as_table_like())
        else {
            let Some(name) = name else { return Ok(Self::default()) };
            let names = all.into_iter().flat_map(|all| all.iter()).map(|(name, _)| name);
            return Err(format!("it has no [profile.{name}]{}", nearest(name, names)));
        };
        let mut profile = Self::default();
        profile.add(table, "")?;
        if let Some(tls) = table.get("tls").and_then(|tls| tls.as_table_like()) {
            let is_disabled = tls.get("disabled").and_then(|value| value.as_bool()) == Some(true);
            profile.defaults.push(("tls", (!is_disabled).to_string()));
        }
        Ok(profile)
    }

    fn add(&mut self, table: &dyn TableLike, prefix: &str) -> Result<(), String> {
        for (key, item) in table.iter() {
            let path = format!("{prefix}{key}");
            let text =
                || item.as_str().map(str::to_owned).ok_or(format!("{path} must be a string"));
            if let Some(inner) = item.as_table_like() {
                self.add(inner, &format!("{path}."))?;
            } else if let Some((_, flag)) = FLAGS.iter().find(|(known, _)| *known == path) {
                self.defaults.push((flag, text()?));
            } else if prefix == "grpc_meta." {
                self.headers.push((key.replace('_', "-"), text()?));
            } else if path == "namespace" {
                self.namespace = Some(text()?);
            } else if item.as_bool().is_none_or(|is_on| is_on && path != "tls.disabled") {
                return Err(temporal_only::message(&format!("the setting {path}")));
            }
        }
        Ok(())
    }

    /// Makes the profile's values the defaults of this process.
    pub(crate) fn apply(self, command: Command) -> Command {
        if let Some(name) = self.namespace {
            namespace::set_profile_default(name);
        }
        everspan_client::connect::set_profile_headers(self.headers);
        with_defaults(command, self.defaults.leak())
    }
}

fn with_defaults(command: Command, defaults: &'static [(&'static str, String)]) -> Command {
    command.mut_subcommands(|inner| with_defaults(inner, defaults)).mut_args(|arg| {
        let own = defaults.iter().filter(|(id, _)| arg.is_global_set() && arg.get_id() == id);
        let values: Vec<&'static str> = own.map(|(_, value)| value.as_str()).collect();
        if values.is_empty() { arg } else { arg.default_values(values) }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profile_is_parsed_or_rejected_if_it_has_unsupported_settings() {
        let text = "[profile.prod]\naddress = 'a:1'\nnamespace = 'shop'\ngrpc_meta.x_team = 't'\n[profile.prod.tls]\n";
        let defaults = [("address", "a:1"), ("tls", "true")];
        let defaults = defaults.map(|(id, value)| (id, value.to_owned())).into();
        assert_eq!(
            Profile::parse(text, Some("prod")),
            Ok(Profile {
                namespace: Some("shop".into()),
                headers: vec![("x-team".into(), "t".into())],
                defaults
            })
        );
        assert_eq!(Profile::parse(text, None), Ok(Profile::default()));
        assert!(Profile::parse(text, Some("prd")).unwrap_err().contains("did you mean `prod`"));
        for (line, is_refused) in [
            ("disabled = true", false),
            ("disable_host_verification = false", false),
            ("disable_host_verification = true", true),
            ("client_key_data = 'secret'", true),
        ] {
            let error = Profile::parse(&format!("{text}{line}"), Some("prod")).err();
            assert_eq!(error.is_some(), is_refused, "{line}");
            assert!(!error.unwrap_or_default().contains("secret"));
        }
    }
}
