//! Reads the environment of Temporal's image `auto-setup`, so that a compose file can keep it.
//!
//! Its variables override the configuration file, except for a list of namespaces there. `EVERSPAN_…` overrides them.

use std::{collections::BTreeMap, path::Path};

use serde_json::Value;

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

/// Room in a request for all but its largest payloads, in bytes.
const REQUEST_MARGIN: usize = 1 << 20;
/// The upper bound of `grpc.message_bytes_max` and `http.body_bytes_max`.
const REQUEST_BYTES_MAX: usize = 128 << 20;

/// Variables without an effect, and why. `*` stands for any ending.
const IGNORED: &[(&str, &str)] = &[
    (
        "DB DBNAME DB_PORT KEYSPACE CASSANDRA_* MYSQL_* POSTGRES_* SQL_* VISIBILITY_* SKIP_SCHEMA_SETUP \
         SKIP_DB_CREATE",
        "the server stores its data in node.data_dir, and reads no database",
    ),
    ("ENABLE_ES ES_*", "the server has its own index for lists"),
    ("NUM_HISTORY_SHARDS", "the server chooses its number of shards"),
    (
        "SERVICES USE_INTERNAL_FRONTEND INTERNAL_FRONTEND_* HISTORY_* MATCHING_* WORKER_* \
         FRONTEND_MEMBERSHIP_PORT PUBLIC_FRONTEND_ADDRESS TEMPORAL_BROADCAST_ADDRESS",
        "the server has no separate services",
    ),
    ("BIND_ON_IP FRONTEND_GRPC_PORT FRONTEND_HTTP_PORT", "set grpc.address and http.address"),
    ("LOG_LEVEL", "set log.level"),
    ("PROMETHEUS_* STATSD_* PPROF_PORT", "the HTTP port has /metrics"),
    ("TEMPORAL_TLS_*", "see the settings of [tls]"),
    ("TEMPORAL_AUTH_* TEMPORAL_JWT_*", "see the settings of [auth]"),
    ("TEMPORAL_CLI_ADDRESS", "the server sets itself up without a client"),
];

/// A variable, or a key of the dynamic configuration, that has no effect. It has no value, which may be a secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IgnoredSetting {
    pub name: String,
    pub reason: String,
    /// True if the server may behave differently than the operator expects.
    pub matters: bool,
}

/// A configuration with the variables of `auto-setup`.
#[derive(Debug)]
pub struct AutoSetup {
    pub config: Config,
    pub ignored: Vec<IgnoredSetting>,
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
        let environment = environment.into_iter().collect();
        let mut all = Translation { environment, origins: BTreeMap::new(), ignored: Vec::new() };
        all.ignore_variables();
        all.read_namespace(file.is_some_and(names_namespaces))?;
        all.read_dynamic_file(home)?;
        let mut config =
            Config::load(file, all.environment.clone()).map_err(|e| e.with_origin(&all.origins))?;
        all.check_protection(&config)?;
        if all.get(SKIP_ATTRIBUTES).is_some_and(|skips| skips != "true") {
            let own = &mut config.search_attributes.create;
            for field in CUSTOM_FIELDS.into_iter().flat_map(SearchAttribute::parse) {
                if own.iter().all(|other| other.name != field.name) {
                    own.push(field);
                }
            }
        }
        if all.origins.contains_key("EVERSPAN_LIMITS_BLOB_BYTES_MAX") {
            fit_requests_to_blobs(&mut config);
        }
        Ok(Self { config, ignored: all.ignored })
    }
}

/// True if a configuration file sets `namespaces.create`. [`Config::load`] reports an unreadable one.
fn names_namespaces(file: &Path) -> bool {
    let text = std::fs::read(file).ok().and_then(|raw| everspan_types::text::read(&raw).ok());
    let document = text.and_then(|text| toml_edit::Document::parse(text).ok());
    document.is_some_and(|all| all.get("namespaces").and_then(|own| own.get("create")).is_some())
}

/// Raises the default limits of requests, which would refuse a large blob first.
fn fit_requests_to_blobs(config: &mut Config) {
    let needed = (config.limits.blob_bytes_max + REQUEST_MARGIN).min(REQUEST_BYTES_MAX);
    let defaults = Config::default();
    for (limit, default) in [
        (&mut config.grpc.message_bytes_max, defaults.grpc.message_bytes_max),
        (&mut config.http.body_bytes_max, defaults.http.body_bytes_max),
    ] {
        if *limit == default {
            *limit = needed.max(default);
        }
    }
}

impl Translation {
    /// An empty variable counts as unset, as in `auto-setup`.
    fn get(&self, name: &str) -> Option<String> {
        self.environment.get(name).filter(|value| !value.is_empty()).cloned()
    }

