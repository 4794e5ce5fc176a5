//! The configuration: a table of settings, a TOML file, the environment.
//!
//! Later sources override earlier ones: defaults, the file, the environment (`EVERSPAN_SECTION_KEY`), flags.
//! [`settings`] has the table; everything else here follows from it. [`TranslatedSettings`] and [`AutoSetup`] convert
//! the settings of a Temporal server.
//!
//! What lives here: every setting with its default, its range and its text, and the checks between settings. What may
//! not: anything that a node does with them.

mod auto_setup;
mod backup_values;
mod concurrency;
mod conflicts;
mod derived;
mod dynamic;
mod home;
mod reference;
mod security;
mod settings;
mod shared;
mod store;
mod value;
mod yaml;

use std::{
    collections::BTreeMap,
    ops::Range,
    path::{Path, PathBuf},
};

use toml_edit::{Document, Item, TableLike};

pub use auto_setup::{AutoSetup, IgnoredSetting};
pub use backup_values::{GracePeriod, StoreUrl, TextDuration};
pub use concurrency::DeclaredLimit;
pub use conflicts::MEMORY_BYTES_MIN;
pub use dynamic::{TranslatedSettings, UnusedKey};
pub use home::{HomePathError, expand_home};
pub use reference::{reference, to_toml};
pub use security::{OpenPort, SecretFileError};
pub use settings::{
    BackupSettings, Cluster, Config, Grpc, Http, LimitSettings, Log, Namespaces, Node,
    SearchAttributes, Shards, StandbySettings, Storage, Threads,
};
use settings::{RawSetting, Setting, sections, settings};
pub use shared::{SharedSettings, shared_settings};
pub use value::{
    ClusterName, ClusterNode, HostPort, LogFormat, LogLevel, NamespaceName, OptionalPath,
    OptionalPattern, SearchAttribute, ValueError, Zone,
};

/// Default number of shards of a new data directory.
pub const SHARDS_DEFAULT: u32 = 4;

/// Errors in a configuration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The file cannot be read.
    #[error("cannot read the configuration file {}: {reason}", file.display())]
    Unreadable { file: PathBuf, reason: String },
    /// The file has an invalid setting.
    #[error("{}:{line}: {message}", file.display())]
    InFile {
        file: PathBuf,
        /// Line number, from 1.
        line: usize,
        /// Names the key and the problem.
        message: String,
    },
    /// An environment variable has an invalid value.
    #[error("environment variable {variable}: {message}")]
    InEnvironment {
        variable: String,
        /// The problem.
        message: String,
    },
    /// Two settings contradict each other, and at least one is from a flag or a default.
    #[error("{key}: {message}")]
    Conflict {
        key: String,
        /// The problem.
        message: String,
    },
}

impl Error {
    /// Names what the operator wrote, if the error is about a translated setting. `origins` has that by variable.
    #[must_use]
    pub fn with_origin(self, origins: &BTreeMap<String, String>) -> Self {
        match self {
            Self::InEnvironment { variable, message } => match origins.get(&variable) {
                Some(key) => Self::Conflict { key: key.clone(), message },
                None => Self::InEnvironment { variable, message },
            },
            other => other,
        }
    }
}

