//! Parses the paths in arguments, and reads what they name.

use std::{
    io::Read,
    path::{Path, PathBuf},
};

use clap::{
    Command,
    builder::{PathBufValueParser, TypedValueParser, ValueParser},
};

const TOML_BYTES_MAX: usize = 8 << 20;
/// An element of an array may have two bytes in the file, and takes several hundred in memory.
const TOML_COMMAS_MAX: usize = 500_000;

/// Shells do not expand `~` in `--flag=~/path`, in quotes, or in environment files.
fn expanding_parser() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| match path.to_str() {
        Some(text) => everspan_config::expand_home(text).map(PathBuf::from),
        None => Ok(path),
    })
}

/// Expands `~` in every path argument of a command and its subcommands, unless the argument has its own parser.
pub(crate) fn with_home_expansion(command: Command) -> Command {
    // Only the debug output distinguishes clap's default parser from a custom one.
    let default = format!("{:?}", ValueParser::path_buf());
    command.mut_subcommands(with_home_expansion).mut_args(|arg| {
        let is_path = format!("{:?}", arg.get_value_parser()) == default;
        if is_path { arg.value_parser(expanding_parser()) } else { arg }
    })
}

/// Reads a user's text in UTF-8 or UTF-16.
pub(crate) fn read_text(mut source: impl Read) -> std::io::Result<String> {
    let mut raw = Vec::new();
    source.read_to_end(&mut raw)?;
    everspan_types::text::read(&raw).map_err(std::io::Error::other)
}

/// Like [`read_text`], but rejects a large file: parsed TOML takes a hundred times its size in memory.
pub(crate) fn read_toml(source: impl Read) -> std::io::Result<String> {
    let mut raw = Vec::new();
    if source.take(TOML_BYTES_MAX as u64 + 1).read_to_end(&mut raw)? > TOML_BYTES_MAX {
        return Err(std::io::Error::other(format!(
            "it is larger than {} MiB",
            TOML_BYTES_MAX >> 20
        )));
    }
    let text = read_text(&raw[..])?;
    if text.matches(',').count() > TOML_COMMAS_MAX {
        return Err(std::io::Error::other(format!(
            "it has more than {TOML_COMMAS_MAX} comma-separated values"
        )));
    }
    Ok(text)
}

/// True for the metadata files that macOS adds to folders and archives.
fn is_macos_metadata(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.starts_with("._") || name == ".DS_Store"
}

/// Refuses a URL, which would become a local folder such as `./s3:/`.
pub(crate) fn parser() -> impl TypedValueParser<Value = PathBuf> {
    expanding_parser().try_map(|path| {
        let is_url = path.to_string_lossy().contains("://");
        if is_url { Err("it takes a local path, not a URL") } else { Ok(path) }
    })
}

/// The file itself, or the JSON files in a directory.
pub(crate) fn history_files(named: &Path) -> std::io::Result<Vec<PathBuf>> {
    files(named, "json")
}

/// The file itself, or the files with this extension in a directory.
pub(crate) fn files(named: &Path, extension: &str) -> std::io::Result<Vec<PathBuf>> {
    if !named.is_dir() {
        return Ok(vec![named.to_owned()]);
    }
    let entries = std::fs::read_dir(named)?.map(|entry| Ok(entry?.path()));
    let mut all: Vec<PathBuf> = entries.collect::<std::io::Result<_>>()?;
    all.retain(|path| !is_macos_metadata(path));
    let is_wanted =
        |path: &&PathBuf| path.extension().is_some_and(|e| e.eq_ignore_ascii_case(extension));
    let mut found: Vec<PathBuf> = all.iter().filter(is_wanted).cloned().collect();
    // An empty directory is the export of no workflows.
    if found.is_empty() && !all.is_empty() {
        return Err(std::io::Error::other(format!("none of its files ends in .{extension}")));
    }
    found.sort();
    Ok(found)
}
