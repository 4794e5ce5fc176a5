//! Collects the licences of the crates in a binary.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use crate::{Result, cargo, files, output, platform::Platform};

const FILE_PREFIXES: [&str; 6] =
    ["LICENSE", "LICENCE", "UNLICENSE", "COPYING", "COPYRIGHT", "NOTICE"];

const INTRODUCTION: &str = "\
Everspan contains Rust's standard library (MIT OR Apache-2.0) and the crates below. Their licence files follow the list.
A crate with * comes without such a file, so the standard text of its licence applies.

";

/// A list of the server's dependencies, and each of their licence texts once.
pub(crate) fn collect(platform: Platform) -> Result<String> {
    let triple = platform.triple();
    let tree = output(
        cargo()
            .args(["tree", "--locked", "--package", "everspan-server", "--target", &triple])
            .args(["--edges", "normal,no-proc-macro", "--prefix", "none", "--color", "never"])
            .args(["--format", "{p}|{l}|{r}|"]),
    )?;
    let metadata = ["metadata", "--locked", "--format-version", "1", "--filter-platform", &triple];
    let metadata = output(cargo().args(metadata))?;
    let manifests = metadata.split("\"manifest_path\":\"").skip(1);
    let sources: BTreeMap<String, &Path> = manifests
        .filter_map(|rest| Path::new(rest.split('"').next()?).parent())
        .map(|directory| (files::name(directory), directory))
        .collect();

    let crates: BTreeSet<Vec<&str>> =
        tree.lines().map(|line| line.split('|').take(3).collect()).collect();
    let (mut page, mut texts) = (INTRODUCTION.to_owned(), BTreeMap::<String, String>::new());
    for fields in crates.iter().filter(|fields| !fields[0].starts_with("everspan-")) {
        let [package, licence, repository] = fields[..] else {
            return Err(format!("cargo tree printed {fields:?}"));
        };
        let name = package.replacen(" v", "-", 1);
        let source = sources.get(&name).ok_or_else(|| format!("{package}: found no sources"))?;
        let found = licence_files(source)?;
        let mark = if found.is_empty() { " *" } else { "" };
        page += &format!("{name}{mark}  {licence}  {repository}\n");
        for file in found {
            let text = fs::read(&file).map_err(files::failed(&file))?;
            let users = texts.entry(String::from_utf8_lossy(&text).into_owned()).or_default();
            *users += &format!("{name}/{}\n", file.strip_prefix(source).unwrap_or(&file).display());
        }
    }
    for (text, users) in texts {
        page += &format!("\n{}\n{users}\n{text}", "=".repeat(80));
    }
    Ok(page)
}

/// Also searches subdirectories, where bundled C libraries have their own licences.
fn licence_files(source: &Path) -> Result<BTreeSet<PathBuf>> {
    let (mut open, mut found) = (vec![source.to_owned()], BTreeSet::new());
    while let Some(directory) = open.pop() {
        for entry in fs::read_dir(&directory).map_err(files::failed(&directory))? {
            let path = entry.map_err(files::failed(&directory))?.path();
            let name = files::name(&path).to_uppercase();
            if path.is_dir() {
                open.push(path);
            } else if FILE_PREFIXES.iter().any(|p| name.starts_with(p)) && !name.ends_with(".RS") {
                found.insert(path);
            }
        }
    }
    Ok(found)
}
