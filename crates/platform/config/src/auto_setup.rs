//! Reads the environment of Temporal's image `auto-setup`, so that a compose file can keep it.
//!
//! Its variables override the configuration file, except for a list of namespaces there. `EVERSPAN_…` overrides them.

mod static_file;

use std::{collections::BTreeMap, path::Path};

use everspan_listen::Address;
use serde_json::Value;

use self::static_file::Protection;
use crate::{
    Config, Error, SearchAttribute, TranslatedSettings,
    conflicts::{RETENTION_MIN, SHORT_RETENTION},
    dynamic::{INTERNAL_KEY, has_setting},
    yaml,
};

const NAMESPACE: &str = "DEFAULT_NAMESPACE";
const RETENTION: &str = "DEFAULT_NAMESPACE_RETENTION";
const SKIP_NAMESPACE: &str = "SKIP_DEFAULT_NAMESPACE_CREATION";
const SKIP_ATTRIBUTES: &str = "SKIP_ADD_CUSTOM_SEARCH_ATTRIBUTES";
const DYNAMIC_FILE: &str = "DYNAMIC_CONFIG_FILE_PATH";
const STATIC_FILE: &str = "TEMPORAL_SERVER_CONFIG_FILE_PATH";
const BIND_IP: &str = "BIND_ON_IP";
const OWN_RETENTION: &str = "EVERSPAN_NAMESPACES_RETENTION";
/// The empty file in Temporal's image, which compose files name without mounting it.
const BUILT_IN_FILE: &str = "config/dynamicconfig/docker.yaml";

const CUSTOM_FIELDS: [&str; 7] = [
    "CustomKeywordField=Keyword",
    "CustomStringField=Text",
    "CustomTextField=Text",
    "CustomIntField=Int",
    "CustomDatetimeField=Datetime",
    "CustomDoubleField=Double",
    "CustomBoolField=Bool",
];

const STATIC_REASON: &str = "the server applies nothing from Temporal's own configuration files";

/// Variables without an effect, and why. `*` stands for any ending.
const IGNORED: &[(&str, &str)] = &[
    (
        "DB DBNAME DB_PORT KEYSPACE CASSANDRA_* MYSQL_* POSTGRES_* SQL_* VISIBILITY_* SKIP_SCHEMA_SETUP \
         SKIP_DB_CREATE SQLITE_* TEMPORAL_STORE_PASSWORD TEMPORAL_VISIBILITY_STORE_PASSWORD",
        "the server stores its data in node.data_dir, and reads no database",
    ),
    ("ENABLE_ES ES_*", "the server has its own visibility index"),
    ("NUM_HISTORY_SHARDS", "the server chooses its number of shards"),
    (
        "SERVICES USE_INTERNAL_FRONTEND INTERNAL_FRONTEND_* HISTORY_* MATCHING_* WORKER_* \
         FRONTEND_MEMBERSHIP_PORT PUBLIC_FRONTEND_ADDRESS TEMPORAL_BROADCAST_ADDRESS TEMPORAL_SERVICES \
         CLUSTER_RPC_ADDRESS CLUSTER_HTTP_ADDRESS",
        "the server has no separate services",
    ),
    (
        "TEMPORAL_SERVER_CONFIG_FILE_PATH TEMPORAL_ROOT TEMPORAL_CONFIG_DIR TEMPORAL_ENVIRONMENT TEMPORAL_AVAILABIL*",
        STATIC_REASON,
    ),
    (
        "OTEL_TRACES_EXPORTER OTEL_EXPORTER_OTLP_ENDPOINT OTEL_EXPORTER_OTLP_INSECURE OTEL_EXPORTER_OTLP_PROTOCOL \
         OTEL_EXPORTER_OTLP_TRACES_ENDPOINT OTEL_EXPORTER_OTLP_TRACES_INSECURE OTEL_EXPORTER_OTLP_TRACES_PROTOCOL \
         TEMPORAL_OTEL_DEBUG",
        "set traces.otlp_url to the collector's HTTP port",
    ),
    ("LOG_LEVEL", "set log.level"),
    ("PROMETHEUS_* STATSD_* PPROF_PORT", "the HTTP port has /metrics"),
    ("TEMPORAL_TLS_*", "see the settings of [tls]"),
    ("TEMPORAL_AUTH_* TEMPORAL_JWT_* TEMPORAL_ALLOW_NO_AUTH", "see the settings of [auth]"),
    ("TEMPORAL_CLI_ADDRESS", "the server sets itself up without a client"),
];

