//! The stores that the operator allows for archives, and the folders of one archive in them.
//!
//! A URI may not contain `..`, a symbolic link, a file or a UUID below its allowed location. If a namespace sets only
//! one of its two URIs, the other gets the same value.

use std::{sync::Arc, time::Duration};

use everspan_meta::NamespaceArchive;
use everspan_objects::{ObjectStore, PlainFolder, StoreError, StoreLocation, StoreOptions};
use everspan_types::NamespaceId;
use uuid::Uuid;

/// Longest folder of a URI within its store. It leaves room for the names of the objects.
const FOLDER_BYTES_MAX: usize = 256;
/// Longest check of a store. Clients wait ten seconds for a reply.
const PROBE_TIME_MAX: Duration = Duration::from_secs(8);

/// The stores of `archive.stores`. The default has none. Cloning is cheap.
#[derive(Clone, Debug, Default)]
pub struct ArchiveStores(Arc<[(StoreLocation, ObjectStore)]>);

/// Where the objects of one namespace lie. The two may be the same folder.
#[derive(Clone, Debug)]
pub struct ArchiveFolders {
    /// Roots, catalogues, the index and the tables.
    pub tables: PlainFolder,
    pub histories: PlainFolder,
}

impl ArchiveStores {
    /// Opens the stores, without a request to them.
    ///
    /// # Errors
    /// [`StoreError::Invalid`].
    pub fn open<'a>(
        urls: impl IntoIterator<Item = &'a str>,
        options: &StoreOptions,
    ) -> Result<Self, StoreError> {
        let open = |url| Ok((StoreLocation::parse(url)?, ObjectStore::open(url, options)?));
        urls.into_iter().map(open).collect::<Result<_, _>>().map(Self)
    }

    /// Their URLs. The first is the URI of a namespace that names none.
    pub fn urls(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(location, _)| location.as_str())
    }

    /// All stores.
    #[must_use]
    pub fn all(&self) -> Vec<ObjectStore> {
        self.0.iter().map(|(_, store)| store.clone()).collect()
    }

    /// The store of a URI, and the name of the cluster's claim to it.
    ///
    /// # Errors
    /// [`StoreError::Invalid`] if the settings do not allow the URI.
    pub fn claimed_store(
        &self,
        uri: &str,
    ) -> Result<(everspan_meta::StoreName, &ObjectStore), StoreError> {
        let (_, store, _) = self.find(uri)?;
        Ok((everspan_meta::StoreName::Archives(store.url().to_owned()), store))
    }

    /// The store of a URI, and the folder in it.
    fn find(&self, uri: &str) -> Result<(&StoreLocation, &ObjectStore, String), StoreError> {
        let requested = StoreLocation::parse(uri)?;
        let mut stores = self.0.iter();
        let found = stores.find_map(|(at, store)| Some((at, store, at.folder_of(&requested)?)));
        found.ok_or_else(|| {
            StoreError::Invalid(format!(
                "{uri:?} is not a folder in one of the locations that the setting archive.stores allows"
            ))
        })
    }

    /// Checks a URI that a namespace wants. For a directory, it reads the disk.
    ///
    /// # Errors
    /// [`StoreError::Invalid`].
    pub fn check(&self, uri: &str) -> Result<(), StoreError> {
        let (location, store, folder) = self.find(uri)?;
        let refuse = |reason: &str| Err(StoreError::Invalid(format!("{uri:?} {reason}")));
        if folder.len() > FOLDER_BYTES_MAX {
            return refuse("is too long");
        }
        if folder.split('/').any(|part| Uuid::parse_str(part).is_ok()) {
            return refuse("may lie within the archive of another namespace");
        }
        if location.has_link_to(&folder) {
            return refuse("leads through a symbolic link");
        }
        if location.has_file_on_way_to(&folder) {
            return refuse("leads through a file");
        }
        store.plain(&folder).map(drop)
    }

    /// Checks that the store of a URI answers, and has conditional writes. Without them, a failover could lose runs.
    ///
    /// # Errors
    /// [`StoreError::Invalid`], [`StoreError::Unavailable`].
    pub async fn probe(&self, uri: &str) -> Result<(), StoreError> {
        let (location, store, _) = self.find(uri)?;
        let probe = async {
            store.list("probes").await?;
            store.honours_conditions().await
        };
        let late = |_| StoreError::Unavailable(format!("{location} does not respond"));
        if tokio::time::timeout(PROBE_TIME_MAX, probe).await.map_err(late)?? {
            return Ok(());
        }
        Err(StoreError::Invalid(format!(
            "{location} ignores conditional writes, so a failover could lose runs"
        )))
    }

    /// Splits a URI that names the folder of an archive into what is above it, and the folder's ID. Only an attached
    /// archive has such a URI: [`Self::check`] refuses it.
    #[must_use]
    pub fn split_folder<'a>(&self, uri: &'a str) -> Option<(&'a str, NamespaceId)> {
        let (above, last) = uri.trim_end_matches('/').rsplit_once('/')?;
        let id = NamespaceId(last.parse().ok()?);
        // The name of a store may end with a UUID too.
        let is_store = self.find(uri).is_ok_and(|(.., folder)| folder.is_empty());
        (!is_store).then_some((above, id))
    }

    /// The URL of the folder that a namespace has at one of its URIs.
    #[must_use]
    pub fn folder_url(&self, uri: &str, namespace: NamespaceId) -> String {
        let (above, id) = self.split_folder(uri).unwrap_or((uri.trim_end_matches('/'), namespace));
        format!("{above}/{id}")
    }

    /// The ID that names an archive's folders, in any store.
    #[must_use]
    pub fn folder_id(&self, archive: &NamespaceArchive) -> NamespaceId {
        self.split_folder(&archive.visibility_uri).map_or(archive.namespace, |(_, id)| id)
    }

    /// The folder with a URL.
    ///
    /// # Errors
    /// [`StoreError::Invalid`] if the settings do not allow it.
    pub fn folder(&self, url: &str) -> Result<PlainFolder, StoreError> {
        let (_, store, folder) = self.find(url)?;
        store.plain(&folder)
    }

    /// The folders of an archive.
    ///
    /// # Errors
    /// [`StoreError::Invalid`] if the settings no longer allow its URIs.
    pub fn folders(&self, archive: &NamespaceArchive) -> Result<ArchiveFolders, StoreError> {
        let folder = |uri| {
            let (_, store, folder) = self.find(uri)?;
            if self.split_folder(uri).is_some() {
                return store.plain(&folder);
            }
            store.plain(format!("{folder}/{}", archive.namespace).trim_start_matches('/'))
        };
        let (tables, histories) = (folder(&archive.visibility_uri)?, folder(&archive.history_uri)?);
        Ok(ArchiveFolders { tables, histories })
    }
}