impl Config {
    /// Loads the defaults, then the file (if there is one), then the environment.
    ///
    /// # Errors
    /// Reports the first invalid setting; see [`Error`].
    pub fn load(
        file: Option<&Path>,
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, Error> {
        let mut config = Config::default();
        let mut text = String::new();
        if let Some(file) = file {
            let unreadable = |reason| Error::Unreadable { file: file.to_owned(), reason };
            let raw = std::fs::read(file).map_err(|e| unreadable(e.to_string()))?;
            text = everspan_types::text::read(&raw).map_err(|e| unreadable(e.to_string()))?;
            config.apply_file(file, &text)?;
        }
        config.apply_environment(environment)?;
        if let Some((key, message)) = config.conflict() {
            return Err(match file.and_then(|file| Some((file, line_of(&text, key)?))) {
                Some((file, line)) => {
                    let message = format!("{key}: {message}");
                    Error::InFile { file: file.to_owned(), line, message }
                }
                None => Error::Conflict { key: key.to_owned(), message },
            });
        }
        Ok(config)
    }

    /// Checks for contradictions that flags may have caused.
    ///
    /// # Errors
    /// [`Error::Conflict`].
    pub fn check(&self) -> Result<(), Error> {
        match self.conflict() {
            Some((key, message)) => Err(Error::Conflict { key: key.to_owned(), message }),
            None => Ok(()),
        }
    }

    fn apply_file(&mut self, file: &Path, text: &str) -> Result<(), Error> {
        let at = |span: Option<Range<usize>>, message: String| Error::InFile {
            file: file.to_owned(),
            line: line_at(text, span.map_or(0, |span| span.start)),
            message,
        };
        let document = Document::parse(text.to_owned())
            .map_err(|e| at(e.span(), e.message().trim().replace('\n', ", ")))?;
        let all = settings();
        let known_sections: Vec<&str> = sections().iter().map(|(name, _)| *name).collect();
        for (section, item) in document.as_table().iter() {
            let span = key_span(document.as_table(), section).or_else(|| item.span());
            if !known_sections.contains(&section) {
                let near = nearest(section, known_sections.iter().copied());
                return Err(at(span, format!("unknown section or key `{section}`{near}")));
            }
            let Some(table) = item.as_table_like() else {
                return Err(at(
                    span,
                    format!("`{section}` is a section: write [{section}], and its keys below"),
                ));
            };
            for (key, item) in table.iter() {
                let span = key_span(table, key).or_else(|| item.span());
                let setting = all.iter().find(|s| s.section == section && s.key == key);
                let Some(setting) = setting else {
                    let keys = all.iter().filter(|s| s.section == section).map(|s| s.key);
                    let near = nearest(key, keys);
                    return Err(at(span, format!("unknown key `{section}.{key}`{near}")));
                };
                let Item::Value(value) = item else {
                    return Err(at(span, format!("`{section}.{key}` is a key, not a section")));
                };
                setting
                    .apply(self, RawSetting::Toml(value))
                    .map_err(|e| at(value.span().or(span), format!("`{section}.{key}`: {e}")))?;
            }
        }
        Ok(())
    }

    fn apply_environment(
        &mut self,
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Result<(), Error> {
        let all = settings();
        let mut given: Vec<(String, String)> = environment
            .into_iter()
            .filter(|(variable, _)| variable.starts_with("EVERSPAN_"))
            .collect();
        // Sort, so that the same error is always reported first.
        given.sort();
        for (variable, text) in given {
            let wrong = |message| Error::InEnvironment { variable: variable.clone(), message };
            if let Some(setting) = all.iter().find(|s| s.variable() == variable) {
                setting.apply(self, RawSetting::Env(&text)).map_err(wrong)?;
            } else if is_setting(&variable) && !is_of_kubernetes(&variable, &text) {
                let names: Vec<String> = all.iter().map(Setting::variable).collect();
                let near = nearest(&variable, names.iter().map(String::as_str));
                return Err(wrong(format!("unknown setting{near}")));
            }
        }
        Ok(())
    }
}

/// True if Kubernetes sets a variable. It puts some into each container for each Service of its namespace. Those of a
/// Service `everspan-grpc` begin like settings: `EVERSPAN_GRPC_PORT=tcp://…`.
fn is_of_kubernetes(variable: &str, text: &str) -> bool {
    let has_number = |(_, rest): (&str, &str)| rest.starts_with(|c: char| c.is_ascii_digit());
    variable.ends_with("_SERVICE_HOST")
        || variable.contains("_SERVICE_PORT")
        || variable.ends_with("_PORT") && text.contains("://")
        || variable.split_once("_PORT_").is_some_and(has_number)
}

/// True if a variable looks like a setting. Others with the prefix `EVERSPAN_` may belong to tests and
/// scripts.
#[must_use]
pub fn is_setting(variable: &str) -> bool {
    sections().iter().any(|(section, _)| {
        variable
            .strip_prefix("EVERSPAN_")
            .and_then(|rest| rest.strip_prefix(&section.to_ascii_uppercase()))
            .is_some_and(|rest| rest.starts_with('_'))
    })
}

fn key_span(table: &dyn TableLike, key: &str) -> Option<Range<usize>> {
    table.get_key_value(key).and_then(|(key, _)| key.span())
}

/// Line number of a byte, from 1.
fn line_at(text: &str, offset: usize) -> usize {
    text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1
}

/// Line number where `section.key` is set.
fn line_of(text: &str, name: &str) -> Option<usize> {
    let document = Document::parse(text).ok()?;
    let (section, key) = name.split_once('.')?;
    let table = document.as_table().get(section)?.as_table_like()?;
    Some(line_at(text, key_span(table, key)?.start))
}

/// Returns "; did you mean X?" if a known word is similar.
#[must_use]
pub fn nearest<'a>(word: &str, known: impl Iterator<Item = &'a str>) -> String {
    let word = word.to_lowercase();
    known
        .map(|candidate| (strsim::osa_distance(&word, &candidate.to_lowercase()), candidate))
        .filter(|(distance, candidate)| *distance * 3 <= candidate.len())
        .min()
        .map_or_else(String::new, |(_, candidate)| format!("; did you mean `{candidate}`?"))
}

/// Environment variables. Those that are not valid text cannot be meant for us.
pub fn environment() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
}

#[cfg(test)]
mod tests;
