//! Reads the values of settings from TOML and from the environment, and writes them as TOML.

use std::{ops::RangeInclusive, path::PathBuf, time::Duration};

use everspan_access::KeySource;
use everspan_access::{Grant, PermissionPattern};
use everspan_listen::Address;
use everspan_outbound::AddressRule;
use everspan_proto::enums::IndexedValueType;
use everspan_storage::Engine;
use toml_edit::{Array, Value as Toml};
use url::Url;

use crate::home::expand_home;

/// Why a text is no value of a type that flags have too.
#[derive(Debug, thiserror::Error)]
pub enum ValueError {
    #[error("{word:?} is not a level; levels are {}", LogLevel::LEVELS.join(", "))]
    UnknownLevel { word: String },
    #[error("{text:?} is not a log filter: {source}")]
    LogFilter { text: String, source: tracing_subscriber::filter::ParseError },
    #[error("a namespace name cannot be empty")]
    EmptyNamespace,
    #[error("{text:?} is not NAME=TYPE")]
    AttributeForm { text: String },
    #[error("{text:?} has no name")]
    AttributeName { text: String },
    #[error("type {kind:?} is not one of {}", KINDS.map(|(word, _)| word).join(", "))]
    AttributeKind { kind: String },
}

/// A type that a setting can have.
pub(crate) trait Value: Sized {
    /// Description of the type, for messages and the reference: "an integer", "a path" …
    const EXPECTED: &'static str;
    /// Reads the value from the file.
    fn from_toml(value: &Toml) -> Result<Self, String>;
    /// Reads the value from an environment variable.
    fn from_env(text: &str) -> Result<Self, String>;
    /// Writes the value as in the file.
    fn to_toml(&self) -> Toml;
    /// The number that the setting's range limits.
    fn number(&self) -> Option<i128> {
        None
    }
}

/// Checks that a number is in its range.
pub(crate) fn check_range<V: Value>(
    value: &V,
    range: Option<&RangeInclusive<i128>>,
) -> Result<(), String> {
    match (value.number(), range) {
        (Some(number), Some(range)) if !range.contains(&number) => {
            Err(format!("{number} is not between {} and {}", range.start(), range.end()))
        }
        _ => Ok(()),
    }
}

fn wrong<V: Value>(found: &Toml) -> String {
    format!("expected {}, found {}", V::EXPECTED, found.type_name())
}

pub(crate) fn as_text<V: Value>(value: &Toml) -> Result<&str, String> {
    value.as_str().ok_or_else(|| wrong::<V>(value))
}

macro_rules! integers {
    ($($t:ty),*) => { $(
        impl Value for $t {
            const EXPECTED: &'static str = "an integer";
            fn from_toml(value: &Toml) -> Result<Self, String> {
                let number = value.as_integer().ok_or_else(|| wrong::<Self>(value))?;
                Self::try_from(number).map_err(|_| format!("{number} is out of range"))
            }
            fn from_env(text: &str) -> Result<Self, String> {
                text.parse().map_err(|_| format!("expected {}, found {text:?}", Self::EXPECTED))
            }
            fn to_toml(&self) -> Toml {
                // Defaults are far below the largest TOML integer.
                i64::try_from(*self).unwrap_or(i64::MAX).into()
            }
            fn number(&self) -> Option<i128> {
                i128::try_from(*self).ok()
            }
        }
    )* };
}
impl Value for bool {
    const EXPECTED: &'static str = "true or false";
    fn from_toml(value: &Toml) -> Result<Self, String> {
        value.as_bool().ok_or_else(|| wrong::<Self>(value))
    }
    fn from_env(text: &str) -> Result<Self, String> {
        text.parse().map_err(|_| format!("expected {}, found {text:?}", Self::EXPECTED))
    }
    fn to_toml(&self) -> Toml {
        (*self).into()
    }
}

integers!(i64, u8, u32, u64, usize);

/// A duration. In the file it is a number of milliseconds or a text with units. The key ends in `_ms` or contains `_ms_`.
impl Value for Duration {
    const EXPECTED: &'static str = "an integer of milliseconds or a duration such as \"30s\"";
    fn from_toml(value: &Toml) -> Result<Self, String> {
        if let Some(text) = value.as_str() {
            return Self::from_env(text);
        }
        let number = value.as_integer().ok_or_else(|| wrong::<Self>(value))?;
        let ms = u64::try_from(number).map_err(|_| format!("{number} is negative"))?;
        Ok(Duration::from_millis(ms))
    }
    fn from_env(text: &str) -> Result<Self, String> {
        let typed = |_| everspan_types::duration::parse(text);
        let parsed = text.parse().map(Duration::from_millis).or_else(typed);
        parsed.map_err(|_| format!("expected {}, found {text:?}", Self::EXPECTED))
    }
    fn to_toml(&self) -> Toml {
        i64::try_from(self.as_millis()).unwrap_or(i64::MAX).into()
    }
    fn number(&self) -> Option<i128> {
        i128::try_from(self.as_millis()).ok()
    }
}

