//! Selects the settings that a new node takes over from another one.

use everspan_types::text::without_credentials;

use crate::settings::{Config, settings};

/// The sections that describe one machine.
const OWN_SECTIONS: [&str; 3] = ["node", "threads", "log"];
/// Other such settings, and those that `everspan cluster add-node` writes itself.
const OWN_SETTINGS: [&str; 12] = [
    "grpc.address",
    "http.address",
    "cluster.node_id",
    "cluster.name",
    "cluster.address",
    "cluster.advertised_address",
    "cluster.nodes",
    "cluster.seeds",
    "cluster.tls",
    "cluster.tls_optional",
    "cluster.zone",
    "shards.count",
];

/// The settings of a node that apply to the whole cluster, without those that have their defaults.
#[derive(Clone, Debug, Default)]
pub struct SharedSettings {
    /// Each has the form `section.key = value`, in TOML.
    pub lines: Vec<String>,
    /// The names of the settings that `lines` omits, because their values contain a secret.
    pub secret_names: Vec<String>,
}

/// The settings that another node of the cluster needs too.
#[must_use]
pub fn shared_settings(config: &Config) -> SharedSettings {
    let (defaults, mut shared) = (Config::default(), SharedSettings::default());
    for setting in settings().into_iter().filter(|one| !OWN_SECTIONS.contains(&one.section)) {
        let (name, value) = (setting.name(), (setting.get)(config).to_string());
        if OWN_SETTINGS.contains(&name.as_str()) || value == (setting.get)(&defaults).to_string() {
            continue;
        }
        let is_secret = match name.as_str() {
            "openid.client_secret" => true,
            "auth.jwt_keys" => config.auth.jwt_keys.iter().any(|one| *one != one.without_secrets()),
            _ => without_credentials(&value) != value,
        };
        if is_secret {
            shared.secret_names.push(name);
        } else {
            shared.lines.push(format!("{name} = {value}"));
        }
    }
    shared
}