/// A variable, or a key of the dynamic configuration, that has no effect. It has no value, which may be a secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IgnoredSetting {
    pub name: String,
    pub reason: String,
}

/// A configuration with the variables of `auto-setup`.
#[derive(Debug)]
pub struct AutoSetup {
    pub config: Config,
    pub ignored: Vec<IgnoredSetting>,
    /// True if the server creates namespaces with a retention that nobody has chosen.
    pub guesses_retention: bool,
}

/// Converts variables to settings.
struct Translation {
    environment: BTreeMap<String, String>,
    /// The variable or key from which each added `EVERSPAN_…` comes.
    origins: BTreeMap<String, String>,
    ignored: Vec<IgnoredSetting>,
}

impl AutoSetup {
    /// Like [`Config::load`]. A relative path of the dynamic configuration begins at `home`.
    ///
    /// # Errors
    /// Also for an unreadable dynamic configuration, and for variables that would protect Temporal while no setting
    /// protects this server.
    pub fn load(
        file: Option<&Path>,
        environment: impl IntoIterator<Item = (String, String)>,
        home: &Path,
    ) -> Result<Self, Error> {
        let mut all = Translation::new(environment);
        all.ignore_variables();
        all.read_namespace(file.is_some_and(|file| sets_for_namespaces(file, "create")))?;
        all.read_dynamic_file(home)?;
        let mut config =
            Config::load(file, all.environment.clone()).map_err(|e| e.with_origin(&all.origins))?;
        all.apply_addresses(&mut config)?;
        all.check_protection(&config, home)?;
        if all.get(SKIP_ATTRIBUTES).is_some_and(|skips| skips != "true") {
            let own = &mut config.search_attributes.create;
            for field in CUSTOM_FIELDS.into_iter().flat_map(SearchAttribute::parse) {
                if own.iter().all(|other| other.name != field.name) {
                    own.push(field);
                }
            }
        }
        let guesses_retention = !config.namespaces.create.is_empty()
            && all.get(OWN_RETENTION).is_none()
            && !file.is_some_and(|file| sets_for_namespaces(file, "retention"));
        Ok(Self { config, ignored: all.ignored, guesses_retention })
    }

    /// The configuration with the addresses that Temporal's variables give it, if those differ.
    #[must_use]
    pub fn with_addresses(
        config: &Config,
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Option<Config> {
        let mut moved = config.clone();
        Translation::new(environment).apply_addresses(&mut moved).ok()?;
        (moved != *config).then_some(moved)
    }
}

/// True if a configuration file sets a key of `[namespaces]`. [`Config::load`] reports an unreadable one.
fn sets_for_namespaces(file: &Path, key: &str) -> bool {
    let text = std::fs::read(file).ok().and_then(|raw| everspan_types::text::read(&raw).ok());
    let document = text.and_then(|text| toml_edit::Document::parse(text).ok());
    document.is_some_and(|all| all.get("namespaces").and_then(|own| own.get(key)).is_some())
}

impl Translation {
    fn new(environment: impl IntoIterator<Item = (String, String)>) -> Self {
        let environment = environment.into_iter().collect();
        Self { environment, origins: BTreeMap::new(), ignored: Vec::new() }
    }

    /// An empty variable counts as unset, as in `auto-setup`.
    fn get(&self, name: &str) -> Option<String> {
        self.environment.get(name).filter(|value| !value.is_empty()).cloned()
    }

    fn ignore(&mut self, name: &str, reason: &str) {
        self.ignored.push(IgnoredSetting { name: name.into(), reason: reason.into() });
    }

    fn set(&mut self, origin: &str, variable: &str, value: String) {
        if self.environment.contains_key(variable) {
            return self.ignore(origin, &format!("{variable} overrides it"));
        }
        self.environment.insert(variable.into(), value);
        self.origins.insert(variable.into(), origin.into());
    }

    fn ignore_variables(&mut self) {
        for name in self.environment.clone().keys() {
            let matches = |pattern: &str| match pattern.strip_suffix('*') {
                Some(start) => name.starts_with(start),
                None => name == pattern,
            };
            // The commands of this program read these, as in the container's health check.
            let is_of_client = name.starts_with("TEMPORAL_TLS_") && name.ends_with("_PATH")
                || name == "TEMPORAL_TLS_SERVER_NAME";
            let known = IGNORED.iter().find(|(names, _)| names.split(' ').any(matches));
            if let Some((_, reason)) = known.filter(|_| !is_of_client) {
                self.ignore(name, reason);
            }
        }
    }

