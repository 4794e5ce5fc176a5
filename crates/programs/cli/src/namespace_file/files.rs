//! Finds the files of a command line, and joins those of one namespace.

use std::{collections::BTreeMap, fmt::Display, fs::File, path::PathBuf};

use super::definition::{self, Definition, ServerAttributes};
use crate::{
    api_client::error::{ClientError, Result},
    local_path,
};

pub(super) struct SourceFile {
    name: String,
    text: String,
    /// The file's own `namespace`.
    namespace: Option<String>,
}

impl SourceFile {
    fn new(name: String, text: std::io::Result<String>, prunes: bool) -> Result<Self> {
        let text = text.map_err(|e| ClientError::Input(format!("cannot read {name}: {e}")))?;
        let is_empty =
            text.lines().map(str::trim).all(|line| line.is_empty() || line.starts_with('#'));
        if is_empty && prunes {
            return Err(ClientError::Input(format!(
                "{name} is empty, so --prune would delete what it should have. If you mean that, write the line \
                 namespace = \"NAME\" into it"
            )));
        }
        // Git changes line ends on Windows, also within strings of several lines.
        let file = Self { name, text: text.replace("\r\n", "\n"), namespace: None };
        Ok(Self { namespace: file.read(None)?.name, ..file })
    }

    fn read(&self, server: Option<&ServerAttributes<'_>>) -> Result<Definition> {
        definition::read(&self.text, server).map_err(|error| {
            ClientError::Input(format!(
                "{}:{}: {}",
                self.name,
                error.line(&self.text),
                error.message
            ))
        })
    }
}

/// Reads files, the TOML files in directories, and standard input for `-`.
pub(super) fn load(paths: &[PathBuf], prunes: bool) -> Result<Vec<SourceFile>> {
    let mut all = Vec::new();
    for path in paths {
        if path.as_os_str() == "-" {
            let text = local_path::read_toml(std::io::stdin());
            all.push(SourceFile::new("standard input".into(), text, prunes)?);
            continue;
        }
        let unreadable = |why: &dyn Display| {
            ClientError::Input(format!("cannot read {}: {why}", path.display()))
        };
        let found = local_path::files(path, "toml").map_err(|error| unreadable(&error))?;
        if found.is_empty() {
            return Err(unreadable(&"the directory is empty"));
        }
        for file in found {
            let text = File::open(&file).and_then(local_path::read_toml);
            all.push(SourceFile::new(file.display().to_string(), text, prunes)?);
        }
    }
    Ok(all)
}

/// Groups files by their namespace. A file without one joins the others. The key is None if no file has one.
pub(super) fn by_namespace(
    files: Vec<SourceFile>,
) -> Result<BTreeMap<Option<String>, Vec<SourceFile>>> {
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for file in files {
        groups.entry(file.namespace.clone()).or_default().push(file);
    }
    if groups.len() > 1
        && let Some(unnamed) = groups.remove(&None)
    {
        if groups.len() > 1 {
            return Err(ClientError::Input(format!(
                "{} needs a `namespace`, because the other files name several",
                unnamed[0].name
            )));
        }
        groups.values_mut().next().expect("one group is left").extend(unnamed);
    }
    Ok(groups)
}

/// The definition that the files of one namespace make together.
pub(super) fn join(
    files: &[SourceFile],
    server: Option<&ServerAttributes<'_>>,
) -> Result<Definition> {
    let mut all = Definition::default();
    for file in files {
        merge(&mut all, file.read(server)?).map_err(|part| {
            ClientError::Input(format!("{}: another file already has {part}", file.name))
        })?;
    }
    Ok(all)
}

/// The error names a part that both have.
fn merge(all: &mut Definition, one: Definition) -> std::result::Result<(), String> {
    let (settings, own) = (&mut all.settings, one.settings);
    set(&mut all.owner, one.owner, "owner")
        .map_err(|part| part + ": apply each owner's files separately")?;
    set(&mut settings.description, own.description, "description")?;
    set(&mut settings.email, own.email, "email")?;
    set(&mut settings.retention, own.retention, "retention")?;
    set(&mut settings.retention_completed, own.retention_completed, "retention_completed")?;
    add(&mut settings.data, own.data, "the data entry")?;
    add(&mut settings.links, own.links, "the link")?;
    add(&mut settings.expected_durations, own.expected_durations, "the expected duration of")?;
    all.attributes.retain(|name, kind| one.attributes.get(name) != Some(kind));
    add(&mut all.attributes, one.attributes, "another type for")?;
    add(&mut all.quotas, one.quotas, "the limit")?;
    add(&mut all.limits, one.limits, "a limit on")?;
    add(&mut all.task_queues, one.task_queues, "the task queue")?;
    add(&mut all.schedules, one.schedules, "the schedule")?;
    add(&mut all.notifications, one.notifications, "the notification")
}

fn set<T: PartialEq>(
    into: &mut Option<T>,
    value: Option<T>,
    key: &str,
) -> std::result::Result<(), String> {
    match (&*into, value) {
        (Some(old), Some(new)) if *old != new => return Err(format!("another `{key}`")),
        (None, value) => *into = value,
        (Some(_), _) => {}
    }
    Ok(())
}

fn add<K: Ord + Display, V>(
    into: &mut BTreeMap<K, V>,
    mut parts: BTreeMap<K, V>,
    kind: &str,
) -> std::result::Result<(), String> {
    if let Some(name) = parts.keys().find(|name| into.contains_key(name)) {
        return Err(format!("{kind} {name}"));
    }
    into.append(&mut parts);
    Ok(())
}