    fn ignore(&mut self, name: &str, reason: &str, matters: bool) {
        self.ignored.push(IgnoredSetting { name: name.into(), reason: reason.into(), matters });
    }

    fn set(&mut self, origin: &str, variable: &str, value: String) {
        if self.environment.contains_key(variable) {
            return self.ignore(origin, &format!("{variable} overrides it"), false);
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
            let is_of_client = name.ends_with("_PATH") || name == "TEMPORAL_TLS_SERVER_NAME";
            let known = IGNORED.iter().find(|(names, _)| names.split(' ').any(matches));
            if let Some((_, reason)) = known.filter(|_| !is_of_client) {
                self.ignore(name, reason, false);
            }
        }
    }

    fn read_namespace(&mut self, is_in_file: bool) -> Result<(), Error> {
        const NAMES: &str = "EVERSPAN_NAMESPACES_CREATE";
        const OWN_RETENTION: &str = "EVERSPAN_NAMESPACES_RETENTION";
        let refuse = |variable: &str, message: String| {
            Err(Error::InEnvironment { variable: variable.into(), message })
        };
        let wanted = if self.get(SKIP_NAMESPACE).as_deref() == Some("true") {
            Some((SKIP_NAMESPACE, String::new()))
        } else {
            self.get(NAMESPACE).map(|name| (NAMESPACE, name))
        };
        match wanted {
            // The file's search attributes and limits are meant for its own namespaces.
            Some((origin, _)) if is_in_file => {
                self.ignore(origin, "the configuration file sets namespaces.create", false);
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
            self.ignore(DYNAMIC_FILE, "it names the empty file of Temporal's image", false);
            return Ok(());
        }
        let unreadable = |reason: String| Error::InEnvironment {
            variable: DYNAMIC_FILE.into(),
            message: format!("cannot read {}: {reason}", path.display()),
        };
        let raw = match std::fs::read(&path) {
            // The variable may be left over in an environment that was Temporal's.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                self.ignore(DYNAMIC_FILE, &format!("{} does not exist", path.display()), true);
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
                Err(error) => self.ignore(&key, &error.to_string(), true),
            }
        }
        let translated = TranslatedSettings::new(&given);
        for (variable, value) in translated.settings {
            let key = translated.origins.get(&variable).map_or(DYNAMIC_FILE, String::as_str);
            self.set(key, &variable, value);
        }
        for key in &translated.internal {
            self.ignore(key, INTERNAL_KEY, false);
        }
        for unused in translated.unused {
            let reason = unused.reason.as_deref().unwrap_or("this server has no such setting");
            self.ignore(&unused.key, reason, true);
        }
        Ok(())
    }

    /// The first of a key's values that has no constraints.
    fn general_value(&mut self, key: &str, values: &Value) -> Option<Value> {
        let values = values.as_array().filter(|all| all.iter().all(|one| !one["value"].is_null()));
        let Some(values) = values else {
            self.ignore(key, "it is no list of entries with `value`", true);
            return None;
        };
        let is_general = |one: &&Value| match &one["constraints"] {
            Value::Object(constraints) => constraints.is_empty(),
            other => other.is_null(),
        };
        if !values.iter().all(|one| is_general(&one)) {
            self.ignore(
                key,
                "it has constraints; only the key's value without constraints counts",
                true,
            );
        }
        values.iter().find(is_general).map(|one| one["value"].clone())
    }

    /// Refuses to open a server that the same environment protected.
    fn check_protection(&self, config: &Config) -> Result<(), Error> {
        let (tls, has_auth) = (&config.tls, config.auth.is_on());
        let has_tls = tls.certificate.path().is_some();
        for (variable, is_protected, setting) in [
            ("TEMPORAL_AUTH_AUTHORIZER", has_auth, "auth.jwt_keys or auth.admin_key_file"),
            ("TEMPORAL_TLS_FRONTEND_CERT", has_tls, "tls.certificate"),
            ("TEMPORAL_TLS_FRONTEND_CERT_DATA", has_tls, "tls.certificate"),
            ("TEMPORAL_TLS_SERVER_CERT", has_tls, "tls.certificate"),
            ("TEMPORAL_TLS_SERVER_CERT_DATA", has_tls, "tls.certificate"),
            (
                "TEMPORAL_TLS_REQUIRE_CLIENT_AUTH",
                tls.client_authority.path().is_some(),
                "tls.client_authority",
            ),
        ] {
            if !is_protected && self.get(variable).is_some_and(|value| value != "false") {
                let message = format!(
                    "it protects Temporal, but not this server. Set {setting}, or remove the variable"
                );
                return Err(Error::InEnvironment { variable: variable.into(), message });
            }
        }
        Ok(())
    }
}
