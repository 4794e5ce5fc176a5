//! The command line of `release` and `package`.

use std::path::PathBuf;

use crate::{HELP, Result, package::Kind, platform::Platform};

#[derive(Debug, Default)]
pub(crate) struct Options {
    pub(crate) kinds: Vec<Kind>,
    pub(crate) targets: Vec<Platform>,
    pub(crate) binaries: Vec<PathBuf>,
    /// Without a slash at its end.
    pub(crate) url: Option<String>,
    pub(crate) base: Option<String>,
    pub(crate) out: Option<PathBuf>,
    /// True if no build uses profile-guided optimisation.
    pub(crate) skips_pgo: bool,
}

impl Options {
    pub(crate) fn parse(arguments: &[&str]) -> Result<Self> {
        let (mut options, mut arguments) = (Self::default(), arguments.iter().copied());
        let unknown = |argument: &str| format!("{argument:?} is not known\n\n{HELP}");
        while let Some(argument) = arguments.next() {
            let mut value = || arguments.next().ok_or_else(|| format!("{argument} needs a value"));
            match argument {
                "--target" => {
                    let name = value()?;
                    options.targets.push(Platform::parse(name).ok_or_else(|| unknown(name))?);
                }
                "--binary" => options.binaries.push(value()?.into()),
                "--no-pgo" => options.skips_pgo = true,
                "--url" => options.url = Some(url(value()?)?),
                "--base" => options.base = Some(value()?.into()),
                "--out" => options.out = Some(value()?.into()),
                _ => {
                    let kind = Kind::ALL.into_iter().find(|kind| kind.name() == argument);
                    options.kinds.push(kind.ok_or_else(|| unknown(argument))?);
                }
            }
        }
        // The formula has the archives' checksums.
        if options.kinds.contains(&Kind::Formula) {
            options.kinds.push(Kind::Tarball);
        }
        Ok(options)
    }
}

/// The URL gets a file name at its end, and stands in a string of Ruby.
fn url(given: &str) -> Result<String> {
    let is_plain = given.chars().all(|c| c.is_ascii_graphic() && !"\"\\#?".contains(c));
    if !is_plain || !given.contains("://") {
        return Err(format!("--url: {given:?} is not the URL of a directory"));
    }
    Ok(given.trim_end_matches('/').to_owned())
}
