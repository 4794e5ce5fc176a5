//! Lists the tests of the checkout.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
};

use crate::{Result, files, root};

/// The tests from which `test --changed` selects.
#[derive(Debug)]
pub(super) struct Inventory {
    /// The source of each Python test file, by its path from `tests/`.
    pub(super) python: BTreeMap<String, String>,
    /// The names of the workspace's packages.
    pub(super) packages: BTreeSet<String>,
}

impl Inventory {
    pub(super) fn read() -> Result<Self> {
        let mut python = BTreeMap::new();
        for path in files_below("tests")? {
            if let Some(file) = python_test_file(&path) {
                python.insert(file.to_owned(), files::read(&path)?);
            }
        }
        let others = ["everspan-server", "everspan-tests", "everspan-benches", "xtask"];
        let mut packages = BTreeSet::from(others.map(str::to_owned));
        for path in files_below("crates")? {
            if let ["crates", _, name, "Cargo.toml"] = path.split('/').collect::<Vec<_>>()[..] {
                packages.insert(format!("everspan-{name}"));
            }
        }
        Ok(Self { python, packages })
    }
}

/// If `path` is a Python test file, returns its path from `tests/`.
pub(super) fn python_test_file(path: &str) -> Option<&str> {
    let file = path.strip_prefix("tests/")?;
    let (_, name) = file.rsplit_once('/')?;
    let is_test = name.starts_with("test_") && name.ends_with(".py");
    (is_test && !file.starts_with("support/")).then_some(file)
}

/// The paths of all files below a directory of the checkout, except hidden files and build output.
pub(super) fn files_below(directory: &str) -> Result<Vec<String>> {
    const BUILT: [&str; 3] = ["node_modules", "target", "__pycache__"];
    let (mut pending, mut paths) = (vec![directory.to_owned()], Vec::new());
    while let Some(directory) = pending.pop() {
        let absolute = root().join(&directory);
        for entry in fs::read_dir(&absolute).map_err(files::failed(&absolute))? {
            let entry = entry.map_err(files::failed(&absolute))?.path();
            let name = files::name(&entry);
            if !name.starts_with('.') && !BUILT.contains(&name.as_str()) {
                let list = if entry.is_dir() { &mut pending } else { &mut paths };
                list.push(format!("{directory}/{name}"));
            }
        }
    }
    Ok(paths)
}