fn with_message<V, E: std::error::Error>(parsed: Result<V, E>) -> Result<V, String> {
    parsed.map_err(|e| e.to_string())
}

/// Types whose TOML form is one string.
macro_rules! strings {
    ($($t:ty, $expected:literal, $parse:expr, $show:expr;)*) => { $(
        impl Value for $t {
            const EXPECTED: &'static str = $expected;
            fn from_toml(value: &Toml) -> Result<Self, String> {
                Self::from_env(as_text::<Self>(value)?)
            }
            fn from_env(text: &str) -> Result<Self, String> {
                let parse: fn(&str) -> Result<Self, String> = $parse;
                parse(text)
            }
            fn to_toml(&self) -> Toml {
                let show: fn(&Self) -> String = $show;
                show(self).into()
            }
        }
    )* };
}
strings! {
    PathBuf, "a path",
        |text| if text.is_empty() { Err("a path cannot be empty".into()) } else { Ok(with_message(expand_home(text))?.into()) },
        |path| path.to_string_lossy().into_owned();
    Address, "an address such as \"127.0.0.1:7233\"", |text| with_message(text.parse::<Address>()),
        ToString::to_string;
    LogFormat, "\"auto\", \"pretty\" or \"json\"",
        |text| <LogFormat as clap::ValueEnum>::from_str(text, false)
            .map_err(|_| format!("{text:?} is not auto, pretty or json")),
        |format| match format {
            LogFormat::Auto => "auto",
            LogFormat::Pretty => "pretty",
            LogFormat::Json => "json",
        }.into();
    LogLevel, "a log filter such as \"info\" or \"info,everspan_shard=debug\"",
        |text| with_message(LogLevel::parse(text)), |level| level.0.clone();
    NamespaceName, "a namespace name", |text| with_message(NamespaceName::parse(text)), |name| name.0.clone();
    ClusterName, "a cluster name", ClusterName::parse, |name| name.0.clone();
    OptionalPath, "a path, or an empty string",
        |text| Ok(OptionalPath((!text.is_empty()).then_some(with_message(expand_home(text))?.into()))),
        |dir| dir.0.as_ref().map(|dir| dir.to_string_lossy().into_owned()).unwrap_or_default();
    StorageEngine, "\"auto\", \"sqlite\" or \"sled\"", StorageEngine::parse, ToString::to_string;
    Zone, "a zone name", Zone::parse, |zone| zone.0.clone();
    HostPort, "HOST:PORT", HostPort::parse, |address| address.0.clone();
    AddressRule, "HOST:PORT", |text| with_message(text.parse::<AddressRule>()), ToString::to_string;
    KeySource, "a file or an address", |text| with_message(expand_home(text))?.parse(), KeySource::reveal;
    Grant, "/CN=NAME -> NAMESPACE:ROLE", str::parse, ToString::to_string;
    OptionalPattern, "a regular expression, or an empty string", OptionalPattern::parse,
        |pattern| pattern.0.as_ref().map(ToString::to_string).unwrap_or_default();
    String, "a string", |text| Ok(text.to_owned()), Clone::clone;
    WebUrl, "a URL, or an empty string", WebUrl::parse,
        |url| url.0.as_ref().map(ToString::to_string).unwrap_or_default();
    SecretText, "a string", |text| Ok(SecretText(text.to_owned())), |secret| secret.0.clone();
    QueryParameter, "NAME=VALUE", QueryParameter::parse, |pair| format!("{}={}", pair.name, pair.value);
    ClusterNode, "NODE_ID=HOST:PORT", ClusterNode::parse, ToString::to_string;
    crate::concurrency::DeclaredLimit, "a concurrency limit", crate::concurrency::DeclaredLimit::parse,
        ToString::to_string;
    SearchAttribute, "NAME=TYPE", |text| with_message(SearchAttribute::parse(text)), ToString::to_string;
}

/// A list: an array of strings in the file, or separated by commas in the environment.
impl<V: Value> Value for Vec<V> {
    const EXPECTED: &'static str = "an array of strings";
    fn from_toml(value: &Toml) -> Result<Self, String> {
        let array = value.as_array().ok_or_else(|| wrong::<Self>(value))?;
        array.iter().map(V::from_toml).collect()
    }
    fn from_env(text: &str) -> Result<Self, String> {
        text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(V::from_env).collect()
    }
    fn to_toml(&self) -> Toml {
        self.iter().map(V::to_toml).collect::<Array>().into()
    }
}

