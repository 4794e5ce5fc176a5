//! Asks git which files have changed.

use std::{collections::BTreeSet, process::Command};

use crate::{Result, output, root};

/// The files that differ from an earlier commit.
pub(super) struct Changes {
    /// Names that commit, for messages.
    pub(super) since: String,
    /// Paths from the root of the checkout. A deleted file is included, and a renamed file has both of its paths.
    pub(super) paths: BTreeSet<String>,
}

impl Changes {
    /// Finds the committed, staged, unstaged and untracked changes since `HEAD` branched from `revision`.
    ///
    /// The default revision is the upstream branch, or else `main`, or else `HEAD`.
    pub(super) fn since(revision: Option<&str>) -> Result<Self> {
        git(&["rev-parse", "HEAD"]).map_err(|e| format!("cannot list the changed files: {e}"))?;
        let exists =
            |name: &&str| git(&["rev-parse", "--verify", &format!("{name}^{{commit}}")]).is_ok();
        let revision = match revision {
            Some(name) if exists(&name) => name,
            Some(name) => return Err(format!("{name:?} is not a commit, branch or tag")),
            None => ["@{upstream}", "main"].into_iter().find(exists).unwrap_or("HEAD"),
        };
        let base = git(&["merge-base", "HEAD", revision])
            .map_err(|_| format!("{revision:?} and HEAD have no common ancestor"))?;
        let base = base.trim();
        let diff = ["diff", "-z", "--name-only", "--no-renames", base];
        let paths = git(&[&diff[..], &["--"]].concat())?
            + &git(&[&diff[..], &["--cached", "--"]].concat())?
            + &git(&["ls-files", "-z", "--others", "--exclude-standard"])?;
        Ok(Self {
            since: format!("{base:.8} (the merge base with {revision})"),
            paths: paths.split_terminator('\0').map(str::to_owned).collect(),
        })
    }
}

fn git(arguments: &[&str]) -> Result<String> {
    output(Command::new("git").args(arguments).current_dir(root()))
}
