//! The packed Helm chart.

use std::{env, path::PathBuf, process::Command};

use super::{Packer, VERSION};
use crate::{Result, root, run};

pub(super) fn helm() -> Command {
    Command::new(env::var_os("EVERSPAN_HELM").unwrap_or_else(|| "helm".into()))
}

pub(super) fn make(packer: &Packer) -> Result<PathBuf> {
    run(helm()
        .args(["package", "--version", VERSION, "--app-version", VERSION, "--destination"])
        .arg(&packer.out)
        .arg(root().join("deploy/helm/everspan")))?;
    Ok(packer.out.join(format!("everspan-{VERSION}.tgz")))
}