    /// Applies the address and the ports of Temporal's frontend. They never widen an address that the file restricts.
    fn apply_addresses(&mut self, config: &mut Config) -> Result<(), Error> {
        for (address, own, port) in [
            (&mut config.grpc.address, "EVERSPAN_GRPC_ADDRESS", "FRONTEND_GRPC_PORT"),
            (&mut config.http.address, "EVERSPAN_HTTP_ADDRESS", "FRONTEND_HTTP_PORT"),
        ] {
            for variable in [BIND_IP, port] {
                let Some(value) = self.get(variable) else { continue };
                if self.environment.contains_key(own) {
                    self.ignore(variable, &format!("{own} overrides it"));
                    continue;
                }
                let requested = match variable {
                    BIND_IP => Address::new(&value, address.port()).map_err(|e| e.to_string()),
                    _ => value
                        .parse()
                        .map(|port| address.with_port(port))
                        .map_err(|_| format!("{value:?} is not a port")),
                };
                let requested = requested.map_err(|message| Error::InEnvironment {
                    variable: variable.into(),
                    message,
                })?;
                if requested.host() == address.host()
                    || address.is_unspecified()
                    || requested.is_loopback()
                {
                    *address = requested;
                } else {
                    self.ignore(
                        variable,
                        &format!("the configuration keeps the port on {address}"),
                    );
                }
            }
        }
        Ok(())
    }

    fn read_namespace(&mut self, is_in_file: bool) -> Result<(), Error> {
        const NAMES: &str = "EVERSPAN_NAMESPACES_CREATE";
        let refuse = |variable: &str, message: String| {
            Err(Error::InEnvironment { variable: variable.into(), message })
        };
        let requested = if self.get(SKIP_NAMESPACE).as_deref() == Some("true") {
            Some((SKIP_NAMESPACE, String::new()))
        } else {
            self.get(NAMESPACE).map(|name| (NAMESPACE, name))
        };
        match requested {
            // The file's search attributes and limits are meant for its own namespaces.
            Some((origin, _)) if is_in_file => {
                self.ignore(origin, "the configuration file sets namespaces.create");
            }
            Some((origin, name)) if name.contains(',') && !self.environment.contains_key(NAMES) => {
                return refuse(
                    origin,
                    format!("it takes one name without a comma; {NAMES} takes several"),
                );
            }
            Some((origin, name)) => self.set(origin, NAMES, name),
            None => {}
        }
        if let Some(text) = self.get(RETENTION) {
            // Older images take a number of days.
            let unit = if text.bytes().all(|c| c.is_ascii_digit()) { "d" } else { "" };
            let text = text + unit;
            let is_short =
                everspan_types::duration::parse(&text).is_ok_and(|time| time < RETENTION_MIN);
            if is_short && !self.environment.contains_key(OWN_RETENTION) {
                return refuse(RETENTION, SHORT_RETENTION.into());
            }
            self.set(RETENTION, OWN_RETENTION, text);
        }
        Ok(())
    }

    fn read_dynamic_file(&mut self, home: &Path) -> Result<(), Error> {
        let Some(path) = self.get(DYNAMIC_FILE).map(|path| home.join(path)) else { return Ok(()) };
        if path.ends_with(BUILT_IN_FILE) && !path.exists() {
            return Ok(());
        }
        let unreadable = |reason: String| Error::InEnvironment {
            variable: DYNAMIC_FILE.into(),
            message: format!("cannot read {}: {reason}", path.display()),
        };
        let raw = match std::fs::read(&path) {
            // The variable may be left over in an environment that was Temporal's.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                self.ignore(DYNAMIC_FILE, &format!("{} does not exist", path.display()));
                return Ok(());
            }
            read => read.map_err(|e| unreadable(e.to_string()))?,
        };
        let text = everspan_types::text::read(&raw).map_err(|e| unreadable(e.to_string()))?;
        let mut given = Vec::new();
        for (key, values) in yaml::entries(&text).map_err(|e| unreadable(e.to_string()))? {
            match values {
                Ok(values) => given.extend(self.general_value(&key, &values).map(|v| (key, v))),
                // The server would run with another limit than the operator has set.
                Err(error) if has_setting(&key) => {
                    return Err(unreadable(format!("{key}: {error}")));
                }
                Err(error) => self.ignore(&key, &error.to_string()),
            }
        }
        let translated = TranslatedSettings::new(&given);
        for (variable, value) in translated.settings {
            let key = translated.origins.get(&variable).map_or(DYNAMIC_FILE, String::as_str);
            self.set(key, &variable, value);
        }
        for key in &translated.internal {
            self.ignore(key, INTERNAL_KEY);
        }
        for unused in translated.unused {
            let reason = unused.reason.as_deref().unwrap_or("this server has no such setting");
            self.ignore(&unused.key, reason);
        }
        Ok(())
    }