/// The storage engine; `None` lets the node choose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StorageEngine(pub Option<Engine>);

impl StorageEngine {
    fn parse(text: &str) -> Result<Self, String> {
        match text {
            "auto" => Ok(Self(None)),
            "sqlite" => Ok(Self(Some(Engine::Sqlite))),
            "sled" => Ok(Self(Some(Engine::Sled))),
            _ => Err(format!("{text:?} is not auto, sqlite or sled")),
        }
    }
}

impl std::fmt::Display for StorageEngine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self.0 {
            None => "auto",
            Some(Engine::Sqlite) => "sqlite",
            Some(Engine::Sled) => "sled",
        })
    }
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum LogFormat {
    /// `pretty` on a terminal, `json` elsewhere.
    #[default]
    Auto,
    /// Human-readable text.
    Pretty,
    /// One JSON object per line.
    Json,
}

/// A `tracing` filter for log lines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogLevel(String);

impl LogLevel {
    const LEVELS: [&'static str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

    /// Parses a filter: a level, or `target=level` pairs separated by commas.
    ///
    /// # Errors
    /// If the filter is invalid. A single word that is not a level is also an error. `tracing` would accept
    /// it as a target, but it is nearly always a mistyped level.
    pub fn parse(text: &str) -> Result<Self, ValueError> {
        let is_level = |word: &str| Self::LEVELS.contains(&word.to_ascii_lowercase().as_str());
        for directive in text.split(',').map(str::trim) {
            if !directive.contains('=') && !is_level(directive) {
                return Err(ValueError::UnknownLevel { word: directive.to_owned() });
            }
        }
        tracing_subscriber::EnvFilter::try_new(text)
            .map_err(|source| ValueError::LogFilter { text: text.to_owned(), source })?;
        Ok(Self(text.to_owned()))
    }

    /// The filter.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Default for LogLevel {
    fn default() -> Self {
        Self("info".into())
    }
}

/// A namespace's name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamespaceName(String);

impl NamespaceName {
    /// Checks a name.
    ///
    /// # Errors
    /// If the name is empty. Registration checks everything else.
    pub fn parse(text: &str) -> Result<Self, ValueError> {
        if text.trim().is_empty() {
            return Err(ValueError::EmptyNamespace);
        }
        Ok(Self(text.to_owned()))
    }

    /// The name.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// A cluster's name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterName(String);

impl ClusterName {
    /// Checks a name.
    ///
    /// # Errors
    /// If the name is empty, or has characters other than letters, digits, `-`, `_` and `.`.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let is_fine = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        if text.is_empty() || !text.chars().all(is_fine) {
            return Err(format!("{text:?} may only contain letters, digits, '-', '_' and '.'"));
        }
        Ok(Self(text.to_owned()))
    }

    /// The name.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Default for ClusterName {
    fn default() -> Self {
        Self("everspan".into())
    }
}

/// A failure domain, such as a rack or a building. Empty if the node has none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Zone(String);

impl Zone {
    /// Checks a name.
    ///
    /// # Errors
    /// If the name has characters other than letters, digits, `-`, `_` and `.`.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        ClusterName::parse(text).map(|name| Self(name.0))
    }

    /// The name.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// `HOST:PORT`, or nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostPort(String);

impl HostPort {
    /// Checks an address.
    ///
    /// # Errors
    /// If the text has another form.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let is_one = |(host, port): (&str, &str)| !host.is_empty() && port.parse::<u16>().is_ok();
        if text.is_empty() || text.rsplit_once(':').is_some_and(is_one) {
            return Ok(Self(text.to_owned()));
        }
        Err(format!("{text:?} is not HOST:PORT, such as 10.0.0.1:7253"))
    }

    /// The address, if there is one.
    #[must_use]
    pub fn get(&self) -> Option<&str> {
        Some(self.0.as_str()).filter(|text| !text.is_empty())
    }
}

/// An HTTP URL, or none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WebUrl(Option<Url>);

impl WebUrl {
    /// Checks a URL.
    ///
    /// # Errors
    /// If the URL is not an HTTP URL, or has a query or a fragment.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        // A query, or what stands before an `@`, may be a secret.
        let shown = if text.contains(['@', '?']) { "the text".into() } else { format!("{text:?}") };
        let url = Url::parse(text).map_err(|e| format!("{shown} is not a URL: {e}"))?;
        let is_plain = url.query().is_none() && url.fragment().is_none();
        if ["http", "https"].contains(&url.scheme()) && url.has_host() && is_plain {
            return Ok(Self(Some(url)));
        }
        Err(format!("{shown} is not a URL such as https://example.com"))
    }

    /// The URL, if there is one.
    #[must_use]
    pub fn get(&self) -> Option<&Url> {
        self.0.as_ref()
    }
}

