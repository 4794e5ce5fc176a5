//! The URLs of stores.

use std::{
    fmt,
    path::{Path, PathBuf},
};

use url::Url;

use crate::StoreError;

const FORMS: &str =
    "s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX, file:///DIRECTORY or a path";
const AZURE_DOMAINS: [&str; 2] = [".dfs.core.windows.net", ".blob.core.windows.net"];

/// The protocol of a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cloud {
    S3,
    Google,
    Azure,
}

/// A folder in a bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Bucket {
    pub(crate) cloud: Cloud,
    pub(crate) name: String,
    /// Azure's storage account, if the URL has it.
    pub(crate) account: Option<String>,
    /// Without a slash at either end.
    pub(crate) prefix: String,
}

/// What a URL names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Medium {
    Directory(PathBuf),
    Bucket(Bucket),
}

/// The checked URL of a store. It has no secrets. Two spellings of one URL are equal.
#[derive(Clone, Debug, Eq)]
pub struct StoreLocation {
    text: String,
    pub(crate) medium: Medium,
}

impl PartialEq for StoreLocation {
    fn eq(&self, other: &Self) -> bool {
        self.medium == other.medium
    }
}

impl fmt::Display for StoreLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl StoreLocation {
    /// Parses a URL, or the path of a directory.
    ///
    /// # Errors
    /// [`StoreError::Invalid`]. The message does not quote the text, which may have a secret.
    pub fn parse(text: &str) -> Result<Self, StoreError> {
        let medium = match text.split_once("://") {
            Some((scheme, rest)) => of_url(&scheme.to_ascii_lowercase(), rest)?,
            // "s3:/bucket" is a mistyped URL, which must not become a directory on the node's own disk.
            None if text.is_empty() || has_scheme(text) => return Err(unknown_form()),
            None => Medium::Directory(text.into()),
        };
        Ok(Self { text: text.to_owned(), medium })
    }

    /// The text as it was given.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The folder of this store that `inner` names, which is empty for the store itself. None if `inner` lies
    /// elsewhere, or has a part such as `..` that no name of an object may have.
    #[must_use]
    pub fn folder_of(&self, inner: &Self) -> Option<String> {
        let folder = match (&self.medium, &inner.medium) {
            (Medium::Directory(outer), Medium::Directory(inner)) => {
                let parts = inner.strip_prefix(outer).ok()?.iter().map(|part| part.to_str());
                parts.collect::<Option<Vec<_>>>()?.join("/")
            }
            (Medium::Bucket(outer), Medium::Bucket(inner)) => {
                if (outer.cloud, &outer.name, &outer.account)
                    != (inner.cloud, &inner.name, &inner.account)
                {
                    return None;
                }
                match inner.prefix.strip_prefix(&outer.prefix)? {
                    rest if rest.is_empty() || outer.prefix.is_empty() => rest.to_owned(),
                    rest => rest.strip_prefix('/')?.to_owned(),
                }
            }
            _ => return None,
        };
        let is_fine = |part: &str| is_part_of_prefix(part) && !part.starts_with('.');
        (folder.is_empty() || folder.split('/').all(is_fine)).then_some(folder)
    }

    /// True if the store is a directory in which the way to a folder leads through a symbolic link. It reads the disk.
    #[must_use]
    pub fn has_link_to(&self, folder: &str) -> bool {
        self.has_on_way_to(folder, Path::is_symlink)
    }

    /// Like [`Self::has_link_to`], for a regular file.
    #[must_use]
    pub fn has_file_on_way_to(&self, folder: &str) -> bool {
        self.has_on_way_to(folder, Path::is_file)
    }

    fn has_on_way_to(&self, folder: &str, is_match: fn(&Path) -> bool) -> bool {
        let Medium::Directory(root) = &self.medium else { return false };
        let mut path = root.clone();
        folder.split('/').filter(|part| !part.is_empty()).any(|part| {
            path.push(part);
            is_match(&path)
        })
    }
}

fn unknown_form() -> StoreError {
    StoreError::Invalid(format!("a storage URL is {FORMS}"))
}

fn cloud_of(scheme: &str) -> Option<Cloud> {
    match scheme {
        "s3" | "s3a" => Some(Cloud::S3),
        "gs" => Some(Cloud::Google),
        "az" | "azure" | "abfs" | "abfss" => Some(Cloud::Azure),
        _ => None,
    }
}

fn has_scheme(text: &str) -> bool {
    let is_known = |scheme: &str| scheme == "file" || cloud_of(scheme).is_some();
    text.split_once(':').is_some_and(|(scheme, _)| is_known(&scheme.to_ascii_lowercase()))
}

fn of_url(scheme: &str, rest: &str) -> Result<Medium, StoreError> {
    let invalid = |message: &str| StoreError::Invalid(message.into());
    let has_secret = || invalid("a storage URL cannot contain credentials, a query or a fragment");
    if rest.contains(['?', '#']) {
        return Err(has_secret());
    }
    if scheme == "file" {
        let path = Url::parse(&format!("file://{rest}")).ok().filter(|_| !rest.is_empty());
        let path = path.and_then(|url| url.to_file_path().ok());
        return path.map(Medium::Directory).ok_or_else(unknown_form);
    }
    if scheme == "http" || scheme == "https" {
        return Err(invalid(
            "specify the storage as s3://BUCKET/PREFIX, and its server as the endpoint (backup.endpoint or \
             --store-endpoint)",
        ));
    }
    let cloud = cloud_of(scheme).ok_or_else(unknown_form)?;
    let (authority, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    let (name, account) = match authority.split_once('@') {
        Some((container, host)) if cloud == Cloud::Azure => {
            let account = AZURE_DOMAINS.iter().find_map(|domain| host.strip_suffix(domain));
            (container, Some(account.filter(|name| is_plain(name)).ok_or_else(unknown_form)?))
        }
        _ => (authority, None),
    };
    if name.contains('@') || prefix.contains('@') {
        return Err(has_secret());
    }
    if !is_plain(name) {
        return Err(invalid(
            "the name of a bucket may contain only letters, digits, '.', '-' and '_'",
        ));
    }
    let prefix = prefix.trim_end_matches('/');
    if !prefix.is_empty() && !prefix.split('/').all(is_part_of_prefix) {
        return Err(invalid(
            "the prefix of a storage URL may contain only letters, digits, '.', '-', '_', '=' and '+' between \
             single slashes",
        ));
    }
    let account = account.map(str::to_owned);
    Ok(Medium::Bucket(Bucket { cloud, name: name.into(), account, prefix: prefix.into() }))
}

/// Like [`is_plain`], but also with `=` and `+`.
pub(crate) fn is_part_of_prefix(part: &str) -> bool {
    is_plain(&part.replace(['=', '+'], "-"))
}

/// True for one part of a name that means the same in a URL and in a directory.
pub(crate) fn is_plain(part: &str) -> bool {
    let is_fine = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    !matches!(part, "" | "." | "..") && part.chars().all(is_fine)
}