    /// The first of a key's values that has no constraints.
    fn general_value(&mut self, key: &str, values: &Value) -> Option<Value> {
        let values = values.as_array().filter(|all| all.iter().all(|one| !one["value"].is_null()));
        let Some(values) = values else {
            self.ignore(key, "it is not a list of entries with `value`");
            return None;
        };
        let is_general = |one: &&Value| match &one["constraints"] {
            Value::Object(constraints) => constraints.is_empty(),
            other => other.is_null(),
        };
        if !values.iter().all(|one| is_general(&one)) {
            self.ignore(key, "it has constraints; only the key's value without constraints counts");
        }
        values.iter().find(is_general).map(|one| one["value"].clone())
    }

    /// The protections in the files that Temporal would have read, each with its file.
    fn read_static_files(&mut self, home: &Path) -> Vec<(String, Protection)> {
        let or = |variable, default: &str| self.get(variable).unwrap_or_else(|| default.into());
        let dir = home.join(or("TEMPORAL_ROOT", "")).join(or("TEMPORAL_CONFIG_DIR", "config"));
        let usual = ["base", "config_template", &or("TEMPORAL_ENVIRONMENT", "docker")]
            .map(|name| dir.join(format!("{name}.yaml")));
        let mut found = Vec::new();
        for path in self.get(STATIC_FILE).map_or_else(|| usual.into(), |file| vec![home.join(file)])
        {
            let Ok(raw) = std::fs::read(&path) else { continue };
            let (name, text) = (path.display().to_string(), everspan_types::text::read(&raw));
            let text = text.unwrap_or_else(|_| String::from_utf8_lossy(&raw).into_owned());
            self.ignore(&name, STATIC_REASON);
            found
                .extend(static_file::protections(&text).into_iter().map(|one| (name.clone(), one)));
        }
        found
    }

    /// Refuses to open a server that the same environment protected.
    fn check_protection(&mut self, config: &Config, home: &Path) -> Result<(), Error> {
        let in_files = self.read_static_files(home);
        let variables = [
            ("TEMPORAL_AUTH_AUTHORIZER", Protection::Authorizer),
            ("TEMPORAL_TLS_FRONTEND_CERT", Protection::Tls),
            ("TEMPORAL_TLS_FRONTEND_CERT_DATA", Protection::Tls),
            ("TEMPORAL_TLS_SERVER_CERT", Protection::Tls),
            ("TEMPORAL_TLS_SERVER_CERT_DATA", Protection::Tls),
            ("TEMPORAL_TLS_REQUIRE_CLIENT_AUTH", Protection::ClientCertificates),
        ];
        let set = variables
            .into_iter()
            .filter(|(name, _)| self.get(name).is_some_and(|value| value != "false"));
        for (variable, protection) in set.map(|(name, one)| (name.to_owned(), one)).chain(in_files)
        {
            let (is_protected, setting) = match protection {
                Protection::Authorizer => {
                    (config.auth.is_on(), "auth.jwt_keys or auth.admin_key_file")
                }
                Protection::Tls => (config.tls.certificate.path().is_some(), "tls.certificate"),
                Protection::ClientCertificates => {
                    (config.tls.client_authority.path().is_some(), "tls.client_authority")
                }
                Protection::Loopback => {
                    let mut unallowed = config.clone();
                    unallowed.auth.allow_anonymous = false;
                    (unallowed.open_ports().is_empty(), "BIND_ON_IP=127.0.0.1")
                }
            };
            if !is_protected {
                let message = format!(
                    "it protects Temporal, but not this server. Set {setting}, or remove it"
                );
                return Err(Error::InEnvironment { variable, message });
            }
        }
        Ok(())
    }
}