/// A secret, or none. Only the configuration shows it.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct SecretText(String);

impl std::fmt::Debug for SecretText {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SecretText")
    }
}

impl SecretText {
    /// The secret, if there is one.
    #[must_use]
    pub fn get(&self) -> Option<&str> {
        Some(self.0.as_str()).filter(|text| !text.is_empty())
    }
}

/// A parameter of a URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueryParameter {
    pub name: String,
    pub value: String,
}

impl QueryParameter {
    fn parse(text: &str) -> Result<Self, String> {
        let pair = text.split_once('=').filter(|(name, _)| !name.trim().is_empty());
        let (name, value) = pair.ok_or_else(|| format!("{text:?} is not NAME=VALUE"))?;
        Ok(Self { name: name.trim().to_owned(), value: value.trim().to_owned() })
    }
}

/// A pattern for permissions, if their format is not `NAMESPACE:role`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct OptionalPattern(Option<PermissionPattern>);

impl OptionalPattern {
    fn parse(text: &str) -> Result<Self, String> {
        (!text.is_empty()).then(|| text.parse()).transpose().map(Self)
    }

    /// The pattern, if there is one.
    #[must_use]
    pub fn get(&self) -> Option<&PermissionPattern> {
        self.0.as_ref()
    }
}

/// Path of a file or directory, or none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OptionalPath(Option<PathBuf>);

impl From<PathBuf> for OptionalPath {
    fn from(path: PathBuf) -> Self {
        Self(Some(path))
    }
}

impl OptionalPath {
    /// The path, if there is one.
    #[must_use]
    pub fn path(&self) -> Option<&std::path::Path> {
        self.0.as_deref()
    }
}

/// A node of the cluster, and its address for other nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterNode {
    pub id: u64,
    /// `HOST:PORT`.
    pub address: String,
}

impl ClusterNode {
    /// Parses `NODE_ID=HOST:PORT`.
    ///
    /// # Errors
    /// If the text has another form.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let bad = || format!("{text:?} is not NODE_ID=HOST:PORT, such as 1=10.0.0.1:7253");
        let (id, address) = text.split_once('=').ok_or_else(bad)?;
        let (host, port) = address.trim().rsplit_once(':').ok_or_else(bad)?;
        let id: u64 = id.trim().parse().map_err(|_| bad())?;
        if id == 0 || id > 1_000_000 || host.is_empty() || port.parse::<u16>().is_err() {
            return Err(bad());
        }
        Ok(Self { id, address: address.trim().to_owned() })
    }
}

impl std::fmt::Display for ClusterNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}={}", self.id, self.address)
    }
}

/// A search attribute to register in namespaces that are created at the start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SearchAttribute {
    pub name: String,
    pub kind: IndexedValueType,
}

const KINDS: [(&str, IndexedValueType); 7] = [
    ("Text", IndexedValueType::Text),
    ("Keyword", IndexedValueType::Keyword),
    ("Int", IndexedValueType::Int),
    ("Double", IndexedValueType::Double),
    ("Bool", IndexedValueType::Bool),
    ("Datetime", IndexedValueType::Datetime),
    ("KeywordList", IndexedValueType::KeywordList),
];

impl SearchAttribute {
    /// Parses `NAME=TYPE`. The type's case does not matter.
    ///
    /// # Errors
    /// If the text has another form, or the type is unknown.
    pub fn parse(text: &str) -> Result<Self, ValueError> {
        let (name, kind) = text
            .split_once('=')
            .ok_or_else(|| ValueError::AttributeForm { text: text.to_owned() })?;
        let (name, kind) = (name.trim(), kind.trim());
        if name.is_empty() {
            return Err(ValueError::AttributeName { text: text.to_owned() });
        }
        let known = KINDS.iter().find(|(word, _)| word.eq_ignore_ascii_case(kind));
        let Some((_, kind)) = known else {
            return Err(ValueError::AttributeKind { kind: kind.to_owned() });
        };
        Ok(Self { name: name.to_owned(), kind: *kind })
    }
}

impl std::fmt::Display for SearchAttribute {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let word = KINDS.iter().find(|(_, kind)| *kind == self.kind).map_or("?", |(word, _)| word);
        write!(f, "{}={word}", self.name)
    }
}
