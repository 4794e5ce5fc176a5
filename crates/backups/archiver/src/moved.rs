//! The redirect left in an archive's former folder. A cluster restored to a point before the move follows it.

use everspan_meta::NamespaceArchive;
use everspan_objects::StoreError;

use crate::{
    folder::Folder,
    session::{WriteError, newest_root},
    stores::ArchiveStores,
};

/// Three lines: the number of the folder's last root, and the new folders of the histories and of the tables.
const NOTE: &str = "moved-to";

async fn last_root(tables: &dyn Folder) -> Result<Option<u64>, WriteError> {
    Ok(newest_root(tables).await?.map(|root| root.number))
}

/// Writes the note, unless the former folder is empty.
///
/// # Errors
/// If that folder fails.
pub async fn leave_note(
    stores: &ArchiveStores,
    former: &NamespaceArchive,
    moved: &NamespaceArchive,
) -> Result<(), WriteError> {
    let folder = stores.folders(former)?.tables;
    let Some(root) = last_root(&folder).await? else { return Ok(()) };
    let [histories, tables] = moved.uris().map(|uri| stores.folder_url(uri, moved.namespace));
    Folder::put(&folder, NOTE, format!("{root}\n{histories}\n{tables}\n").into()).await?;
    Ok(())
}

/// The new folders of the histories and of the tables. None if the archive has not moved, or has come back.
///
/// # Errors
/// If the folder cannot be read.
pub async fn moved_to(tables: &dyn Folder) -> Result<Option<[String; 2]>, WriteError> {
    let note = match tables.get(NOTE).await {
        Err(StoreError::Missing { .. }) => return Ok(None),
        read => String::from_utf8_lossy(&read?).into_owned(),
    };
    let last = last_root(tables).await?;
    Ok(match note.lines().collect::<Vec<_>>()[..] {
        [root, histories, tables] if root.parse().ok() >= last => {
            Some([histories, tables].map(str::to_owned))
        }
        _ => None,
    })
}
